//! Reconciles one Valkey server with the map. The agent does this in *polls*: rounds in which it
//! queries servers, and decides which commands to send.
//!
//! ```text
//!   its own answer ─▶ begin ─▶ advance ─▶ Ask: the caller adds these servers' answers ─┐
//!                                 │ ▲──────────────────────────────────────────────────┘
//!                                 └─▶ Done: permits to carry out, findings to report
//! ```
//!
//! A poll first queries the server's own shard, and checks the server's role. It considers slots
//! and peers only if the role needs no command, so that no other server can delay a failover.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use slotmesh_map::slot::SlotSet;
use slotmesh_mesh::server_reports::{KeyLossCause, ServerProblem};
use slotmesh_mesh::time::Instant;

use crate::absences::ServerAbsenceTimers;
use crate::command::ClusterCommand;
use crate::demotion::FormerPrimaryDivergence;
use crate::desired::DesiredServerState;
use crate::findings::OwnServerFindings;
use crate::gate::{CommandGate, CommandPermit, KeySafetyReason, WaitReason};
use crate::info::ServerInfo;
use crate::lag::PrimaryOffsetHistories;
use crate::life::{OwnServerLiveness, PollFailure};
use crate::missed_moves::MovesMissedByAbsentServers;
use crate::replaced::{self, ReplacedServerCause};
use crate::restarts::RestartKeyLossDetector;
use crate::stall::LastAgentStall;
use crate::steps::{ClusterCommandPlanner, OwnServerConditions};
use crate::survey::{ServerAnswer, ServerSurvey};
use crate::sync::{IN_SYNC_LAG_MAX, ReplicaSyncTracker};
use crate::topology::ClusterNode;
use crate::twins::DuplicateServerTracker;
use crate::{failover, roles};

/// Decides which commands give one server the slots and the role that the map assigns to it, and
/// holds the state that the agent keeps between its polls of that server.
#[derive(Clone, Debug, Default)]
pub struct ServerReconciler {
    step_planner: ClusterCommandPlanner,
    replica_sync: ReplicaSyncTracker,
    offset_histories: PrimaryOffsetHistories,
    agent_stall: LastAgentStall,
    absences: ServerAbsenceTimers,
    missed_moves: MovesMissedByAbsentServers,
    last_answered_at: Option<Instant>,
    signs_of_life: OwnServerLiveness,
    demotion: FormerPrimaryDivergence,
    duplicate_servers: DuplicateServerTracker,
    /// The slots that `CommandGate` permitted the server to claim in the previous poll. A claim is
    /// sent only if two consecutive polls permit it.
    last_claimable_slots: SlotSet,
    restarts: RestartKeyLossDetector,
}

/// The state of an unfinished poll, a round in which the agent queries servers and decides which
/// commands to send.
#[derive(Debug)]
pub struct PollInProgress {
    pub survey: ServerSurvey,
    proposed_commands: Vec<ClusterCommand>,
    activity: OwnServerConditions,
    has_compared_offsets: bool,
}

/// What the agent has to do next in a poll.
#[derive(Debug)]
pub enum PollStep {
    /// The agent must query these servers, add their replies to the survey, and call `advance_poll`
    /// again.
    QueryServers(BTreeSet<SocketAddr>),
    Done(PollDecision),
}

/// The commands that the agent should send after it has queried the servers, and the facts that it
/// should report.
#[derive(Debug, Default)]
pub struct PollDecision {
    /// The commands to carry out, the most urgent first.
    pub permits: Vec<CommandPermit>,
    /// The commands that are due but not yet permitted, each with the reason.
    pub waiting_commands: Vec<(ClusterCommand, WaitReason)>,
    /// The server does not yet have the role that the map assigns to it.
    pub needs_role_change: bool,
    /// The next poll is likely to have commands, so it should come soon.
    pub should_poll_again_soon: bool,
    /// The keys that were lost in a restart of the server, or in a takeover by a lagging replica.
    pub key_loss: Option<KeyLoss>,
    /// The reason why the server must not accept writes, if there is one.
    pub replacement: Option<ReplacedServerCause>,
    /// The primaries that the map lists, and to which the server has a working cluster bus link.
    /// The agent publishes these addresses, and the server's startup probe may create the
    /// replication user only there.
    pub listed_primary_ips: Vec<IpAddr>,
    /// The address of a second process that runs with the node ID of a listed server.
    pub duplicate_server_address: Option<SocketAddr>,
    pub findings: OwnServerFindings,
}

