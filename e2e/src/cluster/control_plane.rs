//! etcd, kube-apiserver, kube-controller-manager and kube-scheduler as child processes.
//!
//! ```text
//!   etcd ◀─ kube-apiserver ◀─ kube-controller-manager, kube-scheduler
//!                          ◀─ nodes, operators, kubectl, helm
//! ```
//!
//! They are started from left to right, and ended in the opposite order.

mod arguments;
mod audit;
mod backup;
mod bulk;
mod client;
mod kubeconfig;
mod slow_calls;
mod tools;

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kube::Client;
use nix::sys::signal::Signal;
use tokio::net::TcpStream;

use crate::cluster::assets::Assets;
use crate::cluster::certificates::Certificates;
use crate::cluster::tokens::TokenMint;
use crate::host::process::{Process, Program};
use crate::host::run_folder::RunFolder;
use crate::wait;

pub use audit::Write;
use slow_calls::SlowCalls;

/// Longest time until a paused component's threads have stopped.
const STOP_DEADLINE: Duration = Duration::from_secs(30);
/// Longest wait for the API server, at the start and after a restart.
const START: Duration = Duration::from_secs(90);
/// Another program may take a port between our choice and the component's start.
const ATTEMPTS: u8 = 3;
/// Lines of a component's log that an error shows.
const LOG_LINES: usize = 5;

/// A running control plane. Dropping it ends it.
#[derive(Debug)]
pub struct ControlPlane {
    assets: Assets,
    certificates: Certificates,
    server: String,
    /// The URL of etcd.
    etcd: String,
    kubeconfig: PathBuf,
    client: DebugClient,
    audit_log: Option<PathBuf>,
    has_quiet_nodes: bool,
    slow_calls: SlowCalls,
    // In the order of their start.
    running: Vec<Running>,
}

#[derive(Debug)]
struct Running {
    component: Component,
    process: Process,
    // Killed by a test; a component that ended in another way is a failure.
    killed: bool,
}

/// A part of the control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// Holds everything.
    Etcd,
    /// kube-apiserver.
    ApiServer,
    /// kube-controller-manager.
    ControllerManager,
    /// kube-scheduler.
    Scheduler,
}

impl Component {
    /// Name of its program and of its log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ApiServer => "kube-apiserver",
            Self::ControllerManager => "kube-controller-manager",
            Self::Scheduler => "kube-scheduler",
        }
    }
}

/// Where a control plane listens.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Address of the API server. Loopback is enough for nodes on loopback; nodes in network
    /// namespaces need the address of the bridge that they share, which must exist by now.
    pub address: IpAddr,
    /// Whether the API server logs every write, for [`ControlPlane::writes`].
    pub audit: bool,
    /// Whether it is to have [quiet nodes](crate::cluster::node::NodesOptions::quiet_in_zone). It
    /// then takes an hour to find a node lost, and its controllers work faster.
    pub has_quiet_nodes: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            audit: false,
            has_quiet_nodes: false,
        }
    }
}

/// `kube::Client` does not implement `Debug`.
struct DebugClient(Client);

impl std::fmt::Debug for DebugClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Client")
    }
}

impl ControlPlane {
    /// Starts everything on loopback and waits until the API server is ready.
    ///
    /// # Errors
    /// Says which component did not start, and shows the end of its log.
    pub async fn start(assets: Assets, run: &RunFolder) -> Result<Self> {
        Self::start_with(assets, run, Options::default()).await
    }

