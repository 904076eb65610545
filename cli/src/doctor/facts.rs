//! What was read from the API server. The checks know nothing else.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Event, Node, Pod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt;
use slotmesh_api::pods;
use slotmesh_api::quantity::thousandths;
use slotmesh_api::readable::Unreadable;
use slotmesh_api::{GossipCluster, names};

use super::rbac::Permission;
use super::settings::setting;
use crate::failure::Failure;

/// Seconds that the clocks of an operator and of the API server may differ by.
const CLOCKS_DIFFER_SECONDS: i64 = 5;

/// What was read, or why it was not.
pub type Read<T> = Result<T, Failure>;

/// What was read from the API server.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The API server's time: that of the user's machine may be wrong.
    pub now: Timestamp,
    /// Version of Kubernetes, major and minor.
    pub kubernetes: (u32, u32),
    /// The kinds that the API server knows, by their plural names.
    pub kinds: Read<BTreeSet<String>>,
    /// The definitions of the kinds.
    pub definitions: Read<Vec<CustomResourceDefinition>>,
    /// The installed operators.
    pub releases: Read<Vec<Release>>,
    /// The clusters.
    pub clusters: Read<Vec<GossipCluster>>,
    /// The clusters that are left out of `clusters`, because they cannot be read.
    pub unreadable_clusters: Vec<Unreadable>,
    /// If set, the user named this namespace, or may read no other.
    pub only: Option<String>,
    /// The DaemonSets of agents.
    pub daemon_sets: Read<Vec<DaemonSet>>,
    /// The pods of agents.
    pub agents: Read<Vec<Agent>>,
    /// The nodes. Many users may not read them.
    pub nodes: Read<Vec<NodeFacts>>,
    /// Events about agents that may not join.
    pub refusals: Read<Vec<Event>>,
    /// Events about members that lacked a map.
    pub late_maps: Read<Vec<Event>>,
    /// The NetworkPolicies.
    pub policies: Read<Vec<NetworkPolicy>>,
    /// What is scaled to zero, by namespace and name of the cluster that therefore has no pods.
    pub scaled_to_zero: BTreeMap<(String, String), String>,
    /// The clusters that probe by TCP, each with the pods that it selects.
    pub tcp_probed: Read<Vec<(GossipCluster, Vec<Pod>)>>,
    /// The clusters that ask for routers.
    pub routed: Read<Vec<Routed>>,
    /// The clusters that ask for replicas or for a hold, each with the pods that it selects.
    pub stateful: Read<Vec<(GossipCluster, Vec<Pod>)>>,
    /// The clusters whose agents run only beside their pods.
    pub beside_pods: Read<Vec<BesidePods>>,
}

/// A cluster with the placement `BesidePods`.
#[derive(Clone, Debug)]
pub struct BesidePods {
    /// The cluster.
    pub cluster: GossipCluster,
    /// The pods that it selects, but not those that terminate or have finished.
    pub owners: Vec<Pod>,
    /// The `minReadySeconds` of the Deployments, StatefulSets and ReplicaSets of these pods, by the
    /// UID of the pods' controller.
    pub min_ready_seconds: BTreeMap<String, i32>,
}

/// A cluster with routers, and the pods on the way of its requests. Those that terminate or have
/// finished are left out.
#[derive(Clone, Debug)]
pub struct Routed {
    /// The cluster.
    pub cluster: GossipCluster,
    /// Its routers.
    pub routers: Vec<Pod>,
    /// The pods that it selects as owners.
    pub owners: Vec<Pod>,
    /// The Service that `router.fallback` names, if it exists.
    pub fallback: Read<Option<Service>>,
}

/// The pod of an agent. Only those that are not ready are kept whole: there may be thousands.
#[derive(Clone, Debug)]
pub struct Agent {
    /// Namespace and name of its cluster.
    pub cluster: (String, String),
    /// Its node; empty while it has none.
    pub node: String,
    /// Its CPU limit in millicores. A LimitRange sets one that the DaemonSet does not show.
    pub cpu_limit: Option<f64>,
    /// The pod, unless it is ready.
    pub unready: Option<Pod>,
}

impl Agent {
    /// The pod of an agent; `None` if it is being deleted.
    #[must_use]
    pub fn of(pod: Pod) -> Option<Self> {
        let cluster = pod.labels().get(names::LABEL_CLUSTER)?.clone();
        let spec = pod.spec.as_ref();
        let node = spec.and_then(|spec| spec.node_name.clone());
        let is_ending = pod.metadata.deletion_timestamp.is_some();
        (!is_ending).then(|| Self {
            cluster: (pod.namespace().unwrap_or_default(), cluster),
            node: node.unwrap_or_default(),
            cpu_limit: cpu_limit(&pod),
            unready: (!pods::is_ready(&pod)).then_some(pod),
        })
    }
}

