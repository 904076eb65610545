//! The table `ownership` measures how long nobody acts for a slot, in a cluster where at most one
//! pod may: the example `examples/jobs` on nodes in network namespaces of their own.

mod cost;
mod peer;

use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use clap::{Args, ValueEnum};
use k8s_openapi::api::core::v1::Pod as ApiPod;
use kube::Api;
use kube::api::DeleteParams;
use slotmesh_report::Report;

use super::figures::{count, largest, median, sorted};
use super::table::{self, Chosen, Table};
use crate::assets::Assets;
use crate::jobs::{self, Jobs, NAME};
use crate::network::{self, Form};
use crate::node::Nodes;
use crate::rooms::Pod;
use crate::run_folder::RunFolder;
use crate::test_cluster::{NAMESPACE, TestCluster};

const NODES: u8 = 6;
const ROUNDS: u32 = 40;
/// Jobs, and how often a second each is due: that is as exact as the times can be.
const JOBS: (u64, u64) = (12, 20);

/// Printed below `--help`.
pub(super) const HELP: &str = "\
Parts, and how long they take on 2 cores:
  nodes      a node goes silent, 40 times: until another pod acts                     about 4 min
  ends       a pod terminates, or its process is killed, as often                     about 5 min
  frozen     a pod's process is frozen, as often                                      about 6 min
  leases     a death beside it, with a Kubernetes Lease for each shard (needs Go)     about 2 min
  rollouts   agents and Deployment are rolled: the longest time in which nobody acts  about 1 min
  cost       what it costs an agent to hold leases, and to vote                       about 3 min

In each part, two pods must never act for one job. It needs network namespaces (root, or a user namespace) and
python3. The rows are written to target/report/ownership.json after each part, and those of parts that were run
earlier stay there. Exit code 1 when a part failed or missed an aim.

  slotmesh-e2e bench ownership                             everything
  slotmesh-e2e bench ownership --only nodes --rounds 5     try one part, quickly
  make bench-ownership ARGS=\"--only rollouts\"              the same through make";

/// Which parts, and how much of each.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    chosen: Chosen<Part>,
    /// Deaths of the parts nodes, ends and frozen; with fewer than 40 the rows have no aim.
    #[arg(long, default_value_t = ROUNDS, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
}

/// A part of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    Nodes,
    Ends,
    Frozen,
    Leases,
    Rollouts,
    Cost,
}

impl table::Part for Part {
    fn is_long(self) -> bool {
        false
    }
}

impl Table for Arguments {
    type Part = Part;
    const NAME: &'static str = "ownership";

    fn chosen(&self) -> &Chosen<Part> {
        &self.chosen
    }

    async fn fetch(&self, part: Part) -> Result<()> {
        if part == Part::Leases {
            peer::build().await?;
        }
        Ok(())
    }

    async fn measure(&self, part: Part, report: &mut Report) -> Result<()> {
        let rounds = self.rounds;
        match part {
            Part::Nodes => {
                with_jobs(report, part, async |it, report| {
                    it.nodes(report, rounds).await
                })
                .await
            }
            Part::Ends => {
                with_jobs(report, part, async |it, report| {
                    it.ends(report, rounds).await
                })
                .await
            }
            Part::Frozen => {
                with_jobs(report, part, async |it, report| {
                    it.frozen(report, rounds).await
                })
                .await
            }
            Part::Leases => peer::measure(report).await,
            Part::Rollouts => {
                with_jobs(report, part, async |it, report| it.rollouts(report).await).await
            }
            Part::Cost => cost::measure(report).await,
        }
    }
}

/// The running example.
struct Fixture {
    test_cluster: TestCluster,
    nodes: Nodes,
    jobs: Jobs,
}

