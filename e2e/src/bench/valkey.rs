//! The table `valkey` measures what stock clients notice of a Valkey cluster that follows SlotMesh:
//! the sample `deploy/samples/valkey.yaml` on 3 nodes, each in a network namespace of its own.

mod failover;
mod keys;
mod speed;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use slotmesh_report::Report;

use super::figures::{self, count, largest, median, sorted};
use super::table::{self, Chosen, Table};
use crate::assets::Assets;
use crate::network::{self, Form};
use crate::node::Nodes;
use crate::rooms::Pod;
use crate::run_folder::RunFolder;
use crate::stock_clients::{self, StockClient, Writers};
use crate::test_cluster::{NAMESPACE, TestCluster};
use crate::valkey::{self, MANIFEST, NAME, PODS};
use crate::wait;

const NODES: u8 = 3;
const ROUNDS: u32 = 10;
const DEADLINE: Duration = Duration::from_secs(120);
/// Keys that stand for all slots: each of three servers had hundreds of them.
const KEYS: usize = 1000;

/// Printed below `--help`.
pub(super) const HELP: &str = "\
Parts, and how long they take on 2 cores:
  servers   a server is killed, 10 times: until each stock client can write again      about 3 min
  nodes     a node is lost, 10 times: the same                                         about 4 min
  failover  the same without SlotMesh: a replica takes over, with two time-outs        about 3 min
  most      two of three servers, and two of three nodes, are lost at once             about 1 min
  moves     pods are added, taken away and replaced while keys are written             about 2 min
  speed     commands a second with the agents at work and without                      about 1 min

It needs network namespaces (root, or a user namespace). Servers and clients are fetched once; clients whose
toolchain is missing are left out, with the reason. Nothing else should run on the machine meanwhile. The rows
are written to target/report/valkey.json after each part, and those of parts that were run earlier stay there.
Exit code 1 when a part failed or missed an aim.

  slotmesh-e2e bench valkey                               everything
  slotmesh-e2e bench valkey --only servers --rounds 2     try one part, quickly
  make bench-valkey ARGS=\"--only moves\"                   the same through make";

/// Which parts, and how much of each.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    chosen: Chosen<Part>,
    /// Deaths of the parts servers and nodes; with fewer than 10 the rows have no aim.
    #[arg(long, default_value_t = ROUNDS, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
}

/// A part of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    Servers,
    Nodes,
    Failover,
    Most,
    Moves,
    Speed,
}

impl table::Part for Part {
    fn is_long(self) -> bool {
        false
    }
}

impl Table for Arguments {
    type Part = Part;
    const NAME: &'static str = "valkey";

    fn chosen(&self) -> &Chosen<Part> {
        &self.chosen
    }

    async fn measure(&self, part: Part, report: &mut Report) -> Result<()> {
        valkey::prepare().await?;
        let clients = stock_clients::prepare().await?;
        let (clients, rounds) = (clients.as_slice(), self.rounds);
        match part {
            Part::Servers => {
                let measure = async |it: Fixture<'_>| it.deaths(report, Loss::Server, rounds).await;
                with_servers(clients, measure).await
            }
            Part::Nodes => {
                let measure = async |it: Fixture<'_>| it.deaths(report, Loss::Node, rounds).await;
                with_servers(clients, measure).await
            }
            Part::Failover => failover::measure(report, clients).await,
            Part::Most => with_servers(clients, async |it| it.most(report).await).await,
            Part::Moves => {
                with_servers(clients, async |it| {
                    keys::moves(report, it.test_cluster).await
                })
                .await
            }
            Part::Speed => {
                with_servers(clients, async |it| speed::measure(report, &it).await).await
            }
        }
    }
}

/// The running sample.
struct Fixture<'a> {
    test_cluster: &'a TestCluster,
    nodes: &'a Nodes,
    clients: &'a [&'static StockClient],
}

async fn with_servers(
    clients: &[&'static StockClient],
    body: impl AsyncFnOnce(Fixture<'_>) -> Result<()>,
) -> Result<()> {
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
        let apply = ["apply", "-n", NAMESPACE, "-f", MANIFEST];
        test_cluster.plane.kubectl(&apply).await?;
        test_cluster.wait_ready(NAME, NODES.into()).await?;
        valkey::serving(&test_cluster, PODS).await?;
        println!("  {PODS} servers on {NODES} nodes own all slots");
        let fixture = Fixture {
            test_cluster: &test_cluster,
            nodes: &nodes,
            clients,
        };
        let result = body(fixture).await;
        nodes.remove().await;
        test_cluster.stop().await;
        result
    }
    .await;
    if result.is_err() {
        run.keep_and_name_logs();
    }
    result
}

/// What is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Server,
    Node,
}

