//! One membership: from the first map that lists this agent's key to the one that no longer does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use slotmesh_mesh::counters::Counters;
use slotmesh_mesh::identity::{Epoch, MemberId, Uid};
use slotmesh_mesh::lease::Terms;
use slotmesh_mesh::lease::owner::Permit;
use slotmesh_mesh::limits;
use slotmesh_mesh::machine::{Event, Input};
use slotmesh_mesh::map::Map;
use slotmesh_mesh::member::{Health, MemberConfig, MemberHealth, MemberMachine};
use slotmesh_mesh::owners::{OwnerHealth, OwnerState, PodState};
use slotmesh_mesh::signed::SignedMap;
use slotmesh_transport::clock;
use slotmesh_transport::driver::{Driver, DriverConfig, TrafficSums};
use slotmesh_transport::refusal::Refusal;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Interval, MissedTickBehavior};

use crate::config::Config;
use crate::error::AgentError;
use crate::join::Joined;
use crate::mesh_port::MeshPort;
use crate::metrics::Metrics;
use crate::probe::Prober;
use crate::provisional_owners::{Seen, StandIns};
use crate::renewal::Renewal;
use crate::snapshot::{Degraded, Departures, MapFreshness, Shared, Snapshot};

/// Interval at which the metrics take over the machine's counters.
const TICK: Duration = Duration::from_secs(1);
/// Number of them after which the mesh is told the load of slots.
const LOAD_TICKS: u32 = 5;

/// Events that change how an agent lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A map no longer lists this agent.
    Evicted { epoch: Epoch },
    /// The member hears no other member. Perhaps all of them closed their connections while this
    /// process slept, or perhaps the network is cut; only the operator can tell.
    Alone,
    /// The member hears others again: the cause was the network.
    Heard,
    /// The member should ask the operator whether it is still listed, or need not any more.
    CheckIn { needed: bool },
    /// The driver ended by itself. This is a defect; the agent joins again to recover.
    Stopped,
}

/// A running membership.
#[derive(Debug)]
pub(crate) struct Member {
    driver: Driver<MemberMachine>,
    events: mpsc::Receiver<Event>,
    metrics: Metrics,
    snapshots: Shared,
    counters: Counters,
    traffic: TrafficSums,
    refusals: BTreeMap<Refusal, u64>,
    /// Reasons that the mesh gave for the departure of members that are still listed.
    departures: Departures,
    tick: Interval,
    /// Ticks since the mesh was last told the load of slots.
    load_ticks: u32,
    silent_ticks: u32,
    alone: bool,
    checks_in: bool,
    mesh_port: Arc<MeshPort>,
    prober: Prober,
    provisional_owners: StandIns,
    /// Renews the certificate; ends with the membership.
    _renewal: AbortOnDrop,
}

/// A task that ends when its owner is dropped.
#[derive(Debug)]
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Everything that the agent reads from the machine in one call.
struct View {
    signed: SignedMap,
    me: MemberId,
    deposed: bool,
    health: Vec<MemberHealth>,
    failed: BTreeSet<MemberId>,
    owners: BTreeMap<Uid, OwnerState>,
    degraded: Degraded,
    counters: Counters,
    connections: usize,
    opening_edges: usize,
    conflict: bool,
    silent_for: Duration,
    needs_check_in: bool,
    /// What this member may act for, and what of it a newer map gives to others.
    permits: (Vec<Permit>, Vec<Permit>),
}

impl View {
    fn lost_owners(&self) -> BTreeSet<Uid> {
        let owners = self.signed.map().owners();
        let lost = owners.filter(|(member, owner)| {
            let is_gone = member.failed || self.failed.contains(&member.id());
            let probe = self.owners.get(&owner.uid).copied();
            OwnerHealth::of(owner, is_gone, probe, PodState::Running).has_failed()
        });
        lost.map(|(_, owner)| owner.uid).collect()
    }
}

