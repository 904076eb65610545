//! Decides what becomes of each listed member: a pure function of the reports about the member and
//! of its pod.
//!
//! ```text
//!   asks to join again, or nothing is wrong ─────────────────────────▶ Stays
//!   said Leave ─┬─ is a voter, and others can take its place ────────▶ Stays       (until it is replaced)
//!               └────────────────────────────────────────────────────▶ Goes
//!   dead, or pod away (gone, or being deleted and silent)
//!     ├─ another pod on its node is a member or asks to join ────────▶ Succeeded
//!     ├─ the node needs no other pod, and this one is away ──────────▶ Goes
//!     ├─ Kubernetes has lost its node ───────────────────────────────▶ Lost
//!     ├─ selected pods on its node own slots and answer others ──────▶ Outlived    (also if it said Leave)
//!     ├─ pod is there ───────────────────────────────────────────────▶ Dead
//!     └─ pod away ┬─ not for REPLACEMENT_WAIT yet ───────────────────▶ Awaited
//!                 └─ longer ── a pod lives on its node ──────────────▶ Overdue
//!                            └ none does ────────────────────────────▶ Missing
//! ```
//!
//! "The node needs no other pod" means: the DaemonSet is known, it wants no more members than there
//! are nodes with a living pod, and no pod lives on that node. So a scale-down to any number is no
//! failure. A list that shows too few pods is one, because it contradicts the DaemonSet.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotmesh_mesh::identity::MemberId;
use slotmesh_mesh::map::{Map, Member};

use crate::evidence::Found;
use crate::facts::Facts;
use crate::{owners, voters};

/// For this time a member does not count as failed after its pod has disappeared without notice:
/// the DaemonSet makes another pod, which takes over on the same node.
pub(crate) const REPLACEMENT_WAIT: Duration = Duration::from_secs(60);
/// Time that a kubelet needs at most to find a new member ready.
const READINESS_WAIT: Duration = Duration::from_secs(15);

/// What becomes of a listed member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Stays,
    Goes,
    Succeeded,
    Lost,
    /// It is gone, and the pods that own slots on its node are healthy.
    Outlived,
    Dead,
    Awaited,
    Overdue,
    Missing,
}

impl Fate {
    /// Whether the member counts towards a freeze.
    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Dead | Self::Overdue | Self::Missing)
    }
}

/// What becomes of the members of all cells.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fates {
    /// Number of members.
    pub(crate) total: usize,
    /// Those that do not simply stay, with their names.
    others: BTreeMap<MemberId, (String, Fate)>,
}

impl Fates {
    pub(crate) fn judge(facts: &Facts<'_>) -> Self {
        let nodes = LazyCell::new(|| Nodes::of(facts));
        let mut fates = Self::default();
        for map in facts.records.current() {
            let found = facts.findings.of(&map.cell);
            fates.total += map.members.len();
            for member in &map.members {
                if is_in_question(facts, found, member) {
                    let fate = fate(facts, &nodes, map, member);
                    fates
                        .others
                        .insert(member.id(), (member.name.clone(), fate));
                }
            }
        }
        fates
    }

    pub(crate) fn of(&self, member: &Member) -> Fate {
        let known = self.others.get(&member.id());
        known.map_or(Fate::Stays, |(_, fate)| *fate)
    }

    /// Names of the members with such a fate.
    pub(crate) fn names(&self, matches: fn(Fate) -> bool) -> Vec<&str> {
        let members = self.others.values().filter(|(_, fate)| matches(*fate));
        members.map(|(name, _)| name.as_str()).collect()
    }
}

