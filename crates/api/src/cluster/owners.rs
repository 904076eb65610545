//! The pods that own the slots of a cluster, as a user selects them.

mod valkey;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use valkey::{SecretKeyRef, ValkeySpec, ValkeyTlsSpec};

/// Default time between two probes of an owner, in milliseconds.
pub const PROBE_PERIOD_MILLISECONDS_DEFAULT: i32 = 500;
/// Probes in a row that an owner may miss by default.
pub const PROBE_FAILURE_THRESHOLD_DEFAULT: i32 = 3;

/// The pods that own the slots.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct OwnersSpec {
    /// Labels of the pods, in the cluster's own namespace. Any pod can own slots: of a Deployment,
    /// a StatefulSet, a DaemonSet, or one without any of them.
    #[x_kube(validation = Rule::new("(has(self.matchLabels) && self.matchLabels.size() > 0) || \
        (has(self.matchExpressions) && self.matchExpressions.size() > 0)")
        .message("owners.selector must name a label: without one it would select every pod of the \
                  namespace"))]
    pub selector: LabelSelector,

    /// The port to which clients are sent: a number (1 to 65535), or the name of a container's
    /// port.
    #[schemars(extend("nullable" = false))]
    #[x_kube(validation = Rule::new("type(self) == string ? \
        self.matches('^[a-z0-9]([a-z0-9-]{0,13}[a-z0-9])?$') && !self.matches('^[0-9]+$') : (self \
        >= 1 && self <= 65535)")
        .message("owners.port must be 1 to 65535, or the name of a container's port"))]
    pub port: IntOrString,

    /// How the agent on a pod's node finds out whether the pod is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub probe: Option<OwnerProbeSpec>,

    /// If true, agents grant a pod's leases only to requests from its own address, and take load
    /// only from these pods and from routers. Leave it unset where addresses are translated on the
    /// way to the agents (SNAT, a service mesh): there nobody would get a lease. A change restarts
    /// the agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify_source_address: Option<bool>,

    /// Set where the pods are Valkey or Redis servers in cluster mode. The agents then make the
    /// servers follow the slots, so that every client of such a cluster finds its keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valkey: Option<ValkeySpec>,

    /// So many of the pods own slots (1 to 16384). Each other one is the replica of such a primary,
    /// in another zone or at least on another node, and takes over when that fails or ends. Unset,
    /// every pod owns slots. Goes neither with Exclusive mode nor with
    /// `balancing.keepSlotsInUse`, and the cluster stays one cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 16384))]
    pub primaries: Option<i32>,

    /// Time for which the slots of a failed pod without a ready replica wait for a pod of the same
    /// name, which has their data on its disk, in seconds. Nobody serves them meanwhile. Unset,
    /// they wait 600 s for a StatefulSet's pod whose Valkey server has `appendonly yes`, and for no
    /// other pod. Above 0, they wait for every selected pod, and with 2147483647 without end. With
    /// 0 they never wait, and a wait that is running ends: its data is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 2147483647))]
    pub hold_seconds: Option<i32>,
}

/// How the agent on a pod's node finds out whether the pod is healthy.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[x_kube(validation = Rule::new("self.type == 'HTTP' || !has(self.http)")
    .message("probe.http needs probe.type HTTP"))]
#[serde(rename_all = "camelCase")]
pub struct OwnerProbeSpec {
    /// TCP: the port accepts a connection. HTTP: the response has a status from 200 to 399. None:
    /// only Kubernetes says whether a pod is healthy, which takes seconds longer, and if a node's
    /// agent dies alone, its pods lose their slots.
    #[serde(rename = "type", default)]
    pub type_: OwnerProbeType,

    /// The request of the type HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpProbeSpec>,

    /// Time between two probes of a pod, in milliseconds (100 to 60000).
    #[serde(default = "period_milliseconds_default")]
    #[schemars(range(min = 100, max = 60000))]
    pub period_milliseconds: i32,

    /// Probes in a row that a pod may leave unanswered (1 to 100). A refused connection counts
    /// immediately.
    #[serde(default = "failure_threshold_default")]
    #[schemars(range(min = 1, max = 100))]
    pub failure_threshold: i32,
}

impl Default for OwnerProbeSpec {
    fn default() -> Self {
        Self {
            type_: OwnerProbeType::default(),
            http: None,
            period_milliseconds: PROBE_PERIOD_MILLISECONDS_DEFAULT,
            failure_threshold: PROBE_FAILURE_THRESHOLD_DEFAULT,
        }
    }
}

/// How a pod is probed.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnerProbeType {
    /// By a connection to its port.
    #[default]
    #[serde(rename = "TCP")]
    Tcp,
    /// By a GET request.
    #[serde(rename = "HTTP")]
    Http,
    /// Not at all.
    None,
}

/// The request of an HTTP probe.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct HttpProbeSpec {
    /// The path. Unset is `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024), regex(pattern = r"^/[!-~]*$"))]
    pub path: Option<String>,

    /// The port, a number. Unset is the port to which clients are sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<i32>,
}

fn period_milliseconds_default() -> i32 {
    PROBE_PERIOD_MILLISECONDS_DEFAULT
}

fn failure_threshold_default() -> i32 {
    PROBE_FAILURE_THRESHOLD_DEFAULT
}
