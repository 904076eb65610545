//! Makes agents fail, and measures when each survivor knew of it.
//!
//! A survivor knows of a death from the earlier of two moments: when it reaches its own verdict, or
//! when it applies a map that no longer lists the dead member. Some survivors usually know from the
//! map only. The operator needs no more evidence than a member does, so its map can arrive before a
//! survivor's own evidence is complete. The map then makes the remaining evidence void, so such a
//! survivor never reaches a verdict.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::cluster::node::Nodes;
use crate::cluster::test_cluster::{Agent, NAMESPACE, TestCluster};
use crate::observe::events;
use crate::observe::record::{EPOCH, Moves, Record};
use crate::{http, wait};

const DEADLINE: Duration = Duration::from_secs(60);
const VERDICT: &str = "slotmesh_agent_last_verdict_timestamp_seconds";
const APPLIED: &str = "slotmesh_agent_map_applied_timestamp_seconds";
/// The gauge of the members that an agent watches and has not heard yet.
pub const OPENING_EDGES: &str = "slotmesh_agent_opening_edges";

/// How an agent fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// kill -9, and kept down.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// Nothing gets in or out of its node; only for nodes in namespaces.
    Silence,
    /// Its node is powered off.
    PowerOff,
}

/// The result of a failure.
#[derive(Clone, Debug)]
pub struct Measured {
    /// When it became known.
    pub spread: Spread,
    /// Slots that moved, by the records.
    pub moves: Moves,
}

impl Measured {
    /// Checks that no more slots moved than necessary.
    ///
    /// # Errors
    /// When more did.
    pub fn ensure_minimal(&self) -> Result<()> {
        let Moves { moved, minimum, .. } = self.moves;
        ensure!(moved == minimum, "{moved} moves, {minimum} would do");
        Ok(())
    }
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "verdict on the last survivor after {:.2} s{}, new map {:.2} s later, {} slots moved, \
             {} is the minimum",
            self.spread.verdict,
            self.spread.note(),
            self.spread.epoch_after,
            self.moves.moved,
            self.moves.minimum
        )
    }
}

/// Makes several agents fail at once, and measures verdict and new map on every survivor.
///
/// # Errors
/// When a verdict or a map never comes, or the map removes other members than the victims.
pub async fn fail(
    test_cluster: &TestCluster,
    nodes: &Nodes,
    cluster: &str,
    victims: &[Agent],
    kind: Failure,
) -> Result<Measured> {
    let bring_down = || bring_all_down(nodes, victims, kind);
    fail_by(test_cluster, cluster, victims, bring_down).await
}

/// Like [`fail`], with a function that makes the victims fail.
///
/// # Errors
/// When a verdict or a map never comes, or the map removes other members than the victims.
pub async fn fail_by(
    test_cluster: &TestCluster,
    cluster: &str,
    victims: &[Agent],
    bring_down: impl FnOnce() -> Result<()>,
) -> Result<Measured> {
    let agents = test_cluster.agents(cluster).await?;
    let survivors: Vec<&Agent> = agents
        .iter()
        .filter(|agent| !victims.contains(agent))
        .collect();
    ensure!(!survivors.is_empty(), "there are no survivors");
    let before = Record::whole(test_cluster, cluster).await?;
    let spread = spread_by(&survivors, victims, bring_down).await?;
    let after = Record::whole(test_cluster, cluster).await?;
    let moves = after.since(&before);
    for uid in after.removed_since(&before) {
        ensure!(
            victims.iter().any(|victim| victim.uid == uid),
            "the pod {uid} is well and was removed between epochs {} and {}",
            before.epoch,
            after.epoch
        );
    }
    let reported = reported_since(test_cluster, cluster, before.epoch).await?;
    // Each event describes a single map.
    ensure!(
        moves.epochs != 1 || reported == (moves.moved, moves.minimum),
        "the events report other moves than the records: {reported:?}, {moves:?}"
    );
    Ok(Measured { spread, moves })
}

/// When a failure became known.
#[derive(Clone, Debug, PartialEq)]
pub struct Spread {
    /// From the failure until the last survivor knew, in seconds.
    pub verdict: f64,
    /// From that moment until the last survivor has the new map, in seconds.
    pub epoch_after: f64,
    /// When each survivor knew.
    pub each: Vec<Knew>,
    /// Epoch of the map without the dead.
    pub epoch: f64,
    /// Survivors that knew from the map only.
    pub from_map: usize,
}

/// When a survivor knew, and from which source.
#[derive(Clone, Debug, PartialEq)]
pub struct Knew {
    /// Name of its pod.
    pub name: String,
    /// Seconds from the failure.
    pub after: f64,
    /// Whether it knew by its own verdict, and not from the map.
    pub by_verdict: bool,
}

impl fmt::Display for Knew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = if self.by_verdict {
            "knew"
        } else {
            "knew from the map"
        };
        write!(f, "{} {how} after {:.2} s", self.name, self.after)
    }
}