impl Member {
    pub(crate) async fn start(
        config: &Config,
        joined: Joined,
        mesh_port: &Arc<MeshPort>,
        metrics: &Metrics,
    ) -> Result<Self, AgentError> {
        let keypair = joined.keypair.clone();
        let mesh_config = MemberConfig {
            cluster: config.cluster_uid,
            uid: config.pod_uid,
            keypair: joined.keypair,
            map_keys: joined.anchors.map_keys.clone(),
            seed: getrandom::u64().unwrap_or_default(),
            interner: None,
        };
        let mesh = MemberMachine::new(mesh_config, joined.map, clock::now())?;
        let cluster = config.cluster_uid;
        let (endpoint, client) = (mesh_port.endpoint.clone(), joined.client);
        let (driver, events) = Driver::start(
            mesh,
            DriverConfig {
                endpoint,
                client,
                cluster,
            },
        );
        let renewal = Renewal {
            config: config.clone(),
            mesh_port: mesh_port.clone(),
            metrics: metrics.clone(),
            keypair,
            anchors: joined.anchors,
            validity: joined.validity,
            dialer: driver.dialer(),
        };
        let mut member = Self {
            mesh_port: mesh_port.clone(),
            prober: Prober::start(driver.handle(), mesh_port.snapshots.leases().clone()),
            provisional_owners: StandIns::after(mesh_port.snapshots.load_full().map(|last| Seen {
                map: last.map.clone(),
                revision: last.revision,
            })),
            _renewal: AbortOnDrop(tokio::spawn(renewal.keep())),
            driver,
            events,
            metrics: metrics.clone(),
            snapshots: mesh_port.snapshots.clone(),
            counters: Counters::default(),
            traffic: TrafficSums::default(),
            refusals: BTreeMap::new(),
            departures: Departures::default(),
            tick: tokio::time::interval(TICK),
            load_ticks: 0,
            silent_ticks: 0,
            alone: false,
            checks_in: false,
        };
        member
            .tick
            .set_missed_tick_behavior(MissedTickBehavior::Delay);
        member.publish().await;
        Ok(member)
    }

    /// Publishes the machine's state until something changes how this agent lives. A caller may
    /// drop the future and call this again.
    pub(crate) async fn change(&mut self) -> Change {
        loop {
            tokio::select! {
                event = self.events.recv() => {
                    let Some(event) = event else { return Change::Stopped };
                    if let Some(change) = self.take_in(event).await {
                        return change;
                    }
                }
                () = sleep_until(self.provisional_owners.due()) => {
                    self.publish().await;
                }
                () = self.snapshots.leases().is_stopped() => {
                    self.publish().await;
                }
                _ = self.tick.tick() => {
                    let Some(view) = self.publish().await else { return Change::Stopped };
                    if view.deposed {
                        // While very many events arrive, the queue may have been full when this one
                        // came.
                        return Change::Evicted { epoch: view.signed.map().epoch };
                    }
                    self.tell_load(view.signed.map()).await;
                    let others = view.signed.map().active().count() > 1;
                    if let Some(change) = self.listen(view.silent_for, others) {
                        // So clients see at once whether answers may be outdated.
                        self.publish().await;
                        return change;
                    }
                    // A member that is alone is joining again anyway.
                    let needed = view.needs_check_in && !self.alone;
                    if std::mem::replace(&mut self.checks_in, needed) != needed {
                        return Change::CheckIn { needed };
                    }
                }
            }
        }
    }

    /// Takes in all events so far, then publishes one snapshot. The machine is ahead of its events,
    /// so the snapshot's reader must know all of them first.
    async fn take_in(&mut self, event: Event) -> Option<Change> {
        let (mut next, mut news, mut deposed) = (Some(event), false, None);
        while let Some(event) = next {
            self.log(&event);
            self.departures.note(&event);
            news |= !matches!(event, Event::Refused { .. });
            if let Event::Evicted { epoch } = event {
                deposed = Some(Change::Evicted { epoch });
            }
            next = self.events.try_recv().ok();
        }
        if news {
            self.publish().await;
        }
        deposed
    }

