//! The response timeout covers the time that an owner takes, and no other.

use std::time::Duration;

use tokio::io::{AsyncReadExt, copy, repeat};
use tokio::time::sleep;

use crate::frames::{self, Frames, HEADERS};
use crate::rig::{Rig, map, pod};
use crate::wire::{Wire, assert_has, soon};

const TIMEOUT: &str = "--response-timeout-seconds=2";
const LONGER: Duration = Duration::from_secs(3);

#[tokio::test]
async fn a_silent_owner_causes_a_504_and_no_retry() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), TIMEOUT).await;
    let client = rig.ask("GET /k").await;
    let (owner, _) = Wire::at(&pod).await;
    assert_has(
        &client.rest().await,
        &[" 504 ", "OwnerTimeout", "responseTimeoutSeconds"],
    );
    assert_eq!(owner.rest().await, "");
    rig.counts("retries_total 0").await;
}

#[tokio::test]
async fn so_does_an_owner_that_stops_reading() {
    let (_pod, address) = pod().await;
    let rig = Rig::start(map(1, address), TIMEOUT).await;
    let request = "PUT /k HTTP/1.1\nhost: h\ncontent-length: 1000000000000\n\n";
    let client = Wire::to(rig.address, request).await.0.into_inner();
    let (mut input, mut output) = client.into_split();
    tokio::spawn(async move { copy(&mut repeat(0), &mut output).await });
    let mut status = [0; 12];
    soon(input.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 504");
}

#[tokio::test]
async fn slow_uploads_slow_bodies_and_grpc_calls_are_exempt() {
    let (pod, address) = pod().await;
    let rig = Rig::start(map(1, address), TIMEOUT).await;
    let mut caller = Frames::to(rig.address).await;
    let call = [
        frames::call(1, "/k"),
        frames::frame(frames::DATA, frames::END_STREAM, 1, &[]),
    ];
    caller.send(&call.concat()).await;
    let mut callee = Frames::at(&pod).await;
    callee.request().await;

    let request = "PUT /k HTTP/1.1\nhost: h\nconnection: close\ncontent-length: 2\n\na";
    let mut client = Wire::to(rig.address, request).await;
    let (mut owner, _) = Wire::at(&pod).await;
    sleep(LONGER).await;
    client.send("b").await;
    owner.0.read_exact(&mut [0; 2]).await.unwrap();
    owner.send("HTTP/1.1 200 OK\ncontent-length: 4\n\nsl").await;
    sleep(LONGER).await;
    owner.send("ow").await;
    assert_has(&client.rest().await, &[" 200 ", "slow"]);

    callee.send(&frames::headers(1, 0, ":status 200")).await;
    caller.find(HEADERS).await;
    rig.counts("errors_total{reason=\"OwnerTimeout\"} 0").await;
}
