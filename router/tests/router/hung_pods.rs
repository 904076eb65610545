//! A pod that does not respond hurts only its own keys, and a busy one keeps the whole limit.

use std::net::SocketAddr;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use hyper::Request;
use serde_json::Value;
use tokio::net::{TcpListener, TcpSocket};

use crate::rig::{Rig, closed_port, map, owner, pod, slot};
use crate::wire::{self, Wire, Writer, assert_has, soon};

const LIMIT: &str = "--max-connections=200";
const HUNG: [&str; 3] = ["a", "b", "c"];

/// A pod whose kernel accepts every connection of a test.
fn roomy_pod() -> (TcpListener, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket.listen(1024).unwrap(), address)
}

/// Each pod has one key.
fn map_of(pods: &[(&str, SocketAddr)]) -> Value {
    let mut map = map(1, pods[0].1);
    map["owners"] = pods
        .iter()
        .map(|(key, address)| owner(*address, &slot(key)))
        .collect();
    map
}

/// Three hung pods, and a healthy one with the key `k`.
async fn cluster() -> (Rig, TcpListener, [(TcpListener, SocketAddr); 3]) {
    let (hung, (healthy, address)) = (HUNG.map(|_| roomy_pod()), pod().await);
    let mut pods = vec![("k", address)];
    pods.extend(HUNG.into_iter().zip(hung.iter().map(|pod| pod.1)));
    (Rig::start(map_of(&pods), LIMIT).await, healthy, hung)
}

async fn gauge(rig: &Rig, name: &str) -> usize {
    let prefix = format!("slotmesh_router_{name} ");
    let metrics = rig.admin("/metrics").await;
    let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
    value.map_or(0, |value| value.parse().unwrap())
}

/// Waits until each of so many requests is either refused or at a pod.
async fn settles(rig: &Rig, hung: &[(TcpListener, SocketAddr)], requests: usize) {
    soon(async {
        loop {
            let mut settled = gauge(rig, "errors_total{reason=\"Overloaded\"}").await;
            for (_, address) in hung {
                let series = format!("owner_running_requests{{owner=\"pod-{}\"}}", address.port());
                settled += gauge(rig, &series).await;
            }
            if settled == requests
                && gauge(rig, "connections").await <= gauge(rig, "running_requests").await
            {
                return;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn three_hung_pods_leave_room_for_the_clients_of_others() {
    let (rig, healthy, hung) = cluster().await;
    let mut clients = Vec::new();
    for key in HUNG {
        let request = format!("GET /{key} HTTP/1.1\nhost: h\n\n");
        for _ in 0..200 {
            clients.push(Wire::to(rig.address, &request).await);
        }
        settles(&rig, &hung, clients.len()).await;
        let client = rig.ask("GET /k").await;
        Wire::at(&healthy).await.0.ok("fine").await;
        assert_has(&client.rest().await, &[" 200 "]);
    }
    rig.logs("has not responded to").await;
}

#[tokio::test]
async fn they_also_leave_room_on_the_one_connection_of_an_ingress() {
    let (rig, healthy, hung) = cluster().await;
    let ingress = wire::http2(rig.address).await;
    let get = |key: &str| {
        let request = Request::get(format!("http://h/{key}")).body(Writer::new().1);
        ingress.clone().send_request(request.unwrap())
    };
    for (round, key) in (1..).zip(HUNG) {
        for _ in 0..200 {
            tokio::spawn(get(key));
        }
        settles(&rig, &hung, round * 200).await;
        let responses = [(); 4].map(|()| tokio::spawn(get("k")));
        for _ in &responses {
            Wire::at(&healthy).await.0.ok("").await;
        }
        for response in responses {
            assert_eq!(soon(response).await.unwrap().unwrap().status(), 200);
        }
    }
}

#[tokio::test]
async fn an_unreachable_pod_leaves_room_to_wait_for_another() {
    let ((_dead, dead), (starting, address)) = (closed_port(), closed_port());
    let rig = Rig::start(map_of(&[("a", dead), ("k", address)]), "--max-waiting=20").await;
    let mut clients = Vec::new();
    for count in 1..=17 {
        clients.push(rig.ask("GET /a").await);
        rig.counts(&format!("waiting_requests {count}")).await;
    }
    assert_has(
        &rig.ask("GET /a").await.rest().await,
        &[" 503 ", "Overloaded"],
    );
    let client = rig.ask("GET /k").await;
    rig.counts("waiting_requests 18").await;
    Wire::at(&starting.listen(1).unwrap()).await.0.ok("").await;
    assert_has(&client.rest().await, &[" 200 "]);
}

#[tokio::test]
async fn the_only_owner_gets_the_whole_limit() {
    let (_pod, address) = roomy_pod();
    let rig = Rig::start(map(1, address), LIMIT).await;
    let _clients = join_all((0..200).map(|_| rig.ask("GET /k"))).await;
    let port = address.port();
    rig.counts(&format!(
        "owner_running_requests{{owner=\"pod-{port}\"}} 200"
    ))
    .await;
}

#[tokio::test]
async fn so_does_one_room_whose_websockets_all_connect_at_once() {
    let (rig, room, _others) = cluster().await;
    let switch = "connection: upgrade\nupgrade: websocket\n\n";
    let mut clients = join_all((0..198).map(|_| Wire::to(rig.address, ""))).await;
    rig.counts("connections 198").await;
    let joined = clients.iter_mut().map(async |client| {
        client
            .send(&format!("GET /k HTTP/1.1\nhost: h\n{switch}"))
            .await;
        assert_has(&client.head().await, &[" 101 "]);
    });
    let accept_all = async {
        let mut sockets = Vec::new();
        for _ in 0..198 {
            let (mut socket, _) = Wire::at(&room).await;
            socket.send(&format!("HTTP/1.1 101 Go\n{switch}")).await;
            sockets.push(socket);
        }
        sockets
    };
    let _open = tokio::join!(FuturesUnordered::from_iter(joined).count(), accept_all);
    rig.counts("streams 198").await;
}
