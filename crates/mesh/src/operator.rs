//! The state machine with which the operator takes part in the mesh. There is one for each cell.
//!
//! The operator is not a member. It connects to a few members, its *contacts* (all members of a
//! small cell), sends them new maps, and receives the members' signed statements about failures. It
//! computes the verdict with the same function as the members, so it does not rely on any single
//! member's opinion. In cells of up to three members it also observes the members itself, with
//! probes instead of heartbeats, because two members that report each other prove nothing.

mod awaited;
mod claims;
mod confirmations;
mod join_address;
mod loads;
mod probing;
mod publishing;
mod roll_call;
mod rotation;
mod rounds;
mod unproven;
mod verdict;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use awaited::MembersToConfirmNewCell;
use claims::{FirstUnpublishedMapClaim, UnpublishedMapClaim};
use join_address::JoinAddressAnnouncements;
use publishing::PublishedMapTracker;
use roll_call::MapVersionPoll;
use slotmesh_map::identity::{Epoch, Keypair, MemberId, PublicKey, Uid};
use slotmesh_map::limits::MEMBERS_MAX;
use slotmesh_map::map::{Map, Member};
use slotmesh_map::signed::SignedMap;
use slotmesh_map::slot::SlotSet;
use unproven::SuspectsWithoutVerdict;
use verdict::VerdictDelay;

use crate::convergence::MapConvergenceProgress;
use crate::counters::Counters;
use crate::dials::PeerDials;
use crate::edges::ObservedEdges;
use crate::graph::ObserverGraph;
use crate::last_notice::MapResendLimiter;
use crate::limits;
use crate::load::LoadReport;
use crate::machine::{
    CloseReason, ConnectionId, DisconnectReason, Machine, MachineEvent, MachineInput,
    MachineOutput, PeerIdentity,
};
use crate::owners::{
    ProbeState, ReplicaAndDiskReports, may_verdict_be_incomplete, probe_states,
    slots_with_outdated_tokens,
};
use crate::packet_loss::{LocatedPacketLoss, PacketLossLocator};
use crate::statement::{StatementRateLimiter, StatementStore};
use crate::time::Instant;
use crate::verdict::{AnnouncedVerdict, CachedVerdict, PostPartitionVerdictDelay};
use crate::wire::Frame;

#[derive(Debug)]
pub struct OperatorConfig {
    /// Key that signs maps, and the operator's own statements.
    pub keypair: Keypair,
    /// Sequence number of the operator's first statement. It should be higher than those of earlier
    /// operators; the Unix time in microseconds achieves that, if the clocks agree.
    pub first_statement_sequence: u64,
    /// Whether to dial every member until it has confirmed that it applied a map of this cell, as
    /// is needed after a split.
    pub must_confirm_all_members: bool,
}

/// The operator's connections, observations and verdicts in one cell.
#[derive(Debug)]
pub struct OperatorMachine {
    config: OperatorConfig,
    outputs: VecDeque<MachineOutput>,
    counters: Counters,
    current_map: SignedMap,
    older_maps: VecDeque<SignedMap>,
    observer_graph: ObserverGraph,
    statements: StatementStore,
    statement_budget: StatementRateLimiter,
    announced_verdict: AnnouncedVerdict,
    cached_verdict: CachedVerdict,
    partition_caution: PostPartitionVerdictDelay,
    verdict_delay: VerdictDelay,
    saw_map_conflict: bool,
    first_unpublished_map_claim: Option<FirstUnpublishedMapClaim>,

