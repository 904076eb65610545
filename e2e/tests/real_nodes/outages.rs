//! Nodes that go and come back: without power, cut off, or drained.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use slotmesh_e2e::cluster::chart::OPERATOR_NAMESPACE;
use slotmesh_e2e::observe::record::Record;
use slotmesh_e2e::real_nodes::{CLUSTER, Fixture};
use slotmesh_e2e::wait;

use crate::DEADLINE;

/// Longer than the operator needs to give the node's slots to other agents.
const CUT: Duration = Duration::from_secs(20);
/// A kubelet refreshes mounted ConfigMaps only once a minute: an agent that had to wait for that
/// would take longer than this.
const SLOW: Duration = Duration::from_secs(45);

pub async fn all_off(fixture: &mut Fixture) -> Result<()> {
    let seconds = fixture.power_cut_of_all().await?;
    println!("  Ready {seconds:.1} s after the power came back");
    Ok(())
}

pub async fn cut_off(fixture: &mut Fixture) -> Result<()> {
    let node = fixture.node_without_leader().await?;
    cut(fixture, &node, async |_| Ok(())).await
}

pub async fn cut_off_and_leader(fixture: &mut Fixture) -> Result<()> {
    let node = fixture.node_without_leader().await?;
    cut(fixture, &node, async |fixture| {
        // An operator that was cut off by an earlier scenario takes the Lease when it is back. So
        // the leader may just have moved to this node, and then the other one takes over again.
        let leader = wait::until("a reachable operator to lead", DEADLINE, async || {
            Ok(Some(fixture.test_cluster.leader().await?.name))
        })
        .await?;
        let delete = ["delete", "pod", &leader, "-n", OPERATOR_NAMESPACE];
        fixture.test_cluster.plane.kubectl(&delete).await.map(drop)
    })
    .await
}

/// Cuts a node off for a while; its agent must be a member again soon after the network is back.
async fn cut(
    fixture: &mut Fixture,
    node: &str,
    meanwhile: impl AsyncFnOnce(&Fixture) -> Result<()>,
) -> Result<()> {
    let agent = fixture.agent_on(node).await?;
    let begun = Instant::now();
    fixture.nodes.silence(node)?;
    meanwhile(fixture).await?;
    wait::until("the slots there to have new owners", DEADLINE, async || {
        let record = Record::read(&fixture.test_cluster, CLUSTER).await?;
        Ok((!record.lists(&agent.uid)).then_some(()))
    })
    .await?;
    println!(
        "  not a member after {:.1} s",
        begun.elapsed().as_secs_f64()
    );
    tokio::time::sleep(CUT.saturating_sub(begun.elapsed())).await;
    fixture.nodes.heal()?;
    let healed = Instant::now();
    fixture.whole().await?;
    println!(
        "  whole again {:.1} s after the cut",
        healed.elapsed().as_secs_f64()
    );
    ensure!(healed.elapsed() < SLOW, "it took too long");
    Ok(())
}

pub async fn drain(fixture: &mut Fixture) -> Result<()> {
    let node = fixture.node_without_leader().await?;
    let agent = fixture.agent_on(&node).await?;
    let plane = &fixture.test_cluster.plane;
    let drain = ["drain", &node, "--ignore-daemonsets", "--timeout=120s"];
    plane.kubectl(&drain).await?;
    for (command, is_done) in [
        (None, (|owned| owned == 0) as fn(usize) -> bool),
        (Some(["uncordon", &node]), |owned| owned > 0),
    ] {
        if let Some(command) = command {
            plane.kubectl(&command).await?;
        }
        wait::until("the slots to move", DEADLINE, async || {
            let record = Record::read(&fixture.test_cluster, CLUSTER).await?;
            Ok(is_done(record.owned_by(&agent.uid)).then_some(()))
        })
        .await?;
    }
    fixture.whole().await.map(drop)
}
