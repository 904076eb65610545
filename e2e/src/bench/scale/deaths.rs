//! What a split costs at a fail-over. Twelve nodes leave the machine idle, so the times are those
//! of the protocol.

use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use slotmesh_report::Report;
use tokio::time::{Instant, sleep, sleep_until};

use super::workload::{self, Traffic, keys_of};
use crate::bench::figures::{Aim, add_times, count};
use crate::bench::fixture::{Death, with_isolated_nodes};
use crate::bench::outage::{Operators, Outage, SEQUENCE_WINDOW};
use crate::cluster::node::Nodes;
use crate::cluster::test_cluster::TestCluster;
use crate::observe::record::Record;
use crate::workloads::rooms::{Pod, Served};
use crate::workloads::routed::Workload;

const NODES: u8 = 12;
/// Both clusters run on the same nodes, and lose a pod at the same moment.
const CLUSTERS: [(Workload, u8, usize); 2] = [
    (Workload("two-cells"), 8, 2),
    (Workload("one-cell"), 250, 1),
];
const CASES: [(Death, Operators); 5] = [
    (Death::Process, Operators::Well),
    (Death::Node, Operators::Well),
    (Death::Process, Operators::Away),
    (Death::Node, Operators::Away),
    (Death::Process, Operators::LeaderDiesToo),
];
/// A request for a key of the dying pod comes every 25 ms.
const PER_SECOND: u32 = 40;
const WARM_UP: Duration = Duration::from_secs(1);
const OBSERVED: Duration = Duration::from_secs(3);
const SLOWEST_GET_AIM_SECONDS: f64 = 0.15;
const RECORDED_AIM_SECONDS: f64 = 5.0;

/// What one death has cost one cluster.
pub(super) struct Cost {
    pub(super) served: Served,
    /// From the death until the record is without the pod, if the leader died too.
    recorded_after: Option<Duration>,
}

pub(super) async fn measure(report: &mut Report, rounds: u32) -> Result<()> {
    with_isolated_nodes(NODES, async |test_cluster, nodes| {
        let size = usize::from(NODES);
        for (workload, max_members, cells) in CLUSTERS {
            let spec = json!({"cells": {"maxMembers": max_members}});
            workload::apply(test_cluster, workload, spec, size, slice::from_ref(nodes)).await?;
            let agents = test_cluster.agents(workload.0).await?;
            test_cluster.wait_cells(workload.0, &agents, cells).await?;
        }
        let (mut turns, mut next) = (0.., Instant::now());
        for (death, operators) in CASES {
            let mut costs: [Vec<Cost>; CLUSTERS.len()] = Default::default();
            for turn in turns.by_ref().take(rounds.try_into()?) {
                for (workload, _, _) in CLUSTERS {
                    workload.serving(test_cluster, size).await?;
                    workload::at_rest(test_cluster, workload.0, size).await?;
                }
                sleep_until(next).await;
                let workloads = CLUSTERS.map(|(workload, _, _)| workload);
                let victims = victims(test_cluster, &workloads, turn).await?;
                next = Instant::now() + WARM_UP + SEQUENCE_WINDOW;
                let round = observe(test_cluster, nodes, &victims, death, operators).await?;
                for (all, cost) in costs.iter_mut().zip(round) {
                    all.push(cost);
                }
            }
            for ((workload, _, _), costs) in CLUSTERS.iter().zip(costs) {
                let name = format!("{NODES} nodes, {}", workload.0.replace('-', " "));
                add_rows(report, &name, death, operators, &costs);
            }
        }
        Ok(())
    })
    .await
}

