//! The three proxies, each with one thread.

use std::ffi::OsString;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::iter::once;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use serde_json::json;
use slotmesh_map::slot::SLOT_COUNT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::features::Features;
use crate::bench::fixture::Release;
use crate::host::process::{Process, Program, allow_all_files};
use crate::host::run_folder::RunFolder;
use crate::wait;
use crate::workloads::rooms::Pod;
use crate::workloads::routed;
use crate::workloads::stock_clients::StockClient;

/// nginx, HAProxy, wrk and Valgrind, unpacked with the libraries that this machine lacks, so that
/// nothing is installed and no service starts.
pub(crate) const PACKAGES: StockClient = StockClient {
    name: "proxies",
    needs: "Debian's apt-get, with current lists of packages",
    sources: &[(
        "run",
        "#!/bin/sh\nusr=${0%/*}/usr\nPATH=$usr/sbin:$usr/bin LD_LIBRARY_PATH=$(echo \
         \"$usr\"/lib/*-linux-gnu)\nexport LD_LIBRARY_PATH \
         VALGRIND_LIB=$usr/libexec/valgrind\nexec \"$@\"\n",
    )],
    build: "mkdir partial && apt-get -qq --yes -o Dir::Cache::archives=\"$PWD\" -o \
            Debug::NoLocking=1 install --download-only --reinstall --no-install-recommends nginx \
            haproxy wrk valgrind && for package in *.deb; do dpkg-deb -x $package . || exit; done && chmod \
            +x run",
    start: "./run",
};

/// The script that runs one of the programs of [`PACKAGES`].
pub(crate) fn launcher() -> Result<PathBuf> {
    Ok(PACKAGES.prepared_in()?.join("run"))
}

/// 10,000, or as many as fit into this machine's limit on open files. The router sets aside up to
/// 2,512 files for idle connections to pods and for its own use.
pub(crate) fn websockets_max() -> Result<u64> {
    Ok((allow_all_files()?.saturating_sub(2600) / 2).min(10_000))
}

pub(crate) fn free_address() -> Result<SocketAddr> {
    Ok(std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?)
}

/// The endpoints that a Service of these pods would have.
pub(crate) fn ready_addresses(pods: &[Pod]) -> Vec<SocketAddr> {
    let ready = pods.iter().filter(|pod| pod.ready);
    ready.map(|pod| pod.address).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    SlotMesh,
    /// With `connectionReuse: Always`.
    SharingSlotMesh,
    /// The router of the commit that `BASE` names.
    Base,
    Nginx,
    /// Opens a connection to a pod for each request.
    NginxWithoutKeepalive,
    HaProxy,
    /// With a cookie, and with the patience that people give it.
    StickyHaProxy,
    /// The backend: an nginx that answers at the addresses of the pods.
    Server,
}

pub(crate) const PROXIES: [Kind; 3] = [Kind::SlotMesh, Kind::Nginx, Kind::HaProxy];

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::SlotMesh => "SlotMesh",
            Self::SharingSlotMesh => "SlotMesh with Always",
            Self::Base => "BASE",
            Self::NginxWithoutKeepalive => "nginx without keepalive",
            Self::Nginx => "nginx",
            Self::HaProxy | Self::StickyHaProxy => "HAProxy",
            Self::Server => "server",
        }
    }

    /// With a master, the proxy is there for faults and not for its cost, and names the pod in each
    /// answer.
    fn configuration(
        self,
        address: SocketAddr,
        pods: &[SocketAddr],
        start: Start,
    ) -> Result<String> {
        let has_master = start == Start::WithMaster;
        let features = start.features();
        let template = match self {
            Self::Nginx if features.is_some() => include_str!("../../../peers/nginx-wide.conf"),
            Self::HaProxy if features.is_some() => include_str!("../../../peers/haproxy-wide.cfg"),
            Self::SlotMesh | Self::SharingSlotMesh | Self::Base => "",
            Self::Nginx | Self::NginxWithoutKeepalive => include_str!("../../../peers/nginx.conf"),
            Self::HaProxy => include_str!("../../../peers/haproxy.cfg"),
            Self::StickyHaProxy => include_str!("../../../peers/haproxy-sticky.cfg"),
            Self::Server => include_str!("../../../peers/nginx-server.conf"),
        };
        let connections = websockets_max()? + 100;
        let hop = if self == Self::NginxWithoutKeepalive {
            "close"
        } else {
            r#""""#
        };
        let text = features
            .iter()
            .flat_map(Features::markers)
            .fold(template.to_owned(), |text, marker| text.replace(marker, ""))
            .replace("@HOP@", hop)
            .replace("#@FAULTS@", if has_master { "" } else { "#" })
            .replace("@LISTEN@", &address.to_string())
            .replace("@CONNECTIONS@", &connections.to_string())
            .replace("@FILES@", &(2 * connections).to_string());
        let for_pod = |line: &str, pod: &SocketAddr| {
            let id = BuildHasherDefault::<DefaultHasher>::default().hash_one(pod) % 1_000_000 + 1;
            line.replace("@POD@", &pod.to_string())
                .replace("@ID@", &id.to_string())
        };
        let lines = text.split_inclusive('\n').map(|line| {
            if line.contains("@POD@") {
                pods.iter().map(|pod| for_pod(line, pod)).collect()
            } else {
                line.to_owned()
            }
        });
        Ok(lines.collect())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    Single,
    WithMaster,
    UnderCallgrind,
    With(Features),
}

