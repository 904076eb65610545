//! For how long nobody answered for the keys of a dead pod: with SlotMesh, and with the usual
//! alternative, which is to divide the keys among the ready endpoints of a Service.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kube::Client;
use serde_json::Value;

use super::{Pod, list};
use crate::http::Asker;
use crate::wait;

const DEADLINE: Duration = Duration::from_secs(180);

/// Keys whose owner is about to die.
#[derive(Clone, Debug)]
pub struct Outage {
    /// Name of a room.
    pub room: String,
    /// Its owner.
    pub owner: Pod,
}

/// Asks living pods for a room until one answers; returns the time since `died`.
///
/// # Errors
/// When the deadline passes.
pub async fn by_slotmesh(outage: &Outage, living: &[Pod], died: Instant) -> Result<Duration> {
    let asker = Asker::default();
    let mut turn = 0;
    wait::until(
        &format!("an answer for {}", outage.room),
        DEADLINE,
        async || {
            turn += 1;
            let pod = living
                .get(turn % living.len().max(1))
                .context("no pod lives")?;
            let url = format!("http://{}/rooms/{}", pod.address, outage.room);
            let answer = asker.json(&url).await?;
            let by = answer.get("pod").and_then(Value::as_str);
            Ok((by != Some(&outage.owner.name)).then(|| died.elapsed()))
        },
    )
    .await
}

/// Asks the pod to which the key belongs when keys are divided among the ready endpoints, until it
/// answers.
///
/// # Errors
/// When the deadline passes.
pub async fn by_ready_endpoints(
    client: Client,
    outage: &Outage,
    died: Instant,
) -> Result<Duration> {
    let asker = Asker::default();
    wait::until(
        "the endpoints to forget the dead pod",
        DEADLINE,
        async || {
            let pods = list(&client).await?;
            // The dead pod's keys move to another pod only once it is no longer Ready.
            if pods
                .iter()
                .any(|pod| pod.uid == outage.owner.uid && pod.ready)
            {
                return Ok(None);
            }
            let next = pods
                .iter()
                .find(|pod| pod.ready)
                .context("no pod is ready")?;
            asker
                .json(&format!("http://{}/rooms/{}", next.address, outage.room))
                .await?;
            Ok(Some(died.elapsed()))
        },
    )
    .await
}