/// A pod of each workload, all on one node without a router. The nodes take turns, because a pod
/// that fails again and again gets no slots for a while.
pub(super) async fn victims(
    test_cluster: &TestCluster,
    workloads: &[Workload],
    turn: usize,
) -> Result<Vec<(Workload, Pod)>> {
    let client = test_cluster.plane.client();
    let (mut pods, mut routers) = (Vec::new(), Vec::new());
    for workload in workloads {
        let own = workload.pods(&client).await?.into_iter();
        pods.extend(own.map(|pod| (*workload, pod)));
        routers.extend(workload.routers(&client).await?);
    }
    pods.retain(|(_, pod)| routers.iter().all(|router| router.node != pod.node));
    pods.sort_by(|(_, one), (_, other)| one.node.cmp(&other.node));
    let by_node = pods.chunk_by(|(_, one), (_, other)| one.node == other.node);
    let victims = Vec::from_iter(by_node).into_iter().cycle().nth(turn);
    let victims = victims.context("each node with a pod has a router")?;
    ensure!(victims.len() == workloads.len(), "the pods are not spread");
    Ok(victims.to_vec())
}

/// Lets these pods of one node die while their keys are asked for, and brings them back.
pub(super) async fn observe(
    test_cluster: &TestCluster,
    nodes: &Nodes,
    victims: &[(Workload, Pod)],
    death: Death,
    operators: Operators,
) -> Result<Vec<Cost>> {
    let mut outage = Outage::begin(test_cluster, operators).await?;
    let mut traffic = Vec::new();
    for (workload, pod) in victims {
        let record = Record::whole(test_cluster, workload.0).await?;
        let keys = keys_of(&record, |owner| owner == pod.uid);
        traffic.push(Traffic::start(test_cluster, *workload, keys, PER_SECOND).await?);
    }
    sleep(WARM_UP).await;
    let died = Instant::now();
    for (_, pod) in victims {
        death.inject(nodes, pod)?;
    }
    outage.join_death().await?;
    let recorded = async |(workload, pod): &(Workload, Pod)| {
        Record::without(test_cluster, workload.0, &pod.uid).await?;
        anyhow::Ok(Some(died.elapsed()))
    };
    let mut times = vec![None; victims.len()];
    if operators == Operators::LeaderDiesToo {
        times = try_join_all(victims.iter().map(recorded)).await?;
    }
    sleep_until(died + OBSERVED).await;
    let served = try_join_all(traffic.into_iter().map(Traffic::stop)).await?;
    outage.end().await?;
    // The next round must not begin with a death that no operator has recorded.
    try_join_all(victims.iter().map(recorded)).await?;
    for (_, pod) in victims {
        death.undo(nodes, pod).await?;
    }
    let cost = |(served, recorded_after)| Cost {
        served,
        recorded_after,
    };
    Ok(served.into_iter().zip(times).map(cost).collect())
}

fn add_rows(report: &mut Report, name: &str, death: Death, operators: Operators, costs: &[Cost]) {
    let case = format!("{name}, {}", operators.case(death));
    let slowest = costs.iter().map(|cost| cost.served.longest.as_secs_f64());
    let slowest = Vec::from_iter(slowest);
    println!("  {case}: the slowest GETs took {slowest:.3?} s");
    let has_aim = (death, operators) == (Death::Process, Operators::Well);
    let aim = has_aim.then_some(Aim::Median(SLOWEST_GET_AIM_SECONDS));
    let row = format!("{case}: slowest GET");
    add_times(report, &row, slowest, aim.as_slice());
    let failed: u64 = costs.iter().map(|cost| cost.served.failed).sum();
    report.exactly(format!("{case}: failed GETs"), count(failed), "", 0.0);
    add_time_to_record(report, &case, costs);
}

/// Adds nothing unless the leader has died too.
pub(super) fn add_time_to_record(report: &mut Report, case: &str, costs: &[Cost]) {
    let times = costs.iter().filter_map(|cost| cost.recorded_after);
    let times = Vec::from_iter(times.map(|time| time.as_secs_f64()));
    if !times.is_empty() {
        let row = format!("{case}: until the new leader has recorded it");
        add_times(report, &row, times, &[Aim::Slowest(RECORDED_AIM_SECONDS)]);
    }
}
