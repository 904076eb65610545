//! The maps that the driver publishes to a cell's mesh, and the requests with which it observes
//! that mesh.

use std::sync::Arc;
use std::time::Duration;

use slotmesh_map::identity::MemberId;
use slotmesh_map::signed::SignedMap;
use slotmesh_mesh::operator::OperatorMachine;
use slotmesh_mesh::time::Instant;

use crate::inputs::inventory::Inventory;
use crate::inputs::observation::MeshObservation;
use crate::inputs::policy::Policy;

/// Time in which all members are asked once for the load of slots.
const LOAD_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The time that each member adds to a polling round, if the operator polls only for the state of
/// Valkey servers and not for load. The status shows a server's problems only after a round, so a
/// small cell is polled more often. The result is clamped between `VALKEY_POLL_INTERVAL_MIN` and
/// `LOAD_POLL_INTERVAL`.
const VALKEY_POLL_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(100);
const VALKEY_POLL_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// A recorded map on its way to the members. The first one of a cell opens its mesh.
#[derive(Debug)]
pub struct MapPublication<Reply> {
    pub map: SignedMap,
    /// The cell results from a split or merge, so its mesh has to find out whether each member that
    /// came from the former cell has received a map of this one.
    pub is_from_split_or_merge: bool,
    /// The reply handles of the joining agents that this map admits. They are answered after the
    /// mesh has received the map.
    pub admitted: Vec<Reply>,
}

/// Asks for the current verdict and probe results of a cell's mesh.
#[derive(Clone, Debug, Default)]
pub struct ObservationRequest {
    pub cell: String,
    /// Time in which to ask each member once for its load and its servers; `None` for never.
    pub load_poll_interval: Option<Duration>,
    /// Members that the operator has to probe itself.
    pub unready_members: Vec<MemberId>,
    pub has_lease: bool,
    /// The inventory, with which the operator confirms that a listed pod still exists if its agent
    /// cannot find it.
    pub inventory: Arc<Inventory>,
}

impl ObservationRequest {
    /// Applies the request to the operator's end of the mesh, and returns what the mesh shows now.
    pub fn observe_mesh(&self, mesh: &mut OperatorMachine, now: Instant) -> MeshObservation {
        mesh.set_load_poll_interval(self.load_poll_interval);
        mesh.set_holds_leader_lease(self.has_lease);
        mesh.probe_unready_members(now, &self.unready_members);
        // The operator answers only while it holds its Lease. Without the Lease, it may be cut off
        // from the API server and miss a pod's deletion.
        mesh.tell_whether_absent_pods_exist(|owner| {
            self.has_lease.then(|| {
                self.inventory
                    .selected_pod(owner.uid)
                    .is_some_and(|pod| !pod.ending && pod.address == owner.address)
            })
        });
        MeshObservation::from_mesh(mesh, now)
    }
}

pub(super) fn load_polling_interval(policy: &Policy, members: usize) -> Option<Duration> {
    if policy.balancing.load.is_some() {
        return Some(LOAD_POLL_INTERVAL);
    }
    let round = VALKEY_POLL_INTERVAL_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX);
    let round = round.clamp(VALKEY_POLL_INTERVAL_MIN, LOAD_POLL_INTERVAL);
    policy.owners_are_valkey.then_some(round)
}
