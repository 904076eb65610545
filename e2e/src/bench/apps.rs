//! The table `apps` measures what an application notices whose pods own the slots: the example
//! workload `examples/rooms` with 12 pods on 8 nodes, each node in a network namespace of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Pod as ApiPod;
use kube::Api;
use kube::api::PostParams;
use serde_json::json;

use super::figures::{count, largest, median, sorted};
use super::resources::Usage;
use super::table::{self, Chosen, Table};
use crate::assets::Assets;
use crate::control_plane::Component;
use crate::network::{self, Form};
use crate::node::Nodes;
use crate::record::{History, Record};
use crate::rooms::{self, Load, NAME, Outage, Pod};
use crate::run_folder::RunFolder;
use crate::test_cluster::{Agent, NAMESPACE, TestCluster};
use crate::wait;
use slotmesh_report::Report;

const NODES: u8 = 8;
const ROUNDS: u32 = 40;
const AGENTS_KILLED: usize = 10;
/// Requests a second during roll-outs.
const PER_SECOND: u32 = 200;
const DEADLINE: Duration = Duration::from_secs(180);
const OTHER_PODS: u32 = 5000;

/// Printed below `--help`.
pub(super) const HELP: &str = "\
Parts, and how long they take on 2 cores:
  nodes      a node goes silent, 40 times: until every agent names the new owner       about 8 min
  processes  a pod's process dies while its node lives: the same                       about 4 min
  agents     an agent is killed while the pods on its node are healthy, 10 times       about 2 min
  endpoints  the same deaths, with keys divided among the ready endpoints of a Service about 3 min
  away       a node dies while neither operator nor API server runs                    about 1 min
  rollouts   Deployment and agents are rolled under 200 requests a second              about 2 min
  memory     what 5000 pods that the cluster does not select cost the operator         about 2 min

It needs network namespaces (root, or a user namespace) and python3. Nothing else should run on the machine
meanwhile. The rows are written to target/report/apps.json after each part, and those of parts that were run
earlier stay there. A run with fewer rounds says so and claims no aim. Exit code 1 when a part failed or missed
an aim.

  slotmesh-e2e bench apps                              everything
  slotmesh-e2e bench apps --only nodes --rounds 5      try one part, quickly
  make bench-apps ARGS=\"--only rollouts\"               the same through make";

/// Which parts, and how much of each.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    chosen: Chosen<Part>,
    /// Deaths of the parts nodes and processes; with fewer than 40 the rows have no aim.
    #[arg(long, default_value_t = ROUNDS, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
}

/// A part of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    Nodes,
    Processes,
    Agents,
    Endpoints,
    Away,
    Rollouts,
    Memory,
}

impl table::Part for Part {
    fn is_long(self) -> bool {
        false
    }
}

impl Table for Arguments {
    type Part = Part;
    const NAME: &'static str = "apps";

    fn chosen(&self) -> &Chosen<Part> {
        &self.chosen
    }

    async fn measure(&self, part: Part, report: &mut Report) -> Result<()> {
        with_rooms(async |fixture| match part {
            Part::Nodes => deaths(report, fixture, Death::Node, self.rounds).await,
            Part::Processes => deaths(report, fixture, Death::Process, self.rounds).await,
            Part::Agents => agents(report, fixture).await,
            Part::Endpoints => endpoints(report, fixture).await,
            Part::Away => away(report, fixture).await,
            Part::Rollouts => rollouts(report, fixture).await,
            Part::Memory => memory(report, fixture).await,
        })
        .await
    }
}

/// The running workload.
struct Fixture {
    test_cluster: TestCluster,
    nodes: Nodes,
}

async fn with_rooms(body: impl AsyncFnOnce(&mut Fixture) -> Result<()>) -> Result<()> {
    ensure!(
        crate::test_cluster::python().is_some(),
        "python3 is missing on PATH"
    );
    let assets = Assets::ensure(|line| println!("  {line}")).await?;
    let form = network::enter();
    if let Form::Loopback(why) = &form {
        bail!("{why}");
    }
    let run = Arc::new(RunFolder::create()?);
    let result = async {
        let mut test_cluster = TestCluster::start_on(assets, run.clone(), &form).await?;
        test_cluster.install().await?;
        let nodes = test_cluster.add_isolated_nodes("worker", NODES).await?;
        rooms::apply(&test_cluster, NODES.into()).await?;
        println!("  {} pods on {NODES} nodes own all slots", rooms::PODS);
        let mut fixture = Fixture {
            test_cluster,
            nodes,
        };
        let result = body(&mut fixture).await;
        fixture.nodes.remove().await;
        fixture.test_cluster.stop().await;
        result
    }
    .await;
    if result.is_err() {
        run.keep_and_name_logs();
    }
    result
}

/// What dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Death {
    Node,
    Process,
}

impl Death {
    fn told(self) -> &'static str {
        match self {
            Self::Node => "node goes silent",
            Self::Process => "process of a pod dies",
        }
    }
}

