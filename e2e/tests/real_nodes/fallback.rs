//! All pods are replaced while no maps come. The router's fallback runs beside a Service, and
//! beside HAProxy with DNS discovery.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use slotmesh_api::names;
use slotmesh_e2e::cluster::test_cluster::NAMESPACE;
use slotmesh_e2e::host::network::UPLINK_HARNESS;
use slotmesh_e2e::host::process::{Process, Program};
use slotmesh_e2e::real_nodes::stock_images::PYTHON;
use slotmesh_e2e::real_nodes::{Clients, Fixture};
use slotmesh_e2e::workloads::deployment::Deployment;
use slotmesh_e2e::workloads::routed::{self, PORT, Requests, Workload};
use slotmesh_e2e::{http, wait};

use crate::apps::apply;
use crate::{DEADLINE, NODES};

pub const APP: Workload = Workload("named");
pub const HEADLESS: &str = "named-pods";
pub const PODS: usize = 3;
/// The PriorityClass by which a quota tells the agents from other pods.
const AGENTS_CLASS: &str = "named-agents";
const PER_SECOND: u32 = 20;
/// The harness has a network of its own, so this port is free.
const HAPROXY: &str = "127.0.0.1:8404";
/// Responds with its name. On SIGTERM, it closes its port, finishes its requests, and runs on for
/// the seconds in its second argument.
const SERVER: &str = r#"
import http.server, signal, socket, sys, threading, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.02)
        self.send_response(200); self.end_headers(); self.wfile.write(socket.gethostname().encode())
    def log_message(self, *_): pass
class Server(http.server.ThreadingHTTPServer):
    daemon_threads, request_queue_size = False, 1024
server = Server(("", int(sys.argv[1])), Handler)
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
server.serve_forever(0.05)
server.server_close()
time.sleep(int(sys.argv[2]))
"#;

#[derive(Clone, Copy, Debug)]
enum Cause {
    Paused,
    NoOperators,
    NoAgents,
}

pub async fn run(fixture: &mut Fixture) -> Result<()> {
    deploy(fixture, Some(HEADLESS), Duration::ZERO).await?;
    let _haproxy = start_haproxy(fixture).await?;
    for (cause, lag_seconds) in [
        (Cause::Paused, 0),
        (Cause::NoOperators, 0),
        (Cause::NoAgents, 0),
        (Cause::Paused, 5),
        (Cause::Paused, 30),
    ] {
        compare(fixture, cause, Duration::from_secs(lag_seconds)).await?;
    }
    remove(fixture).await
}

async fn compare(fixture: &Fixture, cause: Cause, dns_lag: Duration) -> Result<()> {
    let router = router(fixture).await?;
    let by_service = through_service(fixture).await?;
    let by_haproxy = Requests::to(HAPROXY.parse()?, PER_SECOND);
    let by_router = Requests::to(router, PER_SECOND);

    fixture.nodes.delay_dns(dns_lag);
    let outcome = without_maps(fixture, cause, async || {
        replace_pods(fixture).await?;
        wait::until("the new pods to get all slots", DEADLINE, async || {
            let answers = (0..30).map(|key| routed::get(format!("http://{router}/rooms/{key}")));
            let mut pods = futures::future::try_join_all(answers).await?;
            pods.sort();
            pods.dedup();
            Ok((pods.len() == PODS && fallback_slots(router).await? == 16384.0).then_some(()))
        })
        .await
    })
    .await;
    fixture.nodes.delay_dns(Duration::ZERO);
    outcome?;
    APP.serving(&fixture.test_cluster, PODS).await?;
    wait::until("the fallback to end", DEADLINE, async || {
        Ok((fallback_slots(router).await? == 0.0).then_some(()))
    })
    .await?;

    let (ours, service, haproxy) =
        tokio::try_join!(by_router.stop(), by_service.stop(), by_haproxy.stop())?;
    println!(
        "  {cause:?}, DNS lags {} s: of {} requests each, the router fails {}, a Service {}, and \
         HAProxy {}; the router's longest takes {:.1} s",
        dns_lag.as_secs(),
        ours.answers + ours.failed,
        ours.failed,
        service.failed,
        haproxy.failed,
        ours.longest.as_secs_f64(),
    );
    ensure!(
        !dns_lag.is_zero() || ours.failed <= haproxy.failed,
        "{ours}"
    );
    Ok(())
}

async fn without_maps(
    fixture: &Fixture,
    cause: Cause,
    body: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    match cause {
        Cause::NoOperators => fixture.without_operator(body).await,
        Cause::Paused => {
            patch(fixture, &json!({"paused": true})).await?;
            let outcome = body().await;
            patch(fixture, &json!({"paused": null})).await?;
            outcome
        }
        Cause::NoAgents => {
            keep_agents_away(fixture).await?;
            let outcome = body().await;
            let returned = fixture.test_cluster.agents(APP.0).await?;
            fixture.kubectl(&["delete", "quota", AGENTS_CLASS]).await?;
            ensure!(returned.is_empty(), "the quota has admitted an agent");
            fixture
                .test_cluster
                .wait_ready_for(APP.0, NODES.into(), DEADLINE)
                .await?;
            outcome
        }
    }
}

