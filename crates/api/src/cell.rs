//! `GossipCell`: the record. The operator writes each map here by compare-and-swap before it signs
//! and publishes it; nobody else writes it.

#![allow(clippy::duplicated_attributes)] // the lint takes the columns' types for repetition

mod delays_successors;
mod disks;
mod folders;
mod idle_owners;
mod moves;
mod ownership;
mod replicas;
mod transfers;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use delays_successors::CellDelaysSuccessors;
pub use disks::{CellDisk, CellDisks};
pub use folders::{CellFolder, CellFolders};
pub use idle_owners::CellIdleOwners;
pub use moves::{CellMove, CellMoves, CellPreviousOwner};
pub use ownership::{CellLeases, CellOwnerProbe, CellOwnership, CellToken, CellVoter};
pub use replicas::{CellReplica, CellReplicas};
pub use transfers::{CellTransfer, CellTransfers};

/// The members of one cell and the owners of its slots at one epoch.
///
/// Only the operator writes this record, always guarded by `resourceVersion`. A manual edit breaks
/// its seal, and the operator then refuses to use it (Frozen/RecordTampered).
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "slotmesh.dev",
    version = "v1alpha1",
    kind = "GossipCell",
    plural = "gossipcells",
    shortname = "gcell",
    category = "slotmesh",
    namespaced,
    derive = "PartialEq",
    doc = "A GossipCell records the members and slot owners of one cell at one epoch. Only the \
           operator writes it. If `protocol.mode` is Affinity, ownership is best effort: each \
           agent relies on the last map that it applied.",
    printcolumn(
        name = "Cluster",
        type_ = "string",
        json_path = ".spec.clusterRef.name"
    ),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".spec.epoch"),
    printcolumn(name = "Slots", type_ = "string", json_path = ".spec.slots"),
    printcolumn(name = "Mode", type_ = "string", json_path = ".spec.protocol.mode"),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(
    validation = Rule::new("self.clusterRef == oldSelf.clusterRef")
        .message("clusterRef is immutable"),
    validation = Rule::new("self.era > oldSelf.era || (self.era == oldSelf.era && (self.epoch > \
        oldSelf.epoch || self == oldSelf))")
        .message("a record only moves to a higher (era, epoch)")
)]
#[serde(rename_all = "camelCase")]
pub struct GossipCellSpec {
    /// The cluster that this cell belongs to. Immutable.
    pub cluster_ref: ClusterReference,

    /// Number of times that the cluster's secrets were lost and replaced. Normally 0.
    #[schemars(range(min = 0))]
    pub era: i32,

    /// Strictly increasing version of the map. Starts at the cluster's creation time, in Unix
    /// seconds.
    #[schemars(range(min = 1))]
    pub epoch: i64,

    /// Slots of this cell, in Redis notation (`0-5460,7000`).
    #[schemars(length(max = 65536))]
    pub slots: String,

    /// Protocol settings shared by all members.
    pub protocol: CellProtocol,

    /// The members, sorted by name.
    #[serde(default)]
    #[schemars(length(max = 1000))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub members: Vec<CellMember>,

    /// The cells that take over the members and slots: two new cells in a split, or an existing one
    /// in a merge. This object is deleted once every member has applied a map of its new cell.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub delegation: Vec<CellDelegation>,

    /// The other cells of the cluster, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 63))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub directory: Vec<CellDirectoryEntry>,

    /// Fencing tokens, and settings for probes and leases. Unset in a record of wire version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ownership: Option<CellOwnership>,

    /// Slots being transferred to other cells, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfers: Option<CellTransfers>,

    /// Recent slot moves, if any, with their reasons and previous owners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<CellMoves>,

    /// Replicas and their primaries, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<CellReplicas>,

    /// Pods with persistent data, if any, and the slots held for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disks: Option<CellDisks>,

    /// Identity of each pod's Valkey server. Set only with Valkey.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folders: Option<CellFolders>,

    /// Terminating pods that may exit although they still own slots, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_owners: Option<CellIdleOwners>,

