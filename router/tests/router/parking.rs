//! Requests wait while the operator moves their slots.

use std::net::SocketAddr;
use std::process::Command;

use futures::StreamExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;

use crate::rig::{Agent, Rig, after_move, map, pod, slot};
use crate::wire::{self, Wire, assert_has};

const TOKEN: &str = "of-the-operator";

/// A pod that answers with its name.
async fn named_pod(name: &'static str) -> SocketAddr {
    let (listener, address) = pod().await;
    tokio::spawn(wire::serve(listener).for_each(move |call| async move {
        drop(call.answer("pod", name));
    }));
    address
}

fn hash(token: &str) -> String {
    let hash = Sha256::digest(token);
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn start(first: Value, flags: &str) -> Rig {
    let hash = hash(TOKEN);
    Rig::start(first, &format!("--operator-token-sha256={hash} {flags}")).await
}

/// A router whose map has only the old pod, and the map in which `k` has moved to the new one.
async fn before_move(flags: &str) -> (Rig, Value) {
    let (old, new) = (named_pod("old").await, named_pod("new").await);
    (start(map(1, old), flags).await, after_move(old, new))
}

async fn post(rig: &Rig, token: &str, body: &str) -> String {
    post_to(rig, "/v1/park", token, body).await
}

async fn post_to(rig: &Rig, path: &str, token: &str, body: &str) -> String {
    let length = body.len();
    let request = format!(
        "POST {path} HTTP/1.0\nauthorization: Bearer {token}\ncontent-length: {length}\n\n{body}"
    );
    Wire::to(rig.process.metrics, &request).await.rest().await
}

async fn park(rig: &Rig, slots: &str) {
    let body = json!({"id": 7, "cells": [{"epoch": 1, "slots": slots}]});
    assert_has(&post(rig, TOKEN, &body.to_string()).await, &[" 200 "]);
}

#[tokio::test]
async fn a_parked_request_goes_to_the_new_owner_and_others_do_not_wait() {
    let (rig, moved) = before_move("").await;
    park(&rig, &slot("k")).await;
    let parked = rig.ask("GET /k").await;
    rig.counts("waiting_requests 1").await;
    assert_has(
        &rig.admin("/v1/use?withinSeconds=60").await,
        &["\"slots\":\"\""],
    );
    assert_has(&rig.ask("GET /other").await.rest().await, &["pod: old"]);
    rig.publish(moved);
    assert_has(&parked.rest().await, &["pod: new"]);
}

#[tokio::test]
async fn a_move_that_is_called_off_is_not_late() {
    let (rig, _) = before_move("").await;
    park(&rig, &slot("k")).await;
    let parked = rig.ask("GET /k").await;
    rig.counts("waiting_requests 1").await;
    park(&rig, "").await;
    assert_has(&parked.rest().await, &["pod: old"]);
    assert_has(&rig.admin("/metrics").await, &["late_moves_total 0"]);
}

#[tokio::test]
async fn delivery_wins_if_the_map_is_late_or_too_many_wait() {
    let (rig, _) = before_move("--max-waiting=1").await;
    park(&rig, &slot("k")).await;
    let parked = rig.ask("GET /k").await;
    rig.counts("waiting_requests 1").await;
    assert_has(&rig.ask("GET /k").await.rest().await, &["pod: old"]);
    assert_has(&parked.rest().await, &["pod: old"]);
    rig.counts("unparked_requests_total 1").await;
    rig.counts("late_moves_total 1").await;
}

#[tokio::test]
async fn only_the_operator_parks() {
    let (rig, _) = before_move("").await;
    let all = json!({"id": 7, "cells": [{"epoch": 1, "slots": "0-16383"}]}).to_string();
    assert_has(&post(&rig, "guess", &all).await, &[" 401 "]);
    assert_has(&post(&rig, TOKEN, "{}").await, &[" 400 "]);
    let without_token = Rig::start(map(1, named_pod("old").await), "").await;
    assert_has(&post(&without_token, TOKEN, &all).await, &[" 404 "]);
}

#[tokio::test]
async fn a_router_that_stood_still_asks_another_agent_before_it_routes() {
    let (old, new) = (named_pod("old").await, named_pod("new").await);
    let mut first = map(1, old);
    first["members"][0]["address"] = "127.0.0.2:7400".into();
    let rig = start(first, "").await;
    let other = TcpListener::bind(("127.0.0.2", rig.agent_port)).await;
    let _other = Agent::on(other.unwrap(), after_move(old, new));
    let signal = |name: &str| {
        let pid = rig.process.child.id().to_string();
        let status = Command::new("kill").args([name, &pid]).status();
        assert!(status.unwrap().success());
    };
    signal("-STOP");
    let request = rig.ask("GET /k").await;
    // The length of the stall: as long as the operator waits for a router.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    signal("-CONT");
    assert_has(&request.rest().await, &["pod: new"]);
}

#[tokio::test]
async fn the_tokens_in_a_file_change_while_the_router_runs() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let flag = format!("--operator-tokens-file={}", file.display());
    let rig = Rig::start(map(1, named_pod("old").await), &flag).await;
    let body = json!({"id": 7, "cells": []}).to_string();
    assert_has(&post(&rig, "old", &body).await, &[" 401 "]);
    for (accepted, of_old, of_new) in [
        (&["old"][..], " 200 ", " 401 "),
        (&["new", "old"], " 200 ", " 200 "),
        (&["new"], " 401 ", " 200 "),
    ] {
        let lines = accepted.iter().map(|token| hash(token) + "\r\n");
        std::fs::write(&file, String::from_iter(lines)).unwrap();
        assert_has(&post(&rig, "old", &body).await, &[of_old]);
        assert_has(&post(&rig, "new", &body).await, &[of_new]);
    }
}

#[tokio::test]
async fn the_merged_use_comes_only_from_the_operator_and_is_kept_for_the_next_one() {
    let rig = start(map(1, named_pod("old").await), "").await;
    let ask = async || rig.admin("/v1/use?withinSeconds=60&merged=true").await;
    for (token, slots, status) in [("guess", "9:1", " 401 "), (TOKEN, "1", " 400 ")] {
        let body = json!({"whole": true, "slots": slots}).to_string();
        assert_has(
            &post_to(&rig, "/v1/merged-use", token, &body).await,
            &[status],
        );
    }
    assert_has(&ask().await, &["\"hasMergedUse\":false", "\"merged\":null"]);
    let body = json!({"whole": true, "slots": "900:1,5-7"}).to_string();
    assert_has(
        &post_to(&rig, "/v1/merged-use", TOKEN, &body).await,
        &[" 200 "],
    );
    assert_has(
        &ask().await,
        &["\"hasMergedUse\":true", ":1,5-7", "\"slots\":\"\""],
    );
}
