//! What leases cost an agent that borrows, and one that lends: the same agents in a cluster without
//! leases and with them.

use std::time::Duration;

use anyhow::{Context, Result};
use kube::Api;
use serde_json::{Value, json};
use slotmesh_api::GossipCell;
use slotmesh_report::Report;

use super::super::cost::{self, Sample};
use super::super::figures::mean;
use super::super::fixture::{CLUSTER, Fixture, with_cluster_of};
use crate::control_plane::Options;
use crate::test_cluster::NAMESPACE;

const NODES: u8 = 30;
/// How long each cluster is measured.
const LENGTH: Duration = Duration::from_secs(60);

/// KB/s sent and percent of a core: the mean of all agents, and of those that lend.
struct Cost {
    all: (f64, f64),
    lenders: (f64, f64),
}

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    let without = watch(&json!({})).await?;
    let with = watch(&json!({"ownership": {"mode": "Exclusive"}})).await?;
    let case = "leases of 3 s";
    report.at_most(
        format!("{case}: bytes out a member"),
        with.all.0 - without.all.0,
        "KB/s",
        2.0,
    );
    report.note(format!(
        "mean of {NODES}, with headers; {:.1} KB/s without leases",
        without.all.0
    ));
    report.plain(
        format!("{case}: CPU a member"),
        with.all.1 - without.all.1,
        "% core",
    );
    // What a lender does grows with the number of members that ask it.
    let each = |lenders: f64, all: f64| (lenders - all).max(0.0) / f64::from(NODES);
    let (bytes, cpu) = (
        each(with.lenders.0, without.all.0),
        each(with.lenders.1, without.all.1),
    );
    report.at_most(
        format!("{case}: CPU of a voter for 250"),
        cpu * 250.0,
        "% core",
        6.0,
    );
    report.note(format!("from what {NODES} members cost it"));
    for members in [250.0, 1000.0] {
        report.plain(
            format!("{case}: bytes out of a voter for {members}"),
            bytes * members,
            "KB/s",
        );
    }
    report.plain(
        format!("{case}: CPU of a voter for 1000"),
        cpu * 1000.0,
        "% core",
    );
    Ok(())
}

async fn watch(spec: &Value) -> Result<Cost> {
    with_cluster_of(NODES, spec, Options::default(), async |fixture| {
        cost::steady(fixture).await?;
        let lenders = lenders(fixture).await?;
        let before = cost::sample(fixture).await?;
        // This is the measured time, not a wait for something to happen.
        tokio::time::sleep(LENGTH).await;
        let after = cost::sample(fixture).await?;
        let rates = before.iter().zip(&after);
        let rates = rates.map(|(before, after): (&Sample, &Sample)| after.rates_since(before));
        let rates = rates.collect::<Result<Vec<_>>>()?;
        let of = |chosen: &dyn Fn(&str) -> bool| {
            let agents = fixture.agents.iter().zip(&rates);
            let agents = agents.filter(|(agent, _)| chosen(&agent.uid));
            let (sent, cpu): (Vec<f64>, Vec<f64>) = agents.map(|(_, rates)| *rates).unzip();
            (mean(&sent), mean(&cpu))
        };
        Ok(Cost {
            all: of(&|_| true),
            lenders: of(&|uid| lenders.is_empty() || lenders.iter().any(|it| it == uid)),
        })
    })
    .await
}

/// UIDs of the agents that lend slots.
async fn lenders(fixture: &Fixture<'_>) -> Result<Vec<String>> {
    let cells: Api<GossipCell> = Api::namespaced(fixture.test_cluster.plane.client(), NAMESPACE);
    let name = fixture.test_cluster.cells(CLUSTER).await?;
    let cell = cells.get(name.first().context("no cell")?).await?;
    let leases = cell.spec.ownership.and_then(|ownership| ownership.leases);
    let voters = leases.into_iter().flat_map(|leases| leases.voters);
    Ok(voters.map(|voter| voter.uid).collect())
}
