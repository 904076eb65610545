//! How well the servers of this node follow the map, for metrics and for the mesh.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::load::ServerProblem;
use slotmesh_mesh::map::Map;
use slotmesh_mesh::owners::ProbeResult;
use slotmesh_mesh::slot::SlotSet;

/// The state of each server, by the UID of its pod.
#[derive(Debug, Default)]
pub(crate) struct ServerStates(Mutex<BTreeMap<Uid, ServerState>>);

/// The state of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServerState {
    /// Slots that it says are its own; none if it does not answer.
    pub(super) slots: SlotSet,
    /// Slots that the map gives it and that it does not have.
    pub(super) missing: u16,
    pub(super) problem: Option<ServerProblem>,
    /// Whether it logs every write to its disk, if it has answered.
    pub(super) is_persistent: Option<bool>,
    /// The pod of which it should be a replica, and whether it could take over from that one.
    pub(super) synced: Option<(Uid, bool)>,
}

impl ServerStates {
    pub(super) fn set(&self, owner: Uid, state: ServerState) {
        self.0.lock().insert(owner, state);
    }

    pub(super) fn retain(&self, is_here: impl Fn(Uid) -> bool) {
        self.0.lock().retain(|owner, _| is_here(*owner));
    }

    /// The slots that each server says are its own.
    #[expect(dead_code, reason = "a terminating agent will wait for them")]
    pub(crate) fn slots(&self) -> BTreeMap<Uid, SlotSet> {
        let all = self.0.lock();
        let slots = all.iter().map(|(uid, state)| (*uid, state.slots.clone()));
        slots.collect()
    }

    /// What keeps servers from following the map.
    pub(crate) fn problems(&self, wire_version: u16) -> Vec<(Uid, ServerProblem)> {
        let all = self.0.lock();
        let problems = all.iter().filter_map(|(uid, it)| {
            Some((*uid, it.problem.clone()?.at_wire_version(wire_version)))
        });
        problems.collect()
    }

    /// What the map says otherwise about the servers' replication and disks, the urgent first.
    pub(crate) fn findings(&self, map: &Map) -> Vec<ProbeResult> {
        let all = self.0.lock();
        let synced = map.replicas.iter().filter_map(|listed| {
            let (primary, ready) = all.get(&listed.uid)?.synced?;
            (primary == listed.primary && ready != listed.ready).then_some(ProbeResult::Synced {
                replica: listed.uid,
                primary,
                ready,
            })
        });
        let persistent = map.owners().filter_map(|(_, owner)| {
            let is_persistent = all.get(&owner.uid)?.is_persistent?;
            let has_disk = map.disks.iter().any(|disk| disk.name == owner.name);
            (is_persistent != has_disk).then_some(ProbeResult::Persistent(is_persistent, owner.uid))
        });
        synced.chain(persistent).collect()
    }

    /// Number of missing slots, and of servers with a problem.
    pub(super) fn sums(&self) -> (i64, i64) {
        let all = self.0.lock();
        let missing = all.values().map(|it| i64::from(it.missing)).sum();
        let with_problems = all.values().filter(|it| it.problem.is_some()).count();
        (missing, i64::try_from(with_problems).unwrap_or(i64::MAX))
    }
}