    /// Tells the mesh now and then what slots cost; the operator asks for it.
    async fn tell_load(&mut self, map: &Map) {
        self.load_ticks += 1;
        if self.load_ticks >= LOAD_TICKS {
            self.load_ticks = 0;
            let mut report = self.snapshots.loads().report(Instant::now(), map);
            report.problems = self.snapshots.servers().problems(map.protocol.wire_version);
            // If the driver has ended, the next look at it shows that.
            let _ = self.driver.handle().input(Input::Load(report)).await;
        }
    }

    /// Checks on each tick whether the member hears others.
    fn listen(&mut self, silent_for: Duration, others: bool) -> Option<Change> {
        let limit = if others {
            limits::ALONE_AFTER
        } else {
            limits::ALONE_AFTER_AS_THE_ONLY
        };
        if silent_for <= limit {
            self.silent_ticks = 0;
            return std::mem::take(&mut self.alone).then_some(Change::Heard);
        }
        self.silent_ticks += 1;
        if self.alone || self.silent_ticks < limits::ALONE_TICKS {
            return None;
        }
        self.alone = true;
        self.checks_in = false;
        Some(Change::Alone)
    }

    /// The operator answered a check-in, and still lists this member.
    pub(crate) async fn checked_in(&mut self) {
        self.checks_in = false;
        let note = |mesh: &mut MemberMachine| mesh.checked_in(clock::now());
        // If the driver has ended, the next look at it shows that.
        let _ = self.driver.handle().with(note).await;
    }

    /// Announces to the others that this member leaves, and waits for a map that no longer lists
    /// it.
    pub(crate) async fn leave(mut self) {
        tracing::info!("leaving the mesh");
        if self.driver.handle().input(Input::Leave).await.is_ok() {
            let begun = Instant::now();
            while tokio::time::timeout(TICK, self.lost_its_place())
                .await
                .is_err()
            {
                if begun.elapsed() > self.patience() {
                    tracing::warn!("no map without this agent came in time; leaving all the same");
                    break;
                }
            }
        }
        self.give_back_leases().await;
        // The agent may have to answer look-ups for some seconds more.
        self.become_stale();
        self.stop().await;
        tracing::info!("left");
    }

    /// How long it waits for that map. Who lends slots has to be replaced first, unless everybody
    /// leaves.
    fn patience(&self) -> Duration {
        let lends = |snapshot: &Snapshot| {
            let leases = snapshot.map.leases.as_ref()?;
            let mut others = snapshot.health.iter().filter(|it| it.id != snapshot.me);
            let is_needed =
                leases.voters.contains(&snapshot.me) && others.any(|it| it.health == Health::Alive);
            is_needed.then(|| Duration::from_millis(leases.lease_ms.into()))
        };
        let lease = self.snapshots.load_full().and_then(|it| lends(&it));
        limits::LEAVE_TIMEOUT + lease.map_or(Duration::ZERO, Terms::time_to_replace_all)
    }

    /// Returns when this member has left the map. Until then it keeps publishing newer states,
    /// because the agent answers look-ups until the end.
    async fn lost_its_place(&mut self) {
        while let Change::Alone | Change::Heard | Change::CheckIn { .. } = self.change().await {}
    }

    /// Closes every connection.
    pub(crate) async fn stop(self) {
        self.metrics.joined.set(0);
        self.driver.stop().await;
    }

    /// Marks all further answers as stale: they come from the last map.
    pub(crate) fn become_stale(&self) {
        self.metrics.joined.set(0);
        self.metrics.alone.set(0);
        if let Some(last) = self.snapshots.load_full() {
            let former = last.with_freshness(MapFreshness::Former);
            self.snapshots.store(Arc::new(former));
        }
    }

