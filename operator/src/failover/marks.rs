//! Which pods are marked, and what the mark is. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde_json::{Value, json};
use slotmesh_api::conditions::events::NODE_DEAD;

use crate::inventory::owners::made_from;

/// Whether an operator wrote this condition. It then repeats what the mesh found, and is no second
/// opinion.
#[must_use]
pub fn is_ours(condition: &PodCondition) -> bool {
    condition.reason.as_deref() == Some(NODE_DEAD)
}

pub(super) fn node_of(pod: &Pod) -> &str {
    let node = pod.spec.as_ref().and_then(|it| it.node_name.as_deref());
    node.unwrap_or_default()
}

/// The Ready pods on dead nodes, of workloads that have a Ready pod on a node that nobody suspects.
/// A Service without any endpoint is no better than one with dead ones, and worse if the nodes live
/// after all.
pub(super) fn choose(
    mut pods: Vec<Arc<Pod>>,
    dead: &BTreeSet<String>,
    suspects: &BTreeSet<String>,
) -> Vec<Arc<Pod>> {
    pods.retain(|pod| {
        let mut conditions = pod
            .status
            .iter()
            .flat_map(|it| it.conditions.iter().flatten());
        conditions.any(|it| it.type_ == "Ready" && it.status == "True")
    });
    let staying = pods.iter().filter(|pod| {
        !suspects.contains(node_of(pod)) && pod.metadata.deletion_timestamp.is_none()
    });
    let served: BTreeSet<String> = staying.map(|pod| workload(pod)).collect();
    pods.retain(|pod| dead.contains(node_of(pod)) && served.contains(&workload(pod)));
    pods
}

/// What controls a pod. Pods without a controller are one workload if they have the same labels.
fn workload(pod: &Pod) -> String {
    match made_from(pod) {
        (controller, _) if controller.is_empty() => {
            let mut labels = pod.labels().clone();
            // Kubernetes copies these from the node.
            labels.retain(|key, _| !key.starts_with("topology.kubernetes.io/"));
            format!("{labels:?}")
        }
        (controller, _) => controller,
    }
}

/// A strategic merge patch. The API server refuses it if another pod has this name by now.
pub(super) fn patch(pod: &Pod, message: &str, now: jiff::Timestamp) -> Value {
    json!({
        "metadata": {"uid": pod.uid()},
        "status": {"conditions": [{
            "type": "Ready",
            "status": "False",
            "reason": NODE_DEAD,
            "message": message,
            "lastTransitionTime": Time(now),
        }]},
    })
}
