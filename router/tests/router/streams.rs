//! Streams follow their key.

use std::net::SocketAddr;
use std::process::Command;

use futures::{SinkExt, StreamExt};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::{WebSocketStream, accept_async, client_async};

use crate::peers::Peer;
use crate::rig::{Rig, after_failure, after_move, closed_port, map, pod, slot};
use crate::wire::{self, Http2, Wire, Writer, assert_has, soon};

type Socket = WebSocketStream<TcpStream>;

/// The client's end and the owner's.
async fn websocket(rig: &Rig, pod: &TcpListener, key: &str) -> (Socket, Socket) {
    websocket_through(rig.address, pod, key).await
}

async fn websocket_through(proxy: SocketAddr, pod: &TcpListener, key: &str) -> (Socket, Socket) {
    let stream = TcpStream::connect(proxy).await.unwrap();
    let owner = async { accept_async(pod.accept().await.unwrap().0).await };
    let (client, owner) = tokio::join!(
        soon(client_async(format!("ws://h/{key}"), stream)),
        soon(owner)
    );
    (client.unwrap().0, owner.unwrap())
}

async fn passes(from: &mut Socket, to: &mut Socket, size: usize) {
    let message = Message::binary(
        (0..size)
            .map(|index| (index % 251) as u8)
            .collect::<Vec<_>>(),
    );
    let (_, received) = tokio::join!(from.send(message.clone()), soon(to.next()));
    assert!(received.unwrap().unwrap() == message);
}

