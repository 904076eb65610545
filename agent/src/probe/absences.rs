//! Finds the pods of this node whose addresses have vanished. Kubernetes gives a deleted pod's
//! address to other pods, and without a new map nothing else would keep requests from them.
//!
//! | | the address, from its own node | result |
//! |---|---|---|
//! | a container restarts or hangs | responds | nothing |
//! | a partition | responds | nothing |
//! | a policy silences most pods | silent, together with the others | nothing |
//! | a policy silences this pod | silent | vanished, unless the operator confirms the pod |
//! | the pod is deleted | silent | vanished |
//! | most pods are deleted | silent, together with the others | vanished, if the operator says so |
//!
//! A vanished address is not probed, so a response from another pod cannot revive its owner.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_map::identity::Uid;
use slotmesh_mesh::owners::ProbeResult;
use tokio::time::Instant;

use super::targets::ProbeTarget;

/// How long a pod's address must be unresponsive before it counts as vanished. Meanwhile the
/// operator can confirm that the pod exists, and other agents can report their own silent pods.
const ADDRESS_ABSENCE_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long the operator's confirmation that a pod exists stays valid. The operator repeats it each
/// second, for as long as the pod exists.
const POD_EXISTENCE_CONFIRMATION_LIFETIME: Duration = Duration::from_secs(5);
/// A new network policy takes effect on all nodes within this time. Pods that fall silent this
/// close together may share that cause.
const NETWORK_POLICY_PROPAGATION_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct UnreachablePodAddress {
    address: SocketAddr,
    absent_since: Instant,
    /// A probe found the address still absent after [`ADDRESS_ABSENCE_GRACE_PERIOD`].
    has_outlasted_grace_period: bool,
    /// Most pods of the cell fell silent at about the same time, which suggests a network policy.
    affects_most_pods: bool,
    pod_confirmed_until: Option<Instant>,
    /// The operator has said that the pod no longer exists, which rules out a network policy.
    is_pod_deleted: bool,
}

impl UnreachablePodAddress {
    fn has_vanished(&self, now: Instant) -> bool {
        self.has_outlasted_grace_period
            && (self.is_pod_deleted || !self.affects_most_pods)
            && self.pod_confirmed_until.is_none_or(|until| now >= until)
    }
}

/// How the owners of the whole cell answer their probes.
pub(super) struct CellProbeSummary<'a> {
    pub(super) owner_count: usize,
    /// The number of owners that have failed in any way.
    pub(super) failed_owner_count: usize,
    /// The failed owners that have stopped answering without refusing connections.
    pub(super) silent_owners: &'a BTreeSet<Uid>,
}

#[derive(Debug, Default)]
pub(super) struct VanishedPodDetector {
    by_owner: BTreeMap<Uid, UnreachablePodAddress>,
    /// When each silent owner of the whole cell was first seen to be silent.
    silent_since: BTreeMap<Uid, Instant>,
}

impl VanishedPodDetector {
    /// Records whether a probe found the target's address absent. Only pods of this node are
    /// tracked.
    pub(super) fn record_probe(&mut self, now: Instant, target: &ProbeTarget, is_absent: bool) {
        if !(is_absent && target.is_local()) {
            self.by_owner.remove(&target.owner);
            return;
        }
        let absence = self
            .by_owner
            .entry(target.owner)
            .or_insert(UnreachablePodAddress {
                address: target.address,
                absent_since: now,
                has_outlasted_grace_period: false,
                affects_most_pods: false,
                pod_confirmed_until: None,
                is_pod_deleted: false,
            });
        absence.has_outlasted_grace_period =
            now >= absence.absent_since + ADDRESS_ABSENCE_GRACE_PERIOD;
    }

    pub(super) fn record_pod_existence(&mut self, now: Instant, owners: &[(Uid, bool)]) {
        for (owner, exists) in owners {
            if let Some(absence) = self.by_owner.get_mut(owner) {
                absence.pod_confirmed_until =
                    exists.then(|| now + POD_EXISTENCE_CONFIRMATION_LIFETIME);
                absence.is_pod_deleted = !exists;
            }
        }
    }

    /// Forgets the pods that the map no longer lists at their addresses. For each remaining
    /// unreachable pod, sets `affects_most_pods` if most pods of the cell fell silent at about the
    /// same time.
    pub(super) fn update_from_targets_and_cell_health(
        &mut self,
        now: Instant,
        targets: &[ProbeTarget],
        cell: &CellProbeSummary<'_>,
    ) {
        self.by_owner.retain(|owner, absence| {
            targets
                .iter()
                .any(|target| target.owner == *owner && target.address == absence.address)
        });
        self.silent_since = cell
            .silent_owners
            .iter()
            .map(|owner| (*owner, self.silent_since.get(owner).copied().unwrap_or(now)))
            .collect();
        let answering = cell.owner_count.saturating_sub(cell.failed_owner_count);
        for absence in self.by_owner.values_mut() {
            let together = self
                .silent_since
                .values()
                .filter(|since| {
                    absence.absent_since.max(**since) - absence.absent_since.min(**since)
                        <= NETWORK_POLICY_PROPAGATION_TIME
                })
                .count();
            // A single silent pod counts as a majority only if it is the cell's only owner, and not
            // if the others have failed or were deleted.
            absence.affects_most_pods |=
                together > answering && (together > 1 || cell.owner_count == 1);
        }
    }

    pub(super) fn has_vanished(&self, now: Instant, owner: Uid) -> bool {
        self.by_owner
            .get(&owner)
            .is_some_and(|absence| absence.has_vanished(now))
    }

    /// Returns the probe results for the owners whose addresses do not respond: `Absent`, which
    /// asks the operator whether the pod exists, or `Vanished`.
    pub(super) fn probe_results(&self, now: Instant) -> impl Iterator<Item = ProbeResult> {
        self.by_owner.iter().map(move |(owner, absence)| {
            if absence.has_vanished(now) {
                ProbeResult::Vanished(*owner)
            } else {
                ProbeResult::Absent(*owner)
            }
        })
    }
}

#[cfg(test)]
mod tests;
