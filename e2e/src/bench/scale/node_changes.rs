//! A changed Node concerns every cluster that has an agent on it. Its cost must grow no faster than
//! their number.

use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use slotmesh_report::Report;
use tokio::time::sleep;

use super::workload::at_rest;
use crate::bench::fixture::with_test_cluster;
use crate::bench::resources::Usage;
use crate::cluster::control_plane::Options;
use crate::cluster::test_cluster::TestCluster;

const NODES: usize = 25;
const ZONE: &str = "topology.kubernetes.io/zone";
const FEW: usize = 4;
const MANY: usize = 40;
const CHANGES: u32 = 100;
/// Long enough for the operator to finish with one change before the next.
const PAUSE: Duration = Duration::from_millis(300);
const AIM_RATIO: f64 = 12.0;

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    let options = Options {
        has_quiet_nodes: true,
        ..Options::default()
    };
    with_test_cluster(options, async |test_cluster| {
        let groups = test_cluster.add_quiet_nodes(NODES).await?;
        // Agents on all nodes would be 1,000, which two cores hardly carry.
        let zone = groups.first().context("no node")?.names();
        let few = cpu_ms_with(test_cluster, FEW, zone).await?;
        let many = cpu_ms_with(test_cluster, MANY, zone).await?;
        let row = format!("a changed Node: the operator's CPU with {MANY} clusters, to {FEW}");
        report.at_most(row, many / few, "times", AIM_RATIO);
        report.note(format!(
            "{many:.1} ms and {few:.1} ms, on {NODES} nodes, {} of them with agents",
            zone.len()
        ));
        Ok(())
    })
    .await
}

/// The CPU time that one change adds to that of the operator at rest.
async fn cpu_ms_with(test_cluster: &TestCluster, clusters: usize, zone: &[String]) -> Result<f64> {
    let nodes: Api<Node> = Api::all(test_cluster.plane.client());
    let node = zone.first().context("no node")?;
    let selector = json!({ZONE: nodes.get(node).await?.labels().get(ZONE)});
    let names = || (0..clusters).map(|number| format!("service-{number}"));
    for name in names() {
        let spec = json!({
            "health": {"heartbeatIntervalMilliseconds": 5000},
            "agent": {"nodeSelector": selector},
        });
        test_cluster.apply_cluster(&name, &spec).await?;
    }
    for name in names() {
        at_rest(test_cluster, &name, zone.len()).await?;
    }
    let pid = test_cluster.pid_of(&test_cluster.leader().await?.name)?;
    let before = Usage::of(pid)?;
    for change in 0..CHANGES {
        // The operator reads this taint of an autoscaler, and moves no slot for it.
        let taint =
            json!({"key": "DeletionCandidateOfClusterAutoscaler", "effect": "PreferNoSchedule"});
        let taints = Vec::from_iter((change % 2 == 0).then_some(taint));
        let patch = Patch::Merge(json!({"spec": {"taints": taints}}));
        nodes.patch(node, &PatchParams::default(), &patch).await?;
        sleep(PAUSE).await;
    }
    let changed = Usage::of(pid)?;
    sleep(PAUSE * CHANGES).await;
    let at_rest = Usage::of(pid)?.cpu_percent_since(&changed)?;
    let added_percent = changed.cpu_percent_since(&before)? - at_rest;
    let added_ms = added_percent / 100.0 * changed.seconds_since(&before) * 1000.0;
    Ok(added_ms / f64::from(CHANGES))
}
