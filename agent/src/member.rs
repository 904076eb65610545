//! One membership: from the first map that lists this agent's key to the one that no longer does.

mod provisional_log;
mod telemetry;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotmesh_map::identity::{Epoch, MemberId, Uid};
use slotmesh_map::map::Map;
use slotmesh_map::signed::SignedMap;
use slotmesh_mesh::counters::Counters;
use slotmesh_mesh::lease::LeaseSettings;
use slotmesh_mesh::lease::owner::LeasePermit;
use slotmesh_mesh::limits;
use slotmesh_mesh::load::LoadReport;
use slotmesh_mesh::machine::{MachineEvent, MachineInput};
use slotmesh_mesh::member::{
    MemberConfig, MemberHealth, MemberLiveness, MemberMachine, StateSnapshotRateLimiter,
};
use slotmesh_mesh::owners::provisional::{KnownFailures, ProvisionalOwners, ServedMap};
use slotmesh_mesh::owners::{ProbeState, is_owner_dead};
use slotmesh_mesh::packet_loss::LocatedPacketLoss;
use slotmesh_transport::clock;
use slotmesh_transport::driver::{DriverConfig, MeshDriver};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Interval, MissedTickBehavior};
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::error::AgentError;
use crate::join::CompletedJoin;
use crate::link_metrics::LinkMeasurements;
use crate::mesh_port::MeshPort;
use crate::metrics::Metrics;
use crate::probe::Prober;
use crate::renewal::CertificateRenewer;
use crate::rotation::TrustAnchorWatcher;
use crate::shared::SharedHandle;
use crate::snapshot::{
    AgentSnapshot, DegradedLinkList, DepartureReasons, MapFreshness, VanishedOwners,
};
use telemetry::Telemetry;

/// Interval at which the member publishes its state and updates the metrics, even without events.
const STATE_REFRESH_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of one-second ticks between two updates of the slot loads that the operator polls.
const TICKS_PER_LOAD_REPORT: u32 = 5;

/// An event that ends the membership, or requires the agent to verify it with the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MembershipEvent {
    /// A map no longer lists this agent.
    Evicted { epoch: Epoch },
    /// The need for a check-in has changed. In a check-in, the agent asks the operator whether the
    /// map still lists it.
    CheckInNeedChanged { needed: bool },
    /// The task that runs the mesh protocol ended unexpectedly. This is a defect; the agent joins
    /// again to recover.
    DriverStopped,
}

/// This agent's participation in the mesh with one key. It runs the protocol, the prober and the
/// certificate renewal, and publishes snapshots of their state.
#[derive(Debug)]
pub(crate) struct Membership {
    driver: MeshDriver<MemberMachine>,
    events: mpsc::Receiver<MachineEvent>,
    telemetry: Telemetry,
    shared: SharedHandle,
    /// Why members that the map still lists are about to be removed: they are leaving, or have
    /// failed.
    departure_reasons: DepartureReasons,
    tick: Interval,
    /// The number of ticks since the slot loads in `last_load_report` were last updated.
    ticks_since_load_report: u32,
    /// The slot loads and Valkey server states that were last passed to the mesh, where the
    /// operator polls them.
    last_load_report: LoadReport,
    /// The number of consecutive ticks on which the member had no contact with any peer.
    ticks_without_peer_contact: u32,
    is_alone: bool,
    needs_operator_check_in: bool,
    mesh_port: Arc<MeshPort>,
    prober: Prober,
    provisional_owners: ProvisionalOwners,
    snapshot_pace: StateSnapshotRateLimiter,
    /// When the next snapshot must be published, either to show recent mesh events or to continue
    /// choosing provisional owners.
    snapshot_due: Option<slotmesh_mesh::time::Instant>,
    /// The nodes and zones between which the network loses packets, as of the last tick.
    lossy_places: Vec<LocatedPacketLoss>,
    /// Asks the renewal task for a new certificate ahead of schedule.
    renew_early: Arc<Notify>,
    /// The task that renews the certificate. It ends with the membership.
    _renewal: AbortOnDropHandle<()>,
}

