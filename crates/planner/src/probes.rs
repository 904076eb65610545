//! What the agents' probes can tell about a pod, above all when its own agent is gone.

use slotmesh_map::map::{Map, Member, Owner};
use slotmesh_mesh::owners::ProbeState;

use crate::facts::Facts;
use crate::observation::PROBE_WAIT;
use crate::{Readiness, SelectedPod};

/// Whether the members of a cell probe its pods.
pub(crate) fn is_probed(map: &Map) -> bool {
    let ownership = map.ownership.as_ref();
    ownership.is_some_and(|ownership| ownership.settings.probe.is_some())
}

/// Whether an agent's probe can vouch for a pod.
pub(crate) fn can_vouch(facts: &Facts<'_>, map: &Map, member: &Member, owner: &Owner) -> bool {
    is_probed(map) && !facts.owners_node_is_lost(member, owner.uid)
}

/// Whether an owner counts as dead unless it answers a probe: Kubernetes has lost the node of a
/// hosted pod, or the owner's member is gone and others would have reported an answer.
pub(crate) fn is_node_in_doubt(
    facts: &Facts<'_>,
    map: &Map,
    member: &Member,
    owner: &Owner,
) -> bool {
    let is_hosted = facts.hosted_pod(member, owner.uid).is_some();
    is_hosted && facts.owners_node_is_lost(member, owner.uid)
        || member.failed && !is_unwatched(facts, map, member, owner)
}

/// Whether only Kubernetes knows anything about a pod whose member is gone. That member's silence
/// is then no reason to take the pod for dead.
fn is_unwatched(facts: &Facts<'_>, map: &Map, member: &Member, owner: &Owner) -> bool {
    // In mode Exclusive the pod has no lease, whether it lives or not.
    if facts.inventory.selected.is_none()
        || facts.settings.lease_ms.is_some()
        || facts.owners_node_is_lost(member, owner.uid)
    {
        return false;
    }
    if !is_probed(map) {
        // Where nobody probes, a pod dies with its agent unless that agent or its kubelet has been
        // heard of since.
        let roster = facts.roster;
        return facts.hosted_pod(member, owner.uid).is_some()
            || roster.leaves_since(member).is_some()
            || roster.away_since(member.uid).is_some()
            || roster.unready_since(member).is_some();
    }
    let verdicts = &facts.observations.of(&map.cell).failed;
    let due = facts.witnesses.results_due(member);
    !verdicts.contains_key(&member.id()) && due.is_none_or(|due| !facts.is_due_or_schedule(due))
}

/// Whether this operator is still waiting for the first probe results about the pods beside a
/// failed agent.
pub(crate) fn awaits_probes(facts: &Facts<'_>, map: &Map, member: &Member) -> bool {
    member.failed && !facts.is_due_or_schedule(facts.observations.of(&map.cell).began + PROBE_WAIT)
}

/// Whether a pod on a member that is gone owns slots or is a replica, and is alive.
pub(crate) fn survives_its_agent(
    facts: &Facts<'_>,
    map: &Map,
    member: &Member,
    owner: &Owner,
) -> bool {
    let pod = facts.inventory.selected_pod(owner.uid);
    let keeps_slots = |pod: &&SelectedPod| !pod.ending || facts.use_policy().is_some();
    let is_needed = !owner.slots.is_empty() || map.replica(owner.uid).is_some();
    let Some(pod) = pod.filter(|pod| is_needed && keeps_slots(pod)) else {
        return false;
    };
    facts.observations.of(&map.cell).probe(owner.uid) == Some(ProbeState::Answers)
        || awaits_probes(facts, map, member)
        || pod.readiness != Readiness::Lost && is_unwatched(facts, map, member, owner)
}
