//! The status of a `GossipCluster`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{
    CellMode, HeldSlots, KeyRotationStatus, PacketLoss, QuarantineStatus, ReplicationStatus,
    RouterStatus, WaitingSlots,
};

/// The observed state of a `GossipCluster`. At rest, every condition but `Ready` is False.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct GossipClusterStatus {
    /// The `metadata.generation` that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Epoch of the newest recorded map; a larger epoch wins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,

    /// Agents that should be members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired_members: Option<i32>,

    /// Agents that the recorded map lists, without those that it lists as failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<i32>,

    /// Agents that the recorded map lists as failed, and agents whose pod exists, that were members
    /// and are not listed now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_members: Option<i32>,

    /// Owners of slots. Replicas do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owners: Option<i32>,

    /// Slots that have an owner in the recorded map, of 16384. Held slots do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served_slots: Option<i32>,

    // In the schema, the description of `CellMode` replaces this one.
    /// How ownership is decided, as the record says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<CellMode>,

    /// Version of the wire format that all members speak.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wire_version: Option<i32>,

    /// Versions of the agents that are members, read from the tags of their images: the four that
    /// most members run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub agent_versions: Vec<AgentVersion>,

    /// The processes that the annotation `slotmesh.dev/ended` is about, each as `UID@EPOCH`: those
    /// of that pod that were admitted up to that epoch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1000))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub declared_ended: Vec<String>,

    /// How many cells the cluster has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell_count: Option<i32>,

    /// The cells of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub cells: Vec<CellSummary>,

    /// The routers, if the spec asks for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<RouterStatus>,

    /// With `balancing.keepSlotsInUse`: the slots that wait for their users to finish before they
    /// move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_slots: Option<WaitingSlots>,

    /// With `owners.primaries`: the primaries and their replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<ReplicationStatus>,

    /// The slots that wait for a pod to return with its disk (`owners.holdSeconds`), if there are
    /// any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_slots: Option<HeldSlots>,

    /// The slots that may kill their owner, while the cluster is Frozen/OwnersDyingInSequence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub quarantines: Vec<QuarantineStatus>,

    /// The plan that waits to be carried out, while a mode is Preview.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<PlanSummary>,

    /// Where the network loses packets, the worst place first. No slot moves for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub packet_loss: Vec<PacketLoss>,

    /// The last rotation of the cluster's keys that the annotation `slotmesh.dev/rotate-keys` asked
    /// for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_rotation: Option<KeyRotationStatus>,

    /// Conditions: Ready, Reconciling, Stalled, Degraded, Rebalancing, Frozen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// One cell of a cluster.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct CellSummary {
    /// Name of the `GossipCell` object that records it.
    pub name: String,
    /// Epoch of its map.
    pub epoch: i64,
    /// Members that its map lists, including failed ones.
    pub members: i32,
    /// Slots of the cell that have an owner.
    pub slots: i32,
    /// How fast the members applied a map: the last map that all have applied, or that some have
    /// not applied after 15 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub convergence: Option<MapConvergence>,
}

/// How fast a map came into force. Times are rounded up (1, 2, 5, 10, 15, 20, 25, 50, 100, 150,
/// 250, 500, 1000, 2500, 5000, 10000 ms), and left out where that share was not reached.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MapConvergence {
    /// Epoch of that map.
    pub epoch: i64,
    /// Members that should apply it: those that the previous map listed too.
    pub members: i32,
    /// Members that reported that they have applied it.
    pub applied_members: i32,
    /// Time from publishing the map until half of the members had applied it, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub half_milliseconds: Option<i64>,
    /// Time from publishing the map until 99 % of the members had applied it, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ninety_nine_percent_milliseconds: Option<i64>,
    /// Time from publishing the map until all members had applied it, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_milliseconds: Option<i64>,
}

/// How many members run one version of the agent.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AgentVersion {
    /// Tag of the agent's image, or the beginning of its digest.
    pub version: String,
    /// Members that run it.
    pub members: i32,
}

/// A plan: which slots would change their owner, and why.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PlanSummary {
    /// Epoch of the map that the plan starts from.
    pub parent_epoch: i64,
    /// Why: `Rebalance`, `Drain`, `Load`, `Split` or `Merge`.
    pub cause: String,
    /// Runs of slots that would move from one owner to another.
    pub moves: i32,
    /// Slots that would change their owner.
    pub slots: i32,
    /// Slots that have changed their owner already.
    pub done_slots: i32,
}
