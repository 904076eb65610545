//! `examples/yjs` behind all three proxies at once, so that they all meet the same faults. nginx
//! and HAProxy are reloaded whenever the Ready pods change, as an Ingress controller would do.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use slotmesh_report::Report;
use tokio::time::sleep;

use super::proxies::{Kind, PROXIES, Proxy, ready_addresses};
use crate::bench::fixture::with_isolated_nodes;
use crate::cluster::node::Nodes;
use crate::cluster::test_cluster::{NAMESPACE, TestCluster};
use crate::workloads::routed::{DOCS, DOCS_MANIFEST, Requests, Service, Streams, YJS};

pub(super) const NODES: u8 = 5;
const PER_SECOND: u32 = 50;
/// Time for every editor to reconnect, and for a split document to count as split.
const RECOVERY_TIME: Duration = Duration::from_secs(13);

#[derive(Clone, Copy)]
enum Fault {
    ScaleOut,
    RollOut,
    Kill,
    LostNode,
}

const FAULTS: [(&str, Fault); 4] = [
    ("scale-out from 3 to 5", Fault::ScaleOut),
    ("rollout", Fault::RollOut),
    ("a pod is killed and restarts after 10 s", Fault::Kill),
    ("a node is lost", Fault::LostNode),
];

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    with_isolated_nodes(NODES, async |test_cluster, nodes| {
        compare(report, test_cluster, nodes).await
    })
    .await
}

/// The addresses of [`PROXIES`].
pub(super) type Proxies = [SocketAddr; 3];

/// Runs `body` with the example behind each of the proxies.
pub(super) async fn with_proxies(
    test_cluster: &TestCluster,
    body: impl AsyncFnOnce(Proxies) -> Result<()>,
) -> Result<()> {
    let run = test_cluster.run();
    test_cluster
        .plane
        .kubectl(&["apply", "-n", NAMESPACE, "-f", DOCS_MANIFEST])
        .await?;
    test_cluster.wait_ready(DOCS.0, NODES.into()).await?;
    DOCS.serving(test_cluster, 3).await?;
    let service = Service::of(test_cluster, DOCS).await?;
    let pods = ready_pods(test_cluster).await?;
    let nginx = Proxy::reloadable(Kind::Nginx, &pods, run).await?;
    let haproxy = Proxy::reloadable(Kind::HaProxy, &pods, run).await?;
    tokio::select! {
        outcome = body([service.address, nginx.address, haproxy.address]) => outcome,
        outcome = follow_endpoints(test_cluster, [&nginx, &haproxy], pods) => outcome,
    }
}

async fn compare(report: &mut Report, test_cluster: &TestCluster, nodes: &Nodes) -> Result<()> {
    let run = test_cluster.run();
    with_proxies(test_cluster, async |addresses| {
        for (case, fault) in FAULTS {
            println!("  {case}");
            let mut editors = Vec::new();
            for address in addresses {
                let name = format!("{}-{}", address.port(), fault as u8);
                editors.push(Streams::start(
                    &YJS,
                    &format!("ws://{address}"),
                    &name,
                    run,
                )?);
            }
            futures::future::try_join_all(editors.iter_mut().map(Streams::in_sync)).await?;
            let requests = addresses.map(|address| Requests::to(address, PER_SECOND));
            fault.inject(test_cluster, nodes).await?;
            sleep(RECOVERY_TIME).await;
            let served = futures::future::try_join_all(requests.map(Requests::stop)).await?;
            for ((kind, served), mut editors) in PROXIES.into_iter().zip(served).zip(editors) {
                let row = |what: &str| format!("{case}: {what}: {}", kind.name());
                let history = editors.history()?;
                let split = history
                    .iter()
                    .map(|status| status.split)
                    .max()
                    .unwrap_or_default();
                for (what, value) in [
                    ("failed GETs", served.failed as f64),
                    ("split rooms of 30", split.into()),
                ] {
                    match kind {
                        Kind::SlotMesh => report.exactly(row(what), value, "", 0.0),
                        _ => report.plain(row(what), value, ""),
                    }
                }
                let left = history.last().map_or(0, |status| status.split);
                report.note(format!("the most at one time; {left} at the end"));
                report.plain(row("slowest GET"), served.longest.as_secs_f64(), "s");
                report.note(format!("of {}", served.answers + served.failed));
            }
        }
        Ok(())
    })
    .await
}

impl Fault {
    async fn inject(self, test_cluster: &TestCluster, nodes: &Nodes) -> Result<()> {
        let victim = async || {
            DOCS.pod_apart_from_routers(&test_cluster.plane.client())
                .await
        };
        match self {
            Self::ScaleOut => DOCS.scale(test_cluster, 5).await,
            Self::RollOut => DOCS.roll_pods(test_cluster).await,
            Self::Kill => {
                let pod = victim().await?;
                nodes.keep_down(NAMESPACE, &pod.name)?;
                sleep(Duration::from_secs(10)).await;
                nodes.return_pod(NAMESPACE, &pod.name)?;
                DOCS.serving(test_cluster, 5).await
            }
            Self::LostNode => {
                let pod = victim().await?;
                nodes.power_off(&pod.node)?;
                crate::wait::until(
                    "Kubernetes to notice",
                    crate::workloads::routed::DEADLINE,
                    async || {
                        sleep(Duration::from_secs(1)).await;
                        Ok((!ready_pods(test_cluster).await?.contains(&pod.address)).then_some(()))
                    },
                )
                .await
            }
        }
    }
}

async fn ready_pods(test_cluster: &TestCluster) -> Result<Vec<SocketAddr>> {
    let pods = DOCS.pods(&test_cluster.plane.client()).await?;
    Ok(ready_addresses(&pods))
}

async fn follow_endpoints(
    test_cluster: &TestCluster,
    peers: [&Proxy; 2],
    mut known: Vec<SocketAddr>,
) -> Result<()> {
    loop {
        sleep(Duration::from_millis(500)).await;
        let pods = ready_pods(test_cluster).await?;
        if pods != known {
            peers.iter().try_for_each(|peer| peer.reload(&pods))?;
            known = pods;
        }
    }
}