    /// Set while pods are failing in sequence. Agents then wait for the operator before choosing
    /// successors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays_successors: Option<CellDelaysSuccessors>,

    /// Base64-encoded HMAC-SHA256 of the canonical map, excluding separately sealed parts. Its key
    /// is stored only in the operator's namespace.
    #[schemars(length(min = 44, max = 44))]
    pub seal: String,
}

/// The cluster that a cell belongs to.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterReference {
    /// Name of the `GossipCluster`.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// UID of the `GossipCluster`.
    #[schemars(length(min = 36, max = 36))]
    pub uid: String,
}

/// Protocol settings shared by all members.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellProtocol {
    /// Wire protocol version that all members support.
    #[schemars(range(min = 1, max = 65535))]
    pub wire_version: i32,
    /// Ownership mode. Affinity is best effort, and relies only on the applied map. Exclusive uses
    /// leases, so that at most one owner acts on a slot.
    pub mode: CellMode,
    /// Time between two heartbeats, in milliseconds.
    #[schemars(range(min = 100, max = 5000))]
    pub heartbeat_interval_milliseconds: i32,
    /// Number of observers per member. In a smaller cell, all other members are observers.
    #[schemars(range(min = 1, max = 16))]
    pub observers: i32,
    /// Percentage of a member's observers that must report it before it is declared failed.
    #[schemars(range(min = 1, max = 100))]
    pub verdict_percent: i32,
}

/// Ownership mode in the recorded map.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum CellMode {
    /// The applied map alone decides: best effort.
    Affinity,
    /// At most one owner acts for a slot, by leases.
    Exclusive,
}

/// A member of a cell: an agent that was admitted to it.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellMember {
    /// Name of the agent's pod.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// UID of the agent's pod.
    #[schemars(length(min = 36, max = 36))]
    pub uid: String,
    /// Epoch at which the agent's process was admitted.
    #[schemars(range(min = 1))]
    pub incarnation: i64,
    /// Ed25519 public key of this process, base64.
    #[schemars(length(min = 44, max = 44))]
    pub key: String,
    /// Node that the pod runs on.
    #[schemars(length(min = 1, max = 253))]
    pub node: String,
    /// Zone of the node; empty when unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 253))]
    pub zone: String,
    /// Address of the mesh port, `ip:port`.
    #[schemars(length(min = 3, max = 64))]
    pub address: String,
    /// Whether the agent has failed. It stays listed while its owners keep their slots, either
    /// because they still respond or because the cluster is Frozen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// Slot owners that this member lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub owners: Vec<CellOwner>,
}

/// A cell that results from a split, or the target of a merge.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellDelegation {
    /// Name of the receiving `GossipCell`.
    #[schemars(length(min = 1, max = 253))]
    pub cell: String,
    /// Its slots, in Redis notation.
    #[schemars(length(max = 65536))]
    pub slots: String,
    /// SHA-256 of its first map's canonical form, base64; all zero in a merge.
    #[schemars(length(min = 44, max = 44))]
    pub first_map_sha256: String,
    /// Epoch of its first map.
    #[schemars(range(min = 1))]
    pub start_epoch: i64,
}

/// Another cell of the cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellDirectoryEntry {
    /// Name of its `GossipCell`.
    #[schemars(length(min = 1, max = 253))]
    pub cell: String,
    /// Its slots, in Redis notation.
    #[schemars(length(max = 65536))]
    pub slots: String,
    /// API addresses (`ip:port`) of some of the cell's members, which answer lookups for its slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 3))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub entries: Vec<String>,
}

/// An owner of slots.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellOwner {
    /// Name of the owner's pod: the agent's own, or one that the cluster selects.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// UID of the owner.
    #[schemars(length(min = 36, max = 36))]
    pub uid: String,
    /// Address that clients are sent to, `ip:port`.
    #[schemars(length(min = 3, max = 64))]
    pub address: String,
    /// Weight of the owner, normally 100. A value of 0 drains it.
    #[schemars(range(min = 0, max = 10000))]
    pub capacity: i32,
    /// Slots that it owns, in Redis notation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 65536))]
    pub slots: String,
}
