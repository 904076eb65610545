//! A router, and an agent whose maps the test writes.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use futures::StreamExt;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use slotmesh_map::slot::slot_of_key;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::wire::{self, Wire, soon};

const ROUTER: &str = env!("CARGO_BIN_EXE_slotmesh-router");

/// Says that `what` is not tested, and why. In CI it fails the test instead.
pub fn skip(what: &str, why: &str) {
    let is_ci = std::env::var("CI").is_ok_and(|ci| ci == "true");
    assert!(!is_ci, "cannot test {what}: {why}; CI=true allows no skip");
    // Not eprintln, whose output a test that passes would swallow.
    let line = format!("{what}: {why}\n");
    let printed = format!("skipped: {line}");
    std::io::stderr().write_all(printed.as_bytes()).unwrap();
    if let Some(path) = std::env::var_os("SLOTMESH_SKIPS") {
        let mut skips = std::fs::File::options().append(true).open(path).unwrap();
        skips.write_all(line.as_bytes()).unwrap();
    }
}

pub async fn pod() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A port that refuses connections, and that no other test can get.
pub fn closed_port() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

pub fn slot(key: &str) -> String {
    slot_of_key(key.as_bytes()).number().to_string()
}

pub fn owner(address: SocketAddr, slots: &str) -> Value {
    let name = format!("pod-{}", address.port());
    json!({"name": name, "uid": address, "address": address, "slots": slots})
}

/// One pod has all slots.
pub fn map(epoch: u64, address: SocketAddr) -> Value {
    json!({
        "cluster": "c", "cell": "a", "era": 0, "epoch": epoch, "stale": false,
        "members": [{"node": "n", "address": "127.0.0.1:7400", "failed": false}],
        "owners": [owner(address, "0-16383")],
    })
}

pub fn after_failure(epoch: u64, to: SocketAddr) -> Value {
    let mut map = map(epoch, to);
    map["moves"] = json!([{"slots": "0-16383", "reason": "MembersFailed"}]);
    map
}

/// Only the key `k` has moved, and both pods live.
pub fn after_move(from: SocketAddr, to: SocketAddr) -> Value {
    let (mut map, moved) = (map(2, to), slot_of_key(b"k").number());
    let others = format!("0-{},{}-16383", moved - 1, moved + 1);
    map["owners"] = json!([owner(from, &others), owner(to, &slot("k"))]);
    map["tokens"] = json!([{"slots": others, "token": 1}, {"slots": slot("k"), "token": 2}]);
    map["moves"] =
        json!([{"slots": slot("k"), "reason": "Rebalance", "previousOwner": owner(from, "")}]);
    map
}

pub struct Agent {
    /// With `null` the agent is silent.
    pub map: watch::Sender<Value>,
    /// The `Authorization` and body of each report.
    pub loads: mpsc::UnboundedReceiver<(String, Value)>,
    /// The body of each request for a probe.
    pub probes: mpsc::UnboundedReceiver<Value>,
}

impl Agent {
    pub fn on(listener: TcpListener, first: Value) -> Self {
        let ((map, maps), (reports, loads)) = (watch::channel(first), mpsc::unbounded_channel());
        let (requests, probes) = mpsc::unbounded_channel();
        tokio::spawn(
            wire::serve(listener).for_each_concurrent(None, move |call| {
                let (mut maps, reports) = (maps.clone(), reports.clone());
                let requests = requests.clone();
                async move {
                    let is_load = call.0.uri() == "/v1/load";
                    let is_probe = call.0.uri() == "/v1/probe";
                    let token = format!("{:?}", call.0.headers().get("authorization"));
                    let (lines, body) = call.answer("slotmesh-follower", "true");
                    if is_load {
                        let body = body.collect().await.unwrap().to_bytes();
                        return drop(reports.send((token, serde_json::from_slice(&body).unwrap())));
                    }
                    if is_probe {
                        let body = body.collect().await.unwrap().to_bytes();
                        return drop(requests.send(serde_json::from_slice(&body).unwrap()));
                    }
                    maps.mark_changed();
                    loop {
                        let kind = match timeout(Duration::from_millis(300), maps.changed()).await {
                            Ok(Ok(())) => "MODIFIED",
                            Ok(Err(_)) => return,
                            Err(_) => "BOOKMARK",
                        };
                        if !maps.borrow().is_null() {
                            lines.data(format!(
                                "{}\n",
                                json!({"type": kind, "object": *maps.borrow()})
                            ));
                        }
                    }
                }
            }),
        );
        Self { map, loads, probes }
    }
}