/// A copy of the `MemberMachine`'s state, read in one call so that it is consistent.
struct MemberMachineSnapshot {
    taken_at: slotmesh_mesh::time::Instant,
    /// The number of members that some observer reports as silent.
    reported_silent_count: usize,
    signed_map: SignedMap,
    me: MemberId,
    evicted: bool,
    health: Vec<MemberHealth>,
    failure_findings: KnownFailures,
    degraded_links: DegradedLinkList,
    counters: Counters,
    connection_count: usize,
    unanswered_watched_member_count: usize,
    has_map_conflict: bool,
    time_since_peer_contact: Duration,
    is_alone: bool,
    may_be_in_minority_partition: bool,
    needs_check_in: bool,
    /// This member's leases, and those among them whose slots a newer map gives to other owners.
    held_and_revoked_permits: (Vec<LeasePermit>, Vec<LeasePermit>),
}

impl MemberMachineSnapshot {
    fn failed_owners(&self) -> BTreeSet<Uid> {
        let lost = self.signed_map.map().owners().filter(|(member, owner)| {
            let is_gone =
                member.failed || self.failure_findings.failed_members.contains(&member.id());
            let probe = self.failure_findings.probe_states.get(&owner.uid).copied();
            is_owner_dead(is_gone, probe) || probe == Some(ProbeState::Silent)
        });
        lost.map(|(_, owner)| owner.uid)
            .chain(self.failure_findings.vanished_owners.iter().copied())
            .collect()
    }

    fn owners_with_unanswered_probes(&self) -> BTreeSet<Uid> {
        self.failure_findings
            .probe_states
            .iter()
            .filter(|(_, state)| **state == ProbeState::Silent)
            .map(|(owner, _)| *owner)
            .collect()
    }
}

impl Membership {
    pub(crate) async fn start(
        config: &Config,
        joined: CompletedJoin,
        mesh_port: &Arc<MeshPort>,
        metrics: &Metrics,
    ) -> Result<Self, AgentError> {
        let keypair = joined.keypair.clone();
        let mesh_config = MemberConfig {
            cluster: config.cluster_uid,
            uid: config.pod_uid,
            keypair: joined.keypair,
            map_signing_keys: joined.trust_anchors.map_signing_keys.clone(),
            seed: getrandom::u64().unwrap_or_default(),
            interner: None,
        };
        let mesh = MemberMachine::new(mesh_config, joined.map, clock::now())?;
        let cluster = config.cluster_uid;
        let endpoint = mesh_port.endpoint.clone();
        let client = joined.client_config;
        let (driver, events) = MeshDriver::start(
            mesh,
            DriverConfig {
                endpoint,
                client,
                cluster,
            },
        );
        let renewal = CertificateRenewer {
            config: config.clone(),
            mesh_port: mesh_port.clone(),
            metrics: metrics.clone(),
            keypair,
            validity: joined.certificate_validity,
            dialer: driver.dial_config_handle(),
            renew_early: Arc::default(),
        };
        let shared = &mesh_port.shared;
        let mut member = Self {
            mesh_port: mesh_port.clone(),
            prober: Prober::start(config, driver.handle(), shared.clone()),
            provisional_owners: ProvisionalOwners::after_rejoin(shared.snapshot().map(|last| {
                ServedMap {
                    map: last.map.clone(),
                    revision: last.provisional_revision,
                }
            })),
            snapshot_pace: StateSnapshotRateLimiter::default(),
            snapshot_due: None,
            lossy_places: Vec::new(),
            renew_early: renewal.renew_early.clone(),
            _renewal: AbortOnDropHandle::new(tokio::spawn(renewal.run())),
            driver,
            events,
            telemetry: Telemetry::new(metrics.clone()),
            shared: shared.clone(),
            departure_reasons: DepartureReasons::default(),
            tick: tokio::time::interval(STATE_REFRESH_TICK_INTERVAL),
            ticks_since_load_report: 0,
            last_load_report: LoadReport::default(),
            ticks_without_peer_contact: 0,
            is_alone: false,
            needs_operator_check_in: false,
        };
        member
            .tick
            .set_missed_tick_behavior(MissedTickBehavior::Delay);
        member.publish_snapshot().await;
        Ok(member)
    }