/// Makes several agents fail at once, and measures when each survivor learns of it, until all have
/// the map without the victims.
///
/// # Errors
/// When a survivor never gets a map without the dead.
pub async fn spread(
    nodes: &Nodes,
    survivors: &[&Agent],
    victims: &[Agent],
    kind: Failure,
) -> Result<Spread> {
    let bring_down = || bring_all_down(nodes, victims, kind);
    spread_by(survivors, victims, bring_down).await
}

/// Like [`spread`], with a function that makes the victims fail.
///
/// # Errors
/// When a survivor never gets a map without the dead.
pub async fn spread_by(
    survivors: &[&Agent],
    victims: &[Agent],
    bring_down: impl FnOnce() -> Result<()>,
) -> Result<Spread> {
    let at = unix_seconds();
    bring_down()?;
    let mut all = Vec::new();
    for survivor in survivors {
        all.push(learned(survivor, victims, at).await?);
    }
    Ok(Spread::of(at, &all))
}

/// The fields that are needed of the map that an agent returns.
#[derive(Deserialize)]
struct Map {
    epoch: f64,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    name: String,
    uid: String,
}

/// When one survivor reached its verdict and applied the map, in Unix seconds.
#[derive(Clone, Debug)]
struct Learned {
    name: String,
    epoch: f64,
    /// Time of its own verdict; None when the map came first.
    verdict: Option<f64>,
    /// When it applied the map without the dead.
    applied: f64,
}

impl Learned {
    fn known(&self) -> f64 {
        self.verdict.unwrap_or(self.applied)
    }
}

impl Spread {
    /// A note about the survivors that knew from the map only; empty when there are none.
    #[must_use]
    pub fn note(&self) -> String {
        match self.from_map {
            0 => String::new(),
            count => format!(" ({count} of {} knew from the map)", self.each.len()),
        }
    }

    fn of(at: f64, all: &[Learned]) -> Self {
        let latest = |moments: &mut dyn Iterator<Item = f64>| moments.fold(at, f64::max);
        let known = latest(&mut all.iter().map(Learned::known));
        let applied = latest(&mut all.iter().map(|survivor| survivor.applied));
        Self {
            verdict: known - at,
            epoch_after: applied - known,
            each: all
                .iter()
                .map(|survivor| Knew {
                    name: survivor.name.clone(),
                    after: survivor.known() - at,
                    by_verdict: survivor.verdict.is_some(),
                })
                .collect(),
            epoch: all
                .iter()
                .map(|survivor| survivor.epoch)
                .fold(0.0, f64::max),
            from_map: all
                .iter()
                .filter(|survivor| survivor.verdict.is_none())
                .count(),
        }
    }
}

/// Waits until a survivor has a map without the victims; returns the times of its verdict and of
/// that map.
async fn learned(survivor: &Agent, victims: &[Agent], since: f64) -> Result<Learned> {
    let what = format!("a map without the dead on {}", survivor.name);
    let waited = wait::until(&what, DEADLINE, async || {
        let metrics = http::metrics(&survivor.metrics_url()).await?;
        let value = |name| metrics.get(name).copied().unwrap_or_default();
        let (applied, verdict) = (value(APPLIED), value(VERDICT));
        if applied <= since {
            return Ok(None);
        }
        let map: Map = serde_json::from_value(http::json(&survivor.api("/v1/map")).await?)?;
        if (map.epoch - value(EPOCH)).abs() > 0.5 {
            // A newer map came between the two requests, and the time belongs to the older one.
            return Ok(None);
        }
        let dead = |member: &&Member| victims.iter().any(|victim| victim.uid == member.uid);
        if let Some(member) = map.members.iter().find(dead) {
            anyhow::bail!("its map of epoch {} lists {}", map.epoch, member.name);
        }
        // The time of its own verdict, unless the map came first.
        let verdict = (verdict > since && verdict <= applied).then_some(verdict);
        Ok(Some(Learned {
            name: survivor.name.clone(),
            epoch: map.epoch,
            verdict,
            applied,
        }))
    });
    waited.await.with_context(|| {
        format!(
            "the death was never known everywhere; next: the logs of {} and of the operators, \
             lines with `verdict` and `map applied`",
            survivor.name
        )
    })
}

fn bring_all_down(nodes: &Nodes, victims: &[Agent], kind: Failure) -> Result<()> {
    victims
        .iter()
        .try_for_each(|victim| bring_down(nodes, victim, kind))
}

/// Makes one agent fail.
///
/// # Errors
/// When it is not on these nodes.
pub fn bring_down(nodes: &Nodes, victim: &Agent, kind: Failure) -> Result<()> {
    match kind {
        Failure::Kill => nodes.keep_down(NAMESPACE, &victim.name),
        Failure::Freeze => nodes.freeze(NAMESPACE, &victim.name),
        Failure::Silence => nodes.silence(&victim.node),
        Failure::PowerOff => nodes.power_off(&victim.node),
    }
}

