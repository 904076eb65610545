//! Beyond a limit comes a clear refusal, and afterwards all is as before.

use futures::future::join_all;
use serde_json::Value;

use crate::rig::{Rig, closed_port, map, pod};
use crate::wire::{Wire, assert_has};

#[tokio::test]
async fn waiting_ends_with_its_cause() {
    let rig = Rig::start(Value::Null, "--wait-seconds=1").await;
    assert_has(&rig.admin("/readyz").await, &[" 503 ", "map yet"]);
    assert_has(
        &rig.ask("GET /k").await.rest().await,
        &[" 503 ", "NoOwner", "retry-after: 1\n"],
    );
    let (_port, dead) = closed_port();
    rig.publish(map(1, dead));
    rig.shows("/readyz", " 200 ").await;
    assert_has(
        &rig.ask("GET /k").await.rest().await,
        &[" 503 ", "OwnerUnreachable", "refused"],
    );
}

#[tokio::test]
async fn only_so_many_wait_and_a_client_that_leaves_makes_room() {
    let (_port, dead) = closed_port();
    let rig = Rig::start(map(1, dead), "--max-waiting=2").await;
    let waiting = [rig.ask("GET /k").await, rig.ask("GET /k").await];
    rig.counts("waiting_requests 2").await;
    assert_has(
        &rig.ask("GET /k").await.rest().await,
        &[" 503 ", "Overloaded"],
    );
    join_all(waiting.map(Wire::give_up)).await;
    rig.counts("waiting_requests 0").await;
}

#[tokio::test]
async fn a_connection_too_many_gets_a_refusal() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), "--max-connections=1").await;
    let idle = Wire::to(rig.address, "").await;
    let refused = Wire::to(rig.address, "GET /k HTTP/1.1\nhost: h\n\n").await;
    assert_has(&refused.rest().await, &[" 503 ", "run more routers"]);
    drop(idle);
    rig.counts("connections 0").await;
    let _client = rig.ask("GET /k").await;
    Wire::at(&pod).await;
}