    async fn publish(&mut self) -> Option<View> {
        let handle = self.driver.handle();
        let view = handle.with(|mesh: &mut MemberMachine| View {
            signed: mesh.signed_map().clone(),
            me: mesh.id(),
            deposed: mesh.is_evicted(),
            health: mesh.members(),
            failed: mesh.failed().clone(),
            owners: mesh.owner_states(),
            degraded: Degraded::of(mesh.degraded_links()),
            counters: mesh.counters().clone(),
            connections: mesh.connections(),
            opening_edges: mesh.opening_edges(),
            conflict: mesh.has_map_conflict(),
            silent_for: clock::now().saturating_since(mesh.heard_anybody_at()),
            needs_check_in: mesh.needs_check_in(clock::now()),
            permits: mesh.permits(clock::now()),
        });
        let view = view.await.ok()?;
        let (now, map) = (tokio::time::Instant::now(), view.signed.map());
        let seen = self
            .provisional_owners
            .seat(now, map, &view.failed, &view.owners);
        let snapshot = Arc::new(self.snapshot(&view, seen));
        self.prober.look_at(&snapshot);
        self.snapshots.store(snapshot);
        self.lend_on(&view).await;
        self.departures.retain_for(view.signed.map());
        self.measure(&view);
        Some(view)
    }

    /// Hands on what the mesh has lent, and gives back what nobody here acts for any more.
    async fn lend_on(&self, view: &View) {
        let (permits, ending) = view.permits.clone();
        let free = self.snapshots.leases().take(clock::now(), permits, ending);
        for Permit { token, slots, .. } in free {
            let stopped = Input::LeasesStopped { token, slots };
            // If the driver has ended, the next look at it shows that.
            let _ = self.driver.handle().input(stopped).await;
        }
    }

    /// Waits until no process of this node acts by a lease that this member had.
    async fn give_back_leases(&mut self) {
        while let Some(view) = self.publish().await
            && let (_, ending) = &view.permits
            && let Some(last) = ending.iter().map(|permit| permit.until).max()
        {
            let wait = last.saturating_since(clock::now());
            let stopped = tokio::time::timeout(wait, self.snapshots.leases().is_stopped());
            // If nobody says so, the time of the leases is over.
            let _ = stopped.await;
        }
    }

    fn snapshot(&self, view: &View, seen: Seen) -> Snapshot {
        let previous = self.snapshots.load_full();
        let Seen { map, revision } = seen;
        let alone = self.alone && map.members.len() > 1;
        let freshness = match (view.deposed, view.conflict, alone) {
            (true, _, _) => MapFreshness::Former,
            (false, true, _) => MapFreshness::Conflict,
            (false, false, true) => MapFreshness::Alone,
            (false, false, false) => MapFreshness::Member,
        };
        let now = Instant::now();
        let confirmed_at = match (freshness, &previous) {
            (MapFreshness::Member, _) | (_, None) => Some(now),
            (MapFreshness::Alone, _) => now.checked_sub(view.silent_for),
            // Keeps the time at which the map was last confirmed: nothing confirms it any more.
            (_, Some(previous)) => Some(previous.confirmed_at),
        };
        let mut snapshot = Snapshot {
            map,
            signed: view.signed.clone(),
            revision,
            me: view.me,
            freshness,
            confirmed_at: confirmed_at.unwrap_or(now),
            health: view.health.clone(),
            degraded: view.degraded.clone(),
            lost_owners: view.lost_owners(),
            departed: VecDeque::new(),
        };
        if let Some(previous) = previous {
            snapshot.remember(&previous, &self.departures);
        }
        snapshot
    }

