//! The recent history of selected pods: which are starting, failing or flapping.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotmesh_map::identity::Uid;
use slotmesh_map::map::{Map, Member, Owner};
use slotmesh_mesh::owners::{OwnerHealth, PodLifecycle, ProbeState};
use slotmesh_mesh::time::Instant;

use crate::facts::Facts;
use crate::observation::PROBE_WAIT;
use crate::probes::is_probed;
use crate::{Changes, Readiness};

use super::{JudgedCell, Role, is_gated, unready_lifecycle};

/// A pod counts as flapping after this many failures in a row. It then waits before it gets slots
/// again, twice as long each time.
const FLAPS_FROM: u32 = 3;
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The failures of a pod are forgotten when it has taken its share, or been a ready replica, for
/// this time.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// A pod that owns slots, or answers its agent, should be Ready within this time.
pub(crate) const READY_WITHIN: Duration = Duration::from_secs(60);
/// Time within which a kubelet reports that a container which it has restarted is not Ready.
const RESTART_REPORTED_WITHIN: Duration = Duration::from_secs(5);
/// Time from the loss of readiness within which an agent reports that a client blocks its server.
/// A script lets Valkey answer nothing for 5 s, and a readiness probe can fail after the first.
const BLOCK_REPORTED_WITHIN: Duration = Duration::from_secs(4).saturating_add(PROBE_WAIT);

#[derive(Clone, Copy, Debug)]
struct Starting {
    since: Instant,
    /// The pod has failed a probe, so its condition Ready alone is not enough.
    has_failed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Failures {
    in_a_row: u32,
    waits_until: Instant,
    takes_since: Option<Instant>,
}

/// The history of selected pods. A pod that is healthy and stable has no entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    starting: BTreeMap<Uid, Starting>,
    /// Pods whose last known probe failed.
    failing: BTreeSet<Uid>,
    /// Pods behind a router that refused connections and have been Ready all along, each with the
    /// time since when it no longer refuses.
    restarting: BTreeMap<Uid, Option<Instant>>,
    /// Pods behind a router that are not Ready, or have refused connections ever since they were
    /// not. If such a pod is Ready, its kubelet has only been faster than its agent.
    loading: BTreeSet<Uid>,
    terminating: BTreeSet<Uid>,
    /// Since when this operator knows that pods have lost their readiness.
    unready: BTreeMap<Uid, Instant>,
    /// Since when pods that never were Ready own slots.
    never_ready: BTreeMap<Uid, Instant>,
    failures: BTreeMap<Uid, Failures>,
    /// When this operator took over from another one, which may have known of failing pods.
    pub(crate) taken_over_at: Option<Instant>,
}

impl History {
    pub(super) fn pod_lifecycle(
        &self,
        facts: &Facts<'_>,
        map: &Map,
        member: &Member,
        owner: &Owner,
        probe: Option<ProbeState>,
    ) -> PodLifecycle {
        if owner.uid == member.uid {
            return match facts.inventory.selected {
                Some(_) => PodLifecycle::Terminating,
                None => PodLifecycle::Ready,
            };
        }
        let Some(pod) = facts.inventory.selected_pod(owner.uid) else {
            // The pod may only have other labels, or the selector a typing error.
            return if self.is_deleted(owner.uid, probe) || !is_probed(map) {
                PodLifecycle::Gone
            } else {
                PodLifecycle::Terminating
            };
        };
        let is_enough = || {
            let starting = self.starting.get(&owner.uid);
            let waited = || {
                starting
                    .is_some_and(|starting| facts.is_due_or_schedule(starting.since + PROBE_WAIT))
            };
            if self.failing.contains(&owner.uid)
                || starting.is_some_and(|starting| starting.has_failed)
            {
                probe.is_none() && waited()
            } else if probe.is_none() && !map.is_in_service(owner) && self.awaits_probes(facts) {
                false
            } else {
                pod.readiness_is_probed || probe == Some(ProbeState::Unheard) || waited()
            }
        };
        match pod.readiness {
            _ if pod.ending => PodLifecycle::Terminating,
            Readiness::Lost | Readiness::NotYet => {
                unready_lifecycle(facts, map, member, owner, pod)
            }
            Readiness::Ready if !is_probed(map) || is_enough() => PodLifecycle::Ready,
            Readiness::Ready => PodLifecycle::Running,
        }
    }

    fn awaits_probes(&self, facts: &Facts<'_>) -> bool {
        self.taken_over_at
            .is_some_and(|at| !facts.is_due_or_schedule(at + PROBE_WAIT))
    }

    /// Whether a pod that the selection lacks is certainly gone.
    pub(crate) fn is_deleted(&self, uid: Uid, probe: Option<ProbeState>) -> bool {
        self.terminating.contains(&uid)
            || matches!(probe, Some(ProbeState::Refuses | ProbeState::Silent))
    }