/// A loss of keys, which the agent reports to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLoss {
    /// The number of affected slots, or 0 if only a replica's copy was lost, because it synced from
    /// a server outside its shard.
    pub slot_count: u16,
    pub cause: KeyLossCause,
    /// Whether a server with an outdated copy of the keys now serves the slots. Otherwise the slots
    /// have started empty.
    pub has_outdated_copy_taken_over: bool,
}

impl PollInProgress {
    /// The keys that are lost by executing `permit`, if any.
    #[must_use]
    pub fn loss_caused_by(&self, permit: &CommandPermit) -> Option<KeyLoss> {
        let cause = match permit.key_safety_reason() {
            KeySafetyReason::GivenUp(cause) => cause,
            KeySafetyReason::ForeignCopy => {
                return Some(KeyLoss {
                    slot_count: 0,
                    cause: KeyLossCause::NoCopy,
                    has_outdated_copy_taken_over: false,
                });
            }
            _ => return None,
        };
        let (slots, took_old_copy) = match permit.command() {
            ClusterCommand::Claim(claim) => (&claim.slots, false),
            ClusterCommand::TakeOver { replica, .. } => {
                let replica = self.survey.answer_at(Some(*replica))?;
                (&replica.topology.primary()?.slots, true)
            }
            ClusterCommand::BumpEpoch(server) => (
                &self.survey.answer_at(Some(*server))?.own_node().slots,
                true,
            ),
            _ => return None,
        };
        Some(KeyLoss {
            slot_count: slots.len(),
            cause,
            has_outdated_copy_taken_over: took_old_copy,
        })
    }
}

impl ServerReconciler {
    /// Records that the server has not answered a poll, and returns the findings to report.
    pub fn record_failed_poll(
        &mut self,
        now: Instant,
        desired: &DesiredServerState,
        failure: PollFailure,
    ) -> OwnServerFindings {
        self.signs_of_life.record_failed_poll(now, desired, failure);
        self.demotion.record_failed_poll();
        self.absences.pause_timers(self.last_answered_at);
        if self.signs_of_life.is_unresponsive() {
            self.replica_sync.record_own_server_unresponsive();
        }
        OwnServerFindings {
            is_frozen: self.signs_of_life.is_unresponsive(),
            is_blocked_by_client: self.signs_of_life.was_recently_blocked_by_client(now),
            ..OwnServerFindings::default()
        }
    }

    /// Records the `INFO` that the shard's primary returned at the time `at`. A stalled replica
    /// also stalls its polls, so the agent queries the primary separately in the meantime.
    pub fn record_primary_info(&mut self, at: Instant, address: SocketAddr, info: &ServerInfo) {
        self.offset_histories.record_primary_info(at, address, info);
    }

    /// Records that the agent itself was not running for a while, until `ended_at`.
    pub fn record_agent_stall(&mut self, ended_at: Instant) {
        self.agent_stall.ended_at = Some(ended_at);
    }

    /// Begins a poll with the `INFO` and `CLUSTER NODES` responses of the agent's own server.
    ///
    /// # Errors
    /// Returns the problem to report if the agent must not reconfigure the server.
    pub fn begin_poll(
        &mut self,
        now: Instant,
        desired: &DesiredServerState,
        own: ServerAnswer,
        activity: OwnServerConditions,
    ) -> Result<PollInProgress, ServerProblem> {
        let before = self.last_answered_at.replace(now);
        if before.is_some_and(|at| now >= at + IN_SYNC_LAG_MAX) {
            // The server has not answered for a while, so restart the timers of absent servers.
            // Their hold time runs only while this server could take their slots.
            self.absences = ServerAbsenceTimers::default();
        }
        self.absences.resume_timers(now);
        self.signs_of_life
            .record_sign_of_life(now, own.info.is_paused_by_client());
        self.demotion.record_answer(desired, &own);
        self.missed_moves.update(desired, &own.topology);
        let mut steps = Vec::new();
        if !desired.is_map_stale {
            steps = self
                .step_planner
                .propose_commands(now, desired, &own, activity)?;
            if !own.info.supports_migration && desired.is_or_has_replica() {
                return Err(ServerProblem::TooOldForReplicas);
            }
            if !own.info.supports_migration && !own.own_node().is_primary {
                return Err(ServerProblem::Replica);
            }
        }
        Ok(PollInProgress {
            survey: ServerSurvey::new(own),
            proposed_commands: steps,
            activity,
            has_compared_offsets: false,
        })
    }

