//! The agent's machine: a member of a cell.
//!
//! The machine sends beats to its observers and watches its subjects ([`crate::edge`]). It signs
//! and spreads evidence, reaches the verdict, and passes maps on. It learns what happens through
//! [`Machine::handle`], and asks for actions through [`Output`].

mod check_in;
mod config;
mod deafness;
mod doubt;
mod health;
mod join_address;
mod leases;
#[cfg(test)]
mod network;
mod own_statement;
mod peers;
mod separation;
#[cfg(test)]
mod settled;
mod spread;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;

use crate::counters::Counters;
use crate::edges::Edges;
use crate::graph::Graph;
use crate::identity::{MemberId, Uid};
use crate::join_address::JoinAddress;
use crate::load::LoadReport;
use crate::machine::{Event, Input, Machine, Output};
use crate::map::{Map, Member};
use crate::owners::{OwnerState, owner_states};
use crate::signed::SignedMap;
use crate::statement::{Budget, Edge as Link, StatementStore};
use crate::time::Instant;
use crate::verdict::{Announced, Caution, Judged, Verdict};

use check_in::CheckIn;
pub use config::{MemberConfig, MemberError};
use deafness::Deafness;
use doubt::Doubt;
use health::BEAT_JITTER_PART;
use leases::Leases;
use own_statement::OwnStatement;
use peers::Peers;
use spread::neighbours::Neighbours;
use spread::pull::Pull;
use spread::reports::Reports;

/// The state of a member, as this member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// No observer reports it.
    Alive,
    /// Some observers report it, but not enough for a verdict.
    Suspect,
    /// The verdict found it failed.
    Failed,
    /// It announced that it leaves.
    Leaving,
}

/// What this member knows about the state of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member.
    pub id: MemberId,
    /// Its state.
    pub health: Health,
    /// The observers that report it.
    pub reported_by: Vec<MemberId>,
}

/// A member of a cell.
#[derive(Debug)]
pub struct MemberMachine {
    config: MemberConfig,
    rng: Pcg64Mcg,
    outputs: VecDeque<Output>,
    counters: Counters,

    me: MemberId,
    signed: SignedMap,
    older: VecDeque<SignedMap>,
    /// A map of another cell that lists this process. The map that announces the split has not
    /// arrived yet.
    early: Option<SignedMap>,
    /// The last map of the cell that this member comes from. It is kept for members that missed it.
    delegation: Option<SignedMap>,
    /// When the last merge brought members of two cells together.
    merged_at: Option<Instant>,
    graph: Arc<Graph>,
    neighbours: Neighbours,
    pull: Pull,
    reports: Reports,
    deposed: bool,
    conflict: bool,
    leaving: bool,

    peers: Peers,
    edges: Edges,
    /// Observers of the last epoch that still get beats, and the end of this time.
    old_observers: (Vec<Uid>, Instant),
    evidence: StatementStore,
    budget: Budget,
    statement: OwnStatement,
    /// What the operator is answered when it asks for the load of slots.
    load: LoadReport,
    leases: Leases,
    /// When the last new statement arrived.
    last_news: Instant,
    verdict: Verdict,
    judged: Judged,
    /// State at the last verdict: whether caution withheld it, and whether this member heard enough
    /// others to announce it.
    judged_last: Option<(bool, bool)>,
    caution: Caution,
    announced: Announced,

    next_beat: Instant,
    beat_sequence: u32,
    nonce: u32,
    timer_lag: Duration,
    doubt: Doubt,
    deafness: Deafness,
    heard_anybody: Instant,
    heard_operator: Option<Instant>,
    /// Where the operator answers joins, as the operator announced it.
    join_address: Option<JoinAddress>,
    check_in: CheckIn,
}