/// Runs something with the example, and counts what must never happen.
async fn with_jobs(
    report: &mut Report,
    part: Part,
    body: impl AsyncFnOnce(&Fixture, &mut Report) -> Result<()>,
) -> Result<()> {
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
        let jobs = Jobs::apply(&test_cluster, NODES.into(), JOBS).await?;
        println!("  {} pods on {NODES} nodes run all jobs", jobs::PODS);
        let fixture = Fixture {
            test_cluster,
            nodes,
            jobs,
        };
        let result = body(&fixture, report).await;
        let runs = fixture.jobs.runs().await?;
        let wrong = runs.overlaps + runs.tokens_that_went_back;
        let part = table::Part::name(part);
        report.exactly(
            format!("{part}: runs at once, and tokens that went back"),
            count(wrong),
            "",
            0.0,
        );
        report.note(format!("{runs}"));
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

impl Fixture {
    async fn settled(&self) -> Result<()> {
        self.test_cluster.wait_ready(NAME, NODES.into()).await?;
        self.jobs.all_run(&self.test_cluster).await
    }

    async fn kubectl(&self, arguments: &str) -> Result<()> {
        let words: Vec<&str> = arguments.split(' ').chain(["-n", NAMESPACE]).collect();
        self.test_cluster.plane.kubectl(&words).await.map(drop)
    }

    /// Ends the owner of a job, so many times; returns the seconds until another pod acted.
    async fn deaths(
        &self,
        rounds: u32,
        what: &str,
        end: impl AsyncFn(&Pod) -> Result<()>,
        bring_back: impl AsyncFn(&Pod) -> Result<()>,
    ) -> Result<Vec<f64>> {
        let mut all = Vec::new();
        for round in 1..=rounds {
            let (job, owner) = self.jobs.victim(&self.test_cluster).await?;
            let since = jobs::boot_seconds();
            end(&owner).await?;
            let seconds = self.jobs.taken_over(&job, &owner, since).await?;
            println!("  {round} of {rounds}, {what}: another pod acts after {seconds:.2} s");
            all.push(seconds);
            bring_back(&owner).await?;
            self.settled().await?;
        }
        Ok(all)
    }

    async fn nodes(&self, report: &mut Report, rounds: u32) -> Result<()> {
        let end = async |owner: &Pod| self.nodes.power_off(&owner.node);
        let back = async |owner: &Pod| self.nodes.return_node(&owner.node).await.map(drop);
        let all = self.deaths(rounds, "a node goes silent", end, back).await?;
        let case = "node goes silent, leases of 3 s: until another pod acts";
        report.at_most(format!("{case}: slowest"), largest(&all), "s", 3.5);
        report.note(format!("{rounds} times"));
        report.samples(all.clone());
        report.plain(format!("{case}: median"), median(&sorted(all)), "s");
        shorten(report, rounds);
        Ok(())
    }

    async fn frozen(&self, report: &mut Report, rounds: u32) -> Result<()> {
        let end = async |owner: &Pod| self.nodes.freeze(NAMESPACE, &owner.name);
        let back = async |owner: &Pod| self.nodes.return_pod(NAMESPACE, &owner.name);
        let all = self.deaths(rounds, "a pod is frozen", end, back).await?;
        let case = "pod frozen, leases of 3 s: until another pod acts";
        report.at_most(format!("{case}: slowest"), largest(&all), "s", 6.0);
        let median = median(&sorted(all.iter().copied()));
        report.note(format!("{rounds} times, median {median:.2} s"));
        report.samples(all);
        shorten(report, rounds);
        Ok(())
    }

    async fn ends(&self, report: &mut Report, rounds: u32) -> Result<()> {
        let pods: Api<ApiPod> = Api::namespaced(self.test_cluster.plane.client(), NAMESPACE);
        let end = async |owner: &Pod| {
            let told = pods.delete(&owner.name, &DeleteParams::default()).await;
            Ok(told.map(drop)?)
        };
        let all = self
            .deaths(rounds, "a pod is deleted", end, async |_| Ok(()))
            .await?;
        let case = "pod told to end: until another pod acts";
        report.at_most(
            format!("{case}: median"),
            median(&sorted(all.iter().copied())),
            "s",
            0.3,
        );
        report.note(format!("{rounds} times, slowest {:.2} s", largest(&all)));
        report.samples(all);
        shorten(report, rounds);

        let end = async |owner: &Pod| self.nodes.hold(NAMESPACE, &owner.name);
        let back = async |owner: &Pod| self.nodes.return_pod(NAMESPACE, &owner.name);
        let all = self
            .deaths(rounds, "a process is killed", end, back)
            .await?;
        let case = "process of a pod killed: until another pod acts";
        report.plain(
            format!("{case}: median"),
            median(&sorted(all.iter().copied())),
            "s",
        );
        report.note(format!("{rounds} times, slowest {:.2} s", largest(&all)));
        report.samples(all);
        Ok(())
    }

    async fn rollouts(&self, report: &mut Report) -> Result<()> {
        let patch =
            r#"{"spec":{"agent":{"podOverrides":{"metadata":{"annotations":{"rolled":"once"}}}}}}"#;
        let agents = format!("patch gossip {NAME} --type=merge -p {patch}");
        let status = format!("rollout status daemonset/{NAME}-agent");
        let pods = [
            "rollout restart deployment/jobs",
            "rollout status deployment/jobs",
        ];
        for (what, steps) in [
            ("agents", [agents.as_str(), status.as_str()]),
            ("Deployment", pods),
        ] {
            let since = jobs::boot_seconds();
            for step in steps {
                self.kubectl(step).await?;
                // The controller takes a moment to notice the change.
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            self.settled().await?;
            let case =
                format!("rolling update of the {what}: longest time in which nobody ran some job");
            report.plain(case, self.jobs.longest_gap(since).await?, "s");
        }
        Ok(())
    }
}

fn shorten(report: &mut Report, rounds: u32) {
    if rounds < ROUNDS {
        report.shorten(&format!("{rounds} times instead of {ROUNDS}"));
    }
}
