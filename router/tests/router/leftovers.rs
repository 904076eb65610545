//! Nothing stays at a former owner for ever, and an `EventSource` never gives up.

use crate::rig::{Rig, after_move, closed_port, map, pod};
use crate::wire::{Wire, assert_has};

const EVENT_SOURCE: &str =
    "GET /k HTTP/1.1\nhost: h\nconnection: close\naccept: text/event-stream\norigin: http://a\n\n";

#[tokio::test]
async fn long_polls_and_endless_answers_end_after_a_move_and_transfers_finish() {
    let ((old, first), (new, next)) = (pod().await, pod().await);
    let rig = Rig::start(map(1, first), "--drain-seconds=1").await;
    let open = async |request: &str, answer| {
        let request = request.replacen('\n', " HTTP/1.1\nhost: h\nconnection: close\n", 1);
        let mut client = Wire::to(rig.address, &request).await;
        let (mut owner, _) = Wire::at(&old).await;
        if let Some(rest) = answer {
            owner.send(&format!("HTTP/1.1 200 OK\n{rest}")).await;
            client.head().await;
        }
        (client, owner)
    };
    let endless = Some("content-type: text/event-stream\ntransfer-encoding: chunked\n\n1\na\n");
    let mut download = open("GET /k\n\n", Some("content-length: 2\n\na")).await;
    let mut upload = open("PUT /k\ncontent-length: 2\n\na", None).await;
    let mut unmoved = open("POST /other\n\n", endless).await;
    let poll = open("GET /k\n\n", None).await;
    let post = open("POST /k\n\n", None).await;
    let feed = open("POST /k\n\n", endless).await;
    rig.publish(after_move(first, next));

    Wire::at(&new).await.0.ok("news").await;
    assert_has(&poll.0.rest().await, &["news"]);
    assert_has(&post.0.rest().await, &[" 504 ", "KeyMoved", "drainSeconds"]);
    assert_eq!(feed.0.rest().await, "1\na\n");
    for owner in [poll.1, post.1, feed.1] {
        assert_eq!(owner.rest().await, "");
    }
    download.1.send("b").await;
    assert_eq!(download.0.rest().await, "ab");
    unmoved.1.send("0\n\n").await;
    assert_eq!(unmoved.0.rest().await, "1\na\n0\n\n");
    upload.1.ok("stored").await;
    assert_has(&upload.0.head().await, &[" 200 "]);
}

#[tokio::test]
async fn an_event_source_without_an_answer_follows_its_key_at_once() {
    let ((old, first), (new, next)) = (pod().await, pod().await);
    let rig = Rig::start(map(1, first), "").await;
    let _waiting = (
        Wire::to(rig.address, EVENT_SOURCE).await,
        Wire::at(&old).await,
    );
    rig.publish(after_move(first, next));
    Wire::at(&new).await;
}

#[tokio::test]
async fn a_request_without_an_answer_follows_any_number_of_planned_moves() {
    let pods = [pod().await, pod().await];
    let rig = Rig::start(map(1, pods[0].1), "").await;
    let client = Wire::to(rig.address, EVENT_SOURCE).await;
    let mut owners = vec![Wire::at(&pods[0].0).await.0];
    for moves in 1..=4 {
        let mut next = after_move(pods[(moves + 1) % 2].1, pods[moves % 2].1);
        next["epoch"] = (1 + moves).into();
        rig.publish(next);
        owners.push(Wire::at(&pods[moves % 2].0).await.0);
    }
    owners.pop().unwrap().ok("news").await;
    assert_has(&client.rest().await, &["news"]);
}

#[tokio::test]
async fn an_event_source_gets_an_empty_stream_instead_of_an_error() {
    let (_port, dead) = closed_port();
    let rig = Rig::start(map(1, dead), "--wait-seconds=1").await;
    assert_has(
        &Wire::to(rig.address, EVENT_SOURCE).await.rest().await,
        &[
            " 200 ",
            "content-type: text/event-stream\n",
            "access-control-allow-origin: http://a\n",
            "slotmesh-error: OwnerUnreachable\n",
        ],
    );
    let also_json = EVENT_SOURCE.replace("stream", "stream, application/json");
    let answer = Wire::to(rig.address, &also_json).await.rest().await;
    assert_has(&answer, &[" 503 "]);
}