    /// Updates the history from the judged owners of all cells.
    pub(crate) fn note(&mut self, facts: &Facts<'_>, cells: &[JudgedCell<'_>]) {
        let mut before = std::mem::take(self);
        self.taken_over_at = before.taken_over_at;
        let owners = cells
            .iter()
            .flat_map(|cell| cell.owners.iter().map(|judged| (cell.map, judged)));
        for (map, judged) in owners {
            let uid = judged.owner.uid;
            let Some(pod) = facts.inventory.selected_pod(uid) else {
                continue;
            };
            if pod.ending {
                self.terminating.insert(uid);
            } else if matches!(judged.probe, Some(ProbeState::Refuses | ProbeState::Silent)) {
                self.failing.insert(uid);
            } else if !map.is_in_service(judged.owner) && judged.probe != Some(ProbeState::Answers)
            {
                let starting = before.starting.remove(&uid).unwrap_or(Starting {
                    since: facts.now,
                    has_failed: before.failing.contains(&uid),
                });
                if judged.health == OwnerHealth::Starting {
                    // Only for its effect: it asks for a round at that time.
                    facts.is_due_or_schedule(starting.since + PROBE_WAIT);
                }
                self.starting.insert(uid, starting);
            }
            if is_gated(facts, pod) {
                let refuses = judged.probe == Some(ProbeState::Refuses);
                if pod.readiness != Readiness::Ready || refuses && before.loading.contains(&uid) {
                    self.loading.insert(uid);
                } else if refuses {
                    self.restarting.insert(uid, None);
                } else if before.may_be_restarting(facts, uid) {
                    let since = before.restarting.remove(&uid).flatten();
                    self.restarting.insert(uid, since.or(Some(facts.now)));
                }
            }
            if pod.readiness == Readiness::Lost {
                let since = before.unready.remove(&uid);
                self.unready.insert(uid, since.unwrap_or(facts.now));
            }
            if pod.readiness == Readiness::NotYet && !judged.owner.slots.is_empty() {
                let since = before.never_ready.remove(&uid);
                self.never_ready.insert(uid, since.unwrap_or(facts.now));
            }
            if let Some(mut failures) = before.failures.remove(&uid) {
                let is_ready_replica = judged.health == OwnerHealth::Healthy
                    && map.replica(uid).is_some_and(|replica| replica.ready);
                let since = failures.takes_since.unwrap_or(facts.now);
                failures.takes_since =
                    (judged.role == Role::Takes || is_ready_replica).then_some(since);
                if !failures
                    .takes_since
                    .is_some_and(|at| facts.is_due_or_schedule(at + STABLE_AFTER))
                {
                    self.failures.insert(uid, failures);
                }
            }
        }
    }

    /// Counts the failures that a recorded map acts on, and starts their back-offs.
    pub(crate) fn follow(&mut self, now: Instant, changes: &Changes) {
        let victims = changes.victims.iter().map(|((uid, _), _)| uid);
        for uid in victims.chain(changes.owners_unready.keys()) {
            let in_a_row = self
                .failures
                .get(uid)
                .map_or(0, |failures| failures.in_a_row)
                + 1;
            let wait = in_a_row
                .checked_sub(FLAPS_FROM)
                .map_or(Duration::ZERO, |more| {
                    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(more))
                });
            let failures = Failures {
                in_a_row,
                waits_until: now + wait.min(BACKOFF_MAX),
                takes_since: None,
            };
            self.failures.insert(*uid, failures);
        }
    }

    /// Whether a pod's condition Ready may be that of its last process, while a new one loads.
    pub(super) fn may_be_restarting(&self, facts: &Facts<'_>, uid: Uid) -> bool {
        let since = self
            .restarting
            .get(&uid)
            .map(|since| since.unwrap_or(facts.now));
        since.is_some_and(|since| !facts.is_due_or_schedule(since + RESTART_REPORTED_WITHIN))
    }

    /// Whether a primary has lost its readiness so recently that its agent may yet report a script
    /// or a pause as the cause.
    pub(super) fn may_be_blocked(&self, facts: &Facts<'_>, owner: &Owner) -> bool {
        let since = self.unready.get(&owner.uid).copied().unwrap_or(facts.now);
        facts.policy.servers_follow
            && !owner.slots.is_empty()
            && !facts.is_due_or_schedule(since + BLOCK_REPORTED_WITHIN)
    }

    pub(super) fn backs_off(&self, facts: &Facts<'_>, uid: Uid) -> bool {
        let failures = self.failures.get(&uid);
        failures.is_some_and(|failures| !facts.is_due_or_schedule(failures.waits_until))
    }

    pub(crate) fn flaps(&self, uid: Uid) -> bool {
        let failures = self.failures.get(&uid);
        failures.is_some_and(|failures| failures.in_a_row >= FLAPS_FROM)
    }

    pub(crate) fn is_never_ready(&self, now: Instant, uid: Uid) -> bool {
        let since = self.never_ready.get(&uid);
        since.is_some_and(|since| now >= *since + READY_WITHIN)
    }
}