/// A router whose key is the first segment of the path, unless a flag names another. Dropping it
/// kills the process.
pub struct Process {
    pub child: Child,
    pub address: SocketAddr,
    pub metrics: SocketAddr,
    log: watch::Receiver<String>,
}

impl Process {
    pub fn start(agent: SocketAddr, flags: &str) -> Self {
        Self::start_as(Command::new(ROUTER), agent, flags)
    }

    fn start_as(mut command: Command, agent: SocketAddr, flags: &str) -> Self {
        let port = agent.port();
        let usual = format!(
            "--url=http://{agent} --agent-port={port} --port=0 --metrics-port=0 \
             --log-format=json"
        );
        let mut child = command
            .env_clear()
            .env("SLOTMESH_ROUTER_KEY", "pathSegment:1")
            .env("SLOTMESH_ROUTER_WAIT_SECONDS", "60")
            .args(usual.split(' ').chain(flags.split_whitespace()))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap())
            .lines()
            .map(Result::unwrap);
        let line: Value =
            serde_json::from_str(&log.find(|line| line.contains("listens")).unwrap()).unwrap();
        let (text, lines) = watch::channel(String::new());
        std::thread::spawn(move || {
            for line in log {
                eprintln!("{line}");
                text.send_modify(|text| text.push_str(&line));
            }
        });
        let address = |field: &str| line[field].as_str().unwrap().parse().unwrap();
        Self {
            child,
            address: address("address"),
            metrics: address("metrics"),
            log: lines,
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub struct Rig {
    pub process: Process,
    pub address: SocketAddr,
    pub agent: Agent,
    pub agent_port: u16,
}

impl Rig {
    pub async fn start(map: Value, flags: &str) -> Self {
        Self::start_as(Command::new(ROUTER), map, flags).await
    }

    /// Starts a router that may open only so many files.
    pub async fn start_with_files(map: Value, files: u32) -> Self {
        let mut shell = Command::new("/bin/sh");
        shell.args([
            "-c",
            &format!(r#"ulimit -n {files} && exec "$0" "$@""#),
            ROUTER,
        ]);
        Self::start_as(shell, map, "").await
    }

    /// Starts a router whose resolver is configured by that file. Needs root.
    pub async fn start_with_resolver(map: Value, flags: &str, resolv_conf: &Path) -> Self {
        let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
        let mut unshare = Command::new("/usr/bin/unshare");
        unshare
            .args(["--mount", "/bin/sh", "-c", script])
            .arg(resolv_conf)
            .arg(ROUTER);
        Self::start_as(unshare, map, flags).await
    }

    async fn start_as(command: Command, map: Value, flags: &str) -> Self {
        let (listener, agent) = pod().await;
        let process = Process::start_as(command, agent, flags);
        let has_map = !map.is_null();
        let rig = Self {
            address: process.address,
            process,
            agent: Agent::on(listener, map),
            agent_port: agent.port(),
        };
        if has_map {
            rig.shows("/readyz", "200 OK").await;
        }
        rig
    }

    pub fn publish(&self, map: Value) {
        self.agent.map.send_replace(map);
    }

    /// Sends a request without a body, as `GET /k`.
    pub async fn ask(&self, request: &str) -> Wire {
        Wire::to(
            self.address,
            &format!("{request} HTTP/1.1\nhost: h\nconnection: close\n\n"),
        )
        .await
    }

    pub async fn admin(&self, path: &str) -> String {
        Wire::to(self.process.metrics, &format!("GET {path} HTTP/1.0\n\n"))
            .await
            .rest()
            .await
    }

    pub async fn shows(&self, path: &str, text: &str) {
        eprintln!("waits for {text} at {path}");
        soon(async {
            while !self.admin(path).await.contains(text) {
                sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }

    pub async fn logs(&self, text: &str) {
        let mut log = self.process.log.clone();
        soon(log.wait_for(|written| written.contains(text)))
            .await
            .unwrap();
    }

    pub async fn counts(&self, series: &str) {
        self.shows("/metrics", &format!("\nslotmesh_router_{series}\n"))
            .await;
    }
}
