//! The accepted edits that moves and deaths lose in `examples/hocuspocus`, and in the same server
//! without the package. Each proxy has the machine to itself, because waits are measured too.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use slotmesh_report::Report;
use tokio::time::sleep;

use super::faults::NODES;
use super::proxies::{Kind, Proxy, ready_addresses};
use crate::bench::BusyThreads;
use crate::bench::figures::{add_times, median};
use crate::bench::fixture::{Death, with_isolated_nodes};
use crate::cluster::node::Nodes;
use crate::cluster::test_cluster::TestCluster;
use crate::workloads::notes::{CHANGES, Change, EditCounts, NOTES, Notes, PODS, Server};
use crate::workloads::routed::Service;

/// The editors go on for so long after a change. HAProxy needs 6 s to find a node dead.
const AFTERWARDS: Duration = Duration::from_secs(8);
/// More than twice the time between two saves.
const PATIENCE: Duration = Duration::from_secs(5);
const SAVE_PERIOD_SECONDS: f64 = 2.0;
const ROOMS: u32 = 200;
const ROOMS_IN_OVERLOAD: u32 = 1500;
/// An overloaded pod saves late, which is no loss.
const PATIENCE_IN_OVERLOAD: Duration = Duration::from_secs(40);

#[derive(Clone, Copy)]
enum Case {
    Planned(Change),
    Death(Death),
}

fn cases() -> impl Iterator<Item = (&'static str, Case)> {
    let planned = CHANGES.map(|(name, change)| (name, Case::Planned(change)));
    let deaths = [Death::Process, Death::Node].map(|death| (death.name(), Case::Death(death)));
    planned.into_iter().chain(deaths)
}

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    with_isolated_nodes(NODES, async |test_cluster, nodes| {
        measure_overload(report, test_cluster).await?;
        let mut play = async |server, proxy| {
            println!("  {server:?} behind {proxy:?}");
            play_all(report, test_cluster, nodes, server, proxy).await
        };
        let with = play(Server::WithPackage, Kind::SlotMesh).await?;
        let without = play(Server::WithoutPackage, Kind::SlotMesh).await?;
        let timer_only = play(Server::TimerOnly, Kind::SlotMesh).await?;
        let haproxy = play(Server::WithoutPackage, Kind::HaProxy).await?;
        let outcomes = with.iter().zip(&without).zip(&timer_only).zip(&haproxy);
        for ((name, case), (((with, without), timer_only), haproxy)) in cases().zip(outcomes) {
            add_rows(report, name, case, [with, without, timer_only, haproxy]);
        }
        Ok(())
    })
    .await
}

/// People scale out when their pods are overloaded. So each core also runs a busy loop.
async fn measure_overload(report: &mut Report, test_cluster: &TestCluster) -> Result<()> {
    let notes = Notes::start(test_cluster, Server::WithPackage, &json!({})).await?;
    test_cluster.wait_ready(NOTES.0, NODES.into()).await?;
    let service = Service::of(test_cluster, NOTES).await?;
    let router = service.address;
    let mut editors = notes.editors(router, "overload", ROOMS_IN_OVERLOAD, PATIENCE_IN_OVERLOAD)?;
    editors.all_edit().await?;
    let busy = BusyThreads::start(std::thread::available_parallelism()?.get())?;
    notes.change(Change::ScaleOut).await?;
    sleep(AFTERWARDS).await;
    editors.all_edit().await?;
    drop(busy);
    let outcome = editors.finish().await?;
    let row = |what: &str| format!("handover: scale-out in overload: {what}");
    report.exactly(row("lost edits: package"), outcome.lost.into(), "", 0.0);
    report.note(format!("of {}", outcome.accepted));
    add_times(report, &row("wait: package"), outcome.wait_seconds, &[]);
    notes.delete().await
}

