//! Carries out the steps of an [`Election`] with the API server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::api::PostParams;
use kube::{Api, Client};
use prometheus::IntCounter;
use slotmesh_api::names::{ANNOTATION_JOIN_ADDRESS, ANNOTATION_LEADER_CERTIFICATE};
use slotmesh_transport::leadership::Fingerprint;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, info, warn};

use super::election::{Election, Intent, LeaseView, Role, Step, Times};
use super::holder::{HolderWatch, join_address};
use super::tenure::Tenure;

/// Reads and writes that one attempt may make: read, write, read again after a conflict, write.
const STEPS_PER_ATTEMPT_MAX: usize = 4;
/// An operator that has not heard the leader after this time counts as ready anyway.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
/// Longest time for handing the Lease over at shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why an attempt failed.
#[derive(Debug, Error)]
pub enum ElectorError {
    #[error("the API server refused: {0}")]
    Api(#[from] kube::Error),
    #[error("the API server did not answer in time")]
    TimedOut,
}

/// A candidate's identity and addresses.
#[derive(Clone, Debug)]
pub struct Candidacy {
    /// Namespace of the Lease.
    pub namespace: String,
    /// Name of the Lease.
    pub lease: String,
    /// The identity of this process; no other process has it.
    pub identity: String,
    /// Address at which it answers joins. The others read it from the Lease.
    pub join_address: SocketAddr,
    /// The certificate that it shows there to operators that watch whether it leads.
    pub certificate: Fingerprint,
    /// Counts how often the Lease was seen to pass to another holder.
    pub changes: IntCounter,
}

/// A candidate for one Lease.
#[derive(Debug)]
pub struct Elector {
    api: Api<Lease>,
    namespace: String,
    name: String,
    identity: String,
    join_address: SocketAddr,
    certificate: Fingerprint,
    changes: IntCounter,
    /// Address at which another leader answers joins.
    leader: watch::Sender<Option<SocketAddr>>,
    holder: HolderWatch,
    /// The highest version of the Lease that this process has seen.
    newest: u64,
    /// A lower version was seen since then: the API server's store was restored from a backup.
    restored: bool,
    times: Times,
    election: Election,
    tenure: Tenure,
    origin: Instant,
    /// `acquireTime` and holder as last seen. Renewals keep them, and changes are logged.
    acquired: Option<MicroTime>,
    logged_holder: String,
}

impl Elector {
    #[must_use]
    pub fn new(client: Client, candidacy: Candidacy, times: Times) -> Self {
        let identity = candidacy.identity;
        Self {
            api: Api::namespaced(client, &candidacy.namespace),
            namespace: candidacy.namespace,
            name: candidacy.lease,
            election: Election::new(identity.clone(), times),
            identity,
            join_address: candidacy.join_address,
            certificate: candidacy.certificate,
            changes: candidacy.changes,
            leader: watch::channel(None).0,
            holder: HolderWatch::new(candidacy.join_address.ip()),
            newest: 0,
            restored: false,
            times,
            tenure: Tenure::none(),
            origin: Instant::now(),
            acquired: None,
            logged_holder: String::new(),
        }
    }

    /// Address at which another leader answers joins, from the Lease; `None` while this process
    /// leads or none does.
    #[must_use]
    pub fn leader(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.leader.subscribe()
    }

    /// Whether the API server's store was restored from a backup since the last call. If so, what
    /// the watches have shown is of no use: they wait for versions that may never come.
    pub fn take_restored(&mut self) -> bool {
        std::mem::take(&mut self.restored)
    }

