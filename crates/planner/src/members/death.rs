//! When a member counts as dead.

use std::time::Duration;

use slotmesh_map::map::Member;

use crate::facts::Facts;
use crate::observation::CellObservations;

/// Time that a kubelet needs at most to find a new member ready.
const READINESS_WAIT: Duration = Duration::from_secs(15);

/// Whether a member is dead: by the verdict of its peers, or, where too few of them are left for
/// one, because it does not answer the operator *and* Kubernetes finds it unready. One of the two
/// alone proves nothing: the operator may be cut off, and a kubelet may be slow.
pub(crate) fn is_dead(facts: &Facts<'_>, observed: &CellObservations, member: &Member) -> bool {
    if observed.failed.contains_key(&member.id()) {
        return true;
    }
    if facts.roster.unready_since(member).is_none() {
        return false;
    }
    // The last case is the death of a whole cell, which nobody reports.
    observed.silent.contains(&member.id())
        || facts.node_is_lost(member) && observed.unproven.contains(&member.id())
        || observed.unreachable
            && is_lost_or_long_unready(facts, member)
            && kubernetes_is_credible(facts)
}

/// Whether Kubernetes has lost a member's node, or has found its pod unready for longer than a
/// start takes.
pub(crate) fn is_lost_or_long_unready(facts: &Facts<'_>, member: &Member) -> bool {
    let since = facts.roster.unready_since(member);
    since.is_some_and(|since| {
        facts.node_is_lost(member) || facts.is_due_or_schedule(since + READINESS_WAIT)
    })
}

/// Whether the readiness of pods can be trusted. If no agent at all is ready, more likely the
/// control plane is cut off.
pub(crate) fn kubernetes_is_credible(facts: &Facts<'_>) -> bool {
    !facts.roster.candidates.is_empty() || facts.inventory.pods.values().any(|pod| pod.ready)
}