impl MemberMachine {
    /// Creates a member that the first map lists.
    ///
    /// # Errors
    /// When the map does not list this process's pod with its key.
    pub fn new(config: MemberConfig, first: SignedMap, now: Instant) -> Result<Self, MemberError> {
        let me =
            Self::find(first.map(), &config).ok_or(MemberError::NotListed(first.map().epoch))?;
        let (first, graph) = config.with_graph(first);
        let mut mesh = Self {
            rng: Pcg64Mcg::seed_from_u64(config.seed),
            outputs: VecDeque::new(),
            counters: Counters::default(),
            me,
            neighbours: Neighbours::of(first.map(), &graph, me.uid),
            pull: Pull::default(),
            reports: Reports::default(),
            graph,
            signed: first,
            older: VecDeque::new(),
            early: None,
            delegation: None,
            merged_at: None,
            deposed: false,
            conflict: false,
            leaving: false,
            peers: Peers::default(),
            edges: Edges::default(),
            old_observers: (Vec::new(), now),
            evidence: StatementStore::default(),
            budget: Budget::default(),
            statement: OwnStatement::default(),
            load: LoadReport::default(),
            leases: Leases::default(),
            last_news: now,
            verdict: Verdict::default(),
            judged: Judged::default(),
            judged_last: None,
            caution: Caution::default(),
            announced: Announced::default(),
            next_beat: now,
            beat_sequence: 0,
            nonce: 0,
            timer_lag: Duration::ZERO,
            doubt: Doubt::default(),
            deafness: Deafness::default(),
            heard_anybody: now,
            heard_operator: None,
            join_address: None,
            check_in: CheckIn::default(),
            config,
        };
        // A random start, so that members that start together do not send their beats together.
        let spread = mesh
            .rng
            .random_range(0..u64::from(mesh.map().protocol.heartbeat_interval_ms));
        mesh.next_beat = now + Duration::from_millis(spread);
        mesh.rebuild_edges(now);
        mesh.adapt_leases(now);
        mesh.dial_wanted(now);
        mesh.event(Event::MapApplied {
            epoch: mesh.map().epoch,
        });
        Ok(mesh)
    }

    /// This process, if the map counts it as a member. A process that is listed as failed is not a
    /// member: it joins again, and then keeps the slots that it owns.
    fn find(map: &Map, config: &MemberConfig) -> Option<MemberId> {
        let member = map.member(config.uid).filter(|member| !member.failed)?;
        (member.key == config.keypair.public()).then(|| member.id())
    }

    /// The map in force.
    #[must_use]
    pub fn signed_map(&self) -> &SignedMap {
        &self.signed
    }

    /// The member that this process is.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.me
    }

    /// Whether a map no longer lists this process.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.deposed
    }

    /// Whether this member believes that it is at fault itself. It reports no others then.
    #[must_use]
    pub fn is_locally_unhealthy(&self) -> bool {
        self.doubt.said
    }

    /// When this member last heard any other.
    #[must_use]
    pub fn heard_anybody_at(&self) -> Instant {
        self.heard_anybody
    }

    /// Whether this member saw two different maps of one epoch.
    #[must_use]
    pub fn has_map_conflict(&self) -> bool {
        self.conflict
    }

    /// The counters of this member.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Connections to members.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.peers.members().count()
    }

    /// Sizes of the queues and maps that peers can fill, for code that checks limits.
    #[must_use]
    pub fn queue_sizes(&self) -> QueueSizes {
        QueueSizes {
            connections: self.peers.len(),
            unlisted: self.peers.unlisted(),
            departed: self.peers.departed(),
            statements: self.evidence.len(),
            outputs: self.outputs.len(),
            edges: self.edges.len(),
            offers: self.pull.len(),
        }
    }

    /// Digest of the evidence in force.
    #[must_use]
    pub fn statements_digest(&self) -> u64 {
        self.evidence.digest()
    }

    /// Whether any observer reports any member.
    #[must_use]
    pub fn holds_reports(&self) -> bool {
        self.evidence.reported() > 0
    }

    /// The state of each member of the map, as this member sees it.
    #[must_use]
    pub fn members(&self) -> Vec<MemberHealth> {
        let mut accusers: BTreeMap<MemberId, Vec<MemberId>> = BTreeMap::new();
        for (observer, subject) in self.evidence.reports() {
            accusers.entry(subject).or_default().push(observer);
        }
        let leaving: BTreeSet<MemberId> = self.evidence.leaving().collect();
        let members = self.map().members.iter();
        members
            .map(|member| {
                let id = member.id();
                let reported_by = accusers.remove(&id).unwrap_or_default();
                let health = if member.failed || self.verdict.failed.contains(&id) {
                    Health::Failed
                } else if leaving.contains(&id) {
                    Health::Leaving
                } else if reported_by.is_empty() {
                    Health::Alive
                } else {
                    Health::Suspect
                };
                MemberHealth {
                    id,
                    health,
                    reported_by,
                }
            })
            .collect()
    }

    /// The members that it finds failed.
    #[must_use]
    pub fn failed(&self) -> &BTreeSet<MemberId> {
        &self.verdict.failed
    }

    /// What members say about owners.
    #[must_use]
    pub fn owner_states(&self) -> BTreeMap<Uid, OwnerState> {
        owner_states(self.map(), &self.evidence, &self.verdict.failed)
    }

    /// Links (observer, subject) that do not work, although neither end was found failed or leaves.
    #[must_use]
    pub fn degraded_links(&self) -> Vec<Link> {
        self.degraded().collect()
    }

    /// Whether there are such links.
    #[must_use]
    pub fn has_degraded_links(&self) -> bool {
        self.degraded().next().is_some()
    }

    fn degraded(&self) -> impl Iterator<Item = Link> + '_ {
        let leaves = |id: &MemberId| self.evidence.get(*id).is_some_and(|held| held.leaves);
        let gone = move |id: &MemberId| self.verdict.failed.contains(id) || leaves(id);
        let links = self.verdict.degraded.iter().copied();
        links.filter(move |(observer, subject)| !gone(observer) && !gone(subject))
    }

    fn map(&self) -> &Arc<Map> {
        self.signed.map()
    }

    /// A member of the map in force.
    fn listed(&self, uid: Uid) -> Option<&Member> {
        self.graph.member(self.signed.map(), uid)
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.map().protocol.heartbeat_interval_ms.into())
    }

    fn event(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn refuse(&mut self, cause: &'static str) {
        self.counters.refuse(cause);
        self.event(Event::Refused { cause });
    }

    /// Rebuilds the edges to subjects from the map. Edges to processes that are still subjects
    /// stay.
    fn rebuild_edges(&mut self, now: Instant) {
        let interval = self.interval();
        let leaving: BTreeSet<Uid> = self.evidence.leaving().map(|id| id.uid).collect();
        let subjects = self.graph.subjects(self.me.uid).iter().copied();
        let subjects = subjects.filter(|uid| !self.deposed && !leaving.contains(uid));
        self.edges.lead_to(now, interval, subjects);
        // If the new interval is shorter, the next beat comes earlier.
        self.next_beat = self
            .next_beat
            .min(now + interval + interval / BEAT_JITTER_PART);
    }
}

