//! The leading operator ends, and an agent dies at the same moment: measured is the time until the
//! next leader has recorded the map without that agent.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::bench::figures::{largest, median, sorted};
use crate::bench::fixture::{CLUSTER, Fixture, with_cluster};
use crate::control_plane::Options;
use crate::measure;
use crate::test_cluster::{Agent, NAMESPACE, OPERATOR_NAMESPACE};
use crate::wait;
use slotmesh_report::Report;

const NODES: u8 = 6;
const OPERATORS: usize = 2;
const ROUNDS: usize = 5;
const DEADLINE: Duration = Duration::from_secs(120);
/// Longest time without a leader that records deaths, in seconds.
const PROMISE: f64 = 3.0;

/// How the leader ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// kill -9, and kept down.
    Killed,
    /// `kubectl delete pod`.
    Deleted,
}

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    let (killed, deleted) = with_cluster(NODES, Options::default(), async |fixture| {
        let killed = rounds(fixture, End::Killed).await?;
        let deleted = rounds(fixture, End::Deleted).await?;
        Ok((killed, deleted))
    })
    .await?;
    report.at_most(
        "leader killed (-9, held) -> the new leader acts: slowest",
        largest(&killed),
        "s",
        PROMISE,
    );
    report.note(format!(
        "{} times, median {:.3} s; an agent dies with it, and the new leader records the map \
         without it",
        killed.len(),
        median(&killed)
    ));
    report.plain(
        "leader's pod deleted -> the new leader acts: slowest",
        largest(&deleted),
        "s",
    );
    report.note(format!(
        "{} times, median {:.3} s; it gives the Lease up",
        deleted.len(),
        median(&deleted)
    ));
    Ok(())
}

async fn rounds(fixture: &Fixture<'_>, end: End) -> Result<Vec<f64>> {
    let mut all = Vec::new();
    for agent in fixture.agents.iter().cycle().take(ROUNDS) {
        let seconds = round(fixture, agent, end).await;
        let seconds = seconds.with_context(|| format!("{end:?}, with {}", agent.name))?;
        println!("  {end:?}: the new leader has acted after {seconds:.2} s");
        all.push(seconds);
    }
    Ok(sorted(all))
}

async fn round(fixture: &Fixture<'_>, agent: &Agent, end: End) -> Result<f64> {
    fixture.settled().await?;
    both_operators(fixture).await?;
    let leader = fixture.test_cluster.leader().await?.name;
    let operators = &fixture.test_cluster.operators;
    let begun = Instant::now();
    fixture.nodes.hold(NAMESPACE, &agent.name)?;
    match end {
        End::Killed => operators.hold(OPERATOR_NAMESPACE, &leader)?,
        End::Deleted => {
            let delete = ["delete", "pod", &leader, "-n", OPERATOR_NAMESPACE];
            let delete = delete.into_iter().chain(["--wait=false"]);
            let delete: Vec<&str> = delete.collect();
            fixture
                .test_cluster
                .plane
                .kubectl(&delete)
                .await
                .map(drop)?;
        }
    }
    wait::until("a map without the dead agent", DEADLINE, async || {
        let record = fixture.record().await?;
        Ok((!record.lists(&agent.uid)).then_some(()))
    })
    .await?;
    let seconds = begun.elapsed().as_secs_f64();
    if end == End::Killed {
        operators.return_pod(OPERATOR_NAMESPACE, &leader)?;
    }
    measure::back(fixture.test_cluster, &fixture.nodes, CLUSTER, agent).await?;
    Ok(seconds)
}

/// Waits until two operators run: the leader, and one that can take over.
async fn both_operators(fixture: &Fixture<'_>) -> Result<()> {
    wait::until("both operators to run", DEADLINE, async || {
        let mut leads = 0.0;
        let operators = fixture.test_cluster.operators().await?;
        for operator in &operators {
            leads += operator.metric("slotmesh_operator_leader").await?;
        }
        Ok((operators.len() == OPERATORS && leads > 0.5).then_some(()))
    })
    .await
}