    peers: BTreeMap<Uid, ConnectedMember>,
    dials: PeerDials,
    edges: ObservedEdges,
    /// Members that may be dead although too few others are left for a verdict. The operator probes
    /// them itself.
    suspects_without_verdict: SuspectsWithoutVerdict,
    unconfirmed_members: MembersToConfirmNewCell,
    /// Members that cannot reach some of their pods. The operator stays connected to these members
    /// to tell them whether the pods exist.
    members_with_absent_pods: BTreeSet<Uid>,
    load_polls: loads::LoadPolls,
    trust_poll: rotation::TrustedKeysPoll,
    lossy_places: PacketLossLocator,
    /// Voters that have applied a map that does not list them.
    resigned_voters: BTreeSet<MemberId>,
    /// How far the newest published maps have spread.
    published_maps: PublishedMapTracker,
    statement_sequence: u64,
    /// The address of this operator's join endpoint, which it sends to every connected member.
    join_announcement: JoinAddressAnnouncements,
    /// Counts the operator's ticks, one in each heartbeat interval. The probe datagrams that it
    /// sends in a tick use this count as their nonce.
    tick_count: u32,
    next_tick_at: Instant,
    /// When the operator last took a step in polling all members for their load, their trusted keys
    /// or their map version.
    polls_advanced_at: Instant,
}

/// The voters' confirmations that the operator needs before it may change the voter set again
/// ([`crate::lease`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterChangeConfirmations {
    /// Voters that have applied the first map with the current set of voters, or a newer one.
    pub applied_current_voter_set: BTreeSet<MemberId>,
    /// Voters that have applied a map that does not list them, and so grant no more leases. A
    /// confirmation by a later process of the same pod counts as well.
    pub no_longer_granting: BTreeSet<MemberId>,
}

#[derive(Clone, Copy, Debug)]
struct ConnectedMember {
    connection: ConnectionId,
    /// The public key that the peer proved in the handshake.
    key: PublicKey,
    assumed_map_version: Option<(u32, Epoch)>,
    /// The newest map version that the peer reported as applied.
    applied_map_version: Option<(u32, Epoch)>,
    unpublished_map_claim: UnpublishedMapClaim,
    /// Limits how often the operator pushes the same map version to this member.
    map_resend_limiter: MapResendLimiter,
    /// Limits how often this member is sent the same whole map on its request.
    whole_map_resend_limiter: MapResendLimiter,
    /// Number of messages with an invalid signature that the peer has sent.
    forged_count: u32,
    /// When the operator last received anything from the peer.
    heard_at: Instant,
}

impl OperatorMachine {
    /// Creates the machine for the cell whose newest map is `current`, and dials the few members
    /// that the operator stays connected to.
    #[must_use]
    pub fn new(config: OperatorConfig, current: SignedMap, now: Instant) -> Self {
        let mut machine = Self {
            statement_sequence: config.first_statement_sequence,
            join_announcement: JoinAddressAnnouncements::default(),
            unconfirmed_members: if config.must_confirm_all_members {
                MembersToConfirmNewCell::from_map(current.map())
            } else {
                MembersToConfirmNewCell::default()
            },
            config,
            outputs: VecDeque::new(),
            counters: Counters::default(),
            observer_graph: ObserverGraph::from_map(current.map()),
            current_map: current,
            older_maps: VecDeque::new(),
            statements: StatementStore::default(),
            statement_budget: StatementRateLimiter::default(),
            announced_verdict: AnnouncedVerdict::default(),
            cached_verdict: CachedVerdict::default(),
            partition_caution: PostPartitionVerdictDelay::default(),
            verdict_delay: VerdictDelay::default(),
            saw_map_conflict: false,
            first_unpublished_map_claim: None,
            peers: BTreeMap::new(),
            dials: PeerDials::default(),
            edges: ObservedEdges::with_grace_period(limits::OPERATOR_EDGE_GRACE_PERIOD),
            suspects_without_verdict: SuspectsWithoutVerdict::default(),
            members_with_absent_pods: BTreeSet::new(),
            load_polls: loads::LoadPolls::default(),
            trust_poll: rotation::TrustedKeysPoll::default(),
            lossy_places: PacketLossLocator::default(),
            resigned_voters: BTreeSet::new(),
            published_maps: PublishedMapTracker::default(),
            tick_count: 0,
            next_tick_at: now,
            polls_advanced_at: now,
        };
        machine.rebuild_edges_to_observed_members(now);
        machine.dial_wanted_members(now);
        machine
    }