    fn measure(&mut self, view: &View) {
        let count = |wanted| {
            i64::try_from(
                view.health
                    .iter()
                    .filter(|health| health.health == wanted)
                    .count(),
            )
            .unwrap_or(0)
        };
        let metrics = &self.metrics;
        metrics.joined.set(i64::from(!view.deposed));
        metrics.alone.set(i64::from(self.alone));
        metrics.map_conflict.set(i64::from(view.conflict));
        let map = view.signed.map();
        metrics
            .map_epoch
            .set(i64::try_from(map.epoch).unwrap_or(i64::MAX));
        metrics
            .members
            .set(i64::try_from(map.members.len()).unwrap_or(0));
        metrics
            .degraded_links
            .set(i64::try_from(view.degraded.count).unwrap_or(i64::MAX));
        metrics.suspected_members.set(count(Health::Suspect));
        metrics.failed_members.set(count(Health::Failed));
        metrics
            .connections
            .set(i64::try_from(view.connections).unwrap_or(0));
        metrics
            .opening_edges
            .set(i64::try_from(view.opening_edges).unwrap_or(0));
        metrics.follow(&self.counters, &view.counters);
        let traffic = self.driver.traffic();
        metrics.follow_traffic(self.traffic, traffic);
        let refusals = self.driver.refusals();
        metrics.follow_handshakes(&self.refusals, &refusals);
        self.refusals = refusals;
        self.counters = view.counters.clone();
        self.traffic = traffic;
    }

    fn is_me(&self, member: MemberId) -> bool {
        let snapshot = self.snapshots.load();
        snapshot.as_ref().is_some_and(|last| last.me == member)
    }

    /// Logs one line for each decision. The times of the verdict and the map are metrics as well.
    fn log(&self, event: &Event) {
        match event {
            Event::MapApplied { epoch } => {
                self.metrics.map_applied.set(unix_seconds());
                tracing::info!(epoch, "map applied");
            }
            Event::Verdict {
                epoch,
                failed,
                silent_for,
            } => {
                self.metrics.verdicts.inc();
                if let Some(silence) = silent_for {
                    let seconds = silence.as_secs_f64();
                    self.metrics.silence_to_verdict.observe(seconds);
                }
                self.metrics.last_verdict.set(unix_seconds());
                let failed: Vec<String> = failed.iter().map(ToString::to_string).collect();
                tracing::warn!(epoch, failed = failed.join(","), "verdict: failed");
            }
            Event::VerdictWithdrawn { epoch } => tracing::info!(epoch, "verdict withdrawn"),
            // Each observer logs its own reports. Otherwise every member would log every report.
            Event::Suspected { observer, subject } if self.is_me(*observer) => {
                self.metrics.suspicions.inc();
                tracing::info!(%observer, %subject, "suspected");
            }
            Event::Cleared { observer, subject } if self.is_me(*observer) => {
                self.metrics.suspicions_cleared.inc();
                tracing::info!(%observer, %subject, "cleared");
            }
            Event::Suspected { .. } | Event::Cleared { .. } => tracing::debug!(?event, "mesh"),
            Event::Leaving { member } => tracing::info!(%member, "leaving"),
            Event::Evicted { .. } => {}
            Event::LocallyUnhealthy { on: true } => {
                tracing::warn!(
                    "late, dropping messages, or hearing nobody: the fault may be here, so nobody \
                     is accused"
                );
            }
            Event::LocallyUnhealthy { on: false } => tracing::info!("no longer in doubt of itself"),
            Event::MapConflict { epoch } => tracing::error!(
                epoch,
                "two different maps of one epoch: no further map is applied; restart the agent \
                 once the operator's record is sound"
            ),
            Event::CellChanged { from, to } => {
                tracing::info!(
                    from,
                    to,
                    "the cell was split or merged: this agent belongs to another one now"
                )
            }
            Event::LeasesChanged => tracing::trace!("leases changed"),
            // Only operators get these events.
            Event::Converged(_) | Event::VerdictAwaited { .. } => {}
            Event::OwnersJudged { by } => tracing::debug!(%by, "speaks about owners"),
            Event::NewerMapSeen { version } => tracing::debug!(?version, "newer map seen"),
            Event::JoinAddress { address } => {
                self.mesh_port.set_leader(*address);
                tracing::debug!(%address, "the operator answers joins there");
            }
            Event::Refused { cause } => tracing::debug!(cause, "message refused"),
        }
    }
}

async fn sleep_until(due: Option<tokio::time::Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

fn unix_seconds() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

#[cfg(test)]
mod tests;