impl Start {
    fn features(self) -> Option<Features> {
        match self {
            Self::With(features) => Some(features),
            _ => None,
        }
    }
}

/// The file that Callgrind writes when the proxy ends.
const PROFILE: &str = "callgrind.out";

pub(crate) struct Proxy {
    pub(crate) kind: Kind,
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
    file: PathBuf,
    first_pods: Vec<SocketAddr>,
    _agent: JoinSet<Result<()>>,
}

impl Proxy {
    /// Starts the proxy as one process, whose CPU and memory are all that the proxy uses.
    pub(crate) async fn single(kind: Kind, pods: &[SocketAddr], run: &RunFolder) -> Result<Self> {
        Self::start(kind, pods, run, Start::Single).await
    }

    /// Starts the proxy with a master process, for [`Self::reload`].
    pub(crate) async fn reloadable(
        kind: Kind,
        pods: &[SocketAddr],
        run: &RunFolder,
    ) -> Result<Self> {
        Self::start(kind, pods, run, Start::WithMaster).await
    }

    /// Starts the proxy under Callgrind, for [`Self::instructions`].
    pub(crate) async fn counted(kind: Kind, pods: &[SocketAddr], run: &RunFolder) -> Result<Self> {
        Self::start(kind, pods, run, Start::UnderCallgrind).await
    }

    /// Starts the proxy as one process, with what a kind of traffic needs.
    pub(super) async fn with(
        kind: Kind,
        features: Features,
        pods: &[SocketAddr],
        run: &RunFolder,
    ) -> Result<Self> {
        Self::start(kind, pods, run, Start::With(features)).await
    }