    /// Advances a poll by one step. Returns either the servers that must still be queried, or the
    /// decision.
    pub fn advance_poll(
        &mut self,
        now: Instant,
        desired: &DesiredServerState,
        poll: &mut PollInProgress,
    ) -> PollStep {
        poll.survey.remove_duplicate_servers(desired);
        let survey = &poll.survey;
        let shard =
            ReplicaSyncTracker::shard_addresses_to_query(desired, &survey.own_answer.topology);
        let unasked = survey
            .addresses_not_yet_queried(shard.into_iter().chain(survey.own_answer.sync_source()));
        if !unasked.is_empty() {
            return PollStep::QueryServers(unasked);
        }
        if !std::mem::replace(&mut poll.has_compared_offsets, true) {
            self.replica_sync
                .update(now, desired, survey, self.demotion);
            if let Some(primary) = survey.shard_primary() {
                self.record_primary_info(now, primary.address, &primary.info);
            }
        }
        for address in &survey.refused_addresses {
            self.offset_histories
                .record_refused_connection(*address, self.agent_stall);
        }
        let gate = CommandGate {
            now,
            desired,
            hold_time: desired.hold_time(),
            may_save_snapshots: poll.activity.may_save_snapshots,
            survey,
            replica_sync: &self.replica_sync,
            offset_histories: &self.offset_histories,
            agent_stall: self.agent_stall,
            absences: &self.absences,
            missed_moves: &self.missed_moves,
            ever_listed_ids: self.step_planner.node_ids_ever_listed_in_map(),
        };
        let mut decision = PollDecision::default();
        if !desired.is_map_stale
            && let Err(unasked) = self.submit_due_commands_to_gate(&gate, poll, &mut decision)
        {
            return PollStep::QueryServers(unasked);
        }
        let is_cache = gate.servers_count_as_cache();
        if !is_cache && !desired.is_map_stale && !survey.own_answer.own_node().slots.is_empty() {
            let heard = survey.own_answer.topology.linked_addresses();
            let peers = desired.healthy_peer_slots.keys().copied();
            let unasked =
                survey.addresses_not_yet_queried(peers.filter(|address| !heard.contains(address)));
            // A server that is slow to answer must not delay a takeover.
            if !unasked.is_empty() && !decision.has_takeover_permit() {
                return PollStep::QueryServers(unasked);
            }
            decision.replacement = replaced::detect_own_server_replaced(desired, survey);
        }
        if poll.activity.is_cut_off {
            decision.replacement = decision
                .replacement
                .or_else(|| replaced::detect_possible_unseen_takeover(desired, survey));
        }
        // Query the sources of awaited migrations, or suspected duplicate servers. No command needs
        // their responses, so skip these queries if they would delay a permitted command.
        let sources = self
            .step_planner
            .awaited_migration_sources(&survey.own_answer.topology);
        if decision.permits.is_empty() && !desired.is_map_stale {
            let unasked = if is_cache {
                survey.addresses_not_yet_queried(sources.iter().copied())
            } else {
                survey.addresses_not_yet_queried(
                    self.duplicate_servers
                        .servers_to_query(desired, &survey.own_answer),
                )
            };
            if !unasked.is_empty() {
                return PollStep::QueryServers(unasked);
            }
        }
        if is_cache {
            let mut concerned = sources.iter().chain([&desired.address]);
            if concerned.any(|server| survey.blocking_client_action_at(*server).is_some()) {
                self.step_planner.restart_wait_for_incoming_slots();
            }
        } else {
            self.defer_newly_permitted_claims(&mut decision);
            decision.listed_primary_ips = linked_primary_ips_in_map(desired, &survey.own_answer);
        }
        decision.duplicate_server_address =
            self.duplicate_servers.update(now, survey.duplicate_server);
        self.absences.update(now, desired, survey);
        let gives_up = |permit: &CommandPermit| {
            matches!(permit.key_safety_reason(), KeySafetyReason::GivenUp(_))
        };
        if decision.replacement.is_some() || decision.permits.iter().any(gives_up) {
            self.restarts.reset_to_no_keys(now, &survey.own_answer);
        }
        if decision.permits.iter().any(gives_up) {
            // The agent reports this loss when it executes the permit. Forget the observed offsets,
            // so that `take_loss_from_lagging_takeover` does not report it again.
            self.offset_histories = PrimaryOffsetHistories::default();
        }
        let has_restarted_empty = poll.activity.has_restarted_empty;
        let loss = self.restarts.detect_loss(now, survey, has_restarted_empty);
        decision.key_loss = loss
            .filter(|_| !is_cache)
            .or_else(|| self.take_loss_from_lagging_takeover(survey));
        decision.findings =
            OwnServerFindings::from_answer(desired, &survey.own_answer, &self.replica_sync);
        decision.findings.may_save_snapshots = poll.activity.may_save_snapshots;
        decision.findings.is_blocked_by_client =
            self.signs_of_life.was_recently_blocked_by_client(now);
        PollStep::Done(decision)
    }

