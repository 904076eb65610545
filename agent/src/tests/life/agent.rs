//! An agent on a thread of its own.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;
use slotmesh_fake_operator::AgentPod;
use slotmesh_map::identity::Uid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::operator::Operator;
use crate::Config;
use crate::drain::AgentShutdownTimeouts;

const LOCAL: Ipv4Addr = Ipv4Addr::LOCALHOST;

pub(crate) struct Agent {
    pub(in crate::tests) name: String,
    pub(in crate::tests) uid: Uid,
    config: Config,
    shutdown: oneshot::Sender<()>,
    freezes: mpsc::UnboundedSender<std::sync::mpsc::Receiver<()>>,
    thread: JoinHandle<Result<(), String>>,
}

/// Dropping it wakes the agent.
pub(in crate::tests) struct Asleep(#[expect(dead_code)] std::sync::mpsc::Sender<()>);

impl Agent {
    pub(crate) fn start(operator: &Operator, n: u8) -> Self {
        Self::start_as(
            operator,
            n,
            None,
            AgentShutdownTimeouts::for_pod_ip(LOCAL.into()),
        )
    }

    /// Starts an agent with these times for its drain.
    pub(in crate::tests) fn start_with_drain(
        operator: &Operator,
        n: u8,
        drain: AgentShutdownTimeouts,
    ) -> Self {
        Self::start_as(operator, n, None, drain)
    }

    /// Starts an agent that keeps its map in this folder.
    pub(in crate::tests) fn start_with_state(operator: &Operator, n: u8, folder: &Path) -> Self {
        let drain = AgentShutdownTimeouts::for_pod_ip(LOCAL.into());
        Self::start_as(operator, n, Some(folder.to_owned()), drain)
    }

    fn start_as(
        operator: &Operator,
        n: u8,
        state_dir: Option<PathBuf>,
        drain: AgentShutdownTimeouts,
    ) -> Self {
        let (name, uid) = (format!("agent-{n}"), Uid::from_bytes([n; 16]));
        let config = Config {
            state_dir,
            ..config(operator, &name, uid)
        };
        operator.expect(
            uid,
            AgentPod {
                name: name.clone(),
                mesh: config.mesh_address(),
                http: SocketAddr::new(config.pod_ip, config.http_port),
            },
        );
        let (shutdown, ended) = oneshot::channel::<()>();
        let (freezes, mut freezing) = mpsc::unbounded_channel::<std::sync::mpsc::Receiver<()>>();
        let running = config.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(async move {
                // Blocking the only thread stops the whole agent, as SIGSTOP does.
                tokio::spawn(async move {
                    while let Some(until) = freezing.recv().await {
                        let _ = until.recv();
                    }
                });
                let shutdown = async {
                    let _ = ended.await;
                };
                crate::run::run_with_shutdown_timeouts(running, drain, shutdown)
                    .await
                    // Most tests never join this thread, and would only time out.
                    .inspect_err(|error| eprintln!("agent-{n} has ended: {error}"))
                    .map_err(|error| error.to_string())
            })
        });
        Self {
            name,
            uid,
            config,
            shutdown,
            freezes,
            thread,
        }
    }

    pub(in crate::tests) fn freeze(&self) -> Asleep {
        let (wake, until) = std::sync::mpsc::channel();
        self.freezes.send(until).unwrap();
        Asleep(wake)
    }

    /// Starts the agent's shutdown; its thread ends when the agent has ended.
    pub(in crate::tests) fn terminate(self) -> JoinHandle<Result<(), String>> {
        self.shutdown.send(()).unwrap();
        self.thread
    }

    pub(in crate::tests) async fn shut_down(self) -> Result<(), String> {
        let thread = self.terminate();
        tokio::task::spawn_blocking(|| thread.join().unwrap())
            .await
            .unwrap()
    }

    pub(in crate::tests) async fn get(&self, path: &str) -> (u16, Value) {
        self.asker()(path).await
    }

    /// A function that asks the agent, even while the agent ends.
    pub(in crate::tests) fn asker(&self) -> impl AsyncFn(&str) -> (u16, Value) + use<> {
        let address = SocketAddr::new(self.config.pod_ip, self.config.http_port);
        async move |path| {
            let (status, body) = get(address, path).await;
            (status, serde_json::from_str(&body).unwrap_or(Value::Null))
        }
    }

    /// Each series of the metrics with its value.
    pub(in crate::tests) async fn metrics(&self) -> BTreeMap<String, f64> {
        let address = SocketAddr::new(self.config.pod_ip, self.config.metrics_port);
        let (_, text) = get(address, "/metrics").await;
        text.lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.rsplit_once(' '))
            .map(|(series, value)| (series.to_owned(), value.parse().unwrap()))
            .collect()
    }
}

/// Sends a request; the status is 0 when no answer comes.
async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let asking = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        std::io::Result::Ok(text)
    };
    // A frozen agent never answers.
    let Ok(Ok(text)) = tokio::time::timeout(Duration::from_secs(10), asking).await else {
        return (0, String::new());
    };
    let status = text.get(9..12).and_then(|status| status.parse().ok());
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    (status.unwrap_or(0), body.to_owned())
}

/// Returns a loopback address for one agent. On a shared address, another test could take a free
/// port before the agent binds it.
fn next_pod_ip() -> Ipv4Addr {
    static AGENT_COUNT: AtomicU32 = AtomicU32::new(1);
    let process = std::process::id() % (1 << 13);
    let agent = AGENT_COUNT.fetch_add(1, Ordering::Relaxed) % (1 << 10);
    Ipv4Addr::from_bits(Ipv4Addr::new(127, 128, 0, 0).to_bits() | (process << 10) | agent)
}

pub(crate) fn config(operator: &Operator, name: &str, uid: Uid) -> Config {
    let ip = next_pod_ip();
    // Keeps all sockets open until every port is known, so that the ports differ.
    let udp = UdpSocket::bind((ip, 0)).unwrap();
    let [http, metrics] = [0, 0]
        .map(|port| TcpListener::bind((ip, port)).unwrap())
        .each_ref()
        .map(|tcp| tcp.local_addr().unwrap().port());
    Config::from_arguments([
        "slotmesh-agent".to_owned(),
        "--cluster-name=sessions".to_owned(),
        format!("--cluster-uid={}", operator.cluster),
        format!("--pod-name={name}"),
        format!("--pod-uid={uid}"),
        format!("--pod-ip={ip}"),
        format!("--node-name=node-of-{name}"),
        format!("--trust-dir={}", operator.folder.path().display()),
        format!("--token-file={}/token", operator.folder.path().display()),
        format!("--mesh-port={}", udp.local_addr().unwrap().port()),
        format!("--http-port={http}"),
        format!("--metrics-port={metrics}"),
    ])
    .unwrap()
}
