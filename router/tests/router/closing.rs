//! Clients that close without waiting for the response.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use crate::frames::{self, CANCEL, Frames};
use crate::rig::{Rig, closed_port, map, pod};
use crate::wire::{self, Wire, assert_has, soon};

/// Longer than a pod gets to read a request that it has.
const A_WHILE: Duration = Duration::from_secs(2);

fn put(body: &str) -> String {
    format!(
        "PUT /k HTTP/1.1\nhost: h\ncontent-length: {}\n\n{body}",
        body.len()
    )
}

/// Requests without a body, and with one that hyper reads at once or leaves in the kernel. Each
/// comes with the end that the pod must see.
fn requests() -> [(String, String); 4] {
    let chunks = "1\na\n1\nb\n0\n\n";
    let large = "x".repeat(40_000);
    [
        ("GET /k HTTP/1.1\nhost: h\n\n".into(), String::new()),
        (put("small"), "small".into()),
        (
            format!("PUT /k HTTP/1.1\nhost: h\ntransfer-encoding: chunked\n\n{chunks}"),
            chunks.into(),
        ),
        (put(&large), large),
    ]
}

#[tokio::test]
async fn a_whole_request_is_delivered_and_then_the_close() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    for (request, body) in requests() {
        drop(Wire::to(rig.address, &request).await);
        assert_eq!(Wire::at(&pod).await.0.rest().await, body);
    }
    rig.counts("clients_left_total{reason=\"AfterSending\"} 4")
        .await;
    rig.counts("connections 0").await;
}

#[tokio::test]
async fn it_waits_for_its_owner_within_the_limits() {
    for (request, body) in requests() {
        let (port, address) = closed_port();
        let rig = Rig::start(map(1, address), "--max-waiting=1").await;
        let client = Wire::to(rig.address, &request).await;
        // A client that leaves a response unread closes with a reset.
        client.0.get_ref().set_zero_linger().unwrap();
        drop(client);
        rig.counts("waiting_requests 1").await;
        assert_has(&rig.ask("GET /k").await.rest().await, &["Overloaded"]);
        sleep(A_WHILE).await;
        assert_eq!(
            Wire::at(&port.listen(1).unwrap()).await.0.rest().await,
            body
        );
    }
}

#[tokio::test]
async fn a_client_that_gives_up_cancels_its_waiting_request() {
    let (_port, address) = closed_port();
    let rig = Rig::start(map(1, address), "").await;
    let mut clients = Vec::new();
    for (request, _) in requests() {
        clients.push(Wire::to(rig.address, &request).await);
    }
    let mut caller = Frames::to(rig.address).await;
    caller.send(&frames::call(1, "/k")).await;
    rig.counts("waiting_requests 5").await;
    caller.send(&frames::reset(1, CANCEL)).await;
    join_all(clients.into_iter().map(Wire::give_up)).await;
    rig.counts("clients_left_total{reason=\"GaveUp\"} 5").await;
    rig.counts("waiting_requests 0").await;
}

#[tokio::test]
async fn a_pod_that_reads_late_gets_the_end_of_a_large_upload() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let (request, router) = (put(&"x".repeat(16 << 20)), rig.address);
    tokio::spawn(async move { drop(Wire::to(router, &request).await) });
    let (mut owner, _) = Wire::at(&pod).await;
    // The client can close only when most of the upload has been taken.
    owner.0.read_exact(&mut vec![0; 12 << 20]).await.unwrap();
    sleep(A_WHILE).await;
    assert_eq!(owner.rest().await.len(), 4 << 20);
}

#[tokio::test]
async fn an_http2_pod_gets_time_to_read_and_then_a_reset() {
    let (pod, address) = pod().await;
    let mut calls = wire::serve(pod);
    let rig = Rig::start(map(1, address), "--owner-protocol=HTTP2").await;
    drop(Wire::to(rig.address, &put("segment")).await);
    let upload = soon(calls.next()).await.unwrap();
    drop(rig.ask("GET /k").await);
    let _long_poll = soon(calls.next()).await.unwrap();
    rig.counts("running_requests 1").await;
    let (_, body) = upload.answer("stored", "yes");
    assert_eq!(body.collect().await.unwrap().to_bytes(), "segment");
    rig.counts("connections 0").await;
}

#[tokio::test]
async fn requests_that_were_sent_in_a_row_are_all_delivered() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    drop(Wire::to(rig.address, &["1", "2", "3", "4"].map(put).concat()).await);
    for number in *b"1234" {
        let (mut owner, _) = Wire::at(&pod).await;
        assert_eq!(owner.0.read_u8().await.unwrap(), number);
        owner.ok("stored").await;
    }
}

#[tokio::test]
async fn an_incomplete_request_stays_incomplete() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    for (framing, part) in [
        ("content-length: 9", "part"),
        ("transfer-encoding: chunked", "4\npart\n"),
    ] {
        let mut client = Wire::to(
            rig.address,
            &format!("PUT /k HTTP/1.1\nhost: h\n{framing}\n\n{part}"),
        )
        .await;
        let (owner, head) = Wire::at(&pod).await;
        client.0.shutdown().await.unwrap();
        assert_has(&head, &[framing]);
        assert!(part.starts_with(&owner.rest().await));
    }
}
