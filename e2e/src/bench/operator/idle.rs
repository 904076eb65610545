//! What the leading operator costs at rest: memory, CPU, and writes to the API. By the API server's
//! audit log, operators and agents may write nothing but the leader's Lease.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use slotmesh_report::Report;

use crate::bench::figures::count;
use crate::bench::fixture::with_test_cluster;
use crate::bench::resources::Usage;
use crate::cluster::chart::OPERATOR_NAMESPACE;
use crate::cluster::control_plane::{Options, Write};
use crate::cluster::test_cluster::{NAMESPACE, TestCluster};
use crate::wait;

/// Length of the measurement.
const LENGTH: Duration = Duration::from_secs(60);
/// Clusters count as formed when SlotMesh has written nothing but its Lease for this long.
const SILENCE: Duration = Duration::from_secs(10);
const READY_TIMEOUT: Duration = Duration::from_secs(600);
/// Nodes are added in groups, because the number of a node must fit into one byte of its address.
const GROUP: u16 = 100;

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    measure_clusters(report, 1, 8, &json!({})).await?;
    measure_clusters(report, 20, 3, &json!({})).await
}

/// All 300 agents are in one cell, because that costs the operator the most.
pub(super) async fn measure_large(report: &mut Report) -> Result<()> {
    let spec = json!({
        "health": {"heartbeatIntervalMilliseconds": 2000},
        "cells": {"maxMembers": 1000},
    });
    measure_clusters(report, 1, 300, &spec).await
}

async fn measure_clusters(
    report: &mut Report,
    clusters: u32,
    nodes: u16,
    spec: &Value,
) -> Result<()> {
    let options = Options {
        audit: true,
        ..Options::default()
    };
    with_test_cluster(options, async |test_cluster| {
        let mut groups = Vec::new();
        for group in 0..nodes.div_ceil(GROUP) {
            let size = GROUP.min(nodes - group * GROUP).try_into()?;
            groups.push(
                test_cluster
                    .add_nodes(&format!("rack{group}"), size)
                    .await?,
            );
        }
        let names = || (1..=clusters).map(|number| format!("idle-{number}"));
        for name in names() {
            test_cluster.apply_cluster(&name, spec).await?;
        }
        for name in names() {
            let ready = test_cluster.wait_ready_for(&name, nodes.into(), READY_TIMEOUT);
            ready.await?;
        }
        let case = format!("operator idle, {clusters} x {nodes} members");
        at_rest(report, &case, test_cluster, None).await?;
        for group in groups {
            group.remove().await;
        }
        Ok(())
    })
    .await
}

pub(in crate::bench) async fn at_rest(
    report: &mut Report,
    case: &str,
    test_cluster: &TestCluster,
    cpu_aim_percent: Option<f64>,
) -> Result<()> {
    wait_for_silence(test_cluster, SILENCE).await;
    let pid = test_cluster.pid_of(&test_cluster.leader().await?.name)?;
    let (before, known) = (Usage::of(pid)?, test_cluster.plane.writes()?.len());
    println!("  {case}, for {LENGTH:?}");
    tokio::time::sleep(LENGTH).await;
    let after = Usage::of(pid)?;
    let mut writes = test_cluster.plane.writes()?.split_off(known);
    ensure!(
        writes.iter().any(is_lease),
        "the audit log shows no renewal of the Lease: does an operator lead?"
    );
    writes.retain(is_unexpected);
    report.plain(format!("{case}: memory"), after.resident_mib, "MiB");
    let cpu_percent = after.cpu_percent_since(&before)?;
    match cpu_aim_percent {
        Some(aim) => report.at_most(format!("{case}: CPU"), cpu_percent, "% core", aim),
        None => report.plain(format!("{case}: CPU"), cpu_percent, "% core"),
    }
    let case = format!("{case}: writes beside the Lease");
    report.exactly(case, count(writes.len()), "", 0.0);
    let kinds: BTreeSet<String> = writes.iter().map(Write::to_string).collect();
    report.note(Vec::from_iter(kinds).join("; "));
    Ok(())
}

/// A timeout is no error here: writes that never end are what the measurement has to show.
pub(super) async fn wait_for_silence(test_cluster: &TestCluster, length: Duration) {
    let (mut last, mut since) = (0, Instant::now());
    let silence = wait::until("the writes to end", 3 * LENGTH.max(length), async || {
        let writes = test_cluster.plane.writes()?;
        let now = writes.into_iter().filter(is_unexpected).count();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        Ok((since.elapsed() >= length).then_some(()))
    });
    if let Err(error) = silence.await {
        eprintln!("  {error:#}; measuring anyway");
    }
}

/// Whether an operator or an agent wrote something other than the Lease. Every ServiceAccount of
/// their namespaces counts.
fn is_unexpected(write: &Write) -> bool {
    let by_slotmesh = [OPERATOR_NAMESPACE, NAMESPACE].iter().any(|namespace| {
        let prefix = format!("system:serviceaccount:{namespace}:");
        write.user.starts_with(&prefix)
    });
    by_slotmesh && !is_lease(write)
}

fn is_lease(write: &Write) -> bool {
    write.resource == "leases"
        && write.namespace == OPERATOR_NAMESPACE
        && write.name == "slotmesh-operator"
}