/// Whether a member is dead: by the verdict of its peers, or, where too few of them are left for
/// one, because it does not answer the operator *and* Kubernetes finds it unready. One of the two
/// alone proves nothing: the operator may be cut off, and a kubelet may be slow.
pub(crate) fn is_dead(facts: &Facts<'_>, found: &Found, member: &Member) -> bool {
    if found.failed.contains_key(&member.id()) {
        return true;
    }
    if facts.roster.unready_since(member).is_none() {
        return false;
    }
    found.silent.contains(&member.id())
        || facts.node_is_lost(member) && found.unproven.contains(&member.id())
        // Nobody reports the death of a whole cell.
        || found.unreachable && is_given_up(facts, member) && kubernetes_is_credible(facts)
}

/// Whether Kubernetes has lost a member's node, or has found its pod unready for longer than a
/// start takes.
pub(crate) fn is_given_up(facts: &Facts<'_>, member: &Member) -> bool {
    let since = facts.roster.unready_since(member);
    since
        .is_some_and(|since| facts.node_is_lost(member) || facts.has_passed(since + READINESS_WAIT))
}

/// If no agent at all is ready, more likely the control plane is cut off.
pub(crate) fn kubernetes_is_credible(facts: &Facts<'_>) -> bool {
    !facts.roster.candidates.is_empty() || facts.inventory.pods.values().any(|pod| pod.ready)
}

fn has_stopped(facts: &Facts<'_>, found: &Found, member: &Member) -> bool {
    member.failed || facts.roster.leaves_since(member).is_some() || is_dead(facts, found, member)
}

fn is_in_question(facts: &Facts<'_>, found: &Found, member: &Member) -> bool {
    has_stopped(facts, found, member) || facts.roster.is_gone(member.uid)
}

/// Nodes, by what runs on them.
struct Nodes<'a> {
    /// An agent's pod is neither being deleted nor finished.
    living: BTreeSet<&'a str>,
    /// An agent asks to join.
    joining: BTreeSet<&'a str>,
    lost: BTreeSet<&'a str>,
}

impl<'a> Nodes<'a> {
    fn of(facts: &Facts<'a>) -> Self {
        let pods = facts
            .inventory
            .pods
            .values()
            .filter(|pod| !pod.node.is_empty());
        let living = pods.clone().filter(|pod| pod.lives());
        let candidates = facts.roster.candidates.values();
        Self {
            living: living.map(|pod| pod.node.as_str()).collect(),
            joining: candidates.map(|it| it.node.as_str()).collect(),
            lost: pods
                .filter(|pod| pod.node_lost)
                .map(|pod| pod.node.as_str())
                .collect(),
        }
    }
}

fn fate(facts: &Facts<'_>, nodes: &Nodes<'_>, map: &Map, member: &Member) -> Fate {
    let (found, node) = (facts.findings.of(&map.cell), member.node.as_str());
    let leaves = facts.roster.leaves_since(member).is_some();
    if facts.roster.candidates.contains_key(&member.uid)
        || leaves && voters::has_to_be_replaced(facts, map, member)
    {
        return Fate::Stays;
    }
    // Without an agent on their node, pods have no lease.
    let outlived = facts.settings.lease_ms.is_none() && owners::outlive(facts, map, member);
    if leaves && !outlived {
        return Fate::Goes;
    }
    let is_successor = |it: &Member| it.node == node && !is_in_question(facts, found, it);
    if !node.is_empty() && (nodes.joining.contains(node) || map.members.iter().any(is_successor)) {
        return Fate::Succeeded;
    }
    let away_since = facts.roster.away_since(member.uid);
    let inventory = facts.inventory;
    let enough = inventory.daemon_set_uid.is_some() && nodes.living.len() >= inventory.wanted;
    match away_since {
        Some(_) if enough && !nodes.living.contains(node) => Fate::Goes,
        _ if nodes.lost.contains(node) => Fate::Lost,
        _ if outlived => Fate::Outlived,
        None => Fate::Dead,
        Some(since) if !facts.has_passed(since + REPLACEMENT_WAIT) => Fate::Awaited,
        Some(_) if nodes.living.contains(node) => Fate::Overdue,
        Some(_) => Fate::Missing,
    }
}
