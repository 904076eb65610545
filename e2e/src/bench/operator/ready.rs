//! The time from the apply of a GossipCluster until it is Ready, and the part of it that SlotMesh
//! itself needs: from the start of the last agent's process.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::json;

use crate::bench::figures::{largest, median, sorted};
use crate::bench::fixture::with_test_cluster;
use crate::control_plane::Options;
use crate::node::Nodes;
use crate::test_cluster::{NAMESPACE, TestCluster};
use crate::wait;
use slotmesh_report::Report;

const NODES: u8 = 8;
const DEADLINE: Duration = Duration::from_secs(120);

/// One cluster, in seconds.
struct Round {
    from_apply: f64,
    from_last_start: f64,
}

pub(super) async fn measure(report: &mut Report, count: u32, whole: u32) -> Result<()> {
    let mut rounds = Vec::new();
    let result = with_test_cluster(Options::default(), async |test_cluster| {
        let nodes = test_cluster.add_nodes("worker", NODES).await?;
        for number in 1..=count {
            // A new name each time: the keys and child objects of the previous cluster may still be
            // being deleted.
            let name = format!("ready-{number}");
            let round = form(test_cluster, &nodes, &name).await;
            let round = round.with_context(|| format!("cluster {number} of {count}"))?;
            println!(
                "  {name}: Ready {:.2} s after the apply, {:.2} s after the last agent's start",
                round.from_apply, round.from_last_start
            );
            rounds.push(round);
            delete(test_cluster, &name).await?;
        }
        nodes.remove().await;
        Ok(())
    })
    .await;
    add_rows(report, &rounds);
    match &result {
        Err(_) => report.shorten(&format!(
            "ended by an error after {} clusters",
            rounds.len()
        )),
        Ok(()) if count < whole => report.shorten(&format!("{count} clusters instead of {whole}")),
        Ok(()) => {}
    }
    result
}

async fn form(test_cluster: &TestCluster, nodes: &Nodes, name: &str) -> Result<Round> {
    let applied = Instant::now();
    test_cluster.apply_cluster(name, &json!({})).await?;
    test_cluster.wait_ready(name, NODES.into()).await?;
    let ready = Instant::now();
    let mut last = applied;
    for agent in test_cluster.agents(name).await? {
        let started = nodes.starts(NAMESPACE, &agent.name)?.last;
        last = last.max(started.with_context(|| format!("{} never started", agent.name))?);
    }
    Ok(Round {
        from_apply: (ready - applied).as_secs_f64(),
        from_last_start: ready.saturating_duration_since(last).as_secs_f64(),
    })
}

/// Deletes a cluster and waits until its pods are gone.
pub(super) async fn delete(test_cluster: &TestCluster, name: &str) -> Result<()> {
    let delete = ["delete", "gossip", name, "-n", NAMESPACE];
    test_cluster.plane.kubectl(&delete).await?;
    wait::until("the cluster's pods to go", DEADLINE, async || {
        Ok(test_cluster.agents(name).await?.is_empty().then_some(()))
    })
    .await
}

fn add_rows(report: &mut Report, rounds: &[Round]) {
    if rounds.is_empty() {
        return;
    }
    let whole = sorted(rounds.iter().map(|round| round.from_apply));
    let ours = sorted(rounds.iter().map(|round| round.from_last_start));
    report.at_most(
        "apply of a GossipCluster -> Ready, 8 nodes: median",
        median(&whole),
        "s",
        8.0,
    );
    report.note(format!(
        "{} clusters, pods' start included; slowest {:.3} s",
        rounds.len(),
        largest(&whole)
    ));
    report.at_most(
        "of it ours, from the last agent's start: median",
        median(&ours),
        "s",
        3.0,
    );
    report.plain(
        "of it ours, from the last agent's start: slowest",
        largest(&ours),
        "s",
    );
}