    /// Makes a newly recorded map the current one, and sends it to the connected members, which
    /// spread it. A map that is not newer than the current one is ignored.
    pub fn publish(&mut self, now: Instant, map: SignedMap) {
        if map.map().era_and_epoch() <= self.current_map.map().era_and_epoch() {
            return;
        }
        let listed: BTreeSet<MemberId> = self
            .map()
            .members
            .iter()
            .map(slotmesh_map::map::Member::id)
            .collect();
        let begun = MapConvergenceProgress::start_measuring(self.map(), map.map(), now);
        self.published_maps
            .start_tracking(map.map().era, map.map().members.len(), begun);
        self.unconfirmed_members
            .add_merged_members(self.current_map.map(), map.map());
        let older = std::mem::replace(&mut self.current_map, map);
        self.older_maps.push_front(older);
        self.older_maps.truncate(limits::RETAINED_OLDER_MAPS_MAX);
        self.observer_graph = ObserverGraph::from_map(self.current_map.map());
        self.statements
            .adapt_to_map(self.current_map.map(), &self.observer_graph);
        self.statement_budget
            .retain_listed_signers(self.current_map.map(), &self.observer_graph);
        self.announced_verdict.clear();
        self.saw_map_conflict = false;
        self.unconfirmed_members
            .retain_members_active_in_map(self.current_map.map());
        let voters: BTreeSet<MemberId> = self.voters().collect();
        self.resigned_voters.retain(|voter| voters.contains(voter));
        self.counters.maps_applied += 1;
        let same = |uid: Uid| {
            let member = self.observer_graph.member(self.current_map.map(), uid);
            member.is_some_and(|member| listed.contains(&member.id()))
        };
        self.edges.retain(same);
        let epoch = self.map().epoch;
        self.outputs
            .push_back(MachineOutput::Event(MachineEvent::MapApplied { epoch }));
        self.rebuild_edges_to_observed_members(now);
        self.close_connections_to_restarted_agents();
        // Every connected member gets the map, even one that the map no longer lists, so that it
        // learns of its eviction.
        for uid in self.peers.keys().copied().collect::<Vec<_>>() {
            self.send_map(now, uid);
        }
        self.update_verdict(now);
        self.dial_wanted_members(now);
    }

    /// The newest published map.
    #[must_use]
    pub fn signed_map(&self) -> &SignedMap {
        &self.current_map
    }

    #[must_use]
    pub fn connected_member_count(&self) -> usize {
        self.peers
            .keys()
            .filter(|uid| self.listed_member(**uid).is_some())
            .count()
    }

    /// The members that may be dead although there is no verdict on them. These are members that
    /// observers report while too few are left for a majority, and members that are unready in
    /// Kubernetes and do not answer. Each comes with the time for which the operator's own probes
    /// have been unanswered.
    #[must_use]
    pub fn silent_members_without_verdict(&self, now: Instant) -> Vec<(MemberId, Duration)> {
        let timeout = limits::HANDSHAKE_TIMEOUT
            .max(self.heartbeat_interval() * limits::MISSED_BEATS_BEFORE_PROBE_MAX);
        let unready = self
            .suspects_without_verdict
            .unready_members_being_probed(now)
            .filter(|(id, silent)| *silent >= timeout && !self.failed_members().contains(id));
        self.suspects_without_verdict
            .silence_durations(now)
            .into_iter()
            .chain(unready)
            .collect()
    }

    /// Sets the members that Kubernetes reports as not ready. The operator probes them, whether or
    /// not their peers report them as failed. Those that do not answer appear in
    /// [`Self::silent_members_without_verdict`].
    pub fn probe_unready_members(&mut self, now: Instant, members: &[MemberId]) {
        let listed = members.iter().copied().filter(|id| {
            self.observer_graph
                .is_member_listed(self.current_map.map(), *id)
        });
        self.suspects_without_verdict
            .set_unready_members(now, listed);
    }