    /// Starts everything and waits until the API server is ready.
    ///
    /// # Errors
    /// Says which component did not start, and shows the end of its log.
    pub async fn start_with(assets: Assets, run: &RunFolder, options: Options) -> Result<Self> {
        let mut attempt = 1;
        loop {
            let folder = run.path().join(format!("control-plane-{attempt}"));
            let mut plane = Self::prepare(assets.clone(), &folder, options).await?;
            match plane.start_components(run, &folder, options).await {
                Ok(()) => return Ok(plane),
                // Only a component that ended by itself is worth another attempt: its port was
                // taken.
                Err(error) if attempt < ATTEMPTS && plane.ended().is_some() => {
                    tracing::warn!("{error:#}; starting anew with other ports");
                    plane.stop().await;
                    attempt += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Prepares everything except the processes.
    async fn prepare(assets: Assets, folder: &Path, options: Options) -> Result<Self> {
        let certificates = Certificates::create(&folder.join("pki"))?;
        let [port] = free_ports(options.address)?;
        let server = format!(
            "https://{}",
            std::net::SocketAddr::new(options.address, port)
        );
        let kubeconfig = folder.join("admin.kubeconfig");
        let admin = certificates.client("admin", Some("system:masters"))?;
        kubeconfig::write(&kubeconfig, &server, &certificates.ca(), &admin)?;
        let client = DebugClient(kubeconfig::client(&kubeconfig, None).await?);
        let audit_log = options.audit.then(|| folder.join("audit.log"));
        Ok(Self {
            assets,
            certificates,
            server,
            etcd: String::new(),
            kubeconfig,
            client,
            audit_log,
            has_quiet_nodes: options.has_quiet_nodes,
            slow_calls: SlowCalls::create(folder)?,
            running: Vec::new(),
        })
    }

    async fn start_components(
        &mut self,
        run: &RunFolder,
        folder: &Path,
        options: Options,
    ) -> Result<()> {
        let local = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let [etcd, peer, controllers, scheduler] = free_ports(local)?;
        let etcd_url = format!("http://127.0.0.1:{etcd}");
        self.etcd.clone_from(&etcd_url);
        let arguments = arguments::etcd(folder, &etcd_url, peer);
        self.start_component(Component::Etcd, arguments, run)?;
        let port = self.server.rsplit_once(':').map_or("", |(_, port)| port);
        let mut arguments =
            arguments::api_server(&self.certificates, folder, &etcd_url, options.address, port)?;
        let authorization = self.slow_calls.config();
        arguments.push(format!(
            "--authorization-config={}",
            authorization.display()
        ));
        if let Some(log) = &self.audit_log {
            arguments.extend(audit::arguments(folder, log)?);
        }
        if options.has_quiet_nodes {
            // They are Ready from the start, so nobody needs to take a taint off each of them.
            arguments.push("--disable-admission-plugins=TaintNodesByCondition".into());
        }
        self.start_component(Component::ApiServer, arguments, run)?;
        self.wait_ready().await?;
        for (component, port) in [
            (Component::ControllerManager, controllers),
            (Component::Scheduler, scheduler),
        ] {
            let name = component.name();
            let path = folder.join(format!("{name}.kubeconfig"));
            let pair = self.certificates.client(&format!("system:{name}"), None)?;
            kubeconfig::write(&path, &self.server, &self.certificates.ca(), &pair)?;
            let mut arguments = arguments::client_of_the_api(&path, port);
            if component == Component::ControllerManager {
                arguments.extend(arguments::controllers(&self.certificates, options.address));
                if options.has_quiet_nodes {
                    arguments.extend(arguments::FOR_QUIET_NODES.map(str::to_owned));
                }
            }
            self.start_component(component, arguments, run)?;
        }
        for (component, port) in [
            (Component::ControllerManager, controllers),
            (Component::Scheduler, scheduler),
        ] {
            self.wait_for(component, async || {
                Ok(TcpStream::connect((local, port)).await.is_ok())
            })
            .await?;
        }
        Ok(())
    }

    fn start_component(
        &mut self,
        component: Component,
        arguments: Vec<String>,
        run: &RunFolder,
    ) -> Result<()> {
        let memory = if self.has_quiet_nodes { "4GiB" } else { "1GiB" };
        let program = Program {
            name: component.name().to_owned(),
            binary: self.assets.path(component.name())?.to_owned(),
            arguments: arguments.into_iter().map(Into::into).collect(),
            // Collecting garbage is a large part of their CPU time, which tests are short of.
            environment: [("GOGC", "400"), ("GOMEMLIMIT", memory)]
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
            namespace: None,
        };
        self.running.push(Running {
            component,
            process: Process::start(&program, run)?,
            killed: false,
        });
        Ok(())
    }

    /// Waits until the API server is ready.
    ///
    /// # Errors
    /// When a component ended by itself, or after a long time, with the end of the log.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let client = self.client();
        // Only the status 200 counts: before that the roles that the controllers need do not exist
        // yet.
        self.wait_for(Component::ApiServer, async || {
            let request = hyper::Request::get("/readyz").body(Vec::new())?;
            Ok(client.request_text(request).await? == "ok")
        })
        .await
    }

    /// Waits until a component is ready; fails as soon as one of the components has ended.
    async fn wait_for(
        &mut self,
        component: Component,
        works: impl AsyncFn() -> Result<bool>,
    ) -> Result<()> {
        let mut ended = None;
        let waited = wait::until(component.name(), START, async || {
            ended = self.ended();
            if ended.is_some() {
                return Ok(Some(()));
            }
            Ok(works().await?.then_some(()))
        })
        .await;
        let suspect = ended.unwrap_or(component);
        let complaint = match (waited, ended) {
            (Ok(()), None) => return Ok(()),
            (Ok(()), Some(ended)) => anyhow::anyhow!("{} ended by itself", ended.name()),
            (Err(error), _) => error,
        };
        Err(complaint.context(end_of_log(self.process(suspect)?.log())))
    }

    /// A component that ended by itself.
    fn ended(&mut self) -> Option<Component> {
        self.running.iter_mut().find_map(|running| {
            (!running.killed && running.process.has_ended()).then_some(running.component)
        })
    }

    /// A client with all permissions.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.0.clone()
    }

    /// A kubeconfig with all permissions.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// URL of the API server.
    #[must_use]
    pub fn server(&self) -> &str {
        &self.server
    }

    /// The CA.
    #[must_use]
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Makes ServiceAccount tokens as the API server does, and also tokens that it would not make.
    ///
    /// # Errors
    /// When the key cannot be read.
    pub fn token_mint(&self) -> Result<TokenMint> {
        TokenMint::open(&self.certificates.service_account_key())
    }

    /// Every write that the API server has answered so far, from all users.
    ///
    /// # Errors
    /// When the control plane was started without `audit`.
    pub fn writes(&self) -> Result<Vec<Write>> {
        let log = self.audit_log.as_deref().context(
            "this control plane notes no writes: start it with `audit: true` in its options",
        )?;
        audit::read(log)
    }

    /// A client that impersonates another user, with that user's permissions.
    ///
    /// # Errors
    /// When the kubeconfig cannot be read.
    pub async fn client_as(&self, user: &str) -> Result<Client> {
        kubeconfig::client(&self.kubeconfig, Some(user)).await
    }

    /// A client with the permissions of a node.
    ///
    /// # Errors
    /// When its files cannot be written.
    pub async fn node_client(&self, node: &str) -> Result<Client> {
        kubeconfig::client(&self.node_kubeconfig(node)?, None).await
    }

    /// A kubeconfig with the permissions of a node.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn node_kubeconfig(&self, node: &str) -> Result<PathBuf> {
        self.user_kubeconfig(&format!("system:node:{node}"), Some("system:nodes"))
    }

    /// A kubeconfig with the permissions of a user of a group.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn user_kubeconfig(&self, user: &str, group: Option<&str>) -> Result<PathBuf> {
        let pair = self.certificates.client(user, group)?;
        let path = pair.key.with_extension("kubeconfig");
        kubeconfig::write(&path, &self.server, &self.certificates.ca(), &pair)?;
        Ok(path)
    }

