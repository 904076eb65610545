//! An upgrade to a protocol that the router does not know.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::peers::Peer;
use crate::rig::{Rig, after_move, closed_port, map, pod};
use crate::wire::{Wire, assert_has};

const OFFER: &str = "host: h\nconnection: upgrade\nupgrade: mesh/2";
const SWITCH: &str = "HTTP/1.1 101 Go\nconnection: upgrade\nupgrade: mesh/2\n\n";

/// The client's end and the owner's, after a line has passed in each direction.
async fn tunnel(proxy: SocketAddr, pod: &TcpListener, request: &str) -> (Wire, Wire) {
    let mut client = Wire::to(proxy, &format!("{request} HTTP/1.1\n{OFFER}\n\n")).await;
    let (mut owner, head) = Wire::at(pod).await;
    assert_has(&head, &[request, "upgrade: mesh/2\n", "no websocket"]);
    owner.send(&format!("{SWITCH}hello\n\n")).await;
    assert_has(&client.head().await, &[" 101 ", "upgrade: mesh/2\n"]);
    assert_eq!(client.head().await, "hello\n\n");
    client.send("ping\n\n").await;
    assert_eq!(owner.head().await, "ping\n\n");
    (client, owner)
}

#[tokio::test]
async fn a_tunnel_counts_as_a_stream_and_ends_when_its_key_moves() {
    let ((old, first), (_port, next)) = (pod().await, closed_port());
    let rig = Rig::start(map(1, first), "").await;
    let (client, owner) = tunnel(rig.address, &old, "POST /k").await;
    let mut staying = tunnel(rig.address, &old, "GET /other").await;
    rig.counts("streams 2").await;
    rig.publish(after_move(first, next));
    assert_eq!([client.rest().await, owner.rest().await], ["", ""]);
    rig.counts("streams_closed_total{reason=\"KeyMoved\"} 1")
        .await;
    staying.0.send("still\n\n").await;
    assert_eq!(staying.1.head().await, "still\n\n");
}

#[tokio::test]
async fn one_direction_outlasts_the_other() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let (mut client, mut owner) = tunnel(rig.address, &pod, "POST /k").await;
    client.0.shutdown().await.unwrap();
    assert_eq!(owner.head().await, "");
    // A WebSocket would be closed after 5 s.
    sleep(Duration::from_secs(6)).await;
    owner.send("result").await;
    drop(owner);
    assert_eq!(client.rest().await, "result");
    rig.counts("running_requests 0").await;
}

#[tokio::test]
async fn the_body_of_the_handshake_reaches_a_pod_that_switches_at_once() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let request = format!("POST /k HTTP/1.1\n{OFFER}\ncontent-length: 4\n\nbody");
    let mut client = Wire::to(rig.address, &request).await;
    let (mut owner, _) = Wire::at(&pod).await;
    owner.send(SWITCH).await;
    assert_has(&client.head().await, &[" 101 "]);
    client.send(" and more").await;
    drop(client);
    assert_eq!(owner.rest().await, "body and more");
}

#[tokio::test]
async fn a_pod_cannot_switch_to_h2c_instead() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let mut client = Wire::to(rig.address, &format!("GET /k HTTP/1.1\n{OFFER}, h2c\n\n")).await;
    let (mut owner, head) = Wire::at(&pod).await;
    assert_has(&head, &["upgrade: mesh/2\n", "no h2c"]);
    owner.send(&SWITCH.replace("mesh/2", "h2c")).await;
    assert_has(&client.head().await, &[" 502 "]);
}

#[tokio::test]
#[ignore = "needs HAProxy; make test-all runs it"]
async fn a_tunnel_works_from_an_ingress_that_speaks_h2c() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    if let Some(ingress) = Peer::haproxy(rig.address) {
        tunnel(ingress.ports[0], &pod, "GET /k").await;
    }
}