/// Reverts the failure of an agent.
///
/// # Errors
/// When it is not on these nodes.
pub async fn bring_back(nodes: &Nodes, agent: &Agent) -> Result<()> {
    nodes.heal()?;
    // A node that boots has forgotten which pods were kept down or frozen.
    if !nodes.return_node(&agent.node).await? {
        nodes.return_pod(NAMESPACE, &agent.name)?;
    }
    Ok(())
}

/// When the last of these agents reached a verdict after `since`, in Unix seconds. Only for
/// failures that no operator notices: see the head of this file.
///
/// # Errors
/// When one does not reach a verdict.
pub async fn verdict_after(agents: &[&Agent], since: f64) -> Result<f64> {
    Ok(slowest(
        &moments(agents, VERDICT, since, "a verdict").await?,
    ))
}

/// Like [`verdict_after`], and checks that each agent has found this victim failed and no other
/// member.
///
/// # Errors
/// When one reaches no verdict, or another one.
pub async fn verdict_over(agents: &[&Agent], victim: &Agent, since: f64) -> Result<f64> {
    let verdict = verdict_after(agents, since).await?;
    for agent in agents {
        // The metric changes a moment before the answer of the local API.
        let what = format!("{} to find {} failed", agent.name, victim.name);
        wait::until(&what, DEADLINE, async || {
            let failed = agent.failed().await?;
            ensure!(
                failed == [victim.uid.as_str()],
                "it finds failed: {failed:?}, it is {}",
                victim.uid
            );
            Ok(Some(()))
        })
        .await?;
    }
    Ok(verdict)
}

/// The current time in Unix seconds.
#[must_use]
pub fn unix_seconds() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

/// Waits until the metric of every agent shows a time after `since`.
async fn moments(agents: &[&Agent], metric: &str, since: f64, what: &str) -> Result<Vec<f64>> {
    let mut found = Vec::new();
    for agent in agents {
        let what = format!("{what} on {}", agent.name);
        let moment = wait::until(&what, DEADLINE, async || {
            Ok(Some(agent.metric(metric).await?).filter(|moment| *moment > since))
        });
        found.push(moment.await?);
    }
    Ok(found)
}

fn slowest(moments: &[f64]) -> f64 {
    moments.iter().copied().fold(0.0, f64::max)
}

/// The moves and their minimum according to the operator: the sum of all events of a cluster about
/// later epochs.
async fn reported_since(
    test_cluster: &TestCluster,
    cluster: &str,
    epoch: i64,
) -> Result<(u64, u64)> {
    wait::until("an event that reports the moves", DEADLINE, async || {
        let events = events::about(test_cluster, cluster).await?;
        let (mut moves, mut minimum, mut found) = (0, 0, false);
        for (_, note) in events
            .iter()
            .filter(|(reason, _)| reason == "SlotsFailedOver")
        {
            let event = parse_moves(note).with_context(|| format!("unexpected event: {note}"))?;
            if event.0 > epoch {
                found = true;
                moves += event.1;
                minimum += event.2;
            }
        }
        Ok(found.then_some((moves, minimum)))
    })
    .await
}

/// Epoch, moves and minimum of "... (epoch E): M slots moved, N is the fewest possible".
fn parse_moves(line: &str) -> Option<(i64, u64, u64)> {
    let (before, after) = line.rsplit_once("): ")?;
    let epoch = before.rsplit_once("(epoch ")?.1.parse().ok()?;
    let mut numbers = after.split(' ').filter_map(|word| word.parse().ok());
    Some((epoch, numbers.next()?, numbers.next()?))
}

/// Brings an agent back. Returns when every agent has a newer map, the agent is a member in it, and
/// every agent hears the peers that it observes: a failure before that would take longer to find,
/// which is expected and not worth measuring.
///
/// # Errors
/// When it does not come back.
pub async fn back(
    test_cluster: &TestCluster,
    nodes: &Nodes,
    cluster: &str,
    agent: &Agent,
) -> Result<()> {
    let agents = test_cluster.agents(cluster).await?;
    let mut epoch: f64 = 0.0;
    for survivor in agents.iter().filter(|other| *other != agent) {
        epoch = epoch.max(survivor.metric(EPOCH).await?);
    }
    bring_back(nodes, agent).await?;
    for member in &agents {
        let what = format!(
            "{} to have the map with {} and to hear it",
            member.name, agent.name
        );
        wait::until(&what, DEADLINE, async || {
            let has_newer = member.metric(EPOCH).await? > epoch;
            let joined = member.metric("slotmesh_agent_joined").await? > 0.0;
            let opening = member.metric(OPENING_EDGES).await?;
            Ok((has_newer && joined && opening == 0.0).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