    /// Returns once this process leads, or `None` if the API server's store was restored. Calls
    /// `on_ready` when the API server has answered and another leader is heard: from then on this
    /// process notices the leader's death.
    pub async fn acquire(&mut self, on_ready: impl Fn()) -> Option<Tenure> {
        let mut last_warning = false;
        let begun = Instant::now();
        let mut unheard = false;
        loop {
            let next = Instant::now() + self.times.retry;
            let deadline = Instant::now() + self.times.renew_deadline / 2;
            match self.attempt(deadline).await {
                Ok(()) => {
                    last_warning = false;
                    let was_unheard = unheard;
                    unheard = self.holder.is_unheard() && begun.elapsed() > HEARD_WITHIN;
                    if unheard && !was_unheard {
                        warn!(
                            next_step = "let operators reach each other's join port over UDP",
                            "the leader is not heard: if it dies, its Lease has to run out first"
                        );
                    }
                    if unheard || !self.holder.is_unheard() {
                        on_ready();
                    }
                }
                Err(error) if last_warning => debug!(%error, "the lease cannot be read or taken"),
                Err(error) => {
                    last_warning = true;
                    warn!(%error, "the lease cannot be read or taken; trying on");
                }
            }
            if self.restored {
                return None;
            }
            if self.role() == Role::Leader {
                info!(lease = %self.name, identity = %self.identity, "leading");
                return Some(self.tenure.clone());
            }
            tokio::select! {
                () = sleep_until(next) => {}
                () = self.holder.changes() => {}
            }
        }
    }

    /// Renews the Lease until leadership is lost, and returns at the renew deadline at the latest.
    pub async fn keep(&mut self) {
        while let Some(end) = self.leads_until() {
            let next = (Instant::now() + self.times.retry).min(end);
            sleep_until(next).await;
            // Each call gets half of the time that is left, so that one that hangs does not use up
            // the whole deadline.
            let now = Instant::now();
            let deadline = now + (end.saturating_duration_since(now) / 2).max(self.times.retry);
            if let Err(error) = self.attempt(deadline.min(end)).await {
                warn!(%error, left = ?end.saturating_duration_since(Instant::now()), "the lease was not renewed");
            }
            if self.restored || self.role() == Role::Follower {
                break;
            }
        }
        self.tenure.end();
        warn!(lease = %self.name, "leading no longer");
    }

    /// Gives up the Lease, so that the next leader need not wait until it runs out. Call this when
    /// everything that writes has stopped.
    pub async fn release(&mut self) {
        self.tenure.end();
        let Some(view) = self.election.resign() else {
            return;
        };
        let mut lease = self.lease(&Intent {
            parent: Some(view.version),
            takes: false,
            transitions: view.transitions,
        });
        if let Some(spec) = &mut lease.spec {
            spec.holder_identity = Some(String::new());
            spec.lease_duration_seconds = Some(1);
        }
        lease.metadata.annotations = None;
        let parameters = PostParams::default();
        let write = self.api.replace(&self.name, &parameters, &lease);
        match tokio::time::timeout(RELEASE_TIMEOUT, write).await {
            Ok(Ok(_)) => info!(lease = %self.name, "released"),
            Ok(Err(error)) => warn!(%error, "the lease was not released; it runs out by itself"),
            Err(_) => warn!("the lease was not released in time; it runs out by itself"),
        }
    }

    fn role(&self) -> Role {
        self.election.role(self.origin.elapsed())
    }

    fn leads_until(&self) -> Option<Instant> {
        match self.role() {
            Role::Leader => self.election.leads_until().map(|until| self.origin + until),
            Role::Follower => None,
        }
    }