/// Sizes of the queues and maps that peers can fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueSizes {
    /// Connections of any kind.
    pub connections: usize,
    /// Connections of peers that the map does not list.
    pub unlisted: usize,
    /// Processes that are not connected but whose used-up allowances are remembered.
    pub departed: usize,
    /// Statements in force.
    pub statements: usize,
    /// Outputs that the driver has not taken yet.
    pub outputs: usize,
    /// Edges to subjects.
    pub edges: usize,
    /// Peers that offer a newer map.
    pub offers: usize,
}

impl Machine for MemberMachine {
    fn handle(&mut self, now: Instant, input: Input) {
        if let Some(due) = self.next_deadline() {
            self.notice_lateness(now, due);
        }
        match input {
            Input::Datagram { connection, bytes } => self.on_datagram(now, connection, &bytes),
            Input::Connected {
                connection,
                peer,
                remote,
                dialed,
            } => {
                self.on_connected(now, connection, peer, remote, dialed);
            }
            Input::DialFailed { uid } => self.peers.dial_failed(now, uid),
            Input::Disconnected { connection, reason } => self.on_end(now, connection, reason),
            Input::Frame { connection, bytes } => self.on_frame(now, connection, &bytes),
            Input::Unread { why, .. } => self.refuse(why.category()),
            Input::PortRefused { uid } => self.on_refused(now, uid),
            Input::SendDropped { .. } => self.counters.send_drops += 1,
            Input::Timer => {}
            Input::Leave => self.leave(),
            Input::Owners(findings) => self.statement.take_findings(findings),
            Input::Load(report) => self.load = report,
            Input::LeasesStopped { token, slots } => self.give_back(now, token, &slots),
        }
        self.run_timers(now);
        self.tend_statement(now);
        self.run_spread_timers(now);
        self.run_lease_timer(now);
        self.judge(now);
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn next_deadline(&self) -> Option<Instant> {
        let edges = self.edges.deadline();
        let others = [
            self.deafness.deadline(),
            self.spread_deadline(),
            self.leases.deadline(),
            self.judged.deadline(),
        ];
        let nearest = edges.into_iter().chain(others.into_iter().flatten()).min();
        Some(nearest.map_or(self.next_beat, |due| due.min(self.next_beat)))
    }
}
