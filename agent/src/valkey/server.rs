//! Makes one Valkey server follow the map: polls it, lets its [`ServerReconciler`] decide, and
//! executes the permitted commands.

mod migration;
mod permitted;
mod verdict;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use redis::RedisResult;
use slotmesh_map::identity::Uid;
use slotmesh_map::map::{ServerId, ValkeyDataFolders};
use slotmesh_mesh::limits;
use slotmesh_mesh::server_reports::{ReportedKeyLoss, ServerProblem};
use slotmesh_mesh::time::Instant;
use slotmesh_transport::clock;
use slotmesh_valkey::{
    ClusterCommand, DesiredServerState, KeyLoss, OwnServerConditions, PollDecision, PollFailure,
    PollInProgress, PollStep, ReplicationLink, SERVER_UNRESPONSIVE_AFTER, ServerAnswer,
    ServerReconciler,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::attempts::RetryBackoff;
use super::commands::ServerReportedMigration;
use super::connection::{
    COMMAND_TIMEOUT, CONNECT_TIMEOUT, SignOfLife, ValkeyConnection, ValkeyConnector,
    problem_from_error,
};
use super::desired::desired_server_state;
use super::handover::MigrationProgress;
use super::stalls::AgentStallDetector;
use super::survey::OtherServerQuerier;
use super::witness::PrimaryWatcher;
use super::{load, problems};
use crate::metrics::Metrics;
use crate::shared::{SharedHandle, ValkeyServerState};
use crate::table::SlotOwnerTable;
use permitted::PermittedCommandOutcome;
use verdict::ReplacedServerFence;

/// The usual time between two polls of a server. `SHORT_POLL_INTERVAL` applies instead after a poll
/// that led to commands, or while something is urgent.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a replica is polled at short intervals after it has lost its primary. This is urgent
/// because a primary that restarts accepts writes after two seconds.
const FAST_POLLING_DURATION: Duration = Duration::from_secs(10);
/// A server that has not taken over its slots after this time is reported as a problem. Most moves
/// take less, and a running migration resets the time.
const MISSING_SLOTS_REPORT_DELAY: Duration = Duration::from_secs(30);
/// A replica whose sync has not begun after this time is reported.
const UNSTARTED_SYNC_REPORT_DELAY: Duration = Duration::from_secs(60);
/// A migration that waits for its target's replica to sync is reported as a problem after this
/// time. A sync takes 5 s to begin.
const UNSYNCED_TARGET_REPLICA_REPORT_DELAY: Duration = Duration::from_secs(15);
/// How long the agent keeps reporting a loss of keys to the operator. The report is repeated
/// because the operator's poll can fail, and the leader can change.
const KEY_LOSS_REPORT_DURATION: Duration = Duration::from_secs(600);
/// How long to wait for a sign of life after a poll has timed out. A server whose script began just
/// before that poll responds again only a little after [`SERVER_UNRESPONSIVE_AFTER`].
const SIGN_OF_LIFE_TIMEOUT: Duration = SERVER_UNRESPONSIVE_AFTER
    .saturating_sub(COMMAND_TIMEOUT)
    .saturating_add(Duration::from_millis(300));

/// The task that polls and configures one Valkey server, and the state that it keeps between polls.
pub(super) struct ServerTask {
    owner: Uid,
    address: SocketAddr,
    connector: Arc<ValkeyConnector>,
    shared: SharedHandle,
    metrics: Metrics,
    follower: ServerReconciler,
    peer_querier: OtherServerQuerier,
    primary_watcher: PrimaryWatcher,
    stalls: AgentStallDetector,
    /// The moves in progress from this server, by the node ID of their target.
    migrations_by_target: BTreeMap<String, MigrationProgress>,
    /// The backoff for failed changes of the server's role.
    role_change_backoff: RetryBackoff,
    lacks_slots_since: Option<Instant>,
    /// Since when the server has been a replica without a link to its primary, although that is up.
    replication_link_down_since: Option<Instant>,
    awaits_target_replica_since: Option<Instant>,
    recent_key_losses: Vec<ReportedKeyLoss>,
    replacement: ReplacedServerFence,
    /// The Unix time of [`Instant::ZERO`]. It is read once, so that a deadline does not jitter.
    unix_time_at_clock_zero: Duration,
    /// The task that polls the slot costs and memory usage. It runs only while the server is a
    /// primary.
    load_task: Option<AbortOnDropHandle<()>>,
    load_runtime: Handle,
    memory: load::SharedServerMemory,
    /// Whether the map lists this server's pod as one whose data outlives it. This includes servers
    /// that only save snapshots.
    has_listed_disk: bool,
    /// The outcome of the last poll, if the server answered it.
    last_state: Option<ValkeyServerState>,
}

/// The state that one poll reads from the server itself, as opposed to the rest of its shard.
struct LocalServerPollResult {
    topology_and_info: ServerAnswer,
    activity: OwnServerConditions,
    migrations: Vec<ServerReportedMigration>,
}

impl ServerTask {
    pub(super) fn new(
        owner: Uid,
        address: SocketAddr,
        access: Arc<ValkeyConnector>,
        shared: SharedHandle,
        metrics: Metrics,
        load_runtime: Handle,
    ) -> Self {
        let unix_time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self {
            owner,
            address,
            connector: access,
            shared,
            metrics,
            follower: ServerReconciler::default(),
            peer_querier: OtherServerQuerier::default(),
            primary_watcher: PrimaryWatcher::default(),
            stalls: AgentStallDetector::new(),
            migrations_by_target: BTreeMap::new(),
            role_change_backoff: RetryBackoff::default(),
            lacks_slots_since: None,
            replication_link_down_since: None,
            awaits_target_replica_since: None,
            recent_key_losses: Vec::new(),
            replacement: ReplacedServerFence::default(),
            unix_time_at_clock_zero: unix_time
                .saturating_sub(clock::now().saturating_since(Instant::ZERO)),
            load_task: None,
            load_runtime,
            memory: Arc::default(),
            has_listed_disk: false,
            last_state: None,
        }
    }

    /// Polls and configures the server until the task is dropped.
    pub(super) async fn run(mut self) {
        let mut tables = self.shared.subscribe_to_table();
        let mut connection = None;
        let _ticks = AbortOnDropHandle::new(tokio::spawn(self.stalls.clone().run()));
        loop {
            let table = tables.borrow_and_update().clone();
            let desired = desired_server_state(&table, self.owner, self.address);
            let pod = desired.listed_servers.get(&self.address);
            self.has_listed_disk = pod.is_some_and(|pod| desired.disks.contains_key(&pod.name));
            let witness = self.primary_watcher.clone().watch(self.connector.clone());
            let polled = tokio::select! {
                // The cloned receiver tells the poll when a newer table has made `desired`
                // outdated.
                polled = self.poll(&mut connection, &desired, tables.clone()) => polled,
                never = witness => match never {},
            };
            self.primary_watcher
                .pass_info_replies_to(&mut self.follower);
            let Some((state, pause)) = polled else {
                continue;
            };
            self.shared.valkey_servers.set(self.owner, state);
            self.metrics.set_valkey_gauges(
                self.shared
                    .valkey_servers
                    .count_missing_slots_and_problems(),
            );
            // `self` owns the sender, so this ends only with a new table or the timeout.
            let next = tokio::time::timeout(pause, tables.changed());
            tokio::pin!(next);
            if let Some(open) = &mut connection {
                tokio::select! {
                    _ = &mut next => continue,
                    () = open.wait_until_closed() => {}
                }
                // The server has closed the connection, so it has probably crashed. Probe it at
                // once.
                connection = None;
                self.shared.probe_requests.add([self.owner]);
            }
            let _ = next.await;
        }
    }

    /// Polls and configures the server once. Returns its state and the pause until the next poll,
    /// or `None` if a newer table arrived before anything was decided.
    async fn poll(
        &mut self,
        connection: &mut Option<ValkeyConnection>,
        desired: &DesiredServerState,
        mut newer: watch::Receiver<Arc<SlotOwnerTable>>,
    ) -> Option<(ValkeyServerState, Duration)> {
        let begun = clock::now();
        let (mut server, answer) = match self
            .connect_and_read_state(connection.take(), desired)
            .await
        {
            Ok(read) => read,
            Err(problem) => {
                let has_timed_out = clock::now() >= begun + CONNECT_TIMEOUT;
                let (problem, failure) = self.classify_failure(problem, has_timed_out).await;
                let is_slow = failure == PollFailure::Blocked && problem != ServerProblem::Busy;
                let mut state = self.server_state_after_failed_poll(desired, problem, failure);
                // If the server was only slow and answers again, keep the state from its last
                // successful poll instead of reporting a problem.
                if let Some(last) = self.last_state.take().filter(|_| is_slow) {
                    state = ValkeyServerState {
                        findings: state.findings,
                        ..last
                    };
                }
                return Some((
                    state,
                    if is_slow {
                        SHORT_POLL_INTERVAL
                    } else {
                        POLL_INTERVAL
                    },
                ));
            }
        };
        let polled = self
            .reconcile_server(&mut server, desired, answer, &mut newer)
            .await;
        *connection = Some(server);
        polled
    }

    /// Classifies a failed poll: whether the server refuses, is blocked, or is silent.
    async fn classify_failure(
        &self,
        problem: ServerProblem,
        has_timed_out: bool,
    ) -> (ServerProblem, PollFailure) {
        if problem == ServerProblem::Busy {
            return (problem, PollFailure::Blocked);
        }
        if !has_timed_out {
            return (problem, PollFailure::Refused);
        }
        match self
            .connector
            .probe_sign_of_life(self.address, SIGN_OF_LIFE_TIMEOUT)
            .await
        {
            Some(SignOfLife::IsPaused) => (ServerProblem::Busy, PollFailure::Blocked),
            Some(SignOfLife::Answers) => (problem, PollFailure::Blocked),
            None => (problem, PollFailure::Silent),
        }
    }

    async fn reconcile_server(
        &mut self,
        server: &mut ValkeyConnection,
        desired: &DesiredServerState,
        answer: LocalServerPollResult,
        newer: &mut watch::Receiver<Arc<SlotOwnerTable>>,
    ) -> Option<(ValkeyServerState, Duration)> {
        let LocalServerPollResult {
            topology_and_info: report,
            activity,
            migrations,
        } = answer;
        self.primary_watcher.update_primary(&report);
        let mut poll = match self
            .follower
            .begin_poll(clock::now(), desired, report, activity)
        {
            Ok(poll) => poll,
            Err(problem) => {
                return Some((
                    self.server_state_after_failed_poll(desired, problem, PollFailure::Refused),
                    POLL_INTERVAL,
                ));
            }
        };
        let decision = tokio::select! {
            biased;
            decision = self.query_other_servers_and_decide(desired, &mut poll) => decision,
            // Abandon the poll when a new table arrives, which may show that a server that does not
            // answer is dead.
            _ = newer.changed() => return None,
        };
        self.record_key_loss(decision.key_loss);
        let own = &poll.survey.own_answer;
        let told = self
            .replacement
            .apply_to_server(server, desired, own, &decision)
            .await;
        let done = self
            .execute_permitted_commands(server, &poll, &decision, &migrations, newer)
            .await
            .and(told.map_err(|error| problem_from_error(&error)));
        if !own.own_node().is_primary || own.info.is_loading {
            self.load_task = None;
            *self.memory.lock() = None;
        } else if self.load_task.is_none() {
            let task = load::poll_load(
                self.connector.clone(),
                self.address,
                self.shared.clone(),
                self.memory.clone(),
            );
            self.load_task = Some(AbortOnDropHandle::new(self.load_runtime.spawn(task)));
        }

        let missing = desired.slots.difference(&own.own_node().slots).len();
        // Report no free memory while slots are still due to move to this server, because the last
        // measurement does not include their keys.
        let memory = {
            let mut last = self.memory.lock();
            if let Some(memory) = last.as_mut().filter(|_| missing > 0) {
                memory.free = 0;
            }
            last.clone()
        };
        let problem =
            self.most_serious_problem(desired, own, &decision, activity.is_migrating, missing);
        let is_alert = matches!(own.info.link, ReplicationLink::Lost(down_for) if down_for < FAST_POLLING_DURATION);
        let had_commands = done.is_ok() && !decision.permits.is_empty();
        let is_busy = had_commands || decision.should_poll_again_soon || is_alert;
        let state = ValkeyServerState {
            id: ServerId::from_node_id(&own.own_node().id),
            slots: own.own_node().slots.clone(),
            missing_slot_count: missing,
            problem: done.err().or(problem).filter(|_| !desired.is_map_stale),
            findings: decision.findings,
            key_losses: self.recent_key_losses.clone(),
            memory,
        };
        self.last_state = Some(state.clone());
        Some((
            state,
            if is_busy {
                SHORT_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            },
        ))
    }

    /// Reads the server's state over the open connection, or over a new one if there is none.
    async fn connect_and_read_state(
        &mut self,
        open: Option<ValkeyConnection>,
        desired: &DesiredServerState,
    ) -> Result<(ValkeyConnection, LocalServerPollResult), ServerProblem> {
        let was_open = open.is_some();
        let mut server = match open {
            Some(server) => server,
            None => self.connector.connect(self.address).await?,
        };
        match self.query_local_server(&mut server, desired).await {
            Ok(Some(answer)) => Ok((server, answer)),
            Ok(None) => Err(ServerProblem::NotInClusterMode),
            Err(error) => {
                if was_open {
                    self.shared.probe_requests.add([self.owner]);
                }
                Err(problem_from_error(&error))
            }
        }
    }

    /// Sends the queries of one poll. Returns `None` if the server is not part of a cluster.
    async fn query_local_server(
        &self,
        server: &mut ValkeyConnection,
        desired: &DesiredServerState,
    ) -> RedisResult<Option<LocalServerPollResult>> {
        let asked_at = tokio::time::Instant::now();
        let Some(mut report) = server.read_topology_and_info(self.address).await? else {
            return Ok(None);
        };
        let differs = desired.slots != report.own_node().slots;
        let info = report.info;
        let mut migrations = Vec::new();
        if differs && info.supports_migration && !info.is_loading {
            migrations = server.migrations().await?;
            // Read the topology again. Otherwise the slots of a migration that ended after the
            // first read would look as if they still had to move.
            report = server
                .read_topology_and_info(self.address)
                .await?
                .unwrap_or(report);
        }
        self.replacement
            .hide_agent_issued_write_pause(&mut report.info, asked_at);
        // `INFO commandstats` shows whether the server has received slots since it started. Trust
        // it only shortly after the start, because somebody may have reset it later.
        let may_have_restarted_empty = info.has_started_empty
            && info.uptime < KEY_LOSS_REPORT_DURATION
            && !report.own_node().slots.is_empty();
        let is_on_claim = desired
            .folders
            .as_ref()
            .is_some_and(ValkeyDataFolders::are_on_volume_claims);
        let activity = OwnServerConditions {
            is_cut_off: self
                .shared
                .may_be_in_minority_partition
                .load(Ordering::Relaxed),
            may_save_snapshots: is_on_claim && server.might_have_snapshots_enabled().await?,
            has_restarted_empty: may_have_restarted_empty
                && !server.may_have_received_slots_since_start().await?,
            is_migrating: migrations.iter().any(|migration| migration.is_running),
            is_writable: !differs
                || info.supports_migration
                || server.is_cluster_state_ok().await?,
            may_change_role: self.role_change_backoff.is_due(clock::now()),
        };
        Ok(Some(LocalServerPollResult {
            topology_and_info: report,
            activity,
            migrations,
        }))
    }

    /// Queries the other servers whose state the `ServerReconciler` needs, until it reaches a
    /// decision.
    async fn query_other_servers_and_decide(
        &mut self,
        desired: &DesiredServerState,
        poll: &mut PollInProgress,
    ) -> PollDecision {
        self.peer_querier.begin_poll();
        loop {
            self.primary_watcher
                .pass_info_replies_to(&mut self.follower);
            if let Some(ended_at) = self.stalls.last_stall_ended_at() {
                self.follower.record_agent_stall(ended_at);
            }
            match self.follower.advance_poll(clock::now(), desired, poll) {
                PollStep::Done(decision) => return decision,
                PollStep::QueryServers(addresses) => {
                    let replies = self
                        .peer_querier
                        .query_servers(&self.connector, desired, &addresses)
                        .await;
                    poll.survey.add_replies(addresses, replies);
                }
            }
        }
    }

    /// Sends the commands that the decision permits, in their order. Stops at a problem that the
    /// next poll cannot fix.
    async fn execute_permitted_commands(
        &mut self,
        server: &mut ValkeyConnection,
        poll: &PollInProgress,
        decision: &PollDecision,
        migrations: &[ServerReportedMigration],
        newer: &watch::Receiver<Arc<SlotOwnerTable>>,
    ) -> Result<(), ServerProblem> {
        let due = decision
            .permits
            .iter()
            .map(|permit| permit.command())
            .chain(decision.waiting_commands.iter().map(|(command, _)| command));
        self.migrations_by_target.retain(|target, _| {
            let mut due = due.clone();
            due.any(|command| matches!(command, ClusterCommand::Migrate(moved) if moved.target == *target))
        });
        if !decision.needs_role_change {
            self.role_change_backoff.reset();
        }
        for (number, permit) in decision.permits.iter().enumerate() {
            // Stop if a newer table has arrived. It may give this server the slots of a dead one,
            // which is more urgent.
            if number > 0 && newer.has_changed().unwrap_or(false) {
                break;
            }
            let error = match self
                .execute_permitted_command(server, poll, permit, migrations)
                .await
            {
                Ok(PermittedCommandOutcome::Done) => {
                    self.record_key_loss(poll.loss_caused_by(permit));
                    continue;
                }
                Ok(PermittedCommandOutcome::Postponed) => continue,
                Err(error) => error,
            };
            let address = self.address;
            let command = permit.command();
            match (problem_from_error(&error), command) {
                (
                    ServerProblem::Unreachable | ServerProblem::Busy,
                    ClusterCommand::Attach { .. }
                    | ClusterCommand::Detach
                    | ClusterCommand::SwitchOver { .. },
                ) => {
                    tracing::warn!(server = %address, ?command, %error, "the role was not changed");
                    self.role_change_backoff
                        .record_failure(clock::now(), error.to_string());
                }
                // The topology has changed since the poll. The next poll shows how.
                (ServerProblem::Unreachable | ServerProblem::Busy, _) => {
                    tracing::debug!(server = %address, ?command, %error, "command refused");
                }
                (problem, _) => return Err(problem),
            }
        }
        Ok(())
    }

    fn instant_to_unix_seconds(&self, at: Instant) -> u64 {
        (self.unix_time_at_clock_zero + at.saturating_since(Instant::ZERO)).as_secs()
    }

    /// Logs a loss of keys and adds it to the reported ones, and forgets those that are too old.
    fn record_key_loss(&mut self, loss: Option<KeyLoss>) {
        let now = self.instant_to_unix_seconds(clock::now());
        if let Some(KeyLoss {
            slot_count: slots,
            cause,
            has_outdated_copy_taken_over: took_old_copy,
        }) = loss
        {
            tracing::warn!(server = %self.address, slots, ?cause, took_old_copy, "keys are lost");
            self.recent_key_losses.push(ReportedKeyLoss {
                at_unix_seconds: now,
                slots,
                cause,
                took_old_copy,
            });
        }
        let is_recent = |loss: &ReportedKeyLoss| {
            now < loss.at_unix_seconds + KEY_LOSS_REPORT_DURATION.as_secs()
        };
        self.recent_key_losses.retain(is_recent);
        let surplus = self
            .recent_key_losses
            .len()
            .saturating_sub(limits::REPORTED_KEY_LOSSES_MAX);
        self.recent_key_losses.drain(..surplus);
    }

    /// Returns the most serious problem that keeps the server from following the map.
    fn most_serious_problem(
        &mut self,
        desired: &DesiredServerState,
        own: &ServerAnswer,
        decision: &PollDecision,
        is_migrating: bool,
        missing: u16,
    ) -> Option<ServerProblem> {
        let now = clock::now();
        let info = &own.info;
        let lasts = |since: &mut Option<Instant>, applies: bool, time| {
            *since = applies.then(|| since.unwrap_or(now));
            since.is_some_and(|since| now >= since + time)
        };
        // Missing slots are no problem while a migration runs, or while the server syncs as a
        // replica before it takes over from its primary.
        let lacks = missing > 0 && !is_migrating && !info.is_syncing && !desired.is_map_stale;
        let is_late = lasts(
            &mut self.lacks_slots_since,
            lacks,
            MISSING_SLOTS_REPORT_DELAY,
        );
        let is_linked = info.link == ReplicationLink::Up || info.is_syncing || info.is_loading;
        let is_unlinked = own.topology.primary().is_some_and(|primary| primary.is_up) && !is_linked;
        let never_syncs = lasts(
            &mut self.replication_link_down_since,
            is_unlinked,
            UNSTARTED_SYNC_REPORT_DELAY,
        );

        let replica = problems::unsynced_target_replica_problem(desired, decision);
        let lacks_replica = lasts(
            &mut self.awaits_target_replica_since,
            replica.is_some(),
            UNSYNCED_TARGET_REPLICA_REPORT_DELAY,
        );

        let waits = problems::most_serious_blocking_problem(desired, decision, missing, |at| {
            self.instant_to_unix_seconds(at)
        })
        .or(replica.filter(|_| lacks_replica));
        let mut handovers = self.migrations_by_target.values();
        if waits.is_some() {
            waits
        } else if info.is_loading && !own.own_node().slots.is_empty() {
            Some(ServerProblem::Loading)
        } else if let Some(failure) =
            handovers.find_map(|handover| handover.backoff.last_error.as_ref())
        {
            Some(ServerProblem::MoveFailed(failure.into()))
        } else if let Some(failure) = &self.role_change_backoff.last_error {
            Some(ServerProblem::ReplicationFailed(failure.into()))
        } else if never_syncs {
            let cause = "its sync has not begun for a minute; its primary may refuse primaryuser, \
                         primaryauth, that user's commands, or TLS";
            Some(ServerProblem::ReplicationFailed(cause.into()))
        } else if desired.is_or_has_replica() && own.own_node().may_fail_over {
            Some(ServerProblem::FailsOverItself)
        } else {
            is_late.then_some(ServerProblem::Differs)
        }
    }

    fn server_state_after_failed_poll(
        &mut self,
        desired: &DesiredServerState,
        problem: ServerProblem,
        failure: PollFailure,
    ) -> ValkeyServerState {
        // A dead server is reported by the probes, not as a problem here.
        let is_alive = desired.lists_healthy_server_at(Some(self.address));
        ValkeyServerState {
            missing_slot_count: desired.slots.len(),
            problem: is_alive.then_some(problem),
            findings: self
                .follower
                .record_failed_poll(clock::now(), desired, failure),
            ..ValkeyServerState::default()
        }
    }
}