    pub(crate) fn trust_anchor_watcher(&self, config: &Config) -> TrustAnchorWatcher {
        TrustAnchorWatcher {
            trust_dir: config.trust_dir.clone(),
            mesh_port: self.mesh_port.clone(),
            dialer: self.driver.dial_config_handle(),
            machine: self.driver.handle(),
            renew_certificate_early: self.renew_early.clone(),
        }
    }

    /// Keeps publishing snapshots of the `MemberMachine`'s state, and returns the next event that
    /// affects the membership itself. This is cancel safe: a caller may drop the future and call it
    /// again.
    pub(crate) async fn next_event(&mut self) -> MembershipEvent {
        loop {
            tokio::select! {
                event = self.events.recv() => {
                    let Some(event) = event else { return MembershipEvent::DriverStopped };
                    if let Some(change) = self.handle_events(event).await {
                        return change;
                    }
                }
                () = sleep_until(self.snapshot_due) => {
                    // The computation of provisional owners is spread over several snapshots. Yield
                    // between them, so that heartbeats are not delayed.
                    tokio::task::yield_now().await;
                    self.publish_snapshot().await;
                }
                () = sleep_until(self.shared.leases.next_lease_release_at()) => {
                    self.publish_snapshot().await;
                }
                () = self.shared.leases.wait_until_holder_releases_slots() => {
                    self.publish_snapshot().await;
                }
                _ = self.tick.tick() => {
                    self.read_link_measurements().await;
                    let Some(view) = self.publish_snapshot().await else { return MembershipEvent::DriverStopped };
                    if view.evicted {
                        // While very many events arrive, the queue may have been full and dropped
                        // `MachineEvent::Evicted`.
                        return MembershipEvent::Evicted { epoch: view.signed_map.map().epoch };
                    }
                    self.report_load(view.signed_map.map()).await;
                    if self.update_isolation_state(view.is_alone) {
                        // Publish again, so that clients see at once whether answers may be
                        // outdated.
                        self.publish_snapshot().await;
                    }
                    let needed = view.needs_check_in;
                    if std::mem::replace(&mut self.needs_operator_check_in, needed) != needed {
                        return MembershipEvent::CheckInNeedChanged { needed };
                    }
                }
            }
        }
    }

    /// Handles all queued events, then publishes or schedules one snapshot. A snapshot reads the
    /// machine's current state, so all earlier events must be handled first: they tell why members
    /// were removed from the map.
    async fn handle_events(&mut self, event: MachineEvent) -> Option<MembershipEvent> {
        let last = self.shared.snapshot();
        let mut next = Some(event);
        let now = clock::now();
        let mut evicted = None;
        while let Some(event) = next {
            self.telemetry.on_event(&event, last.as_deref());
            self.departure_reasons.record_event(&event);
            let due = self.snapshot_pace.next_snapshot_at(now, &event);
            self.snapshot_due = self.snapshot_due.into_iter().chain(due).min();
            match event {
                MachineEvent::Evicted { epoch } => {
                    evicted = Some(MembershipEvent::Evicted { epoch })
                }
                MachineEvent::BeatLate { uid } => self.prober.on_late_heartbeat(uid),
                MachineEvent::OwnersExist { owners } => self.prober.on_owner_existence(owners),
                MachineEvent::JoinAddress { address } => {
                    self.mesh_port.set_leader_join_address(address)
                }
                _ => {}
            }
            next = self.events.try_recv().ok();
        }
        if self.snapshot_due.is_some_and(|due| due <= now) {
            self.publish_snapshot().await;
        }
        evicted
    }