fn add_rows(report: &mut Report, name: &str, case: Case, outcomes: [&EditCounts; 4]) {
    let row = |what: &str| format!("handover: {name}: {what}");
    let [with, without, timer_only, haproxy] = outcomes;
    for (who, outcome, is_promised) in [
        ("package", with, matches!(case, Case::Planned(_))),
        ("no package", without, false),
        ("no package, timer only", timer_only, false),
        ("no package, HAProxy", haproxy, false),
    ] {
        let lost = row(&format!("lost edits: {who}"));
        if is_promised {
            report.exactly(lost, outcome.lost.into(), "", 0.0);
        } else {
            report.plain(lost, outcome.lost.into(), "");
        }
        report.note(format!("of {}", outcome.accepted));
    }
    for (who, outcome) in [("package", with), ("no package", without)] {
        let waits = outcome.wait_seconds.clone();
        add_times(report, &row(&format!("wait: {who}")), waits, &[]);
    }
    let save_milliseconds = (with.save_seconds * 1000.0).ceil();
    let aim = match case {
        Case::Planned(_) => (save_milliseconds + 100.0) / 1000.0,
        Case::Death(Death::Process) => 0.1,
        Case::Death(Death::Node) => 1.1,
    };
    let added = median(&with.wait_seconds) - median(&without.wait_seconds);
    report.at_most(row("wait that the package adds"), added, "s", aim);
    report.note(format!(
        "to the median; a save takes {save_milliseconds} ms"
    ));
    if matches!(case, Case::Death(_)) {
        let lost = row("time whose edits a note loses");
        report.at_most(lost, with.lost_seconds, "s", SAVE_PERIOD_SECONDS);
    }
}

async fn play_all(
    report: &mut Report,
    test_cluster: &TestCluster,
    nodes: &Nodes,
    server: Server,
    proxy: Kind,
) -> Result<Vec<EditCounts>> {
    let notes = Notes::start(test_cluster, server, &json!({})).await?;
    test_cluster.wait_ready(NOTES.0, NODES.into()).await?;
    let mut play = async |address: SocketAddr| {
        let mut outcomes = Vec::new();
        for (number, (name, case)) in cases().enumerate() {
            let prefix = format!("{server:?}-{proxy:?}-{number}");
            let mut editors = notes.editors(address, &prefix, ROOMS, PATIENCE)?;
            editors.all_edit().await?;
            let mut dead = None;
            match case {
                Case::Planned(change) => {
                    let between = notes.change(change).await?;
                    if let Some(between) = between.filter(|_| server == Server::WithPackage) {
                        let row = "handover: time between the two moves";
                        report.at_most(row, between.as_secs_f64(), "s", 0.3);
                    }
                }
                Case::Death(death) => {
                    // By then the notes have had their first save.
                    sleep(PATIENCE).await;
                    let client = test_cluster.plane.client();
                    let pod = NOTES.pod_apart_from_routers(&client).await?;
                    death.inject(nodes, &pod)?;
                    dead = Some((death, pod));
                }
            }
            sleep(AFTERWARDS).await;
            editors.all_edit().await?;
            let outcome = editors.finish().await?;
            println!("    {name}: {} of {} lost", outcome.lost, outcome.accepted);
            outcomes.push(outcome);
            if let Some((death, pod)) = dead {
                death.undo(nodes, &pod).await?;
                test_cluster.wait_ready(NOTES.0, NODES.into()).await?;
                NOTES.serving(test_cluster, PODS).await?;
            }
        }
        anyhow::Ok(outcomes)
    };
    let outcomes = if proxy == Kind::HaProxy {
        let pods = ready_addresses(&notes.endpoints().await?);
        let haproxy = Proxy::reloadable(proxy, &pods, test_cluster.run()).await?;
        tokio::select! {
            outcomes = play(haproxy.address) => outcomes?,
            never = haproxy.follow(async || notes.endpoints().await) => match never? {},
        }
    } else {
        let service = Service::of(test_cluster, NOTES).await?;
        play(service.address).await?
    };
    notes.delete().await?;
    Ok(outcomes)
}