    /// The loss to report if the shard's primary lacked writes when it took over. Both the new and
    /// the former primary's agents report it, because only the latter has seen the writes that were
    /// made behind a partition.
    fn take_loss_from_lagging_takeover(&mut self, survey: &ServerSurvey) -> Option<KeyLoss> {
        let primary = survey
            .shard_primary()
            .filter(|primary| !primary.own_node().slots.is_empty())?;
        let former = self
            .offset_histories
            .take_former_primary_if_writes_lost(primary.address, &primary.info)?;
        [primary.address, former]
            .contains(&survey.own_answer.address)
            .then_some(KeyLoss {
                slot_count: primary.own_node().slots.len(),
                cause: KeyLossCause::NoCopy,
                has_outdated_copy_taken_over: true,
            })
    }

    /// Asks `gate` to permit each command that is due, and adds the permits and the reasons to wait
    /// to `decision`. Fails with the servers that must be queried first, if there are any.
    fn submit_due_commands_to_gate(
        &self,
        gate: &CommandGate<'_>,
        poll: &PollInProgress,
        decision: &mut PollDecision,
    ) -> Result<(), BTreeSet<SocketAddr>> {
        let CommandGate {
            desired, survey, ..
        } = gate;
        let observed = &survey.own_answer.topology;
        let take_over =
            |primary| failover::propose_takeover(desired, survey, &self.replica_sync, primary);

        let shard = observed.primary().unwrap_or(&observed.me);
        decision.submit_to_gate(gate, take_over(shard))?;
        let needs_full_sync = self.demotion.needs_full_sync(&survey.own_answer);
        let change = if needs_full_sync || survey.syncs_from_outside_shard(&survey.own_answer) {
            Some(ClusterCommand::Detach)
        } else {
            roles::propose_role_change(desired, observed)
        };
        decision.needs_role_change = change.is_some();
        if decision.permits.is_empty() && poll.activity.may_change_role {
            decision.submit_to_gate(
                gate,
                change
                    .filter(|change| roles::can_begin_role_change(change, &survey.own_answer.info)),
            )?;
        }
        if !decision.permits.is_empty() {
            // A change of role makes the proposed claim, migrate, meet and forget commands
            // obsolete.
            return Ok(());
        }

        for step in &poll.proposed_commands {
            match step {
                ClusterCommand::Claim(claim) => {
                    for part in claim.split_by_owner(observed) {
                        decision.submit_to_gate(gate, Some(ClusterCommand::Claim(part)))?;
                    }
                    // A replica in another shard may have the keys of these slots, but no agent to
                    // promote it, so propose that takeover here.
                    let primaries = survey
                        .answers()
                        .filter_map(|answer| answer.topology.primary());
                    let mut proposed = BTreeSet::from([&shard.id]);
                    for primary in
                        primaries.filter(|primary| primary.owns_any_slot_of(&claim.slots))
                    {
                        if proposed.insert(&primary.id) {
                            decision.submit_to_gate(gate, take_over(primary))?;
                        }
                    }
                    // Skip the remaining steps in two cases. If the servers count as a cache,
                    // querying a slow one must not delay the claim of a dead server's slots. And a
                    // takeover invalidates the answers against which later steps would be checked.
                    if !decision.permits.is_empty() && gate.servers_count_as_cache()
                        || decision.has_takeover_permit()
                    {
                        return Ok(());
                    }
                }
                ClusterCommand::Meet(address) => {
                    let theirs = survey.answer_at(Some(*address));
                    if theirs.is_none_or(|theirs| {
                        self.step_planner.should_meet(desired, observed, theirs)
                    }) {
                        decision.submit_to_gate(gate, Some(step.clone()))?;
                    }
                }
                ClusterCommand::Forget(id) => {
                    match observed.node(id).filter(|gone| !gone.slots.is_empty()) {
                        Some(gone) => decision
                            .submit_to_gate(gate, propose_dead_server_slot_cleanup(gate, gone)?)?,
                        None => decision.submit_to_gate(gate, Some(step.clone()))?,
                    }
                }
                // This server cannot migrate keys. If the servers count as a cache, or this one is
                // empty, the new owner claims its slots instead.
                ClusterCommand::Migrate(_)
                    if !survey.own_answer.info.supports_migration
                        && (gate.servers_count_as_cache()
                            || survey.own_answer.info.has_no_keys()) => {}
                _ => decision.submit_to_gate(gate, Some(step.clone()))?,
            }
        }
        let attachments: Vec<ClusterCommand> = decision
            .waiting_commands
            .iter()
            .filter_map(|waiting| match waiting {
                (ClusterCommand::Migrate(moved), WaitReason::TargetReplicaNotInSync(_)) => {
                    survey.answer_by_id(&moved.target)
                }
                _ => None,
            })
            .flat_map(|target| roles::propose_attaches_to_new_primary(desired, survey, target))
            .collect();
        for attach in attachments {
            decision.submit_to_gate(gate, Some(attach))?;
        }
        Ok(())
    }

