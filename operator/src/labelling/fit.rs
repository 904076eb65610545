//! Whether the DaemonSet controller would put an agent on a node, if the node had the label.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Taint, Toleration,
};
use slotmesh_api::names::AGENT_LABEL_PREFIX;

use crate::inventory::tolerates;
use crate::views::NodeTraits;

use super::room::Requests;

/// Taints that the pods of every DaemonSet tolerate.
const ALWAYS_TOLERATED: [&str; 6] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/disk-pressure",
    "node.kubernetes.io/memory-pressure",
    "node.kubernetes.io/pid-pressure",
    "node.kubernetes.io/unschedulable",
];

/// What the agents' pod template demands of a node, beside the label.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Constraints {
    labels: BTreeMap<String, String>,
    /// One of them must match, if there are any.
    terms: Vec<NodeSelectorTerm>,
    tolerations: Vec<Toleration>,
    pub(super) requests: Requests,
}

fn pod_spec(set: &DaemonSet) -> Option<&PodSpec> {
    set.spec.as_ref()?.template.spec.as_ref()
}

/// Whether a DaemonSet runs agents only on labelled nodes.
#[must_use]
pub fn selects_label(set: &DaemonSet) -> bool {
    let selector = pod_spec(set).and_then(|pod| pod.node_selector.as_ref());
    let mut keys = selector.into_iter().flat_map(BTreeMap::keys);
    keys.any(|key| key.starts_with(AGENT_LABEL_PREFIX))
}

impl Constraints {
    #[must_use]
    pub fn of(set: &DaemonSet) -> Option<Self> {
        let pod = pod_spec(set)?;
        let mut labels = pod.node_selector.clone().unwrap_or_default();
        labels.retain(|key, _| !key.starts_with(AGENT_LABEL_PREFIX));
        let affinity = pod.affinity.clone().and_then(|all| all.node_affinity);
        let required =
            affinity.and_then(|nodes| nodes.required_during_scheduling_ignored_during_execution);
        Some(Self {
            labels,
            terms: required.unwrap_or_default().node_selector_terms,
            tolerations: pod.tolerations.clone().unwrap_or_default(),
            requests: Requests::of(pod),
        })
    }

    #[must_use]
    pub fn allow(&self, node: &NodeTraits) -> bool {
        let has_label = |(key, value)| node.labels.get(key) == Some(value);
        let matches = |term: &NodeSelectorTerm| {
            let mut requirements = term.match_expressions.iter().flatten();
            requirements.all(|requirement| meets(&node.labels, requirement))
        };
        let is_tolerated = |taint: &Taint| {
            let mut tolerations = self.tolerations.iter();
            taint.effect == "PreferNoSchedule"
                || ALWAYS_TOLERATED.contains(&taint.key.as_str())
                || tolerations.any(|toleration| tolerates(toleration, taint))
        };
        self.labels.iter().all(has_label)
            && (self.terms.is_empty() || self.terms.iter().any(matches))
            && node.taints.iter().all(is_tolerated)
    }
}

/// Comparisons of numbers count as met. A spare that gets no agent after all is replaced.
fn meets(labels: &BTreeMap<String, String>, requirement: &NodeSelectorRequirement) -> bool {
    let value = labels.get(&requirement.key);
    let is_listed = || (requirement.values.iter().flatten()).any(|listed| Some(listed) == value);
    match requirement.operator.as_str() {
        "In" => is_listed(),
        "NotIn" => !is_listed(),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::inventory::NodeFacts;

    #[test]
    fn a_node_fits_by_its_labels_and_taints() {
        let not_virtual = json!({"key": "type", "operator": "NotIn", "values": ["virtual"]});
        let pod = json!({
            "containers": [],
            "nodeSelector": {"pool": "web", "agents.slotmesh.dev/1234": "team"},
            "tolerations": [{"key": "spot", "operator": "Exists"}],
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchExpressions": [not_virtual]}],
            }}},
        });
        let set = from_value(json!({"spec": {"selector": {}, "template": {"spec": pod}}})).unwrap();
        assert!(selects_label(&set) && !selects_label(&DaemonSet::default()));
        let constraints = Constraints::of(&set).unwrap();
        let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
        let web = json!({"pool": "web"});
        for (labels, taints, fits) in [
            (&web, json!([]), true),
            (&json!({"pool": "batch"}), json!([]), false),
            (&json!({"pool": "web", "type": "virtual"}), json!([]), false),
            (&web, taint("spot", "NoSchedule"), true),
            (&web, taint("gpu", "NoSchedule"), false),
            (&web, taint("gpu", "PreferNoSchedule"), true),
            (&web, taint(ALWAYS_TOLERATED[2], "NoSchedule"), true),
        ] {
            let node = NodeTraits {
                facts: NodeFacts::default(),
                labels: from_value(labels.clone()).unwrap(),
                taints: from_value(taints).unwrap(),
            };
            assert_eq!(constraints.allow(&node), fits, "{node:?}");
        }
    }
}
