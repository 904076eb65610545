//! How many owners may act for a slot at once.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Default length of a lease, in seconds.
pub const LEASE_SECONDS_DEFAULT: i32 = 3;

/// How many owners may act for a slot at a time. `mode` and `leaseSeconds` cannot be changed.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct OwnershipSpec {
    /// How it is decided who may act for a slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<OwnershipMode>,

    /// Time for which a pod may act before its lease must be renewed, in seconds (2 to 60); 3 if
    /// unset. After the silent death of a node nobody acts for its slots until that time is over.
    /// Only for Exclusive mode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 2, max = 60))]
    pub lease_seconds: Option<i32>,

    /// What the deletion of a Node says about its machine; MayRun if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_nodes: Option<DeletedNodes>,
}

/// How it is decided who may act for a slot. Affinity (the default): best effort, two pods can
/// believe for a moment that they own a slot. Exclusive: at most one pod acts for a slot, with a
/// lease and a token that grows.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnershipMode {
    /// The map that an agent has applied: best effort.
    #[default]
    Affinity,
    /// Leases: at most one pod.
    Exclusive,
}

/// What the deletion of a Node says about its machine; MayRun if unset. Choose Destroyed only where
/// a Node is deleted after its machine and never before: then a cluster in Exclusive mode recovers
/// by itself when most of its voters were on deleted Nodes. If such a machine still runs, two pods
/// can act for one key.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeletedNodes {
    /// The machine may be partitioned and still run.
    MayRun,
    /// All its processes have ended.
    Destroyed,
}
