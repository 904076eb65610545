//! Two HAProxies that keep users on their pods, and learn of pods over their runtime API.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::IDLE_SECONDS;
use crate::bench::router::proxies::{free_address, launcher, websockets_max};
use crate::host::process::{Process, Program};
use crate::host::run_folder::RunFolder;
use crate::wait;
use crate::workloads::rooms::Pod;

const WITH_TABLE: &str = include_str!("../../../../peers/haproxy-table.cfg");
const WITH_COOKIE: &str = include_str!("../../../../peers/haproxy-cookies.cfg");
/// More than all pods of one run. No place is used twice, because the table may still name it.
const PLACES: usize = 32;
const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Affinity {
    /// By the path, in a stick table that both share as peers.
    Table,
    Cookie,
}

pub(super) struct StickyPair {
    pub(super) addresses: [SocketAddr; 2],
    sockets: Vec<PathBuf>,
    /// The UID of the pod in each place that is taken.
    places: Vec<(String, State)>,
    _processes: Vec<Process>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Ready,
    /// Keeps its rooms, and gets no new ones.
    Draining,
    Gone,
}

impl StickyPair {
    /// Starts both proxies, and waits until they work together.
    pub(super) async fn start(affinity: Affinity, pods: &[Pod], run: &RunFolder) -> Result<Self> {
        let addresses = [free_address()?, free_address()?];
        let configuration = match affinity {
            Affinity::Table => WITH_TABLE,
            Affinity::Cookie => WITH_COOKIE,
        };
        let shared = configuration
            .replace("@FIRST@", &free_address()?.to_string())
            .replace("@SECOND@", &free_address()?.to_string())
            .replace("@CONNECTIONS@", &websockets_max()?.to_string())
            .replace("@IDLE@", &IDLE_SECONDS.to_string())
            .replace("@PLACES@", &PLACES.to_string());
        let (mut sockets, mut processes) = (Vec::new(), Vec::new());
        for (name, address) in ["first", "second"].into_iter().zip(addresses) {
            let file = run.path().join(format!("haproxy-{name}.cfg"));
            let socket = file.with_extension("socket");
            let text = shared
                .replace("@NAME@", name)
                .replace("@SOCKET@", &socket.to_string_lossy())
                .replace("@LISTEN@", &address.to_string());
            std::fs::write(&file, text)?;
            let program = Program {
                name: format!("HAProxy-{name}"),
                binary: launcher()?,
                arguments: vec!["haproxy".into(), "-db".into(), "-f".into(), file.into()],
                environment: Vec::new(),
                namespace: None,
            };
            processes.push(Process::start_container(&program, run)?);
            sockets.push(socket);
        }
        let mut pair = Self {
            addresses,
            sockets,
            places: Vec::new(),
            _processes: processes,
        };
        wait::until("the HAProxies to be peers", DEADLINE, async || {
            let answers = pair.tell("show peers").await?;
            let are_peers = answers
                .iter()
                .all(|answer| answer.contains("last_status=ESTA"));
            Ok((are_peers || affinity == Affinity::Cookie).then_some(()))
        })
        .await?;
        pair.follow(pods).await?;
        Ok(pair)
    }

    /// Gives new Ready pods a place, and sets the state of the others.
    pub(super) async fn follow(&mut self, pods: &[Pod]) -> Result<()> {
        let mut commands = Vec::new();
        for pod in pods.iter().filter(|pod| pod.ready) {
            if self.places.iter().all(|(uid, _)| *uid != pod.uid) {
                self.places.push((pod.uid.clone(), State::Gone));
                let (place, ip, port) = (self.places.len(), pod.address.ip(), pod.address.port());
                commands.push(format!("set server pods/pod{place} addr {ip} port {port}"));
            }
        }
        ensure!(self.places.len() <= PLACES, "more than {PLACES} pods");
        for ((uid, known), place) in self.places.iter_mut().zip(1..) {
            let (state, word) = match pods.iter().find(|pod| pod.uid == *uid) {
                Some(pod) if pod.ready => (State::Ready, "ready"),
                Some(_) => (State::Draining, "drain"),
                None => (State::Gone, "maint"),
            };
            if std::mem::replace(known, state) != state {
                commands.push(format!("set server pods/pod{place} state {word}"));
            }
        }
        if commands.is_empty() {
            return Ok(());
        }
        for answer in self.tell(&commands.join("; ")).await? {
            let mut lines = answer.lines().filter(|line| !line.is_empty());
            ensure!(
                lines.all(|line| line.starts_with("IP changed")),
                "HAProxy: {answer}"
            );
        }
        Ok(())
    }

    /// Sends a line to both at once, and returns their answers.
    async fn tell(&self, line: &str) -> Result<Vec<String>> {
        let answers = self.sockets.iter().map(async |socket| {
            let mut stream = UnixStream::connect(socket).await?;
            stream.write_all(format!("{line}\n").as_bytes()).await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            Ok(answer)
        });
        futures::future::try_join_all(answers).await
    }
}
