//! The chart's value `serviceFailover.enabled` brings its cluster at a first install, and takes it
//! away at the uninstall. With 50,000 pods the operator stays within the chart's memory limit.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use slotmesh_e2e::cluster::chart::{CHART, OPERATOR_NAMESPACE};
use slotmesh_e2e::cluster::test_cluster::TestCluster;
use slotmesh_e2e::wait;

const CLUSTER: &str = "gossip/service-failover";
const PODS: usize = 50_000;
const TENANT: &str = "bulk-";
const MEMORY_LIMIT_MIB: u64 = 256;
/// Listing the pods takes the API server and an unoptimized operator 20 s of CPU time, one after
/// the other. Beside three other test clusters, they get about an eighth of a core.
const LISTING_DEADLINE: Duration = Duration::from_secs(300);

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("covered", 3).await?;
    let plane = &test_cluster.plane;
    let wait_for = async |what: &str| {
        let wait = [
            "-n",
            OPERATOR_NAMESPACE,
            "wait",
            CLUSTER,
            "--timeout=120s",
            "--for",
            what,
        ];
        plane.kubectl(&wait).await
    };
    test_cluster.uninstall().await?;
    plane
        .kubectl(&["delete", "crd", "-l", "app.kubernetes.io/part-of=slotmesh"])
        .await?;
    test_cluster
        .release(&["install", "--set=serviceFailover.enabled=true"], CHART)
        .await?;
    wait_for("create").await?;
    wait_for("condition=Ready").await?;

    plane.store_pods((0..PODS).map(pod)).await?;
    let old = [test_cluster.leader().await?.name];
    print_memory(test_cluster, &old[0], "as they come")?;
    test_cluster.keep_operators_down(&old).await?;
    let what = "the next leader to list the pods";
    let leader = wait::slowly_until(what, LISTING_DEADLINE, async || {
        let leader = test_cluster.leader().await?.name;
        let log = test_cluster.log(&leader)?;
        let mut counts = log
            .split("ready_pods=")
            .skip(1)
            .filter_map(|rest| rest.split_whitespace().next()?.parse().ok());
        Ok(counts.any(|count: usize| count >= PODS).then_some(leader))
    })
    .await?;
    print_memory(test_cluster, &leader, "after a listing")?;
    test_cluster.return_operators(&old)?;
    plane.remove_pods(TENANT).await?;

    test_cluster.uninstall().await?;
    wait_for("delete").await?;
    test_cluster.install().await?;
    nodes.remove().await;
    Ok(())
}

fn print_memory(test_cluster: &TestCluster, operator: &str, when: &str) -> Result<()> {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", test_cluster.pid_of(operator)?))?;
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .and_then(|rest| rest.split_whitespace().next())
        .context("no peak")?;
    let mib = peak.parse::<u64>()? / 1024;
    println!("  {PODS} pods, {when}: the operator has used {mib} MiB at most");
    ensure!(mib < MEMORY_LIMIT_MIB, "that is above its limit");
    Ok(())
}

/// It has no node, or Kubernetes would delete it together with the node that it does not know.
fn pod(number: usize) -> (String, String, Value) {
    let namespace = format!("{TENANT}{}", number % 500);
    let name = format!("checkout-service-7d9c6b5f4-{number:05}");
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": name, "namespace": namespace,
            "uid": format!("11111111-1111-4111-8111-{number:012}"),
            "labels": {"app": format!("app-{}", number / 10)},
            "annotations": {"example.com/note": "x".repeat(1000)},
        },
        "spec": {"schedulerName": "nobody", "containers": [{"name": "app", "image": "app:1"}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    });
    (namespace, name, pod)
}
