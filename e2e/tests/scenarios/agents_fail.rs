//! Agents fail in each way, and come back. The simulator takes the protocol through many more such
//! faults. This table shows that real processes, sockets and records do the same.

pub mod restart;
pub mod too_many;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use slotmesh_e2e::cluster::test_cluster::{Agent, TestCluster};
use slotmesh_e2e::host::network::OPERATORS;
use slotmesh_e2e::observe::measure::{self, Failure, Measured, OPENING_EDGES};
use slotmesh_e2e::observe::record::Record;
use slotmesh_e2e::wait;

use crate::fixture::unhurried;
use crate::{DEADLINE, Fixture, expect};
use Fault::{CutOff, Each};

const VERDICTS: &str = "slotmesh_agent_verdicts_total";

/// The name of the cluster, its agents, how many of them fail, and how.
pub struct Case(&'static str, u8, usize, Fault, Pace);

pub const KILLED: Case = Case("killed", 10, 4, Each(Failure::Kill), Pace::Unhurried);
/// The survivor cannot tell a death from its own isolation, so the operator is the second witness.
pub const PAIR: Case = Case("pair", 2, 1, Each(Failure::Kill), Pace::Default);
pub const FROZEN: Case = Case("freeze", 5, 1, Each(Failure::Freeze), Pace::Unhurried);
pub const POWER_OFF: Case = Case("power", 5, 1, Each(Failure::PowerOff), Pace::Default);
pub const SILENT: Case = Case("silence", 5, 1, Each(Failure::Silence), Pace::Default);
pub const CUT_OFF: Case = Case("cut", 5, 2, CutOff, Pace::Default);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Each(Failure),
    /// The victims hear each other, but neither the other agents nor the operators.
    CutOff,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Default,
    /// A busy machine causes no report then, and does not part deaths that happen together.
    Unhurried,
}

pub async fn run(test_cluster: &mut TestCluster, case: Case) -> Result<()> {
    let Case(name, count, victims, fault, pace) = case;
    let is_partition = matches!(fault, Each(Failure::Silence) | CutOff);
    let nodes = if is_partition {
        test_cluster.add_isolated_nodes(name, count).await?
    } else {
        test_cluster.add_nodes(name, count).await?
    };
    let spec = match pace {
        Pace::Default => json!({}),
        Pace::Unhurried => unhurried(),
    };
    let fixture = Fixture::create_on(test_cluster, name, nodes, &spec).await?;
    let (victims, survivors) = fixture.agents.split_at(victims);
    let before = Record::in_force(test_cluster, name, &fixture.agents).await?;
    // A death on an edge that is still opening is found seconds after the others.
    wait::until("all edges to be open", DEADLINE, async || {
        let opening = fixture.metrics(&fixture.agents, OPENING_EDGES).await?;
        Ok((opening.iter().sum::<f64>() == 0.0).then_some(()))
    })
    .await?;
    let incarnations = survivors[0].incarnations().await?;
    let verdicts = fixture.metrics(&fixture.agents, VERDICTS).await?;
    let (victims_verdicts, survivors_verdicts) = verdicts.split_at(victims.len());

    let measured = fail(test_cluster, &fixture, victims, fault).await?;
    println!("  {measured}");
    measured.ensure_minimal()?;
    if fault == Each(Failure::PowerOff) {
        expect::node_is_ready(test_cluster, &victims[0].node).await?;
    }
    // An event names only the first few of many.
    let named = if let [victim] = victims {
        &victim.name
    } else {
        ""
    };
    expect::found_by_peers(test_cluster, name, named).await?;
    test_cluster
        .wait_ready(name, survivors.len().try_into()?)
        .await?;
    if pace == Pace::Unhurried {
        let all_at_once = format!("): {} slots moved", measured.moves.moved);
        expect::event(test_cluster, name, "SlotsFailedOver", &all_at_once).await?;
        // If all contacts of the operator are among the dead, it hears of them five beats late.
        // Agents have named provisional owners by then, and a second map renews their tokens.
        let after = Record::in_force(test_cluster, name, survivors).await?;
        let changes = after.changes_since(before.epoch);
        ensure!(changes <= 2, "{changes} maps after epoch {}", before.epoch);
    }
    if is_partition {
        let now = fixture.metrics(victims, VERDICTS).await?;
        ensure!(
            now == victims_verdicts,
            "the minority has verdicts: {now:?}"
        );
    }

    for victim in victims {
        measure::bring_back(&fixture.nodes, victim).await?;
    }
    for victim in victims {
        joins_again(&fixture, victim, incarnations[&victim.uid]).await?;
    }
    test_cluster.wait_ready(name, count.into()).await?;
    let pods = test_cluster.agents(name).await?;
    ensure!(pods == fixture.agents, "other pods than before: {pods:?}");
    if fault == Each(Failure::Freeze) {
        // An agent that hears no peer asks the operator instead, much later.
        let log = test_cluster.log(&victims[0].name)?;
        ensure!(
            log.contains("the map no longer lists this agent"),
            "no peer showed it the newer map: {log}"
        );
        accuse_only(test_cluster, &fixture.agents, victims, SUSPICION)?;
    }

    // A survivor that got the new map before it reached a verdict has none.
    let by_verdict = measured.spread.each.iter().map(|knew| knew.by_verdict);
    let logged = accuse_only(test_cluster, &fixture.agents, victims, VERDICT)?;
    let reached = by_verdict.clone().filter(|has_one| *has_one).count();
    ensure!(
        logged >= reached,
        "{logged} of {reached} verdicts are logged"
    );
    if victims.len() == 1 {
        let expected = by_verdict.zip(survivors_verdicts);
        let expected =
            Vec::from_iter(expected.map(|(has_one, before)| before + f64::from(has_one)));
        let now = fixture.metrics(survivors, VERDICTS).await?;
        ensure!(now == expected, "verdicts: {now:?}, not {expected:?}");
    }
    println!("  all are members again; {logged} verdicts, none over a healthy agent");
    fixture.delete(test_cluster).await
}

