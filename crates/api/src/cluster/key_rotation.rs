//! The request to rotate a cluster's keys, and its progress in the status.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::{KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::GossipCluster;
use crate::names::ANNOTATION_ROTATE_KEYS;

/// Bytes of the annotation that count. A time or a ticket's number is far shorter.
const REQUEST_BYTES_MAX: usize = 256;
/// Members that `status.keyRotation.waitingFor` names.
pub const AWAITED_MEMBERS_MAX: usize = 8;
const STEP_MINUTES_MAX: i64 = 10;

/// The progress of a key rotation.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct KeyRotationStatus {
    /// The value of the annotation `slotmesh.dev/rotate-keys` that asked for it.
    pub request: String,
    pub step: KeyRotationStep,
    /// When this step began. A rotation that is done has no time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// What it waits for.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The first eight agents that have not confirmed this step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub waiting_for: Vec<String>,
}

/// `Pending`: not begun. `Publishing`: agents learn the new keys. `Switching`: those sign and seal.
/// `Retiring`: agents forget the old keys. `Done`: the old keys are refused.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRotationStep {
    Pending,
    Publishing,
    Switching,
    Retiring,
    Done,
}

impl KeyRotationStatus {
    /// Whether the step has lasted longer than any kubelet needs to deliver the keys.
    #[must_use]
    pub fn stands_still(&self, now: Timestamp) -> bool {
        let since = self.since.as_ref();
        since.is_some_and(|since| now.duration_since(since.0).as_mins() >= STEP_MINUTES_MAX)
    }
}

impl GossipCluster {
    /// The value of the annotation that asks for new keys. Each new value asks once.
    #[must_use]
    pub fn key_rotation_request(&self) -> Option<&str> {
        let request = self.annotations().get(ANNOTATION_ROTATE_KEYS)?.trim();
        let request = request.get(..request.floor_char_boundary(REQUEST_BYTES_MAX))?;
        (!request.is_empty()).then_some(request)
    }
}