    async fn start(kind: Kind, pods: &[SocketAddr], run: &RunFolder, start: Start) -> Result<Self> {
        let has_master = start == Start::WithMaster;
        let address = free_address()?;
        let name = format!("{}-{}", kind.name(), address.port());
        let folder = run.path().join(&name);
        let file = folder.join("configuration");
        std::fs::create_dir_all(&folder)?;
        std::fs::write(&file, kind.configuration(address, pods, start)?)?;
        let mut agent = JoinSet::new();
        let mut words: Vec<OsString> = match kind {
            Kind::SlotMesh | Kind::SharingSlotMesh | Kind::Base => {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
                let url = format!("--url=http://{}", listener.local_addr()?);
                let port = format!("--port={}", address.port());
                agent.spawn(serve_map(listener, pods.to_vec()));
                let mut flags = vec![url.as_str(), &port, "--metrics-port=0"];
                if kind == Kind::SharingSlotMesh {
                    flags.push("--connection-reuse=Always");
                }
                let release = match kind {
                    Kind::Base => Release::Base,
                    _ => Release::Ours,
                };
                let router = release.binary("slotmesh-router")?;
                once(router.into())
                    .chain(flags.into_iter().map(Into::into))
                    .collect()
            }
            Kind::HaProxy | Kind::StickyHaProxy => {
                let mode = if has_master { "-W" } else { "-db" };
                let path = file.to_string_lossy();
                let words = ["haproxy", mode, "-f", &path];
                words.map(Into::into).into()
            }
            Kind::Nginx | Kind::NginxWithoutKeepalive | Kind::Server => {
                let master = if has_master { "on" } else { "off" };
                let global = format!("daemon off; master_process {master}; user root;");
                let words = "nginx -e stderr -c configuration -g".split(' ');
                let prefix = folder.to_string_lossy();
                words
                    .chain([global.as_str(), "-p", &prefix])
                    .map(Into::into)
                    .collect()
            }
        };
        if start == Start::UnderCallgrind {
            let output = format!("--callgrind-out-file={}", folder.join(PROFILE).display());
            let valgrind = ["valgrind", "--tool=callgrind", &output];
            words.splice(..0, valgrind.map(Into::into));
        }
        let program = Program {
            name,
            binary: launcher()?,
            arguments: words,
            environment: start.features().unwrap_or_default().router_settings(),
            namespace: None,
        };
        let process = Process::start_container(&program, run)?;
        wait::until(
            &format!("{} to answer", kind.name()),
            Duration::from_secs(20),
            async || match start {
                // A peer's port for HTTP/2 takes no HTTP/1.1.
                Start::With(_) => Ok(TcpStream::connect(address).await.map(|_| Some(()))?),
                _ => routed::get(format!("http://{address}/"))
                    .await
                    .map(|_| Some(())),
            },
        )
        .await?;
        Ok(Self {
            kind,
            address,
            process,
            file,
            first_pods: pods.to_vec(),
            _agent: agent,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid().as_raw().unsigned_abs()
    }

    /// Ends the proxy, and returns how many instructions it has run outside the kernel.
    pub(crate) async fn instructions(mut self) -> Result<f64> {
        self.process.signal(Signal::SIGINT);
        self.process.wait().await?;
        let profile = std::fs::read_to_string(self.file.with_file_name(PROFILE))?;
        let total = profile
            .lines()
            .find_map(|line| line.strip_prefix("totals: "));
        Ok(total.context("Callgrind has written no total")?.parse()?)
    }

    /// Reloads it whenever the Ready pods change, as an Ingress controller does.
    pub(crate) async fn follow(&self, list: impl AsyncFn() -> Result<Vec<Pod>>) -> Result<!> {
        let mut known = self.first_pods.clone();
        loop {
            tokio::time::sleep(Duration::from_millis(250)).await;
            let pods = ready_addresses(&list().await?);
            if pods != known {
                self.reload(&pods)?;
                known = pods;
            }
        }
    }

    /// Changes the upstream pods without dropping a connection.
    pub(crate) fn reload(&self, pods: &[SocketAddr]) -> Result<()> {
        let next = self.file.with_extension("next");
        std::fs::write(
            &next,
            self.kind
                .configuration(self.address, pods, Start::WithMaster)?,
        )?;
        std::fs::rename(next, &self.file)?;
        let signal = if matches!(self.kind, Kind::HaProxy | Kind::StickyHaProxy) {
            Signal::SIGUSR2
        } else {
            Signal::SIGHUP
        };
        Ok(nix::sys::signal::kill(self.process.pid(), signal)?)
    }
}

/// Serves a fixed map as an agent would. A control plane on the same cores would be noise in the
/// measurement.
async fn serve_map(listener: TcpListener, pods: Vec<SocketAddr>) -> Result<()> {
    let first = |index: usize| index * usize::from(SLOT_COUNT) / pods.len();
    let owners = pods.iter().enumerate().map(|(index, pod)| {
        let slots = format!("{}-{}", first(index), first(index + 1) - 1);
        json!({"name": pod, "uid": pod, "address": pod, "slots": slots})
    });
    let map = json!({
        "cluster": "c", "cell": "a", "era": 0, "epoch": 1, "stale": false,
        "members": [], "owners": owners.collect::<Vec<_>>(),
    });
    let line = |kind: &str| format!("{}\n", json!({"type": kind, "object": map}));
    let (mut router, _): (TcpStream, _) = listener.accept().await?;
    let _request = router.read(&mut [0; 1024]).await?;
    router
        .write_all(format!("HTTP/1.1 200 OK\r\n\r\n{}", line("MODIFIED")).as_bytes())
        .await?;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        router.write_all(line("BOOKMARK").as_bytes()).await?;
    }
}