    async fn attempt(&mut self, deadline: Instant) -> Result<(), ElectorError> {
        let mut step = self.election.attempt(self.origin.elapsed());
        for _ in 0..STEPS_PER_ATTEMPT_MAX {
            let result = match &step {
                Step::Wait => return Ok(()),
                Step::Read => self.read(deadline).await.map(Some),
                Step::Write(intent) => self.write(intent, deadline).await,
            };
            match result {
                Ok(Some(next)) => step = next,
                Ok(None) => return Ok(()),
                Err(error) => {
                    self.election.on_failure();
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    async fn read(&mut self, deadline: Instant) -> Result<Step, ElectorError> {
        let lease = timeout_at(deadline, self.api.get_opt(&self.name))
            .await
            .map_err(|_| ElectorError::TimedOut)??;
        self.note(lease.as_ref());
        Ok(self.election.on_read(
            self.origin.elapsed(),
            lease.as_ref().map(view),
            self.holder.is_gone(),
        ))
    }

    /// Returns `None` if the Lease was written. After a conflict the next step is a read.
    async fn write(
        &mut self,
        intent: &Intent,
        deadline: Instant,
    ) -> Result<Option<Step>, ElectorError> {
        let lease = self.lease(intent);
        let sent = self.origin.elapsed();
        let parameters = PostParams::default();
        let result = if intent.parent.is_some() {
            timeout_at(deadline, self.api.replace(&self.name, &parameters, &lease)).await
        } else {
            timeout_at(deadline, self.api.create(&parameters, &lease)).await
        };
        match result.map_err(|_| ElectorError::TimedOut)? {
            Ok(written) => {
                self.note(Some(&written));
                self.election.on_written(sent, view(&written));
                self.tenure
                    .extend_to(self.origin + sent + self.times.renew_deadline);
                Ok(None)
            }
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {
                self.election.on_conflict();
                Ok(Some(Step::Read))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn lease(&self, intent: &Intent) -> Lease {
        let now = MicroTime(jiff::Timestamp::now());
        let acquired = if intent.takes {
            Some(now.clone())
        } else {
            self.acquired.clone()
        };
        Lease {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                namespace: Some(self.namespace.clone()),
                resource_version: intent.parent.clone(),
                annotations: Some(BTreeMap::from([
                    (
                        ANNOTATION_JOIN_ADDRESS.to_owned(),
                        self.join_address.to_string(),
                    ),
                    (
                        ANNOTATION_LEADER_CERTIFICATE.to_owned(),
                        self.certificate.to_string(),
                    ),
                ])),
                ..ObjectMeta::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.identity.clone()),
                lease_duration_seconds: i32::try_from(self.times.lease.as_secs()).ok(),
                acquire_time: acquired,
                renew_time: Some(now),
                lease_transitions: Some(intent.transitions),
                ..LeaseSpec::default()
            }),
        }
    }

    /// Versions only ever grow, unless the store was restored from a backup.
    fn note_version(&mut self, lease: Option<&Lease>) {
        let version = lease.and_then(|lease| lease.metadata.resource_version.as_deref());
        let Some(version) = version.and_then(|version| version.parse().ok()) else {
            return;
        };
        if version < self.newest {
            warn!(
                seen = self.newest,
                version,
                "the API server's store was restored from a backup: everything is read anew"
            );
            self.restored = true;
        }
        self.newest = version;
    }

    fn note(&mut self, lease: Option<&Lease>) {
        self.note_version(lease);
        let spec = lease.and_then(|lease| lease.spec.as_ref());
        self.acquired = spec.and_then(|spec| spec.acquire_time.clone());
        let holder = spec
            .and_then(|spec| spec.holder_identity.as_deref())
            .unwrap_or_default();
        let others = lease.filter(|_| !holder.is_empty() && holder != self.identity);
        self.holder.follow(others);
        let leader = others.and_then(join_address);
        self.leader.send_if_modified(|known| {
            let changed = *known != leader;
            *known = leader;
            changed
        });
        if holder != self.logged_holder {
            info!(lease = %self.name, holder, "the lease has a new holder");
            if !holder.is_empty() {
                self.changes.inc();
            }
            self.logged_holder = holder.to_owned();
        }
    }
}

fn view(lease: &Lease) -> LeaseView {
    let spec = lease.spec.as_ref();
    LeaseView {
        version: lease.metadata.resource_version.clone().unwrap_or_default(),
        holder: spec
            .and_then(|spec| spec.holder_identity.clone())
            .unwrap_or_default(),
        duration_seconds: spec
            .and_then(|spec| spec.lease_duration_seconds)
            .unwrap_or(0),
        renewed: spec
            .and_then(|spec| spec.renew_time.as_ref())
            .map(|time| time.0.to_string())
            .unwrap_or_default(),
        transitions: spec.and_then(|spec| spec.lease_transitions).unwrap_or(0),
    }
}