    /// Reads what the member has measured about the network, for the metrics and the next snapshot.
    async fn read_link_measurements(&mut self) {
        let handle = self.driver.handle();
        let read = handle.with_machine(|mesh: &mut MemberMachine| {
            let links = LinkMeasurements {
                map: mesh.signed_map().map().clone(),
                me: mesh.id().uid,
                heartbeat_counts: mesh.beat_counts().collect(),
                round_trips: Vec::new(),
            };
            let connections = Vec::from_iter(mesh.observer_connections());
            (links, connections, mesh.located_packet_loss(clock::now()))
        });
        // This fails only if the mesh driver has ended, which the next `publish_snapshot` detects.
        if let Ok((mut links, connections, lossy_places)) = read.await {
            let round_trip =
                |(uid, connection)| Some((uid, self.driver.round_trip_time(connection)?));
            links.round_trips = connections.into_iter().filter_map(round_trip).collect();
            self.telemetry.set_link_measurements(links);
            self.lossy_places = lossy_places;
        }
    }

    /// Updates the load report that the operator polls through the mesh. The report is updated with
    /// the load of slots every [`TICKS_PER_LOAD_REPORT`] ticks, and with the state of Valkey
    /// servers whenever that changes.
    async fn report_load(&mut self, map: &Map) {
        let mut report = self.last_load_report.clone();
        self.ticks_since_load_report += 1;
        let is_due = self.ticks_since_load_report >= TICKS_PER_LOAD_REPORT;
        if is_due {
            self.ticks_since_load_report = 0;
            report = self.shared.loads.build_report(Instant::now(), map);
        }
        report.problems = self.shared.valkey_servers.problems();
        report.servers = self.shared.valkey_servers.reports_for_operator();
        report.memory = self.shared.valkey_servers.memory_by_server();
        if is_due || report != self.last_load_report {
            self.last_load_report = report.clone();
            // This fails only if the mesh driver has ended, which the next `publish_snapshot`
            // detects.
            let _ = self
                .driver
                .handle()
                .send_input(MachineInput::SlotLoad(report))
                .await;
        }
    }

    /// Tracks on each tick whether the member has lost contact with all peers. Returns whether that
    /// has changed.
    fn update_isolation_state(&mut self, is_alone: bool) -> bool {
        self.ticks_without_peer_contact = if is_alone {
            self.ticks_without_peer_contact.saturating_add(1)
        } else {
            0
        };
        let alone = self.ticks_without_peer_contact >= limits::ISOLATED_CHECKS_UNTIL_STALE_LOOKUPS;
        match (std::mem::replace(&mut self.is_alone, alone), alone) {
            (false, true) => tracing::warn!(
                "no peer is heard any more: asking the operator whether this agent is still a member"
            ),
            (true, false) => {
                tracing::info!("peers are heard again: this agent keeps its membership")
            }
            _ => return false,
        }
        true
    }

    /// Records that the operator has answered a check-in, and still lists this member.
    pub(crate) async fn record_membership_confirmed(&mut self) {
        self.needs_operator_check_in = false;
        let note = |mesh: &mut MemberMachine| mesh.on_checked_in(clock::now());
        // This fails only if the mesh driver has ended, which the next `publish_snapshot` detects.
        let _ = self.driver.handle().with_machine(note).await;
    }

    /// Announces to the other members that this one leaves, and waits for a map that no longer
    /// lists it. The timeout counts from `begun`, which may lie in the past: if the operator is
    /// down, the time that the agent has already waited for a Valkey handover counts too.
    pub(crate) async fn leave(mut self, begun: Instant) {
        tracing::info!("leaving the mesh");
        if self
            .driver
            .handle()
            .send_input(MachineInput::Leave)
            .await
            .is_ok()
        {
            while tokio::time::timeout(
                STATE_REFRESH_TICK_INTERVAL,
                self.wait_until_removed_from_map(),
            )
            .await
            .is_err()
            {
                if begun.elapsed() > self.leave_timeout() {
                    tracing::warn!("no map without this agent came in time; leaving all the same");
                    break;
                }
            }
        }
        self.wait_until_leases_released().await;
        // The agent may answer lookups for some more seconds, but no longer receives new maps.
        self.mark_snapshot_stale();
        self.stop().await;
        tracing::info!("left");
    }