    /// The members that the current verdict finds failed, under the newest published map. An event
    /// reports each change.
    #[must_use]
    pub fn failed_members(&self) -> &BTreeSet<MemberId> {
        self.announced_verdict.failed_members()
    }

    /// Whether the members' statements suggest that more members have failed than the verdict
    /// ([`Self::failed_members`]) names so far.
    #[must_use]
    pub fn suspects_further_failures(&self) -> bool {
        may_verdict_be_incomplete(&self.statements, self.failed_members())
    }

    /// Whether each owner's pod responds to the agents' probes, by pod UID, according to the
    /// members' statements.
    #[must_use]
    pub fn owner_probe_states(&self) -> BTreeMap<Uid, ProbeState> {
        probe_states(self.map(), &self.statements, self.failed_members())
    }

    /// The agents' reports about the state of replicas and disks. An agent reports only what
    /// differs from the map.
    #[must_use]
    pub fn replica_and_disk_reports(&self) -> ReplicaAndDiskReports {
        ReplicaAndDiskReports::from_statements(self.map(), &self.statements, self.failed_members())
    }

    /// The slots that need a new fencing token, because members have shown a provisional token that
    /// is higher than the recorded one.
    #[must_use]
    pub fn slots_with_outdated_tokens(&self) -> SlotSet {
        slots_with_outdated_tokens(self.map(), &self.statements)
    }

    /// The parts of the network that lose packets, the worst first, as derived from the lost
    /// heartbeats that all members report. Call this about once a second.
    pub fn located_packet_loss(&mut self, now: Instant) -> Vec<LocatedPacketLoss> {
        let places = &mut self.lossy_places;
        places.update(
            now,
            self.current_map.map(),
            &self.observer_graph,
            &self.statements,
        )
    }

    /// The voters of the newest published map.
    fn voters(&self) -> impl Iterator<Item = MemberId> {
        self.current_map
            .map()
            .leases
            .as_ref()
            .into_iter()
            .flat_map(|leases| leases.voters.iter().copied())
    }

    /// Which voters have applied a map with the current voter set, and which have applied a map
    /// that no longer lists them as members.
    #[must_use]
    pub fn voter_change_confirmations(&self) -> VoterChangeConfirmations {
        let map = self.current_map.map();
        let since = map.leases.as_ref().map(|leases| (map.era, leases.since));
        let applied = |voter: &MemberId| {
            self.peers
                .get(&voter.uid)
                .and_then(|peer| peer.applied_map_version)
        };
        let is_listed = |voter: &MemberId| self.observer_graph.is_member_listed(map, *voter);
        let (listed, others): (Vec<_>, Vec<_>) = self.voters().partition(is_listed);
        let settled = listed.into_iter().filter(|voter| applied(voter) >= since);
        let resigned = others
            .into_iter()
            .filter(|voter| self.resigned_voters.contains(voter));
        VoterChangeConfirmations {
            applied_current_voter_set: settled.collect(),
            no_longer_granting: resigned.collect(),
        }
    }

    /// Handles the confirmation that a process of pod `uid` has applied this map version. A voter
    /// of that pod which that map does not list grants no more leases, and is marked as resigned.
    fn record_voters_no_longer_granting(&mut self, uid: Uid, version: (u32, Epoch)) {
        let Some(applied) = std::iter::once(&self.current_map)
            .chain(&self.older_maps)
            .find(|map| map.map().era_and_epoch() == version)
        else {
            return;
        };
        let former: Vec<MemberId> = self
            .voters()
            .filter(|voter| voter.uid == uid && !applied.map().lists_member(*voter))
            .collect();
        self.resigned_voters.extend(former);
    }