async fn closed(socket: &mut Socket) -> String {
    match soon(socket.next()).await {
        Some(Ok(Message::Close(Some(frame)))) => format!("{} {}", frame.code, frame.reason),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn websockets_are_closed_when_their_key_moves_and_others_stay() {
    let ((old, first), (new, next)) = (pod().await, pod().await);
    let rig = Rig::start(map(1, first), "").await;
    let mut moving = websocket(&rig, &old, "k").await;
    let mut staying = websocket(&rig, &old, "other").await;
    let mut keyless = websocket(&rig, &old, "").await;
    passes(&mut moving.0, &mut moving.1, 8 << 20).await;
    passes(&mut moving.1, &mut moving.0, 8 << 20).await;
    let mut moved = after_move(first, next);
    rig.publish(moved.clone());
    assert_eq!(closed(&mut moving.0).await, "1012 KeyMoved");
    assert_eq!(closed(&mut moving.1).await, "1001 KeyMoved");
    passes(&mut staying.0, &mut staying.1, 1).await;

    // The other slots were elsewhere in a map that the router has missed.
    (moved["epoch"], moved["tokens"][0]["token"]) = (4.into(), 4.into());
    rig.publish(moved);
    assert_eq!(closed(&mut staying.0).await, "1012 KeyMoved");
    passes(&mut keyless.1, &mut keyless.0, 1).await;
    rig.publish(after_failure(5, next));
    assert_eq!(closed(&mut keyless.0).await, "1012 OwnerFailed");

    let (mut client, owner) = websocket(&rig, &new, "k").await;
    drop(owner);
    assert!(soon(client.next()).await.unwrap().is_err());
    drop((client, moving, staying, keyless));
    for gauge in ["streams 0", "connections 0", "running_requests 0"] {
        rig.counts(gauge).await;
    }
}

#[tokio::test]
#[ignore = "needs HAProxy; make test-all runs it"]
async fn websockets_work_from_an_ingress_that_speaks_h2c() {
    let ((old, first), (new, next)) = (pod().await, pod().await);
    let rig = Rig::start(map(1, first), "--owner-protocol=HTTP2").await;
    let Some(ingress) = Peer::haproxy(rig.address) else {
        return;
    };
    let mut socket = websocket_through(ingress.ports[0], &old, "k").await;
    passes(&mut socket.0, &mut socket.1, 2 << 20).await;
    passes(&mut socket.1, &mut socket.0, 2 << 20).await;
    rig.publish(after_move(first, next));
    assert_eq!(closed(&mut socket.0).await, "1012 KeyMoved");
    assert_eq!(closed(&mut socket.1).await, "1001 KeyMoved");
    drop(socket);

    let (client, mut owner) = websocket_through(ingress.ports[0], &new, "k").await;
    drop(client);
    assert!(soon(owner.next()).await.unwrap().is_err());
    drop(owner);
    rig.counts("running_requests 0").await;
}

#[tokio::test]
async fn the_log_names_the_setting_that_a_two_way_stream_may_need() {
    for is_open in [true, false] {
        let (pod, address) = pod().await;
        let rig = Rig::start(map(1, address), "").await;
        let (writer, body) = Writer::new();
        let _writer = is_open.then_some(writer);
        let request = Request::post("http://h/k").body(body).unwrap();
        tokio::spawn(wire::http2(rig.address).await.send_request(request));
        let (mut owner, _) = Wire::at(&pod).await;
        if !is_open {
            owner.send("HTTP/1.1 505 No\ncontent-length: 0\n\n").await;
        }
        rig.logs("spec.router.ownerProtocol: HTTP2").await;
    }
}

#[tokio::test]
async fn event_streams_end_without_an_error_and_those_of_a_post_finish() {
    let ((old, first), (_port, next)) = (pod().await, closed_port());
    let rig = Rig::start(map(1, first), "").await;
    let open = async |request| {
        let mut client = rig.ask(request).await;
        let (mut owner, _) = Wire::at(&old).await;
        owner
            .send(
                "HTTP/1.1 200 OK\ncontent-type: text/event-stream; \
                 charset=utf-8\ntransfer-encoding: chunked\n\n",
            )
            .await;
        client.head().await;
        (client, owner)
    };
    let (moving, mut post, mut staying) = (
        open("GET /k").await,
        open("POST /k").await,
        open("GET /other").await,
    );
    rig.publish(after_move(first, next));
    assert_eq!(moving.0.rest().await, "0\n\n");
    assert_eq!(moving.1.rest().await, "");
    for (client, owner) in [&mut post, &mut staying] {
        owner.send("9\ndata: 1\n\n").await;
        assert_has(&client.head().await, &["data: 1"]);
    }
    drop(staying.1);
    assert_eq!(staying.0.rest().await, "0\n\n");
}

const MESSAGE: &[u8] = b"\0\0\0\0\x02hi";
const GRPC: &str = "application/grpc+proto";

fn call(
    client: &mut Http2,
    key: &str,
    has_deadline: bool,
) -> (
    Writer,
    impl Future<Output = hyper::Result<Response<Incoming>>> + use<>,
) {
    let (writer, body) = Writer::new();
    writer.data(MESSAGE);
    let mut request = Request::post(format!("http://h/{key}"))
        .header("content-type", GRPC)
        .header("te", "trailers");
    if has_deadline {
        request = request.header("grpc-timeout", "1M");
    }
    let mut client = client.clone();
    let response =
        tokio::spawn(async move { client.send_request(request.body(body).unwrap()).await });
    (writer, async { soon(response).await.unwrap() })
}

/// The status, and the bytes before it.
async fn outcome(response: hyper::Result<Response<Incoming>>) -> (u8, Vec<u8>) {
    let (head, body) = response.unwrap().into_parts();
    let body = soon(body.collect()).await.unwrap();
    let status = &body.trailers().unwrap_or(&head.headers)["grpc-status"];
    (
        status.to_str().unwrap().parse().unwrap(),
        body.to_bytes().into(),
    )
}

#[tokio::test]
async fn grpc_streams_end_as_unavailable_and_unary_calls_finish() {
    let ((old, first), (_port, next)) = (pod().await, closed_port());
    let rig = Rig::start(map(1, first), "").await;
    let (mut calls, mut client) = (wire::serve(old), wire::http2(rig.address).await);
    let mut open = async |key, has_deadline| {
        let (request, response) = call(&mut client, key, has_deadline);
        (request, response, soon(calls.next()).await.unwrap())
    };
    let (_, unary, unary_call) = open("k", true).await;
    assert_eq!(unary_call.0.headers()["te"], "trailers");
    let (_, silent, _silent_call) = open("k", false).await;
    let (_sending, bidirectional, _bidirectional_call) = open("k", true).await;
    let (_, other, other_call) = open("other", false).await;
    let (_, resting, resting_call) = open("k", true).await;
    let (_, busy, busy_call) = open("k", true).await;
    let answers =
        [other_call, resting_call, busy_call].map(|call| call.answer("content-type", GRPC));
    answers[1].0.data(MESSAGE);
    answers[2].0.data([MESSAGE, &MESSAGE[..6]].concat());
    let mut busy = busy.await.unwrap();
    soon(busy.frame()).await;

    rig.publish(after_move(first, next));
    assert_eq!(outcome(resting.await).await, (14, MESSAGE.into()));
    assert_eq!(outcome(bidirectional.await).await.0, 14);
    answers[2].0.data([&MESSAGE[6..], MESSAGE].concat());
    assert_eq!(outcome(Ok(busy)).await, (14, MESSAGE[6..].into()));
    assert_eq!(outcome(silent.await).await.0, 14);
    let (answer, _request) = unary_call.answer("content-type", GRPC);
    answer.data(MESSAGE);
    answer.grpc_ok();
    assert_eq!(outcome(unary.await).await, (0, MESSAGE.into()));

    answers[0].0.data(MESSAGE);
    let mut other = other.await.unwrap();
    assert!(soon(other.frame()).await.unwrap().unwrap().is_data());
    rig.publish(after_failure(3, next));
    assert_eq!(outcome(Ok(other)).await.0, 14);
}

#[tokio::test]
async fn more_streams_than_an_owner_takes_on_one_connection_all_arrive() {
    let ((pod, address), (_port, next)) = (pod().await, closed_port());
    let rig = Rig::start(map(1, address), "").await;
    let (calls, mut client) = (wire::serve(pod), wire::http2(rig.address).await);
    let sent: Vec<_> = (0..350).map(|_| call(&mut client, "k", true).1).collect();
    let _arrived: Vec<_> = soon(calls.take(sent.len()).collect()).await;
    rig.publish(after_failure(2, next));
    for response in sent {
        assert_eq!(outcome(response.await).await.0, 14);
    }
}

async fn terminate(rig: &Rig) {
    Command::new("sh")
        .args(["-c", &format!("kill {}", rig.process.child.id())])
        .status()
        .unwrap();
    rig.shows("/readyz", "terminating").await;
}

#[tokio::test]
async fn a_terminating_router_closes_streams_and_fails_no_request() {
    let (pod, address) = pod().await;
    let mut rig = Rig::start(map(1, address), "").await;
    let mut socket = websocket(&rig, &pod, "k").await;
    let slow = rig.ask("POST /k").await;
    let (working, _) = Wire::at(&pod).await;
    terminate(&rig).await;
    assert_eq!(closed(&mut socket.0).await, "1012 Shutdown");
    drop(socket);
    let late = Wire::to(rig.address, "POST /k HTTP/1.1\nhost: h\n\n").await;
    Wire::at(&pod).await.0.ok("late").await;
    assert_has(&late.rest().await, &["connection: close\n", "late"]);
    working.ok("slow").await;
    assert_has(&slow.rest().await, &["slow"]);
    assert!(rig.process.child.wait().unwrap().success());
}

#[tokio::test]
async fn a_terminating_router_keeps_streams_as_long_as_it_may_and_ends_with_the_last() {
    let (pod, address) = pod().await;
    let mut keeping = Rig::start(map(1, address), "--keep-streams-seconds=3600").await;
    let closing = Rig::start(map(1, address), "--keep-streams-seconds=6").await;
    let mut kept = websocket(&keeping, &pod, "k").await;
    let mut other = websocket(&closing, &pod, "k").await;
    terminate(&keeping).await;
    terminate(&closing).await;
    assert_eq!(closed(&mut other.0).await, "1012 Shutdown");
    passes(&mut kept.0, &mut kept.1, 1).await;
    let in_use = format!("\"slots\":\"{}\"", slot("k"));
    assert_has(&keeping.admin("/v1/use?withinSeconds=1").await, &[&in_use]);
    drop(kept);
    keeping.counts("running_requests 0").await;
    assert!(keeping.process.child.wait().unwrap().success());
}

#[tokio::test]
async fn a_terminating_router_answers_the_request_behind_an_event_stream_that_it_has_ended() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let mut client = Wire::to(rig.address, "GET /k HTTP/1.1\nhost: h\n\n").await;
    let (mut owner, _) = Wire::at(&pod).await;
    let events = "HTTP/1.1 200 OK\ncontent-type: text/event-stream\ntransfer-encoding: chunked\n\n";
    owner.send(events).await;
    assert_has(&client.head().await, &["no connection: close"]);
    terminate(&rig).await;
    assert_eq!(client.head().await, "0\n\n");
    client.send("POST /k HTTP/1.1\nhost: h\n\n").await;
    Wire::at(&pod).await.0.ok("next").await;
    assert_has(&client.rest().await, &["connection: close\n", "next"]);
}