    /// How long a leaving member waits for a map without it. A voter waits longer, until it is
    /// replaced, unless no other member is alive.
    fn leave_timeout(&self) -> Duration {
        let voter_lease = |snapshot: &AgentSnapshot| {
            let leases = snapshot.map.leases.as_ref()?;
            let mut others = snapshot
                .health
                .iter()
                .filter(|member| member.id != snapshot.me);
            let is_needed = leases.voters.contains(&snapshot.me)
                && others.any(|member| member.liveness == MemberLiveness::Alive);
            is_needed.then(|| Duration::from_millis(leases.lease_ms.into()))
        };
        let lease = self
            .shared
            .snapshot()
            .and_then(|snapshot| voter_lease(&snapshot));
        limits::LEAVE_TIMEOUT
            + lease.map_or(Duration::ZERO, LeaseSettings::time_to_replace_all_voters)
    }

    /// Waits until the map no longer lists this member. Until then the member keeps publishing
    /// newer states, because the agent answers lookups until the end.
    async fn wait_until_removed_from_map(&mut self) {
        while let MembershipEvent::CheckInNeedChanged { .. } = self.next_event().await {}
    }

    /// Stops the mesh driver, which closes all connections to peers, and resets the membership's
    /// gauges.
    pub(crate) async fn stop(self) {
        self.telemetry.on_membership_ended();
        self.driver.stop().await;
    }

    /// Marks the published snapshot as stale, so that API responses tell clients that its map may
    /// be outdated.
    pub(crate) fn mark_snapshot_stale(&self) {
        self.telemetry.on_membership_ended();
        if let Some(last) = self.shared.snapshot() {
            let former = last.with_freshness(MapFreshness::FormerMember);
            self.shared.publish_snapshot(Arc::new(former));
        }
    }

    async fn publish_snapshot(&mut self) -> Option<MemberMachineSnapshot> {
        let handle = self.driver.handle();
        let view = handle
            .with_machine(|mesh: &mut MemberMachine| MemberMachineSnapshot {
                taken_at: clock::now(),
                reported_silent_count: mesh.suspected_member_count(),
                signed_map: mesh.signed_map().clone(),
                me: mesh.id(),
                evicted: mesh.is_evicted(),
                health: mesh.members(),
                failure_findings: mesh.known_failures(),
                degraded_links: DegradedLinkList::from_links(mesh.degraded_links()),
                counters: mesh.counters().clone(),
                connection_count: mesh.member_connection_count(),
                unanswered_watched_member_count: mesh.never_heard_subject_count(),
                has_map_conflict: mesh.has_map_conflict(),
                time_since_peer_contact: clock::now()
                    .saturating_since(mesh.last_heard_any_peer_at()),
                is_alone: mesh.is_isolated_from_peers(clock::now()),
                may_be_in_minority_partition: mesh.may_be_in_minority_partition(clock::now()),
                needs_check_in: mesh.needs_operator_check_in(clock::now()),
                held_and_revoked_permits: mesh.active_and_revoked_permits(clock::now()),
            })
            .await
            .ok()?;
        let shown = self.provisional_owners.update(
            clock::now(),
            view.signed_map.map(),
            &view.failure_findings,
        );
        self.telemetry.record_fencing_token_exhaustion(
            self.provisional_owners.take_skipped_owner_change_count(),
        );
        let snapshot = Arc::new(self.build_snapshot(&view, shown));
        self.prober.set_snapshot(&snapshot);
        let previous = self.shared.snapshot();
        self.shared.publish_snapshot(snapshot.clone());
        if let Some(previous) = previous {
            provisional_log::log_moves_to_provisional_owners(&previous, &snapshot);
        }
        self.shared
            .may_be_in_minority_partition
            .store(view.may_be_in_minority_partition, Ordering::Relaxed);
        self.snapshot_pace
            .record_snapshot(view.taken_at, clock::now(), view.reported_silent_count);
        self.snapshot_due = self.provisional_owners.next_update_at();
        self.report_provisional_tokens().await;
        self.pass_leases_to_holders(&view).await;
        self.departure_reasons
            .retain_members_in_map(view.signed_map.map());
        self.telemetry
            .update_metrics(&view, self.is_alone, &self.driver);
        Some(view)
    }

