//! A node joins, an agent dies, and an agent returns: the slots that changed their owner, beside
//! the minimum.

use anyhow::{Context, Result};

use super::fixture::{CLUSTER, Fixture, with_cluster};
use super::kills::fail_and_return;
use crate::control_plane::Options;
use crate::measure::Failure;
use crate::node::Nodes;
use crate::record::Moves;
use crate::wait;
use slotmesh_report::Report;

const NODES: u8 = 8;
const DEADLINE: std::time::Duration = std::time::Duration::from_secs(120);

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    with_cluster(NODES, Options::default(), async |fixture| {
        let (late, join) = join(fixture).await?;
        row(report, "a 9th agent joins", join);
        let victim = fixture
            .agents
            .iter()
            .find(|agent| fixture.nodes.names().contains(&agent.node))
            .cloned()
            .context("there are no agents on the first nodes")?;
        let round = fail_and_return(fixture, &victim, Failure::Kill).await?;
        row(report, "one of 9 agents dies", round.death);
        row(report, "it returns", round.back);
        late.remove().await;
        Ok(())
    })
    .await
}

/// Adds one node, and waits until its agent is a member.
async fn join(fixture: &mut Fixture<'_>) -> Result<(Nodes, Moves)> {
    let before = fixture.settled().await?;
    let wanted = fixture.agents.len() + 1;
    let late = fixture.test_cluster.add_nodes("late", 1).await?;
    fixture.agents = wait::until("the new node's agent", DEADLINE, async || {
        let agents = fixture.test_cluster.agents(CLUSTER).await?;
        Ok((agents.len() == wanted).then_some(agents))
    })
    .await?;
    let after = fixture.settled().await?;
    Ok((late, after.since(&before)))
}

fn row(report: &mut Report, what: &str, moves: Moves) {
    println!(
        "  {what}: {} slots moved, {} is the minimum",
        moves.moved, moves.minimum
    );
    report.exactly(
        format!("moves, {what}: slots moved beyond the minimum"),
        moves.beyond(),
        "slots",
        0.0,
    );
    let epochs = if moves.epochs == 1 { "epoch" } else { "epochs" };
    report.note(format!(
        "{} moved, {} is the minimum, {} {epochs}",
        moves.moved, moves.minimum, moves.epochs
    ));
}