impl Fixture {
    /// A pod that owns a key, one after the other, with the agents that outlive it.
    async fn victim(&self, round: u32, death: Death) -> Result<(String, Pod, Vec<Agent>)> {
        let agents = self.test_cluster.agents(NAME).await?;
        let first = agents.first().context("there are no agents")?;
        let key = format!("room-{round}");
        let owner = rooms::owner_of(&self.test_cluster, first, &key).await?;
        let outlives = |it: &Agent| death == Death::Process || it.node != owner.node;
        let left = agents.into_iter().filter(outlives).collect();
        Ok((key, owner, left))
    }

    fn kill(&self, pod: &Pod, death: Death) -> Result<()> {
        match death {
            Death::Node => self.nodes.power_off(&pod.node),
            Death::Process => self.nodes.hold(NAMESPACE, &pod.name),
        }
    }

    async fn bring_back(&self, pod: &Pod, death: Death) -> Result<()> {
        match death {
            Death::Node => drop(self.nodes.return_node(&pod.node).await?),
            Death::Process => self.nodes.return_pod(NAMESPACE, &pod.name)?,
        }
        rooms::serving(&self.test_cluster, NODES.into()).await
    }
}

async fn deaths(report: &mut Report, fixture: &Fixture, death: Death, rounds: u32) -> Result<()> {
    let mut all = Vec::new();
    for round in 1..=rounds {
        let (key, owner, left) = fixture.victim(round, death).await?;
        let died = Instant::now();
        fixture.kill(&owner, death)?;
        let (_, seconds) = rooms::replaced(&left, &key, &owner, died).await?;
        println!(
            "  {round} of {rounds}, {}: all agents name the new owner after {seconds:.2} s",
            owner.node
        );
        all.push(seconds);
        fixture.bring_back(&owner, death).await?;
    }
    let case = format!(
        "{}, 12 pods on 8 nodes: until every agent names the new owner",
        death.told()
    );
    let aim = if death == Death::Node { 1.3 } else { 1.0 };
    report.at_most(
        format!("{case}: median"),
        median(&sorted(all.iter().copied())),
        "s",
        aim,
    );
    report.note(format!("{rounds} times"));
    report.samples(all.clone());
    if death == Death::Node {
        report.at_most(format!("{case}: slowest"), largest(&all), "s", 2.0);
    } else {
        report.plain(format!("{case}: slowest"), largest(&all), "s");
    }
    if rounds < ROUNDS {
        report.shorten(&format!("{rounds} deaths instead of {ROUNDS}"));
    }
    Ok(())
}

async fn agents(report: &mut Report, fixture: &Fixture) -> Result<()> {
    let before = Record::whole(&fixture.test_cluster, NAME).await?;
    let mut moved = 0;
    let agents = fixture.test_cluster.agents(NAME).await?;
    for victim in agents.iter().cycle().take(AGENTS_KILLED) {
        fixture.nodes.hold(NAMESPACE, &victim.name)?;
        fixture
            .test_cluster
            .wait_ready(NAME, i32::from(NODES) - 1)
            .await?;
        moved += Record::whole(&fixture.test_cluster, NAME)
            .await?
            .since(&before)
            .moved;
        fixture.nodes.return_pod(NAMESPACE, &victim.name)?;
        rooms::serving(&fixture.test_cluster, NODES.into()).await?;
        moved += Record::whole(&fixture.test_cluster, NAME)
            .await?
            .since(&before)
            .moved;
    }
    let case = format!("agent killed, pods well, {AGENTS_KILLED} times: slots moved");
    report.exactly(case, count(moved), "slots", 0.0);
    Ok(())
}

async fn endpoints(report: &mut Report, fixture: &Fixture) -> Result<()> {
    for death in [Death::Process, Death::Node] {
        let (key, owner, _) = fixture.victim(1, death).await?;
        let outage = Outage {
            room: key,
            owner: owner.clone(),
        };
        let pods = rooms::pods(&fixture.test_cluster).await?;
        let living: Vec<Pod> = pods
            .into_iter()
            .filter(|pod| pod.node != owner.node)
            .collect();
        let client = fixture.test_cluster.plane.client();
        let died = Instant::now();
        fixture.kill(&owner, death)?;
        let ours = rooms::by_slotmesh(&outage, &living, died);
        let (ours, theirs) =
            tokio::try_join!(ours, rooms::by_ready_endpoints(client, &outage, died))?;
        let case = |by: &str| format!("{}: until its keys are answered again, {by}", death.told());
        report.plain(case("SlotMesh"), ours.as_secs_f64(), "s");
        report.plain(
            case("keys divided among the ready endpoints"),
            theirs.as_secs_f64(),
            "s",
        );
        report.note("the same death in the same run");
        fixture.bring_back(&owner, death).await?;
    }
    Ok(())
}