impl Loss {
    fn told(self) -> &'static str {
        match self {
            Self::Server => "server killed",
            Self::Node => "node lost",
        }
    }
}

impl Fixture<'_> {
    fn lose(&self, pod: &Pod, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => self.nodes.hold(NAMESPACE, &pod.name),
            Loss::Node => self.nodes.power_off(&pod.node),
        }
    }

    async fn bring_back(&self, pod: &Pod, loss: Loss, servers: usize) -> Result<()> {
        match loss {
            Loss::Server => self.nodes.return_pod(NAMESPACE, &pod.name)?,
            Loss::Node => drop(self.nodes.return_node(&pod.node).await?),
        }
        self.test_cluster.wait_ready(NAME, NODES.into()).await?;
        valkey::serving(self.test_cluster, servers).await
    }

    /// All clients write the same key when its owner is lost.
    async fn deaths(&self, report: &mut Report, loss: Loss, rounds: u32) -> Result<()> {
        let mut times: Vec<Vec<f64>> = vec![Vec::new(); self.clients.len()];
        for round in 1..=rounds {
            let key = format!("key-{round}");
            let owner = valkey::owner_of(self.test_cluster, &key).await?;
            let pods = valkey::pods(self.test_cluster).await?;
            let seeds: Vec<String> = pods.iter().map(|pod| pod.address.to_string()).collect();
            let run = self.test_cluster.run();
            let writers = Writers::start(self.clients, &seeds, &key, run).await?;
            self.lose(&owner, loss)?;
            let outages = writers.outages(Instant::now()).await?;
            for (times, outage) in times.iter_mut().zip(&outages) {
                times.push(outage.seconds);
            }
            let told = outages
                .iter()
                .map(|outage| format!("{:.2}", outage.seconds));
            let told: Vec<String> = told.collect();
            println!(
                "  {round} of {rounds}: can write again after {} s",
                told.join(", ")
            );
            drop(writers);
            self.bring_back(&owner, loss, PODS).await?;
        }
        for (client, times) in self.clients.iter().zip(times) {
            let case = format!(
                "{}, until {} can write its keys: median",
                loss.told(),
                client.name
            );
            report.at_most(case, median(&sorted(times.iter().copied())), "s", 2.0);
            report.note(format!("{rounds} times, slowest {:.2} s", largest(&times)));
            report.samples(times);
        }
        if rounds < ROUNDS {
            report.shorten(&format!("{rounds} times instead of {ROUNDS}"));
        }
        Ok(())
    }

    /// Two of three are lost at once: no majority is left.
    async fn most(&self, report: &mut Report) -> Result<()> {
        let scale = [
            "scale",
            "statefulset/cache",
            "--replicas=3",
            "-n",
            NAMESPACE,
        ];
        self.test_cluster.plane.kubectl(&scale).await?;
        valkey::serving(self.test_cluster, 3).await?;
        for loss in [Loss::Server, Loss::Node] {
            let pods = valkey::pods(self.test_cluster).await?;
            let (last, lost) = pods.split_last().context("there are no servers")?;
            ensure!(
                lost.iter()
                    .all(|pod| loss == Loss::Server || pod.node != last.node),
                "two servers share a node"
            );
            let begun = Instant::now();
            for pod in lost {
                self.lose(pod, loss)?;
            }
            let what = "the last server to have all slots";
            wait::until(what, DEADLINE, async || {
                Ok((valkey::slots(last).await? == 16384).then_some(()))
            })
            .await?;
            let mut client = valkey::client_of(std::slice::from_ref(last)).await?;
            for key in 0..KEYS {
                valkey::write(&mut client, key).await?;
            }
            let seconds = begun.elapsed().as_secs_f64();
            let case = format!(
                "two of three {}s lost: until all slots can be written",
                match loss {
                    Loss::Server => "server",
                    Loss::Node => "node",
                }
            );
            report.plain(case, seconds, "s");
            report.note("Valkey's own way: never, as it needs a majority");
            for pod in lost {
                match loss {
                    Loss::Server => self.nodes.return_pod(NAMESPACE, &pod.name)?,
                    Loss::Node => drop(self.nodes.return_node(&pod.node).await?),
                }
            }
            self.test_cluster.wait_ready(NAME, NODES.into()).await?;
            valkey::serving(self.test_cluster, 3).await?;
        }
        Ok(())
    }
}