    /// Makes each call of the operators take that much longer, up to 30 s; zero ends it. The API
    /// server follows a moment later.
    ///
    /// # Errors
    /// When its configuration cannot be written.
    pub fn delay_operators(&self, delay: Duration) -> Result<()> {
        self.slow_calls.set(delay)
    }

    /// Freezes a component: an outage in which requests hang. When this returns, all its threads
    /// have stopped.
    ///
    /// # Errors
    /// When it does not run.
    pub async fn pause(&self, component: Component) -> Result<()> {
        let process = self.process(component)?;
        process.signal(Signal::SIGSTOP);
        let what = format!("{} to stand still", process.name());
        wait::until(&what, STOP_DEADLINE, async || {
            Ok(process.stands_still()?.then_some(()))
        })
        .await
    }

    /// Thaws it.
    ///
    /// # Errors
    /// When it does not run.
    pub fn resume(&self, component: Component) -> Result<()> {
        self.process(component)?.signal(Signal::SIGCONT);
        Ok(())
    }

    /// Kills a component and waits until it is gone: an outage in which connections are refused.
    /// For an outage of more than half a minute kill [`Component::ApiServer`],
    /// [`Component::ControllerManager`] and [`Component::Scheduler`] together: the informers of a
    /// controller-manager that runs alone back off, and it then considers every node lost.
    ///
    /// # Errors
    /// When there is no such component.
    pub async fn kill(&mut self, component: Component) -> Result<()> {
        let running = self.running_mut(component)?;
        running.killed = true;
        running.process.kill().await;
        Ok(())
    }