    /// Number of members that have yet to confirm that they applied a map of this cell, after a
    /// split or a merge.
    #[must_use]
    pub fn new_cell_unconfirmed_member_count(&self) -> usize {
        self.unconfirmed_members.unconfirmed_count()
    }

    /// The size of each table that peers can fill, as (name, size, limit). Tests use it to check
    /// the limits.
    #[must_use]
    pub fn queue_sizes(&self) -> [(&'static str, usize, usize); 4] {
        [
            ("connections", self.peers.len(), MEMBERS_MAX),
            (
                "statements",
                self.statements.len(),
                limits::STORED_STATEMENTS_MAX,
            ),
            (
                "edges",
                self.edges.iter().count(),
                limits::OPERATOR_OBSERVED_CELL_SIZE_MAX,
            ),
            (
                "older maps",
                self.older_maps.len(),
                limits::RETAINED_OLDER_MAPS_MAX,
            ),
        ]
    }

    /// Running totals of the operator's messages, refusals and verdicts in this cell, for metrics.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    fn map(&self) -> &Map {
        self.current_map.map()
    }

    /// Looks up the entry for this pod UID in the current map.
    fn listed_member(&self, uid: Uid) -> Option<&Member> {
        self.observer_graph.member(self.current_map.map(), uid)
    }

    fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.map().protocol.heartbeat_interval_ms.into())
    }

    fn trusted_map_keys(&self) -> Vec<PublicKey> {
        let own = std::iter::once(self.config.keypair.public());
        own.chain(self.trust_poll.other_trusted_map_key).collect()
    }

    fn emit(&mut self, event: MachineEvent) {
        self.outputs.push_back(MachineOutput::Event(event));
    }

    fn report_refused_message(&mut self, cause: &'static str) {
        self.counters.count_refusal(cause);
        self.emit(MachineEvent::Refused { cause });
    }

    fn send(&mut self, connection: ConnectionId, frame: &Frame) {
        self.outputs.push_back(MachineOutput::Frame {
            connection,
            bytes: frame.encode(),
        });
    }

    fn close(&mut self, connection: ConnectionId, reason: CloseReason) {
        self.outputs
            .push_back(MachineOutput::Close { connection, reason });
    }

    fn dial_wanted_members(&mut self, now: Instant) {
        let mut wanted = self.members_to_stay_connected_to(now);
        let contacts = wanted.len();
        let asked = self
            .unconfirmed_members
            .next_to_dial(|uid| self.dials.is_backing_off(now, uid))
            .into_iter()
            .chain(self.load_polls.rounds.pending_members())
            .chain(self.trust_poll.rounds.pending_members())
            .chain(
                self.published_maps
                    .roll_call
                    .iter()
                    .flat_map(MapVersionPoll::pending_members),
            )
            .chain(self.members_with_absent_pods.iter().copied())
            .chain(self.voters().map(|voter| voter.uid))
            .chain(
                self.suspects_without_verdict
                    .unready_members_being_probed(now)
                    .map(|(id, _)| id.uid),
            );
        for uid in self
            .suspects_without_verdict
            .suspects_lacking_majority()
            .chain(asked)
        {
            if !wanted.contains(&uid) {
                wanted.push(uid);
            }
        }
        for uid in &wanted {
            if self.peers.contains_key(uid) || !self.dials.may_dial(now, *uid) {
                continue;
            }
            let Some(member) = self.listed_member(*uid) else {
                continue;
            };
            let dial = MachineOutput::Dial {
                uid: *uid,
                address: member.address,
                key: member.key,
            };
            self.dials.record_dial_started(now, *uid);
            self.outputs.push_back(dial);
        }
        // After a merge, the new members report how fast the merged map has spread, on the
        // connection that brought them the map. So no connection is closed until these reports have
        // arrived.
        if !self
            .published_maps
            .awaits_convergence_reports(self.unconfirmed_members.required_map_version())
        {
            self.close_unwanted_connections(&wanted, contacts);
        }
    }

    /// Closes the connections to members that are not in `wanted`, such as members that have
    /// answered a poll, or a replaced contact that came back. The first `contacts` entries of
    /// `wanted` are the members that the operator stays connected to; nothing is closed until all
    /// of them are connected.
    fn close_unwanted_connections(&mut self, wanted: &[Uid], contacts: usize) {
        let mut first = wanted.iter().take(contacts);
        if !first.all(|uid| self.peers.contains_key(uid)) {
            return;
        }
        let extra: Vec<Uid> = self
            .peers
            .keys()
            .filter(|uid| !wanted.contains(uid))
            .copied()
            .collect();
        for uid in extra {
            if let Some(peer) = self.peers.remove(&uid) {
                self.close(peer.connection, CloseReason::NotNeeded);
            }
        }
    }

    /// Closes the connections to agents that have restarted, which shows in the map as the same pod
    /// with another member key.
    fn close_connections_to_restarted_agents(&mut self) {
        let (map, graph) = (self.current_map.map(), &self.observer_graph);
        let is_gone = |uid: &Uid, peer: &ConnectedMember| {
            let member = graph.member(map, *uid);
            member.is_some_and(|member| member.key != peer.key)
        };
        let gone = self.peers.extract_if(.., |uid, peer| is_gone(uid, peer));
        self.outputs
            .extend(gone.map(|(_, peer)| MachineOutput::Close {
                connection: peer.connection,
                reason: CloseReason::Replaced,
            }));
    }

    fn back_off_dialing(&mut self, now: Instant, uid: Uid) {
        self.dials.back_off(now, uid);
        let (map, graph) = (self.current_map.map(), &self.observer_graph);
        self.dials.retain(|uid| graph.member(map, uid).is_some());
    }

    fn on_connected(&mut self, now: Instant, connection: ConnectionId, identity: PeerIdentity) {
        let PeerIdentity::Agent { uid, key } = identity else {
            self.close(connection, CloseReason::ProtocolError);
            return;
        };
        self.dials.on_connected(uid);
        self.suspects_without_verdict.record_sign_of_life(now, uid);
        if let Some(older) = self.peers.insert(
            uid,
            ConnectedMember {
                connection,
                key,
                assumed_map_version: None,
                applied_map_version: None,
                unpublished_map_claim: UnpublishedMapClaim::default(),
                map_resend_limiter: MapResendLimiter::default(),
                whole_map_resend_limiter: MapResendLimiter::default(),
                forged_count: 0,
                heard_at: now,
            },
        ) {
            self.close(older.connection, CloseReason::Replaced);
        }
        self.send_join_address(connection);
        if let Some(own) = self.statements.get(MemberId::OPERATOR) {
            let frame = Frame::Statements(vec![own.clone()]);
            self.send(connection, &frame);
        }
        self.send_probe(uid);
        self.request_load_report(uid);
        self.request_trusted_keys_digest(uid);
    }

    fn on_disconnected(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        reason: DisconnectReason,
    ) {
        let Some(uid) = self.member_uid_on_connection(connection) else {
            return;
        };
        self.peers.remove(&uid);
        if reason != DisconnectReason::Local {
            self.back_off_dialing(now, uid);
        }
    }

    fn member_uid_on_connection(&self, connection: ConnectionId) -> Option<Uid> {
        self.peers
            .iter()
            .find(|(_, peer)| peer.connection == connection)
            .map(|(uid, _)| *uid)
    }

    fn on_frame(&mut self, now: Instant, connection: ConnectionId, bytes: &[u8]) {
        let Some(uid) = self.record_sign_of_life(now, connection) else {
            return;
        };
        match Frame::decode(bytes) {
            Err(error) => self.report_refused_message(error.metric_label()),
            Ok(Frame::Hello { era, epoch, sha256 }) => {
                self.on_hello(now, uid, (era, epoch), sha256)
            }
            Ok(Frame::MapRequest) => self.send_whole_map(now, uid),
            Ok(Frame::Statements(statements)) => {
                let forged = self.on_statements(now, statements);
                self.count_forgeries_and_maybe_disconnect(now, uid, forged);
            }
            Ok(Frame::Map { bytes, .. }) => self.on_map(now, uid, &bytes),
            Ok(Frame::MapDifference { .. }) => self.report_refused_message("MapForTheOperator"),
            Ok(Frame::Applied { era, epoch, counts }) => {
                self.on_convergence_report((era, epoch), &counts)
            }
            Ok(Frame::Summary(_)) => self.report_refused_message("SummaryForTheOperator"),
            Ok(Frame::Offer(_)) => self.report_refused_message("Offer"),
            Ok(Frame::Wants { .. }) => self.report_refused_message("WantsForTheOperator"),
            Ok(Frame::LoadRequest) => self.report_refused_message("LoadNotAsked"),
            Ok(Frame::Load(report)) => self.on_load_report(uid, report),
            Ok(Frame::LoadAndServers(report, servers)) => {
                self.on_load_report(uid, LoadReport { servers, ..report })
            }
            Ok(Frame::LoadAndMemory(report, servers, memory)) => self.on_load_report(
                uid,
                LoadReport {
                    servers,
                    memory,
                    ..report
                },
            ),
            Ok(Frame::TrustRequest) => self.report_refused_message("TrustNotAsked"),
            Ok(Frame::OwnersExist(_)) => self.report_refused_message("OwnersExistForTheOperator"),
            Ok(Frame::Trust(digest)) => self.on_trusted_keys_digest(uid, digest),
            Ok(Frame::LeaseRequest(_) | Frame::LeaseAnswer { .. } | Frame::LeaseReturn { .. }) => {
                self.report_refused_message("LeaseForTheOperator")
            }
            Ok(Frame::JoinAddress(other)) => self.on_join_address(now, uid, other),
        }
    }
}

