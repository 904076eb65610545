//! SlotMesh was installed with an earlier chart and runs a cluster. It is upgraded to today's
//! chart, then uninstalled, and installed again. All the time the cluster stays Ready, no agent
//! restarts or joins again, and every look-up is answered. Agents that join after each step prove
//! that an operator works.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use slotmesh_e2e::lookups::LookUps;
use slotmesh_e2e::node::Nodes;
use slotmesh_e2e::test_cluster::{
    CHART, CHART_BEFORE, OPERATOR_NAMESPACE, OPERATOR_USER, TestCluster,
};
use slotmesh_e2e::wait;

use crate::baseline::Baseline;
use crate::{DEADLINE, Fixture};

const MEMBERS: u8 = 4;

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    stored_objects_are_valid(test_cluster).await?;
    remove_everything(test_cluster).await?;
    // Today's programs: `make test-upgrade` runs earlier ones.
    let tag = env!("CARGO_PKG_VERSION");
    let images = format!("--set=image.tag={tag},agent.image.tag={tag}");
    let new = ["install", "--create-namespace", &images];
    test_cluster.release(&new, CHART_BEFORE).await?;
    let chart = installed(test_cluster).await?;
    let fixture = Fixture::create(test_cluster, "older", MEMBERS).await?;

    let first = Act::begin(test_cluster, &fixture).await?;
    test_cluster.release(&["upgrade"], CHART).await?;
    let now = installed(test_cluster).await?;
    ensure!(now != chart, "both charts are {now}");
    let what = format!("helm upgrade from {chart} to {now}");
    let guest = first
        .end(test_cluster, &fixture, &what, MEMBERS + 1)
        .await?;

    let second = Act::begin(test_cluster, &fixture).await?;
    test_cluster.uninstall().await?;
    test_cluster.install().await?;
    let what = "helm uninstall, helm install";
    let other = second
        .end(test_cluster, &fixture, what, MEMBERS + 2)
        .await?;

    fixture.delete(test_cluster).await?;
    guest.remove().await;
    other.remove().await;
    Ok(())
}

/// Today's definitions know each field that earlier releases have stored, and allow the values of
/// the specs.
async fn stored_objects_are_valid(test_cluster: &TestCluster) -> Result<()> {
    let stored = concat!(env!("CARGO_MANIFEST_DIR"), "/released/stored");
    let as_operator = ["--as", OPERATOR_USER];
    for folder in std::fs::read_dir(stored)? {
        let folder = folder?.path();
        for (file, user) in [("cluster.json", &[][..]), ("cells.json", &as_operator)] {
            let file = folder.join(file).display().to_string();
            let create = [
                "create",
                "--dry-run=server",
                "--validate=strict",
                "-f",
                &file,
            ];
            test_cluster
                .plane
                .kubectl(&[&create, user].concat())
                .await?;
        }
    }
    Ok(())
}

/// A step that changes the operators under a running cluster.
struct Act {
    begun: Instant,
    before: Baseline,
    look_ups: LookUps,
}

impl Act {
    async fn begin(test_cluster: &TestCluster, fixture: &Fixture) -> Result<Self> {
        Ok(Self {
            begun: Instant::now(),
            before: Baseline::look(test_cluster, fixture).await?,
            look_ups: LookUps::start(&fixture.agents),
        })
    }

    /// Checks that the cluster did not change, and that the current operators admit a new agent.
    async fn end(
        self,
        test_cluster: &mut TestCluster,
        fixture: &Fixture,
        what: &str,
        members: u8,
    ) -> Result<Nodes> {
        let done = self.begun.elapsed().as_secs_f64();
        let cluster = test_cluster.cluster(fixture.name).await?;
        let status = cluster.status.context("no status")?;
        let ready = status.conditions.iter().find(|it| it.type_ == "Ready");
        ensure!(
            ready.is_some_and(|ready| ready.status == "True"),
            "{what}: {:?}",
            status.conditions
        );
        let nodes = test_cluster.add_nodes(&format!("late{members}"), 1).await?;
        test_cluster
            .wait_ready(fixture.name, members.into())
            .await?;
        let admitted = self.begun.elapsed().as_secs_f64();
        let agents = test_cluster.agents(fixture.name).await?.into_iter();
        let mut new = agents.filter(|agent| nodes.names().contains(&agent.node));
        let new = new.next().context("the new node has no agent")?;
        wait::until("everybody to have the new map", DEADLINE, async || {
            for agent in &fixture.agents {
                if !agent.incarnations().await?.contains_key(&new.uid) {
                    return Ok(None);
                }
            }
            Ok(Some(()))
        })
        .await?;
        let tally = self.look_ups.stop().await?;
        println!("  {what}: {done:.1} s; a new node's agent is a member after {admitted:.1} s");
        println!("  {tally}");
        tally.ensure_served()?;
        let after = Baseline::look(test_cluster, fixture).await?;
        after.ensure_one_join_since(&self.before, &new)?;
        println!("  one epoch, that join; no agent restarted or joined anew, 0 verdicts");
        Ok(nodes)
    }
}

/// Removes the release, and the CRDs that helm keeps.
pub async fn remove_everything(test_cluster: &TestCluster) -> Result<()> {
    test_cluster.uninstall().await?;
    let crds = ["delete", "crd", "-l", "app.kubernetes.io/part-of=slotmesh"];
    test_cluster.plane.kubectl(&crds).await.map(drop)
}

/// Name and version of the chart that is installed.
async fn installed(test_cluster: &TestCluster) -> Result<String> {
    let list = ["list", "-n", OPERATOR_NAMESPACE, "-o", "json"];
    let list: Value = serde_json::from_str(&test_cluster.plane.helm(&list).await?)?;
    let chart = list[0]["chart"].as_str();
    Ok(chart.context("nothing is installed")?.to_owned())
}
