//! Command lines of the components. A comment explains each flag that is not obvious.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;

use crate::cluster::certificates::Certificates;
use crate::host::network::Family;

/// Services get addresses in this network; the first address is the API server's.
const SERVICES: [u8; 4] = [10, 0, 0, 0];
const API_SERVICE: [u8; 4] = [10, 0, 0, 1];
const LOCAL: [u8; 4] = [127, 0, 0, 1];
/// Further flags of the controller-manager, where there are many nodes that seldom report.
pub(super) const FOR_QUIET_NODES: [&str; 5] = [
    // It would patch every Node whenever their number passes one of its steps.
    "--controllers=-ttl-controller",
    "--node-monitor-grace-period=1h",
    "--node-monitor-period=1m",
    "--kube-api-qps=100",
    "--kube-api-burst=200",
];

pub(super) fn etcd(folder: &Path, url: &str, peer_port: u16) -> Vec<String> {
    vec![
        format!("--data-dir={}", folder.join("etcd").display()),
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--listen-peer-urls=http://127.0.0.1:{peer_port}"),
        // The data of a run need not survive a crash of the machine.
        "--unsafe-no-fsync".into(),
        "--log-level=warn".into(),
    ]
}

pub(super) fn api_server(
    certificates: &Certificates,
    folder: &Path,
    etcd: &str,
    address: IpAddr,
    port: &str,
) -> Result<Vec<String>> {
    let family = Family::of(address);
    let mut names = vec![IpAddr::from(LOCAL), family.address(API_SERVICE)];
    names.extend((!names.contains(&address)).then_some(address));
    let server = certificates.server(&names)?;
    let kubelet = certificates.issue_kubelet_client()?;
    let mut arguments = vec![
        format!("--etcd-servers={etcd}"),
        format!("--secure-port={port}"),
        format!("--bind-address={address}"),
        format!("--advertise-address={address}"),
        format!(
            "--service-cluster-ip-range={}",
            family.network(SERVICES, 24)
        ),
        file("tls-cert-file", &server.certificate),
        file("tls-private-key-file", &server.key),
        file("client-ca-file", &certificates.ca()),
        "--service-account-issuer=https://kubernetes.default.svc".into(),
        file(
            "service-account-key-file",
            &certificates.service_account_public_key(),
        ),
        file(
            "service-account-signing-key-file",
            &certificates.service_account_key(),
        ),
        "--enable-admission-plugins=NodeRestriction".into(),
        "--allow-privileged=true".into(),
        file("kubelet-client-certificate", &kubelet.certificate),
        file("kubelet-client-key", &kubelet.key),
        file("kubelet-certificate-authority", &certificates.ca()),
        "--kubelet-preferred-address-types=InternalIP".into(),
        file("cert-dir", &folder.join("apiserver")),
    ];
    if address.is_loopback() {
        // Otherwise the API server would try to register its loopback address as an endpoint every
        // ten seconds, which is refused.
        arguments.push("--endpoint-reconciler-type=none".into());
    }
    Ok(arguments)
}

/// What the controller-manager and the scheduler share.
pub(super) fn client_of_the_api(kubeconfig: &Path, port: u16) -> Vec<String> {
    vec![
        file("kubeconfig", kubeconfig),
        file("authentication-kubeconfig", kubeconfig),
        file("authorization-kubeconfig", kubeconfig),
        "--leader-elect=false".into(),
        "--bind-address=127.0.0.1".into(),
        format!("--secure-port={port}"),
    ]
}

pub(super) fn controllers(certificates: &Certificates, address: IpAddr) -> Vec<String> {
    let mut arguments = vec![
        file(
            "service-account-private-key-file",
            &certificates.service_account_key(),
        ),
        file("root-ca-file", &certificates.ca()),
        "--use-service-account-credentials".into(),
        file("cluster-signing-cert-file", &certificates.ca()),
        file("cluster-signing-key-file", &certificates.ca_key()),
    ];
    if address.is_loopback() {
        // Endpoints cannot have loopback addresses, so this controller would only fail.
        arguments.push("--controllers=*,-endpoints-controller,-endpointslice-controller,-endpointslice-mirroring-controller".into());
    }
    arguments
}

fn file(flag: &str, path: &Path) -> String {
    format!("--{flag}={}", path.display())
}
