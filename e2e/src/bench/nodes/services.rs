//! How long a plain Service sends new connections to a dead node, with and without
//! `spec.serviceFailover`.

use std::time::{Duration, Instant};

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;
use slotmesh_report::Report;

use crate::bench::figures::{median, sorted};
use crate::real_nodes::{CLUSTER, Fixture, Outage, PAUSE, covering_all};
use crate::test_cluster::NAMESPACE;
use crate::wait;

/// Pods that a node runs at most, by default.
const PODS: u8 = 110;

pub(super) async fn measure(report: &mut Report, fixture: &mut Fixture, rounds: u32) -> Result<()> {
    fixture.permit_failover().await?;
    let mut with = f64::NAN;
    for (with_leader, aim) in [(false, 2.0), (true, 4.0)] {
        let mut outages: Vec<Outage> = Vec::new();
        for _ in 0..rounds {
            // A new selector also ends the back-off of nodes that were cut before.
            fixture.respecify(&covering_all()).await?;
            let node = match with_leader {
                true => fixture.node_of_leader().await?,
                false => fixture.node_without_leader().await?,
            };
            let outage = fixture.power_cut_under_connections(&node).await?;
            println!("  {node}: {outage:?}");
            outages.push(outage);
            fixture.respecify(&json!({"serviceFailover": null})).await?;
        }
        let seconds = sorted(outages.iter().map(|it| it.last_failure));
        let failed = median(&sorted(outages.iter().map(|it| f64::from(it.failed))));
        let case = if with_leader {
            "the same, the leading operator dies too: median"
        } else {
            "the same with serviceFailover: median"
        };
        report.at_most(case, median(&seconds), "s", aim);
        report.note(format!("{rounds} times; {failed} connections failed"));
        report.samples(seconds.clone());
        if !with_leader {
            with = median(&seconds);
        }
    }
    // This comes last: conntrack remembers its many failed connections for two minutes, and sends a
    // new one that reuses such a source port to the same dead address.
    let node = fixture.node_without_leader().await?;
    let without = fixture.power_cut_under_connections(&node).await?;
    report.plain(
        "power cut, Kubernetes alone: last failed connection to a Service",
        without.last_failure,
        "s",
    );
    report.note(format!(
        "once; {} connections failed, of 40 new ones a second",
        without.failed
    ));
    report.at_least(
        "sooner than Kubernetes alone",
        without.last_failure / with,
        "x",
        20.0,
    );
    if rounds < super::ROUNDS {
        report.shorten(&format!("{rounds} power cuts instead of {}", super::ROUNDS));
    }
    full_node(report, fixture).await
}

/// So many containers would be too much for one machine. So the pods are put on the node when it is
/// off already, while a pause holds the operator back.
async fn full_node(report: &mut Report, fixture: &mut Fixture) -> Result<()> {
    let spec = |paused| json!({"paused": paused, "serviceFailover": {"selector": {"matchLabels": {"app": "full"}}}});
    let (dead, alive) = (
        fixture.node_without_leader().await?,
        fixture.node_of_leader().await?,
    );
    fixture
        .kubectl(&[
            "run",
            "full",
            "-l=app=full",
            "--image",
            PAUSE,
            "--overrides",
            &json!({"spec": {"nodeName": alive}}).to_string(),
        ])
        .await?;
    fixture
        .kubectl(&["wait", "pod/full", "--for=condition=Ready"])
        .await?;
    fixture.respecify(&spec(true)).await?;
    let leader = fixture.test_cluster.leader().await?;
    let marked = async || {
        leader
            .metric("slotmesh_operator_pods_marked_not_ready_total")
            .await
    };
    let before = marked().await?;
    fixture.nodes.power_off(&dead)?;
    let pods: Api<Pod> = Api::namespaced(fixture.test_cluster.plane.client(), NAMESPACE);
    let ready = Patch::Merge(
        json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}),
    );
    for number in 0..PODS {
        let name = format!("full-{number}");
        let pod = json!({
            "metadata": {"name": name, "labels": {"app": "full"}},
            "spec": {"nodeName": dead, "containers": [{"name": "idle", "image": PAUSE}]},
        });
        pods.create(&PostParams::default(), &serde_json::from_value(pod)?)
            .await?;
        pods.patch_status(&name, &PatchParams::default(), &ready)
            .await?;
    }
    let resume = json!({"spec": spec(false)}).to_string();
    fixture
        .kubectl(&["patch", "gossip", CLUSTER, "--type=merge", "-p", &resume])
        .await?;
    let mut last_without = Instant::now();
    wait::until(
        "all pods to be marked",
        Duration::from_secs(20),
        async || {
            let count = marked().await? - before;
            if count == 0.0 {
                last_without = Instant::now();
            }
            Ok((count >= PODS.into()).then_some(()))
        },
    )
    .await?;
    report.at_most(
        "the operator marks the 110 pods of a full node",
        last_without.elapsed().as_secs_f64(),
        "s",
        1.0,
    );
    report.note("from the first mark to the last");
    Ok(())
}