/// Returns when each survivor has a map without the victims.
async fn fail(
    test_cluster: &TestCluster,
    fixture: &Fixture,
    victims: &[Agent],
    fault: Fault,
) -> Result<Measured> {
    if let Each(failure) = fault {
        return measure::fail(test_cluster, &fixture.nodes, fixture.name, victims, failure).await;
    }
    let minority = Vec::from_iter(victims.iter().map(|agent| agent.node.as_str()));
    let nodes = fixture.agents.iter().map(|agent| agent.node.as_str());
    let mut majority = Vec::from_iter(nodes.filter(|node| !minority.contains(node)));
    majority.push(OPERATORS);
    let cut = || fixture.nodes.cut(&minority, &majority);
    measure::fail_by(test_cluster, fixture.name, victims, cut).await
}

/// Waits until every agent lists the victim with a higher incarnation, which only a join gives it.
async fn joins_again(fixture: &Fixture, victim: &Agent, old: u64) -> Result<()> {
    let what = format!("{} to be a member again", victim.name);
    wait::until(&what, DEADLINE, async || {
        for agent in &fixture.agents {
            let listed = agent.incarnations().await?.get(&victim.uid).copied();
            ensure!(listed > Some(old), "{} lists it as {listed:?}", agent.name);
        }
        let has_joined = victim.metric("slotmesh_agent_joined").await? > 0.0;
        Ok(has_joined.then_some(()))
    })
    .await
}

/// A line of an agent's log: its message, and what precedes the members that it names.
type Accusation = (&'static str, &'static str);
const SUSPICION: Accusation = ("suspected", "subject=");
const VERDICT: Accusation = ("verdict: failed", "failed=\"");

/// Counts the accusations in the agents' logs; fails when one names an agent that is no victim. (A
/// victim that is back may learn from the others' statements that they found it failed.)
fn accuse_only(
    test_cluster: &TestCluster,
    agents: &[Agent],
    victims: &[Agent],
    (message, field): Accusation,
) -> Result<usize> {
    let mut count = 0;
    for agent in agents {
        let log = test_cluster.log(&agent.name)?;
        for line in log.lines().filter(|line| line.contains(message)) {
            let (_, members) = line.split_once(field).context(line.to_owned())?;
            for member in members.trim_end_matches('"').split(',') {
                let is_victim = victims.iter().any(|victim| member.starts_with(&victim.uid));
                ensure!(is_victim, "{} accuses a healthy member: {line}", agent.name);
            }
            count += 1;
        }
    }
    Ok(count)
}
