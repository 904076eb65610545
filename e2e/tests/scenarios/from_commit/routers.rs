//! Routers that are pinned to the earlier commit's image work under this operator. What they lack
//! waits until the image is raised, and the visitors that they placed keep their pods.

use anyhow::{Result, ensure};
use serde_json::json;
use slotmesh_e2e::cluster::test_cluster::TestCluster;
use slotmesh_e2e::host::released;
use slotmesh_e2e::observe::record::Record;
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::routed::{self, Requests, Service};
use slotmesh_map::map::WIRE_VERSION_WITH_SESSIONS;

use crate::DEADLINE;
use crate::browsers::Crowd;
use crate::expect::condition;
use crate::router_objects::kubectl;
use crate::router_sessions::{NAME, VISITS, apply_sample, delete_sample};

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_isolated_nodes("pinned", 3).await?;
    let test_cluster = &*test_cluster;
    let pinned = format!(
        "agent: {{image: 'slotmesh/slotmesh-agent:{}'}}\n  router:",
        released::TAG
    );
    let assigned = "key: {cookie: sid}\n    missingKey: Assign\n    drainSeconds: 9";
    apply_sample(
        test_cluster,
        &[("router:", &pinned), ("key: {query: visitor}", assigned)],
    )
    .await?;
    VISITS.serving(test_cluster, 2).await?;
    let service = Service::of(test_cluster, VISITS).await?;
    let requests = Requests::to(service.address, 20);
    let status = test_cluster
        .wait_ready(NAME, 3)
        .await?
        .status
        .unwrap_or_default();
    let are_outdated = status.wire_version < Some(WIRE_VERSION_WITH_SESSIONS.into());
    let mut browsers = None;
    if are_outdated {
        println!(
            "  {}",
            condition(test_cluster, NAME, "Degraded", "RoutersOutdated").await?
        );
        // A terminating pod must not wait for reports that these routers cannot make.
        kubectl(test_cluster, "scale deployment visits --replicas=1").await?;
        wait::until(
            "the terminating pod to give its slots",
            DEADLINE,
            async || {
                let record = Record::whole(test_cluster, NAME).await?;
                let pods = VISITS.pods(&test_cluster.plane.client()).await?;
                let holders = pods.iter().filter(|pod| record.owned_by(&pod.uid) > 0);
                Ok((holders.count() == 1).then_some(()))
            },
        )
        .await?;
    } else {
        let crowd = Crowd::place(service.address).await?;
        browsers = Some(crowd.keep_visiting(service.address));
    }
    let client = test_cluster.plane.client();
    let pinned_routers = VISITS.routers(&client).await?;

    let patch = json!({"spec": {"agent": null}});
    kubectl(
        test_cluster,
        &format!("patch gossip {NAME} --type=merge -p {patch}"),
    )
    .await?;
    condition(test_cluster, NAME, "Degraded", "AsExpected").await?;
    condition(test_cluster, NAME, "Reconciling", "AsExpected").await?;
    let pods = if are_outdated { 1 } else { 2 };
    VISITS.serving(test_cluster, pods).await?;
    wait::until(
        "routers to answer checks themselves",
        DEADLINE,
        async || {
            let answer =
                routed::get(format!("http://{}/_slotmesh/readyz", service.address)).await?;
            ensure!(answer == "ok\n", "the application answered: {answer}");
            Ok(Some(()))
        },
    )
    .await?;
    wait::until("the pinned routers to end", DEADLINE, async || {
        let routers = VISITS.routers(&client).await?;
        let mut pinned = pinned_routers.iter();
        let is_left = pinned.any(|old| routers.iter().any(|router| router.uid == old.uid));
        Ok((!is_left).then_some(()))
    })
    .await?;
    if let Some(browsers) = browsers {
        let served = browsers.stop().await?;
        println!("  visitors with cookies of the pinned routers: {served}");
        served.ensure_all()?;
    }
    let served = requests.stop().await?;
    println!("  pinned, and through the upgrade: {served}");
    served.ensure_all()?;
    delete_sample(test_cluster).await?;
    nodes.remove().await;
    Ok(())
}