    async fn report_provisional_tokens(&mut self) {
        if let Some(reports) = self.provisional_owners.unsent_token_reports() {
            // This fails only if the mesh driver has ended, which the next `publish_snapshot`
            // detects.
            let _ = self
                .driver
                .handle()
                .send_input(MachineInput::ProvisionalTokenReports(reports))
                .await;
            self.provisional_owners.mark_token_reports_sent();
        }
    }

    /// Passes this member's leases on to local pods, and returns to the voters the revoked leases
    /// under which no pod acts any more.
    async fn pass_leases_to_holders(&self, view: &MemberMachineSnapshot) {
        let (permits, ending) = view.held_and_revoked_permits.clone();
        let free = self
            .shared
            .leases
            .set_leases_and_list_releasable(clock::now(), permits, ending);
        for LeasePermit { token, slots, .. } in free {
            let stopped = MachineInput::OwnersStoppedActing { token, slots };
            // This fails only if the mesh driver has ended, which the next `publish_snapshot`
            // detects.
            let _ = self.driver.handle().send_input(stopped).await;
        }
    }

    /// Waits until no process of this node acts under a lease that this member had.
    async fn wait_until_leases_released(&mut self) {
        while let Some(view) = self.publish_snapshot().await
            && let (_, ending) = &view.held_and_revoked_permits
            && let Some(last) = ending.iter().map(|permit| permit.expires_at).max()
        {
            let until = self.shared.leases.next_lease_release_at().unwrap_or(last);
            let wait = until.saturating_since(clock::now());
            let stopped =
                tokio::time::timeout(wait, self.shared.leases.wait_until_holder_releases_slots());
            // If no holder reports that it stopped, the leases expire.
            let _ = stopped.await;
        }
    }

    fn build_snapshot(&self, view: &MemberMachineSnapshot, shown: ServedMap) -> AgentSnapshot {
        let previous = self.shared.snapshot();
        let ServedMap { map, revision } = shown;
        let alone = self.is_alone && map.members.len() > 1;
        let freshness = match (view.evicted, view.has_map_conflict, alone) {
            (true, _, _) => MapFreshness::FormerMember,
            (false, true, _) => MapFreshness::Conflict,
            (false, false, true) => MapFreshness::Alone,
            (false, false, false) => MapFreshness::Member,
        };
        let now = Instant::now();
        let confirmed_at = match (freshness, &previous) {
            (MapFreshness::Member, _) | (_, None) => Some(now),
            (MapFreshness::Alone, _) => now.checked_sub(view.time_since_peer_contact),
            // A former member, or one with conflicting maps, cannot tell whether its map is
            // current, so the time of the last confirmation is kept.
            (_, Some(previous)) => Some(previous.map_confirmed_at),
        };
        let mut snapshot = AgentSnapshot {
            map,
            signed_map: view.signed_map.clone(),
            provisional_revision: revision,
            me: view.me,
            freshness,
            map_confirmed_at: confirmed_at.unwrap_or(now),
            health: view.health.clone(),
            degraded_links: view.degraded_links.clone(),
            lossy_places: self.lossy_places.clone(),
            failed_owners: view.failed_owners(),
            silent_owners: view.owners_with_unanswered_probes(),
            vanished_owners: VanishedOwners::from_previous_snapshot(
                previous.as_deref(),
                view.signed_map.map(),
                &view.failure_findings.vanished_owners,
            ),
            removed_members: VecDeque::new(),
        };
        if let Some(previous) = previous {
            snapshot.record_removed_members(&previous, &self.departure_reasons);
        }
        snapshot
    }
}

async fn sleep_until(due: Option<slotmesh_mesh::time::Instant>) {
    match due {
        Some(due) => tokio::time::sleep(due.saturating_since(clock::now())).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