fn cpu_limit(agent: &Pod) -> Option<f64> {
    let mut containers = agent.spec.as_ref()?.containers.iter();
    let container = containers.find(|container| container.name == "agent")?;
    let limit = container.resources.as_ref()?.limits.as_ref()?.get("cpu")?;
    // Kubernetes treats zero as no limit.
    Some(thousandths(limit)).filter(|limit| *limit > 0.0)
}

/// A node, and what keeps pods away from it.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    /// Its name.
    pub name: String,
    /// Whether its kubelet reports.
    pub is_ready: bool,
    /// Its taints, but not those that Kubernetes sets by itself and that agents tolerate.
    pub taints: Vec<String>,
    /// The keys of its labels for agents, each with the namespace of its cluster.
    pub agent_labels: Vec<(String, String)>,
}

impl From<Node> for NodeFacts {
    fn from(node: Node) -> Self {
        let spec = node.spec.clone().unwrap_or_default();
        let taints = spec.taints.unwrap_or_default().into_iter();
        let taints = taints.filter(|taint| {
            taint.effect != "PreferNoSchedule" && !taint.key.starts_with("node.kubernetes.io/")
        });
        let conditions = node.status.iter().flat_map(|status| &status.conditions);
        let mut conditions = conditions.flatten();
        Self {
            name: node.name_any(),
            agent_labels: node
                .labels()
                .clone()
                .into_iter()
                .filter(|(key, _)| key.starts_with(names::AGENT_LABEL_PREFIX))
                .collect(),
            is_ready: conditions
                .any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            taints: taints
                .map(|taint| match taint.value {
                    Some(value) => format!("{}={value}:{}", taint.key, taint.effect),
                    None => format!("{}:{}", taint.key, taint.effect),
                })
                .collect(),
        }
    }
}

/// An installed operator.
#[derive(Clone, Debug)]
pub struct Release {
    /// Its Deployment.
    pub deployment: Deployment,
    /// Its pods.
    pub pods: Read<Vec<Pod>>,
    /// The Lease that names the pod that leads.
    pub lease: Read<Option<Lease>>,
    /// Permissions that it needs and does not have.
    pub lacks: Read<Vec<Permission>>,
}

impl Release {
    /// Its namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        let namespace = self.deployment.metadata.namespace.as_deref();
        namespace.unwrap_or_default()
    }

    /// Name of its Deployment.
    #[must_use]
    pub fn name(&self) -> &str {
        self.deployment.metadata.name.as_deref().unwrap_or_default()
    }

    /// Namespace and name of its Deployment.
    #[must_use]
    pub fn place(&self) -> String {
        format!("{}/{}", self.namespace(), self.name())
    }

    /// Pods that are ready.
    #[must_use]
    pub fn ready(&self) -> i32 {
        let status = self.deployment.status.as_ref();
        status.and_then(|status| status.ready_replicas).unwrap_or(0)
    }

    /// Pods that should run.
    #[must_use]
    pub fn desired(&self) -> i32 {
        let spec = self.deployment.spec.as_ref();
        spec.and_then(|spec| spec.replicas).unwrap_or(1)
    }

    /// The namespaces that it serves; empty for all.
    #[must_use]
    pub fn namespaces(&self) -> BTreeSet<&str> {
        let names = setting(&self.deployment, "watch-namespaces");
        let names = names.unwrap_or_default().split(',').map(str::trim);
        names.filter(|name| !name.is_empty()).collect()
    }

    /// Whether it serves that namespace.
    #[must_use]
    pub fn serves(&self, namespace: &str) -> bool {
        let served = self.namespaces();
        served.is_empty() || served.contains(namespace)
    }

    /// The pod that leads now.
    #[must_use]
    pub fn leader(&self, now: Timestamp) -> Option<&str> {
        let spec = self.lease.as_ref().ok()?.as_ref()?.spec.as_ref()?;
        let seconds = spec.lease_duration_seconds.map_or(0, i64::from) + CLOCKS_DIFFER_SECONDS;
        let renewed = spec.renew_time.as_ref()?.0;
        let holder = spec.holder_identity.as_deref()?;
        (!holder.is_empty() && now.duration_since(renewed).as_secs() <= seconds).then_some(holder)
    }

    /// Whether it does its work, as far as one can tell.
    #[must_use]
    pub fn works(&self, now: Timestamp) -> bool {
        self.ready() > 0 && (self.lease.is_err() || self.leader(now).is_some())
    }

    /// The command that installs it again as it was, and so repairs what somebody changed.
    #[must_use]
    pub fn repair(&self) -> String {
        let label = |key: &str| self.deployment.labels().get(key).map(String::as_str);
        match label("app.kubernetes.io/managed-by") {
            Some("Helm") => format!(
                "helm upgrade {} charts/slotmesh -n {} --reset-then-reuse-values --force-conflicts",
                label("app.kubernetes.io/instance").unwrap_or("slotmesh"),
                self.namespace()
            ),
            _ => "kubectl apply --server-side --force-conflicts -f deploy/install.yaml".to_owned(),
        }
    }
}
