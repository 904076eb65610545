//! Real pods are overloaded behind the router, and behind a Service. Then their number is doubled.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::observe::record::Record;
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::deployment::Deployment;
use slotmesh_e2e::workloads::routed::{self, PORT, Requests, Service, Workload};
use slotmesh_map::slot::SLOT_COUNT;

use crate::router_objects::kubectl;
use crate::{DEADLINE, expect, fixture};

const ROUTED: Workload = Workload("overloaded");
const PLAIN: Workload = Workload("overloaded-plain");
const PODS: usize = 4;
/// One and a half times what the first pods can serve.
const PER_SECOND: u32 = 30;
/// For how long requests go on after the pods have turned unready, and after the scale-out.
const PHASE: Duration = Duration::from_secs(10);
/// Percentage points by which the router may serve less than the Service.
const MARGIN: u64 = 5;
/// Serves five requests a second, and refuses those that have waited for 2 s. It is not Ready while
/// its queue is long.
const SERVER: &str = "
import http.server, os, threading, time
worker, queue = threading.Lock(), set()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200 if (len(queue) < 8 if self.path == '/ready' else self.work()) else 503)
        self.send_header('Content-Length', '0')
        self.end_headers()
    def work(self) -> bool:
        queue.add(self)
        if has_turn := worker.acquire(timeout=2):
            time.sleep(0.2)
            worker.release()
        queue.remove(self)
        return has_turn
    def log_message(self, *_: object) -> None:
        pass
http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer((os.environ['PROCESS_NODE_IP'], 1234), Handler).serve_forever()
";

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes(ROUTED.0, 3).await?;
    let test_cluster = &*test_cluster;
    apply(test_cluster).await?;
    ROUTED.serving(test_cluster, PODS).await?;
    ready_pods(test_cluster, PLAIN, PODS).await?;
    let routers = Service::of(test_cluster, ROUTED).await?;
    let service = Service::without_routers(test_cluster, PLAIN).await?;
    let requests = [routers.address, service.address].map(send);

    expect::condition(test_cluster, ROUTED.0, "Degraded", "OwnersUnhealthy").await?;
    tokio::time::sleep(PHASE).await;
    let record = Record::whole(test_cluster, ROUTED.0).await?;
    for pod in ROUTED.pods(&test_cluster.plane.client()).await? {
        let owned = record.owned_by(&pod.uid);
        ensure!(
            owned <= SLOT_COUNT.div_ceil(3).into(),
            "{} is buried under {owned} slots",
            pod.name
        );
    }

    let scale = format!(
        "scale deployment {} {} --replicas={}",
        ROUTED.0,
        PLAIN.0,
        2 * PODS
    );
    kubectl(test_cluster, &scale).await?;
    ROUTED.serving(test_cluster, 2 * PODS).await?;
    tokio::time::sleep(PHASE).await;
    let [ours, plain] = requests;
    let (ours, plain) = tokio::try_join!(served_percent(ours), served_percent(plain))?;
    println!("  the router has served {ours} % of the requests, and a Service {plain} %");
    ensure!(plain < 100, "the pods were not overloaded");
    ensure!(
        ours + MARGIN >= plain,
        "the router serves less than a Service"
    );

    kubectl(test_cluster, &format!("delete deployment {}", PLAIN.0)).await?;
    ROUTED.delete(test_cluster).await?;
    nodes.remove().await;
    Ok(())
}

/// Each request has its own connection, so that the Service spreads them.
fn send(front: SocketAddr) -> Requests {
    Requests::at_full_rate(PER_SECOND, move |key| {
        routed::get(format!("http://{front}/key-{key}"))
    })
}

async fn served_percent(requests: Requests) -> Result<u64> {
    let served = requests.stop().await?;
    Ok(100 * served.answers / (served.answers + served.failed))
}

async fn ready_pods(test_cluster: &TestCluster, workload: Workload, count: usize) -> Result<()> {
    wait::until("the pods to be Ready", DEADLINE, async || {
        let pods = workload.pods(&test_cluster.plane.client()).await?;
        Ok((pods.iter().filter(|pod| pod.ready).count() == count).then_some(()))
    })
    .await
}

async fn apply(test_cluster: &TestCluster) -> Result<()> {
    let selector = |name| json!({"matchLabels": {"app": name}});
    for Workload(name) in [ROUTED, PLAIN] {
        let probe = json!({"httpGet": {"port": PORT, "path": "/ready"}, "periodSeconds": 1});
        let container = json!({
            "name": "server", "image": "python:3-alpine",
            "command": ["python3", "-c", SERVER], "readinessProbe": probe,
        });
        let deployment = Deployment::new(name, PODS, container)
            .namespace(NAMESPACE)
            .manifest();
        test_cluster
            .plane
            .kubectl_with_input(&["apply", "-f", "-"], &deployment.to_string())
            .await?;
    }
    let mut spec = fixture::unhurried();
    spec["owners"] = json!({"selector": selector(ROUTED.0), "port": PORT});
    spec["router"] = json!({"key": {"path": true}});
    test_cluster.apply_cluster(ROUTED.0, &spec).await
}
