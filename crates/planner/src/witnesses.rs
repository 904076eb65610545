//! Who probes the pods beside an agent that is gone.
//!
//! Indirect probers report only the pods that answer. So a missing answer shows that a pod is dead
//! only if a working agent has had the time to probe it. Without such a witness nothing is known,
//! and the planner goes by what Kubernetes says about the pod.

use std::collections::{BTreeMap, BTreeSet};

use slotmesh_map::identity::{MemberId, Uid};
use slotmesh_map::map::{Map, Member};
use slotmesh_mesh::owners::{INDIRECTLY_PROBED_MAX, indirect_probers};
use slotmesh_mesh::time::Instant;

use crate::facts::Facts;
use crate::observation::PROBE_WAIT;

/// The indirect probers of one member, each with the time by which its results have arrived.
type Probers = BTreeMap<MemberId, Instant>;

/// The working indirect probers of each member that is gone and has owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Witnesses(BTreeMap<MemberId, Probers>);

impl Witnesses {
    /// The witnesses now. Those in `facts` are the earlier ones.
    pub(crate) fn of(facts: &Facts<'_>) -> Self {
        let mut witnesses = Self::default();
        if facts.inventory.selected.is_some() {
            for map in facts.records.current() {
                witnesses.add_cell(facts, map);
            }
        }
        witnesses
    }

    fn add_cell(&mut self, facts: &Facts<'_>, map: &Map) {
        let verdicts = &facts.observations.of(&map.cell).failed;
        let has_verdict = |member: &Member| verdicts.contains_key(&member.id());
        let gone = map.members.iter();
        let gone = gone.filter(|member| member.failed || has_verdict(member));
        let gone: Vec<&Member> = gone.filter(|member| !member.owners.is_empty()).collect();
        if gone.is_empty() {
            return;
        }
        let working = map.active().filter(|member| is_witness(facts, map, member));
        let working: BTreeSet<Uid> = working.map(|member| member.uid).collect();
        // Each agent probes only for a few members, and nobody knows which ones are left out.
        if gone.len() > INDIRECTLY_PROBED_MAX.max(working.len()) {
            return;
        }
        for member in gone {
            // The probes begin with the first suspicion, long before a verdict.
            let due = if has_verdict(member) {
                facts.now
            } else {
                facts.now + PROBE_WAIT
            };
            let earlier = facts.witnesses.0.get(&member.id());
            let probers = indirect_probers(map, member.uid, |uid| !working.contains(&uid));
            let probers = probers.into_iter().filter_map(|uid| {
                let prober = map.member(uid)?.id();
                let known = earlier.and_then(|earlier| earlier.get(&prober));
                Some((prober, known.copied().unwrap_or(due)))
            });
            self.0.insert(member.id(), probers.collect());
        }
    }

    /// When the first results about the pods on that member have arrived; `None` if nobody probes
    /// them.
    pub(crate) fn results_due(&self, member: &Member) -> Option<Instant> {
        self.0.get(&member.id())?.values().min().copied()
    }
}

/// Whether the operator can count on the probes of a member: neither the mesh nor Kubernetes has
/// any doubt about it.
pub(crate) fn is_witness(facts: &Facts<'_>, map: &Map, member: &Member) -> bool {
    let (observed, id) = (facts.observations.of(&map.cell), member.id());
    !member.failed
        && observed.is_connected()
        && !observed.failed.contains_key(&id)
        && !observed.unproven.contains(&id)
        && facts.roster.leaves_since(member).is_none()
        && facts.roster.away_since(member.uid).is_none()
        && facts.roster.unready_since(member).is_none()
}