    /// Keeps the permit for a claim only if the previous poll permitted those slots too. Servers
    /// answer at different moments, so slots that migrate during a poll can be missing from all its
    /// answers.
    fn defer_newly_permitted_claims(&mut self, decision: &mut PollDecision) {
        let before = std::mem::take(&mut self.last_claimable_slots);
        decision.permits.retain(|permit| {
            let ClusterCommand::Claim(claim) = permit.command() else {
                return true;
            };
            self.last_claimable_slots = self.last_claimable_slots.union(&claim.slots);
            claim.slots.difference(&before).is_empty()
        });
        decision.should_poll_again_soon = !self.last_claimable_slots.is_empty();
    }
}

fn linked_primary_ips_in_map(desired: &DesiredServerState, own: &ServerAnswer) -> Vec<IpAddr> {
    let heard = own
        .topology
        .others
        .iter()
        .filter(|node| node.is_primary && node.is_up && !node.is_in_handshake);
    let listed = heard.filter(|node| desired.lists_ip(node.address));
    listed.filter_map(|node| Some(node.address?.ip())).collect()
}

/// Proposes the command that makes the agent's own server stop assigning slots to the dead server
/// `gone`.
///
/// A dead server keeps its slots in `CLUSTER NODES` until a server with a higher config epoch
/// claims them. If a running server already has them with a lower epoch, no claim will follow, and
/// the agent's own server would redirect clients to the dead one forever. The running server
/// therefore bumps its epoch.
///
/// A bump does not help if that server already has the highest epoch, or if it may not be met while
/// the record exists, because it has lost its `nodes.conf` but kept its keys. In these cases the
/// dead server is forgotten instead.
fn propose_dead_server_slot_cleanup(
    gate: &CommandGate<'_>,
    gone: &ClusterNode,
) -> Result<Option<ClusterCommand>, BTreeSet<SocketAddr>> {
    let mut pods = gate.desired.listed_servers.values();
    if !pods.any(|pod| pod.is_healthy && gone.owns_any_slot_of(&pod.slots)) {
        return Ok(None);
    }
    let unasked = gate
        .survey
        .addresses_not_yet_queried(gate.desired.healthy_peer_slots.keys().copied());
    if !unasked.is_empty() {
        return Err(unasked);
    }
    let answers = gate.survey.answers();
    let mut owners = answers.filter(|answer| answer.own_node().owns_any_slot_of(&gone.slots));
    Ok(owners.find_map(|owner| {
        let is_related = owner
            .topology
            .shares_node_id_with(&gate.survey.own_answer.topology);
        if !is_related || owner.own_node().config_epoch == gone.config_epoch {
            Some(ClusterCommand::Forget(gone.id.clone()))
        } else {
            (owner.own_node().config_epoch < gone.config_epoch)
                .then_some(ClusterCommand::BumpEpoch(owner.address))
        }
    }))
}

impl PollDecision {
    fn has_takeover_permit(&self) -> bool {
        self.permits
            .iter()
            .any(|permit| matches!(permit.command(), ClusterCommand::TakeOver { .. }))
    }

    fn submit_to_gate(
        &mut self,
        gate: &CommandGate<'_>,
        command: Option<ClusterCommand>,
    ) -> Result<(), BTreeSet<SocketAddr>> {
        let Some(command) = command else {
            return Ok(());
        };
        match gate.permit(command.clone()) {
            Ok(permit) => self.permits.push(permit),
            Err(WaitReason::UnqueriedServers(addresses)) => return Err(addresses),
            Err(wait) => self.waiting_commands.push((command, wait)),
        }
        Ok(())
    }
}