impl Machine for OperatorMachine {
    fn handle(&mut self, now: Instant, input: MachineInput) {
        self.handle_timer_lag(now);
        match input {
            MachineInput::Connected {
                connection, peer, ..
            } => self.on_connected(now, connection, peer),
            MachineInput::DialFailed { uid } => {
                self.back_off_dialing(now, uid);
                self.dial_wanted_members(now);
            }
            MachineInput::Disconnected { connection, reason } => {
                self.on_disconnected(now, connection, reason)
            }
            MachineInput::Datagram { connection, bytes } => {
                self.on_datagram(now, connection, &bytes)
            }
            MachineInput::Frame { connection, bytes } => self.on_frame(now, connection, &bytes),
            MachineInput::FrameAborted { why, .. } => {
                self.report_refused_message(why.metric_label())
            }
            MachineInput::SendDropped { .. } => self.counters.send_drops += 1,
            MachineInput::Timer
            | MachineInput::Leave
            | MachineInput::PortRefused { .. }
            | MachineInput::OwnerProbeResults(_)
            | MachineInput::ProvisionalTokenReports(_)
            | MachineInput::SubjectPodsSilent { .. }
            | MachineInput::SlotLoad(_)
            | MachineInput::OwnersStoppedActing { .. } => {}
        }
        self.run_timers(now);
        self.emit_finished_convergence_events();
    }

    fn handshake_timeout(&self) -> Duration {
        crate::pace::handshake_timeout(self.heartbeat_interval())
    }

    fn poll_output(&mut self) -> Option<MachineOutput> {
        self.outputs.pop_front()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let nearest = self
            .edges
            .deadline()
            .into_iter()
            .chain(self.next_verdict_at())
            .chain(self.next_poll_at())
            .min();
        Some(nearest.map_or(self.next_tick_at, |due| due.min(self.next_tick_at)))
    }
}
