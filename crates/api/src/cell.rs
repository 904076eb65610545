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

/// The record of one cell: who its members are and which slots each owner holds, at one epoch.
///
/// Written by the operator alone, always guarded by `resourceVersion`. Editing it by hand breaks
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
    doc = "The record of one cell: members and slot owners at one epoch, written by the \
           operator alone. While `protocol.mode` is Affinity, ownership is best effort: the map \
           that an agent has applied alone decides.",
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

    /// Counts replacements of the cluster's lost keys; 0 for nearly everyone.
    #[schemars(range(min = 0))]
    pub era: i32,

    /// Number of this map; strictly increasing. The first is the Unix time at which the cluster was
    /// created, in seconds.
    #[schemars(range(min = 1))]
    pub epoch: i64,

    /// Slots of this cell, in Redis notation (`0-5460,7000`).
    #[schemars(length(max = 65536))]
    pub slots: String,

    /// What all members agree on.
    pub protocol: CellProtocol,

    /// The members, sorted by name.
    #[serde(default)]
    #[schemars(length(max = 1000))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub members: Vec<CellMember>,

    /// Where members and slots went: to two new cells in a split, or to one existing cell in a
    /// merge. Once every member has applied a map of its new cell, this object is deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub delegation: Vec<CellDelegation>,

    /// The other cells of the cluster, sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 63))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub directory: Vec<CellDirectoryEntry>,

    /// What agents need to know about owners beyond their slots; unset while a member speaks only
    /// wire version 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ownership: Option<CellOwnership>,

    /// Slots that this cell is giving to other cells; unset while there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfers: Option<CellTransfers>,

    /// Why slots last moved, and from whom; unset if none did recently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves: Option<CellMoves>,

    /// The owners that are replicas; unset while there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<CellReplicas>,

    /// The pods whose data outlives them, and the slots that wait for them; unset while there are
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disks: Option<CellDisks>,

    /// The Valkey server of each pod; unset for other owners, and until all members speak wire
    /// version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folders: Option<CellFolders>,

    /// Terminating pods that may end although they have slots; unset if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_owners: Option<CellIdleOwners>,

    /// Set while pods die one after another. Agents then wait for the operator before they name
    /// successors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays_successors: Option<CellDelaysSuccessors>,

    /// HMAC-SHA256 over the canonical map without the parts that have a seal of their own, base64;
    /// its key is stored in the operator's namespace only.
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

/// What all members of a cell agree on.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellProtocol {
    /// Version of the wire format that all members speak.
    #[schemars(range(min = 1, max = 65535))]
    pub wire_version: i32,
    /// Affinity: the applied map alone decides who owns a slot (best effort). Exclusive: at most
    /// one owner acts for a slot, by leases.
    pub mode: CellMode,
    /// Time between two heartbeats, in milliseconds.
    #[schemars(range(min = 100, max = 5000))]
    pub heartbeat_interval_milliseconds: i32,
    /// Observers of each member (all others in a smaller cell).
    #[schemars(range(min = 1, max = 16))]
    pub observers: i32,
    /// Share of a member's observers that must report it for a verdict, in percent.
    #[schemars(range(min = 1, max = 100))]
    pub verdict_percent: i32,
}

/// How ownership is decided, as the record says.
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
    /// Epoch that admitted this process.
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
    /// The agent has failed, and stays listed because the owners on it keep their slots: they still
    /// answer, or the operator refuses to plan (Frozen).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// Owners of slots that live on this member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub owners: Vec<CellOwner>,
}

/// Part of a cell that has become a cell of its own, or the cell into which all of it merges.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CellDelegation {
    /// Name of the part's `GossipCell`.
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
    /// Local APIs of some of its members, `ip:port`. Lookups for its slots are sent there.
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
    /// Weight of the owner (100 is usual, 0 drains it).
    #[schemars(range(min = 0, max = 10000))]
    pub capacity: i32,
    /// Slots that it owns, in Redis notation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 65536))]
    pub slots: String,
}