async fn keep_agents_away(fixture: &Fixture) -> Result<()> {
    let class = json!({"scopeName": "PriorityClass", "operator": "In", "values": [AGENTS_CLASS]});
    let quota = json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": AGENTS_CLASS},
        "spec": {"hard": {"pods": "0"}, "scopeSelector": {"matchExpressions": [class]}},
    });
    apply(fixture, &quota.to_string()).await?;
    let is_counted = "--for=jsonpath={.status.used.pods}";
    fixture
        .kubectl(&["wait", "quota", AGENTS_CLASS, is_counted, "--timeout=120s"])
        .await?;
    let agents = format!("--selector={}={}", names::LABEL_CLUSTER, APP.0);
    fixture
        .kubectl(&["delete", "pods", &agents])
        .await
        .map(drop)
}

/// Returns when the operator has seen the change.
pub async fn patch(fixture: &Fixture, spec: &Value) -> Result<()> {
    let patch = json!({"spec": spec}).to_string();
    fixture
        .kubectl(&["patch", "gossip", APP.0, "--type=merge", "-p", &patch])
        .await?;
    wait::until("the operator to see the change", DEADLINE, async || {
        let cluster = fixture.test_cluster.cluster(APP.0).await?;
        let seen = cluster.status.and_then(|status| status.observed_generation);
        Ok((seen == cluster.metadata.generation).then_some(()))
    })
    .await
}

async fn replace_pods(fixture: &Fixture) -> Result<()> {
    fixture
        .kubectl(&["rollout", "restart", "deployment", APP.0])
        .await?;
    fixture
        .kubectl(&["rollout", "status", "deployment", APP.0, "--timeout=170s"])
        .await?;
    Ok(())
}

pub async fn router(fixture: &Fixture) -> Result<SocketAddr> {
    let routers = APP.routers(&fixture.test_cluster.plane.client()).await?;
    Ok(routers.first().context("no router runs")?.address)
}

pub async fn fallback_slots(router: SocketAddr) -> Result<f64> {
    let url = format!("http://{}:{}/metrics", router.ip(), names::PORT_METRICS);
    let metrics = http::metrics(&url).await?;
    metrics
        .get("slotmesh_router_fallback_slots")
        .copied()
        .context("no such gauge")
}

/// Requests from a pod, each over a new connection.
async fn through_service(fixture: &Fixture) -> Result<Requests> {
    let address = format!("-o=jsonpath={{.spec.clusterIP}}:{PORT}");
    let address: SocketAddr = fixture
        .kubectl(&["get", "service", APP.0, &address])
        .await?
        .trim()
        .parse()?;
    let pod = Clients::on(&fixture.test_cluster, NODES.into())
        .await?
        .network_on("worker-1")?;
    Ok(Requests::by(PER_SECOND, move |_| {
        let pod = pod.clone();
        async move { Ok(http::get_over(pod.connect(address).await?, "/").await?.1) }
    }))
}

/// Consistent hashing, with lookups and checks as frequent as the router's, and every retry that
/// HAProxy has.
async fn start_haproxy(fixture: &Fixture) -> Result<Process> {
    let run = fixture.test_cluster.run();
    let file = run.path().join("haproxy.cfg");
    let configuration = format!(
        "resolvers cluster
  nameserver dns {UPLINK_HARNESS}:53
  timeout resolve 1s
listen pods
  mode http
  bind {HAPROXY}
  timeout connect 1s
  timeout client 30s
  timeout server 30s
  balance uri
  hash-type consistent
  retries 3
  retry-on all-retryable-errors
  option redispatch 1
  server-template pod 10 {HEADLESS}.{NAMESPACE}.svc.cluster.local:{PORT} resolvers cluster \
         resolve-prefer ipv4 init-addr none check inter 1s
"
    );
    std::fs::write(&file, configuration)?;
    let program = Program {
        name: "haproxy".into(),
        binary: "/usr/sbin/haproxy".into(),
        arguments: vec!["-db".into(), "-f".into(), file.into()],
        environment: Vec::new(),
        namespace: None,
    };
    let process = Process::start(&program, run).context("it needs the package haproxy")?;
    wait::until("HAProxy to find the pods", DEADLINE, async || {
        routed::get(format!("http://{HAPROXY}/")).await.map(Some)
    })
    .await?;
    Ok(process)
}

/// Runs a pod on each node, with an ordinary and a headless Service, behind routers.
pub async fn deploy(fixture: &Fixture, fallback: Option<&str>, exit_delay: Duration) -> Result<()> {
    let labels = json!({"app": APP.0});
    let selector = json!({"matchLabels": labels});
    let service = |name: &str, cluster_ip: Option<&str>| {
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": labels, "clusterIP": cluster_ip, "ports": [{"port": PORT}]},
        })
    };
    let container = json!({
        "name": "server", "image": PYTHON.name,
        "command": ["python3", "-c", SERVER, PORT.to_string(), exit_delay.as_secs().to_string()],
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1},
    });
    let deployment = Deployment::new(APP.0, PODS, container)
        .surge(1)
        .spread_over_nodes("DoNotSchedule")
        .manifest();
    let class = json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
        "metadata": {"name": AGENTS_CLASS}, "value": 1000,
    });
    for object in [
        class,
        service(APP.0, None),
        service(HEADLESS, Some("None")),
        deployment,
    ] {
        apply(fixture, &object.to_string()).await?;
    }
    let spec = json!({
        "agent": {"priorityClassName": AGENTS_CLASS},
        "owners": {"selector": selector, "port": PORT},
        "router": {"key": {"pathSegment": 2}, "fallback": fallback},
    });
    fixture.test_cluster.apply_cluster(APP.0, &spec).await?;
    APP.serving(&fixture.test_cluster, PODS).await
}

pub async fn remove(fixture: &Fixture) -> Result<()> {
    fixture
        .kubectl(&["delete", "service", APP.0, HEADLESS])
        .await?;
    APP.delete(&fixture.test_cluster).await
}
