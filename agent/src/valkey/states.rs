//! How well the servers of this node follow the map, for metrics and for the mesh.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::load::ServerProblem;

/// The state of each server, by the owner that it is.
#[derive(Debug, Default)]
pub(crate) struct ServerStates(Mutex<BTreeMap<Uid, ServerState>>);

/// The state of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServerState {
    /// Slots that the map gives it and that it does not have.
    pub(super) missing: u16,
    pub(super) trouble: Option<ServerProblem>,
}

impl ServerStates {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Uid, ServerState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, owner: Uid, state: ServerState) {
        self.all().insert(owner, state);
    }

    pub(super) fn retain(&self, is_here: impl Fn(Uid) -> bool) {
        self.all().retain(|owner, _| is_here(*owner));
    }

    /// What keeps servers from following the map.
    pub(crate) fn problems(&self, wire_version: u16) -> Vec<(Uid, ServerProblem)> {
        let all = self.all();
        let problems = all.iter().filter_map(|(uid, it)| {
            Some((*uid, it.trouble.clone()?.at_wire_version(wire_version)))
        });
        problems.collect()
    }

    /// Number of missing slots, and of servers in trouble.
    pub(super) fn sums(&self) -> (i64, i64) {
        let all = self.all();
        let missing = all.values().map(|it| i64::from(it.missing)).sum();
        let troubled = all.values().filter(|it| it.trouble.is_some()).count();
        (missing, i64::try_from(troubled).unwrap_or(i64::MAX))
    }
}
