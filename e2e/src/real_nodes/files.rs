//! The configuration files of one node, and the command lines of its services.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;

use super::{REGISTRY, dns, needs};
use crate::cluster::certificates::Pair;
use crate::cluster::images::PAUSE;
use crate::host::boot::{SOCKET, Service};
use crate::host::network::{Family, UPLINK_HARNESS};

const KUBELET: &str = "kubelet";
const PROXY: &str = "kube-proxy";
/// Programs of Kubernetes that only nodes need.
pub(super) const PROGRAMS: [&str; 2] = [KUBELET, PROXY];

/// Values that the files of a node contain.
pub(super) struct Desired<'a> {
    pub node: &'a str,
    pub address: IpAddr,
    /// Network of its pods.
    pub pods: String,
    /// Parent of its pods' cgroups.
    pub cgroup: &'a str,
    pub ca: PathBuf,
    /// Certificate of the kubelet's own server.
    pub server: Pair,
    pub kubelet_kubeconfig: PathBuf,
    pub proxy_kubeconfig: PathBuf,
    /// The folder that contains [`PROGRAMS`].
    pub programs: &'a Path,
}

/// Writes the configuration into a folder; returns the services to start with it.
pub(super) fn write(folder: &Path, desired: &Desired<'_>) -> Result<Vec<Service>> {
    let plugins = needs::plugins().context("no CNI plugins")?;
    let network = folder.join("cni");
    fs::create_dir_all(&network)?;
    let family = Family::of(desired.address);
    let bridge = json!({
        "type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
        "ipam": {
            "type": "host-local",
            "ranges": [[{"subnet": desired.pods}]],
            "routes": [{"dst": family.everything()}],
        },
    });
    let list = json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]});
    fs::write(network.join("pods.conflist"), list.to_string())?;

    let registries = folder.join("registries");
    fs::create_dir_all(registries.join(REGISTRY))?;
    let hosts = format!("[host.\"http://{REGISTRY}\"]\n");
    fs::write(registries.join(REGISTRY).join("hosts.toml"), hosts)?;

    let containerd = folder.join("containerd.toml");
    let text = format!(
        r#"version = 2
[grpc]
  address = "{SOCKET}"
[plugins."io.containerd.internal.v1.opt"]
  path = "/var/lib/containerd-opt"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  restrict_oom_score_adj = true
  disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = {plugins:?}
  conf_dir = {network:?}
[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = {registries:?}
"#
    );
    fs::write(&containerd, text)?;

    let kubelet = folder.join("kubelet.json");
    let configuration = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": false},
            "x509": {"clientCAFile": desired.ca},
        },
        "authorization": {"mode": "AlwaysAllow"},
        "tlsCertFile": desired.server.certificate,
        "tlsPrivateKeyFile": desired.server.key,
        "containerRuntimeEndpoint": format!("unix://{SOCKET}"),
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": format!("/{}", desired.cgroup),
        "enforceNodeAllocatable": [],
        "failCgroupV1": false,
        "failSwapOn": false,
        "resolvConf": "",
        "clusterDNS": [family.address(UPLINK_HARNESS)],
        "clusterDomain": dns::DOMAIN,
        "volumePluginDir": "/var/lib/kubelet/volume-plugins",
        // All nodes share the machine's disk and memory with everything else that runs there.
        "localStorageCapacityIsolation": false,
        // An image that the kubelet has removed cannot be pulled again.
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {
            "memory.available": "1Mi",
            "nodefs.available": "0%",
            "nodefs.inodesFree": "0%",
            "imagefs.available": "0%",
        },
    });
    fs::write(&kubelet, serde_json::to_vec_pretty(&configuration)?)?;

    let name = format!("--hostname-override={}", desired.node);
    Ok(vec![
        Service {
            binary: needs::which("containerd").context("no containerd")?,
            arguments: vec![flag("config", &containerd)],
        },
        Service {
            binary: desired.programs.join(KUBELET),
            arguments: vec![
                flag("config", &kubelet),
                flag("kubeconfig", &desired.kubelet_kubeconfig),
                name.clone(),
                format!("--node-ip={}", desired.address),
                format!("--node-labels=topology.kubernetes.io/zone={}", desired.node),
            ],
        },
        Service {
            binary: desired.programs.join(PROXY),
            arguments: vec![
                flag("kubeconfig", &desired.proxy_kubeconfig),
                name,
                "--proxy-mode=iptables".into(),
                // These settings can only be changed in the machine's first network namespace.
                "--conntrack-max-per-core=0".into(),
                "--conntrack-min=0".into(),
                "--conntrack-tcp-timeout-established=0s".into(),
                "--conntrack-tcp-timeout-close-wait=0s".into(),
            ],
        },
    ])
}

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}