async fn away(report: &mut Report, fixture: &mut Fixture) -> Result<()> {
    let (key, owner, left) = fixture.victim(1, Death::Node).await?;
    let operators = fixture.test_cluster.operator_pods().await?;
    fixture.test_cluster.hold_operators(&operators).await?;
    fixture
        .test_cluster
        .plane
        .kill(Component::ApiServer)
        .await?;
    let died = Instant::now();
    fixture.kill(&owner, Death::Node)?;
    let (answers, seconds) = rooms::replaced(&left, &key, &owner, died).await?;
    let mut owners: Vec<&str> = answers
        .iter()
        .map(|answer| answer.owner.uid.as_str())
        .collect();
    owners.sort_unstable();
    owners.dedup();
    fixture
        .test_cluster
        .plane
        .restart(Component::ApiServer)
        .await?;
    fixture.test_cluster.return_operators(&operators)?;
    ensure!(owners.len() == 1, "the agents name {owners:?}");
    let case = "no operator, no API server, a node goes silent: until all agents name one \
                provisional owner";
    report.at_most(case, seconds, "s", 2.5);
    fixture.bring_back(&owner, Death::Node).await
}

async fn rollouts(report: &mut Report, fixture: &Fixture) -> Result<()> {
    let test_cluster = &fixture.test_cluster;
    for (what, target, aim) in [
        ("Deployment (maxUnavailable: 0)", "deployment/rooms", 1.05),
        ("agents", "agents", 0.0),
    ] {
        let history = History::begin(test_cluster, NAME).await?;
        let load = Load::start(test_cluster, PER_SECOND).await?;
        let begun = Instant::now();
        roll(test_cluster, target).await?;
        rooms::serving(test_cluster, NODES.into()).await?;
        let seconds = begun.elapsed().as_secs_f64();
        let served = load.stop().await?;
        let epoch = Record::whole(test_cluster, NAME).await?.epoch;
        let records = history.until(test_cluster, epoch).await?;
        let pairs = records.iter().zip(records.iter().skip(1));
        let moved: u64 = pairs.map(|(before, after)| after.since(before).moved).sum();
        report.exactly(
            format!("rolling update of the {what}, {PER_SECOND} requests/s: failed"),
            count(served.failed),
            "",
            0.0,
        );
        report.note(format!("{served}; {seconds:.0} s"));
        let moves = count(moved) / 16384.0;
        report.at_most(
            format!("rolling update of the {what}: moves of each slot"),
            moves,
            "",
            aim,
        );
    }
    Ok(())
}

async fn memory(report: &mut Report, fixture: &Fixture) -> Result<()> {
    let test_cluster = &fixture.test_cluster;
    let used = async || {
        let mut all = 0.0;
        for operator in test_cluster.operator_pods().await? {
            all += Usage::of(test_cluster.pid_of(&operator)?)?.resident_mib;
        }
        anyhow::Ok(all)
    };
    let before = used().await?;
    let pods: Api<ApiPod> = Api::namespaced(test_cluster.plane.client(), NAMESPACE);
    let made = futures::stream::iter(0..OTHER_PODS).map(|number| {
        let pod: Result<ApiPod, _> = serde_json::from_value(json!({
            "metadata": {"name": format!("other-{number}"), "labels": {"app": "other"}},
            // Nobody schedules it.
            "spec": {"schedulerName": "nobody", "containers": [{"name": "other", "image": "other"}]},
        }));
        let pods = pods.clone();
        async move { anyhow::Ok(pods.create(&PostParams::default(), &pod?).await?) }
    });
    made.buffer_unordered(32).try_collect::<Vec<_>>().await?;
    // A watch begins anew each 20 s, and lists what it watches.
    tokio::time::sleep(Duration::from_secs(30)).await;
    let grown = used().await? - before;
    report.plain(
        format!("{OTHER_PODS} other pods: memory of both operators grows by"),
        grown,
        "MiB",
    );
    report.note(format!("from {before:.0} MiB"));
    Ok(())
}

async fn roll(test_cluster: &TestCluster, target: &str) -> Result<()> {
    if target == "agents" {
        let patch =
            r#"{"spec":{"agent":{"podOverrides":{"metadata":{"annotations":{"rolled":"once"}}}}}}"#;
        let old = test_cluster.agents(NAME).await?;
        let patch = [
            "patch",
            "gossip",
            NAME,
            "-n",
            NAMESPACE,
            "--type=merge",
            "-p",
            patch,
        ];
        test_cluster.plane.kubectl(&patch).await?;
        return wait::until("the old agents to go", DEADLINE, async || {
            let agents = test_cluster.agents(NAME).await?;
            let new = agents.iter().all(|agent| !old.contains(agent));
            Ok((new && agents.len() == usize::from(NODES)).then_some(()))
        })
        .await;
    }
    let old = rooms::pods(test_cluster).await?;
    test_cluster
        .plane
        .kubectl(&["rollout", "restart", target, "-n", NAMESPACE])
        .await?;
    wait::until("the old pods to go", DEADLINE, async || {
        let pods = rooms::pods(test_cluster).await?;
        let new = pods
            .iter()
            .all(|pod| old.iter().all(|old| old.uid != pod.uid));
        Ok((new && pods.len() == rooms::PODS).then_some(()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_explained() {
        for part in Part::value_variants() {
            let name = table::Part::name(*part);
            let line = format!("\n  {name} ");
            assert!(HELP.contains(&line), "{name} is not in the help");
        }
    }
}
