//! Slots that stay with their pod while they are in use: what a user asks for, and what waits.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Pods that `status.waitingSlots` names.
pub const WAITING_PODS_MAX: usize = 32;

/// While its pod is healthy, a slot that is in use does not move.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct KeepSlotsInUseSpec {
    /// A slot is in use while it has a running request or stream, and for so many seconds after the
    /// last one (1 to 86400); 60 if unset. Choose more than the longest pause within a session.
    #[serde(default = "idle_seconds_default")]
    #[schemars(range(min = 1, max = 86400))]
    pub idle_seconds: i32,

    /// Longest time for which a terminating or drained pod keeps slots that are in use, in seconds
    /// (1 to 86400); 3600 if unset. A terminating pod also gives them up shortly before its grace
    /// period ends.
    #[serde(default = "max_wait_seconds_default")]
    #[schemars(range(min = 1, max = 86400))]
    pub max_wait_seconds: i32,
}

/// Slots that would move if they were not in use.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct WaitingSlots {
    /// Their number, on all pods.
    pub slots: i32,
    /// The pods that have them, at most 32: first those with the earliest `until`.
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub pods: Vec<WaitingPod>,
}

/// A pod that keeps slots only because they are in use.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct WaitingPod {
    /// Name of the pod.
    pub name: String,
    /// Number of these slots.
    pub slots: i32,
    /// When they move at the latest, if the pod terminates or is drained. A pod that only has more
    /// than its share keeps them for as long as they are in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Time>,
}

fn idle_seconds_default() -> i32 {
    60
}

fn max_wait_seconds_default() -> i32 {
    3600
}
