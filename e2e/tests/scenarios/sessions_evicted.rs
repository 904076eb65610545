//! An autoscaler empties a node, and the agent goes first. With `keepSlotsInUse`, sessions stay
//! with the pod there until they are idle.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use slotmesh_e2e::cluster::test_cluster::TestCluster;
use slotmesh_e2e::workloads::routed::Service;

use crate::expect::condition;
use crate::router_objects::kubectl;
use crate::router_sessions::{IDLE, NAME, VISITS, apply_sample, delete_sample, visitors};

/// A pod on a node that is ruled out loses its slots after 5 s, and each visitor then notices
/// within 2 s. No condition shows that this has not happened, so the scenario waits.
const LONG_ENOUGH: Duration = Duration::from_secs(12);

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("evicted", 3).await?;
    let test_cluster = &*test_cluster;
    let idle = format!("idleSeconds: {}", IDLE.as_secs());
    apply_sample(test_cluster, &[("idleSeconds: 600", &idle)]).await?;
    VISITS.serving(test_cluster, 2).await?;
    let service = Service::of(test_cluster, VISITS).await?;
    let sessions = visitors(service.address, "evicted").await?;

    let pods = VISITS.pods(&test_cluster.plane.client()).await?;
    let pod = pods.first().context("no pod")?;
    let agents = test_cluster.agents(NAME).await?;
    let agent = agents.iter().find(|agent| agent.node == pod.node);
    let agent = &agent.context("no agent beside the pod")?.name;
    let taint = format!(
        "taint node {} ToBeDeletedByClusterAutoscaler=1:NoSchedule",
        pod.node
    );
    kubectl(test_cluster, &taint).await?;
    kubectl(test_cluster, &format!("delete pod {agent}")).await?;
    tokio::time::sleep(LONG_ENOUGH).await;
    kubectl(
        test_cluster,
        &format!("delete pod {} --wait=false", pod.name),
    )
    .await?;
    let waiting = condition(test_cluster, NAME, "Rebalancing", "SlotsInUse").await;
    tokio::time::sleep(LONG_ENOUGH).await;

    let served = sessions.stop().await?;
    println!("  the agent is evicted, and then the pod: {served}");
    served.ensure_all()?;
    waiting?;
    // Now the sessions are idle, so the pod ends long before its grace period does.
    VISITS.serving(test_cluster, 2).await?;
    let left = VISITS.pods(&test_cluster.plane.client()).await?;
    ensure!(left.iter().all(|left| left.uid != pod.uid), "it still runs");
    delete_sample(test_cluster).await?;
    nodes.remove().await;
    Ok(())
}
