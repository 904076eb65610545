//! Labels, annotations and settings of the pod template for service meshes, autoscalers and
//! OpenShift. These are defaults: they are added after `agent.podOverrides`, where those have no
//! value.

use serde_json::{Value, json};

/// The user of our images.
const USER: u32 = 65532;
/// An annotation that only pods on OpenShift have.
const REQUIRED_SCC: &str = "/metadata/annotations/openshift.io~1required-scc";

pub(super) fn add_defaults(template: &mut Value) {
    let metadata = json!({"metadata": {
        // A proxy in the agent's pod accepts every connection, so the pods of a dead node would
        // answer probes.
        "labels": {"sidecar.istio.io/inject": "false", "istio.io/dataplane-mode": "none"},
        "annotations": {
            "linkerd.io/inject": "disabled",
            // Otherwise the autoscaler deletes empty nodes without terminating their agents first,
            // and a majority of the voters can vanish at once.
            "cluster-autoscaler.kubernetes.io/enable-ds-eviction": "true",
        },
    }});
    fill(template, metadata);
    add_user_for_sidecars(template);
}

/// The image of a container that the user added may ask for root, and would not start under
/// `runAsNonRoot`.
pub(super) fn add_user_for_sidecars(template: &mut Value) {
    let has = |pointer| template.pointer(pointer).is_some();
    if (has("/spec/containers/1") || has("/spec/initContainers/0")) && !has(REQUIRED_SCC) {
        let user = json!({"runAsUser": USER, "runAsGroup": USER});
        fill(template, json!({"spec": {"securityContext": user}}));
    }
}

fn fill(value: &mut Value, defaults: Value) {
    match (value, defaults) {
        (Value::Object(fields), Value::Object(defaults)) => {
            for (name, default) in defaults {
                fill(fields.entry(name).or_insert(Value::Null), default);
            }
        }
        (missing @ Value::Null, default) => *missing = default,
        _ => {}
    }
}
