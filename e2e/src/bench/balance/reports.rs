//! What it costs to tell the operator the load of the slots: the same cluster without it and with
//! it.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use slotmesh_report::Report;

use crate::bench::cost::{self, Sample};
use crate::bench::figures::mean;
use crate::bench::fixture::{CLUSTER, Fixture, with_cluster};
use crate::bench::resources::Usage;
use crate::control_plane::Options;
use crate::http;

const NODES: u8 = 30;
/// How long each state is measured: in rounds, as the operator asks.
const ROUNDS: u32 = 6;
const ROUND: Duration = Duration::from_secs(10);

/// Means of all agents, and the operators' sum.
struct Cost {
    sent: f64,
    cpu: f64,
    operators: f64,
}

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    let (without, with) = with_cluster(NODES, Options::default(), async |fixture| {
        cost::steady(fixture).await?;
        let without = watch(fixture).await?;
        let balancing = json!({"balancing": {"objective": "Load"}});
        fixture
            .test_cluster
            .apply_cluster(CLUSTER, &balancing)
            .await?;
        Ok((without, watch(fixture).await?))
    })
    .await?;
    let case = "telling the load";
    report.at_most(
        format!("{case}: bytes out an agent"),
        with.sent - without.sent,
        "KB/s",
        1.0,
    );
    report.note("mean of 30, with headers; the number of agents does not matter to one of them");
    report.at_most(
        format!("{case}: CPU an agent"),
        with.cpu - without.cpu,
        "% core",
        0.1,
    );
    let each = (with.operators - without.operators) / f64::from(NODES);
    report.plain(
        format!("{case}: CPU of the operator for 1000 agents"),
        each * 1000.0,
        "% core",
    );
    report.note("from 30 agents, whose handshakes cost as much each");
    Ok(())
}

/// What an application on each node tells; with more slots than an agent may name to the operator.
async fn tell(fixture: &Fixture<'_>) -> Result<()> {
    for (n, agent) in (0_u32..).zip(&fixture.agents) {
        let slots = (0..300).map(|slot| ((slot * 53 + n).to_string(), json!(1000 + slot)));
        let body = json!({"slots": slots.collect::<serde_json::Map<_, _>>()});
        let (status, answer) = http::post(&agent.api("/v1/load"), &body).await?;
        ensure!(status == 204, "{}: {status} {answer}", agent.name);
    }
    Ok(())
}

async fn watch(fixture: &Fixture<'_>) -> Result<Cost> {
    let cluster = &fixture.test_cluster;
    let pods = cluster.operator_pods().await?;
    let operators = || -> Result<Vec<Usage>> {
        let pids = pods.iter().map(|pod| Usage::of(cluster.pid_of(pod)?));
        pids.collect()
    };
    let (before, operators_before) = (cost::sample(fixture).await?, operators()?);
    for _ in 0..ROUNDS {
        tell(fixture).await?;
        // This is the measured time, not a wait for something to happen.
        tokio::time::sleep(ROUND).await;
    }
    let (after, operators_after) = (cost::sample(fixture).await?, operators()?);
    let rates = before.iter().zip(&after);
    let rates = rates.map(|(before, after): (&Sample, &Sample)| after.rates_since(before));
    let (sent, cpu): (Vec<f64>, Vec<f64>) = rates.collect::<Result<Vec<_>>>()?.into_iter().unzip();
    let pairs = operators_before.iter().zip(&operators_after);
    let operators = pairs.map(|(before, after)| after.cpu_percent_since(before));
    Ok(Cost {
        sent: mean(&sent),
        cpu: mean(&cpu),
        operators: operators.sum::<Result<f64>>()?,
    })
}
