//! Requests whose owner changes.

use futures::FutureExt;
use serde_json::json;
use tokio::io::{AsyncReadExt, copy, repeat, sink};

use crate::rig::{Rig, after_failure, closed_port, map, owner, pod};
use crate::wire::{Wire, assert_has, soon};

#[tokio::test]
async fn a_post_of_any_size_waits_for_the_next_owner() {
    const SIZE: u64 = 50 << 20;
    let ((_port, dead), (pod, next)) = (closed_port(), pod().await);
    let rig = Rig::start(map(1, dead), "").await;
    let mut client = Wire::to(
        rig.address,
        &format!("POST /k HTTP/1.1\nhost: h\ncontent-length: {SIZE}\n\n"),
    )
    .await;
    let client = tokio::spawn(async move {
        copy(&mut repeat(7).take(SIZE), &mut client.0)
            .await
            .unwrap();
        client.head().await
    });
    rig.counts("waiting_requests 1").await;
    rig.publish(after_failure(2, next));
    let (mut owner, head) = Wire::at(&pod).await;
    assert_has(&head, &["slotmesh-token: 2\n", "no previous-owner"]);
    assert_eq!(
        soon(copy(&mut (&mut owner.0).take(SIZE), &mut sink()))
            .await
            .unwrap(),
        SIZE
    );
    owner.ok("").await;
    assert_has(&client.await.unwrap(), &[" 200 "]);
    rig.counts("waiting_requests 0").await;
}

#[tokio::test]
async fn requests_at_a_frozen_owner_end_with_its_failure_and_only_safe_ones_are_repeated() {
    let ((frozen, first), (pod, next)) = (pod().await, pod().await);
    let rig = Rig::start(map(1, first), "").await;
    let mut download = rig.ask("GET /download").await;
    let (mut sender, _) = Wire::at(&frozen).await;
    sender
        .send("HTTP/1.1 200 OK\ntransfer-encoding: chunked\n\n4\nhalf\n")
        .await;
    download.head().await;
    let mut running = Vec::new();
    for request in ["POST /k", "PUT /k", "DELETE /k", "GET /k"] {
        running.push((rig.ask(request).await, Wire::at(&frozen).await));
    }
    rig.publish(after_failure(2, next));
    let (owner, head) = Wire::at(&pod).await;
    assert_has(
        &head,
        &[
            "GET /k ",
            "slotmesh-token: 2\n",
            "x-forwarded-for: 127.0.0.1\n",
        ],
    );
    owner.ok("again").await;
    assert_has(&running.pop().unwrap().0.rest().await, &["again"]);
    for (client, _open) in running {
        assert_has(&client.rest().await, &[" 502 ", "may have seen"]);
    }
    assert_has(&download.rest().await, &["no \n0\n"]);
    assert!(pod.accept().now_or_never().is_none());
    rig.counts("retries_total 1").await;
}

#[tokio::test]
async fn a_request_that_kills_its_owner_is_repeated_once() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let client = rig.ask("GET /k").await;
    for _ in 0..2 {
        drop(Wire::at(&pod).await);
    }
    assert_has(&client.rest().await, &[" 502 "]);
    assert!(pod.accept().now_or_never().is_none());
}

#[tokio::test]
async fn requests_finish_at_a_terminating_pod() {
    // Agents may find its port closed before the operator knows that it terminates.
    for (reason, is_provisional) in [("OwnersEnded", false), ("OwnersFailed", true)] {
        let ((old, first), (new, next)) = (pod().await, pod().await);
        let rig = Rig::start(map(1, first), "").await;
        let slow = rig.ask("POST /k").await;
        let (working, _) = Wire::at(&old).await;
        drop(old);
        let mut moved = map(if is_provisional { 1 } else { 2 }, next);
        moved["provisional"] = json!(is_provisional);
        moved["tokens"] = json!([{"slots": "0-16383", "token": 2}]);
        moved["moves"] = json!([{"slots": "0-16383", "reason": reason}]);
        rig.publish(moved);
        let _later = rig.ask("POST /k").await;
        Wire::at(&new).await;
        working.ok("finished").await;
        assert_has(&slow.rest().await, &["finished"]);
    }
}

#[tokio::test]
async fn an_unhealthy_owner_without_a_successor_is_tried() {
    let (pod, address) = pod().await;
    let mut map = map(1, address);
    map["owners"][0]["unhealthy"] = true.into();
    let rig = Rig::start(map, "").await;
    let client = rig.ask("POST /k").await;
    Wire::at(&pod).await.0.ok("still here").await;
    assert_has(&client.rest().await, &["still here"]);
}

#[tokio::test]
async fn requests_without_a_key_go_past_a_dead_owner() {
    let ((_port, dead), (pod, alive)) = (closed_port(), pod().await);
    let mut map = map(1, dead);
    map["owners"] = json!([owner(dead, "0-13999"), owner(alive, "14000-16383")]);
    let rig = Rig::start(map, "").await;
    for _ in 0..5 {
        let client = rig.ask("POST /").await;
        Wire::at(&pod).await.0.ok("any").await;
        assert_has(&client.rest().await, &["any"]);
    }
}

#[tokio::test]
async fn a_refused_or_broken_connection_makes_the_owners_agent_probe_it() {
    let ((_port, dead), (pod, dying)) = (closed_port(), pod().await);
    for address in [dead, dying] {
        let mut map = map(1, address);
        map["owners"][0]["node"] = json!("n");
        let mut rig = Rig::start(map, "").await;
        let _client = rig.ask("POST /k").await;
        if address == dying {
            drop(Wire::at(&pod).await);
        }
        let request = soon(rig.agent.probes.recv()).await;
        assert_eq!(request, Some(json!({"owner": address})));
    }
}

#[tokio::test]
async fn a_vanished_address_gets_no_request_until_the_map_trusts_it_again() {
    let (stranger, address) = pod().await;
    let mut vanished = map(1, address);
    vanished["owners"][0]["slots"] = "".into();
    vanished["owners"][0]["vanishedSlots"] = "0-16383".into();
    vanished["owners"][0]["unhealthy"] = true.into();
    let rig = Rig::start(vanished, "--wait-seconds=3").await;
    let refusal = rig.ask("GET /first").await.rest().await;
    assert_has(&refusal, &[" 503 ", "its address has vanished"]);

    rig.publish(map(1, address));
    let _client = rig.ask("GET /second").await;
    assert_has(&Wire::at(&stranger).await.1, &["GET /second "]);
}