    /// Starts a component again with the same data and port, whether it was killed or still runs.
    ///
    /// # Errors
    /// When it does not start.
    pub async fn restart(&mut self, component: Component) -> Result<()> {
        self.restart_all(&[component]).await
    }

    /// Starts several components again, in the given order (each needs those before it), and waits
    /// until the API server is ready.
    ///
    /// # Errors
    /// When one does not start.
    pub async fn restart_all(&mut self, components: &[Component]) -> Result<()> {
        for component in components {
            let running = self.running_mut(*component)?;
            running.process.restart().await?;
            running.killed = false;
            // A controller-manager that starts earlier finds no roles yet, and exits because of
            // that.
            if *component == Component::ApiServer {
                self.wait_ready().await?;
            }
        }
        self.wait_ready().await
    }

    /// Process number of a component.
    ///
    /// # Errors
    /// When there is no such component.
    pub fn pid(&self, component: Component) -> Result<i32> {
        Ok(self.process(component)?.pid().as_raw())
    }

    fn process(&self, component: Component) -> Result<&Process> {
        let found = self
            .running
            .iter()
            .find(|running| running.component == component);
        Ok(&found.with_context(|| not_started(component))?.process)
    }

    fn running_mut(&mut self, component: Component) -> Result<&mut Running> {
        let found = self
            .running
            .iter_mut()
            .find(|running| running.component == component);
        found.with_context(|| not_started(component))
    }

    /// Ends everything. The API server is killed, because it would wait a minute for open watches;
    /// etcd ends last.
    pub async fn stop(mut self) {
        while let Some(mut running) = self.running.pop() {
            running.process.kill().await;
        }
    }
}

/// Ports that are free now. All stay open until the last one is chosen, so that they differ.
fn free_ports<const N: usize>(address: IpAddr) -> Result<[u16; N]> {
    let mut listeners = Vec::new();
    let mut ports = [0; N];
    for port in &mut ports {
        let listener = TcpListener::bind((address, 0)).with_context(|| {
            format!("cannot listen on {address}: does the interface with this address exist?")
        })?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

fn not_started(component: Component) -> String {
    format!("{} was never started", component.name())
}

fn end_of_log(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().rev().take(LOG_LINES).collect();
    let end: Vec<&str> = lines.into_iter().rev().collect();
    format!("see {}, which ends:\n{}", log.display(), end.join("\n"))
}
