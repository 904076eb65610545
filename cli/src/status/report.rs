//! What `status -o json` writes. Fields may be added, but are never removed and never change their
//! meaning.

use jiff::Timestamp;
use serde::Serialize;
use slotmesh_api::{HeldSlots, ReplicationStatus, RouterStatus, WaitingSlots};

/// The answer: one entry for each cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct StatusReport {
    pub clusters: Vec<ClusterReport>,
}

/// One cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterReport {
    pub namespace: String,
    pub name: String,
    /// Every slot has a live owner: the condition Ready is True, and no slot belongs to a pod that
    /// is gone. False while that is `stale`.
    pub ready: bool,
    /// No operator runs, so nobody has checked that the conditions and counts still hold.
    pub stale: bool,
    /// Reason of the condition Ready, and since when it has its status.
    pub reason: String,
    pub since: Option<Timestamp>,
    /// `spec.paused`: the operator changes nothing.
    pub paused: bool,
    /// Epoch of the newest recorded map; null before the first.
    pub epoch: Option<i64>,
    pub cells: usize,
    pub members: Members,
    pub slots: Slots,
    /// Left out if the spec asks for no routers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub router: Option<RouterStatus>,
    /// Slots that would move if they were not in use; left out if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_slots: Option<WaitingSlots>,
    /// Left out if the spec asks for no replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication: Option<ReplicationStatus>,
    /// Slots that wait for a pod to return with its disk; left out if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_slots: Option<HeldSlots>,
    /// Why a wait in `held_slots` has no end: the hold time has none.
    #[serde(skip)]
    pub holds_without_end: bool,
    /// What is wrong or waits, the gravest first.
    pub problems: Vec<Problem>,
    /// Agents that are no members, and selected pods that are neither owners nor replicas.
    pub missing: Vec<Missing>,
    /// Every owner and replica, by its number of slots.
    pub owners: Vec<Owner>,
    /// The last changes of the map, the newest first.
    pub changes: Vec<Change>,
    /// What could not be read, and so is missing from this report.
    pub unread: Vec<String>,
}

/// Agents by zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Members {
    /// Agents that should be members.
    pub desired: usize,
    /// Current members, excluding failed ones.
    pub present: usize,
    pub zones: Vec<Zone>,
}

/// One zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Zone {
    /// Empty if the nodes name none.
    pub name: String,
    pub members: usize,
    pub missing: usize,
    pub owners: usize,
    pub slots: u32,
}

/// The slots of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Slots {
    /// 16384.
    pub total: u32,
    /// Slots with a live owner, as the operator last reported.
    pub served: u32,
}

/// How urgently a problem needs a person.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Urgency {
    /// A person must act.
    Act,
    /// The cluster works. Look at it when you have time.
    Look,
    /// The problem is recent, and may end by itself.
    #[default]
    Wait,
}

/// Something that is wrong or waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    pub urgency: Urgency,
    /// Type and reason of the condition that says so, such as `Degraded/MembersFailed`.
    pub reason: String,
    pub message: String,
    /// The next command; null if there is none to type.
    pub next: Option<String>,
    pub since: Option<Timestamp>,
}

/// A pod that should take part and does not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Missing {
    pub pod: String,
    /// True for an agent, false for a pod that should own slots.
    pub agent: bool,
    /// Empty while the pod has no node.
    pub node: String,
    pub zone: String,
    pub since: Option<Timestamp>,
    /// What Kubernetes or the mesh says.
    pub cause: String,
}

/// An owner of slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Owner {
    pub pod: String,
    pub node: String,
    pub zone: String,
    pub address: String,
    /// Weight: 100 is usual, 0 drains it.
    pub capacity: u16,
    /// Its capacity is 0, although its pod is selected and not terminating.
    pub drained: bool,
    /// Number of its slots.
    pub count: u16,
    /// Its slots, in the notation of Redis: `0-5460,7000`.
    pub slots: String,
    /// Left out unless it is a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_of: Option<ReplicaOf>,
}

/// The primary of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaOf {
    pub pod: String,
    /// The replica has a copy of its data.
    pub ready: bool,
}

/// A change of the map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub at: Option<Timestamp>,
    /// Epoch of the map; null for an event that concerns no map.
    pub epoch: Option<i64>,
    /// What happened, the cause first.
    pub what: Vec<String>,
    /// Time until all members had the map, in milliseconds, rounded up.
    pub applied_milliseconds: Option<u64>,
}
