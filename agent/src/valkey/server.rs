//! Keeps one server in line with the table: polls its topology, and sends commands for what
//! differs.

mod replication;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redis::RedisResult;
use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::load::ServerProblem;
use slotmesh_mesh::slot::SlotSet;
use tokio::sync::watch;

use super::attempts::Attempts;
use super::commands::{Memory, Migration};
use super::connection::{Access, Connection, problem_of};
use super::disks::Disks;
use super::handover::{Handover, Sizes};
use super::info::{Info, Link};
use super::load::SlotCosts;
use super::readiness::Readiness;
use super::states::ServerState;
use super::steps::{Ability, Move, Step, StepPlanner};
use super::topology::Topology;
use super::wanted::Wanted;
use crate::metrics::Metrics;
use crate::shared::Shared;
use crate::table::Table;

/// Time between two polls of a server, and after a poll that led to commands.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_STEPS: Duration = Duration::from_millis(100);
/// For this long a replica that has lost its primary is polled often: a primary that restarts takes
/// writes after two seconds.
const ALERT_FOR: Duration = Duration::from_secs(10);
/// Time between two polls of the cost of its slots.
const LOAD_PAUSE: Duration = Duration::from_secs(10);
/// A server that lacks slots for longer is reported as a problem. Most moves take less, and a
/// running migration resets the time.
const MISSING_SLOTS_TIMEOUT: Duration = Duration::from_secs(30);
/// First version that hands slots over with their keys.
const MOVES_KEYS_SINCE: u32 = 9;
/// How often, and after which pause, a server is asked whether it has heard of another one's epoch.
const BUMPS_MAX: usize = 10;
const BUMP_PAUSE: Duration = Duration::from_millis(10);

/// A server, and what is known about it.
pub(super) struct Server {
    owner: Uid,
    address: SocketAddr,
    access: Arc<Access>,
    shared: Shared,
    metrics: Metrics,
    /// Major version of Valkey; 0 for any other server.
    version: u32,
    planner: StepPlanner,
    /// By the ID of the target.
    handovers: BTreeMap<String, Handover>,
    lacks_since: Option<Instant>,
    /// The pod that may have the keys of missing slots, and does not answer.
    awaited: Option<String>,
    disks: Disks,
    readiness: Readiness,
    role_change: Attempts,
    /// Since when it is a replica that gets nothing from its living primary.
    unlinked_since: Option<Instant>,
    costs: SlotCosts,
    next_costs: Option<Instant>,
}

/// What one poll of the server found.
struct Observation<'a> {
    wanted: &'a Wanted,
    seen: Topology,
    info: Info,
    ability: Ability,
    migrations: Vec<Migration>,
    /// Fetched when the first portion of a move needs them.
    sizes: Option<Sizes>,
}

impl Observation<'_> {
    async fn sizes(&mut self, server: &mut Connection, held: Memory) -> &Sizes {
        match &mut self.sizes {
            Some(sizes) => sizes,
            none => {
                // A user without the permission to count keys still moves them, as if they were
                // spread evenly.
                let even = self.seen.me.slots.iter().map(|slot| (slot.number(), 1));
                let keys = server.key_counts().await.unwrap_or_else(|_| even.collect());
                none.insert(Sizes::new(keys, held))
            }
        }
    }
}

impl Server {
    pub(super) fn new(
        (owner, address): (Uid, SocketAddr),
        access: Arc<Access>,
        shared: Shared,
        metrics: Metrics,
    ) -> Self {
        Self {
            owner,
            address,
            access,
            shared,
            metrics,
            version: 0,
            planner: StepPlanner::default(),
            handovers: BTreeMap::new(),
            lacks_since: None,
            awaited: None,
            disks: Disks::default(),
            readiness: Readiness::default(),
            role_change: Attempts::default(),
            unlinked_since: None,
            costs: SlotCosts::default(),
            next_costs: None,
        }
    }

    /// Polls and configures the server until the task is dropped.
    pub(super) async fn follow(mut self) {
        let mut tables = self.shared.tables();
        let mut connection = None;
        loop {
            let table = tables.borrow_and_update().clone();
            // From here on, a new table makes the steps of this poll outdated.
            let newer = tables.clone();
            let mut pause = PAUSE;
            // An outdated map would take slots from their new owners.
            if !table.own().stale {
                let mut wanted = Wanted::of(&table, self.owner, self.address);
                // The map hears of a replica's readiness later, and not at all without an operator.
                if let Some(own) = wanted.servers.get_mut(&self.address) {
                    own.is_ready = self.readiness.is_ready.unwrap_or(own.is_ready);
                }
                let state = match self.poll(&mut connection, &wanted, newer).await {
                    Ok((state, is_busy)) => {
                        if is_busy {
                            pause = PAUSE_AFTER_STEPS;
                        }
                        let replicas = &table.own().replicas;
                        let replica = replicas.iter().find(|it| it.uid == self.owner);
                        let synced = replica.map(|it| it.primary).zip(self.readiness.is_ready);
                        ServerState { synced, ..state }
                    }
                    Err(problem) => {
                        if connection.take().is_some() {
                            self.shared.probe_requests.add([self.owner]);
                        }
                        self.failed(&table, &wanted, problem)
                    }
                };
                self.shared.servers.set(self.owner, state);
                self.metrics.servers(self.shared.servers.sums());
            }
            // `self` holds the sender, so this ends with a new table or the timeout.
            let next = tokio::time::timeout(pause, tables.changed());
            tokio::pin!(next);
            if let Some(open) = &mut connection {
                tokio::select! {
                    _ = &mut next => continue,
                    () = open.closed() => {}
                }
                // The server has probably crashed.
                connection = None;
                self.shared.probe_requests.add([self.owner]);
            }
            let _ = next.await;
        }
    }

    async fn connect(&mut self) -> Result<Connection, ServerProblem> {
        let mut connection = self.access.connect(self.address).await?;
        self.version = connection.version().await.map_err(|it| problem_of(&it))?;
        self.costs = SlotCosts::default();
        self.next_costs = Some(Instant::now());
        Ok(connection)
    }

    /// Polls the server, and carries out the steps that are due. Returns its state, and whether
    /// there were any steps.
    async fn poll(
        &mut self,
        connection: &mut Option<Connection>,
        wanted: &Wanted,
        newer: watch::Receiver<Arc<Table>>,
    ) -> Result<(ServerState, bool), ServerProblem> {
        let server = match connection {
            Some(server) => server,
            None => connection.insert(self.connect().await?),
        };
        let observed = self
            .read(server, wanted)
            .await
            .map_err(|it| problem_of(&it))?;
        let mut observed = observed.ok_or(ServerProblem::NotInClusterMode)?;
        let (now, link) = (Instant::now(), observed.info.link);
        let steps = self
            .planner
            .steps(now, wanted, &observed.seen, observed.ability)?;
        self.disks.update(now, wanted, &observed.seen);
        self.readiness.update(now, wanted, &observed.seen, link);
        self.awaited = None;
        // After a change of role the steps are outdated.
        let is_busy = self.replicate(server, &observed).await?
            || self.take_steps(server, steps, &mut observed, newer).await?;
        if observed.seen.me.is_primary && !observed.info.is_loading {
            self.count_costs(server).await;
        }
        let missing = wanted.slots.difference(&observed.seen.me.slots);
        let info = observed.info;
        let state = ServerState {
            slots: observed.seen.me.slots.clone(),
            missing: missing.len(),
            problem: self.problem(&missing, &observed),
            // A replica turns its log off while it loads a sync.
            is_persistent: (!info.is_loading && !info.is_syncing).then_some(info.is_persistent),
            synced: None,
        };
        let is_alert = matches!(link, Link::Lost(down_for) if down_for < ALERT_FOR);
        Ok((state, is_busy || is_alert))
    }

    /// Returns whether any step was taken.
    async fn take_steps(
        &mut self,
        server: &mut Connection,
        steps: Vec<Step>,
        observed: &mut Observation<'_>,
        mut newer: watch::Receiver<Arc<Table>>,
    ) -> Result<bool, ServerProblem> {
        self.handovers.retain(|target, _| {
            steps
                .iter()
                .any(|step| matches!(step, Step::Hand(it) if it.target == *target))
        });
        let mut is_busy = false;
        for mut step in steps {
            if matches!(&step, Step::Forget(id) if !self.disks.may_forget(&observed.seen, id)) {
                continue;
            }
            if let Step::Claim { slots, .. } = &mut step
                && observed.wanted.keeps_keys()
            {
                *slots = self.guard_claim(observed, slots).await?;
                if slots.is_empty() {
                    continue;
                }
            }
            is_busy = true;
            let taken = tokio::select! {
                biased;
                // Another server that does not answer must not delay the claim of a dead one's
                // slots.
                _ = newer.changed(), if !matches!(step, Step::Claim { .. }) => break,
                taken = self.take(server, &step, observed) => taken,
            };
            if let Err(error) = taken {
                match problem_of(&error) {
                    // The topology has changed since the poll. The next poll shows how.
                    ServerProblem::Unreachable if error.code().is_some() => {
                        tracing::debug!(server = %self.address, ?step, %error, "step refused");
                    }
                    problem => return Err(problem),
                }
            }
        }
        Ok(is_busy)
    }

    fn problem(&mut self, missing: &SlotSet, observed: &Observation<'_>) -> Option<ServerProblem> {
        let of_replication = self.replication_problem(observed);
        // A sync before a switchover is progress, as a migration is.
        let is_moving = observed.ability.is_moving || observed.info.is_syncing;
        let late = self.is_late(missing, is_moving);
        let mut handovers = self.handovers.values();
        let failure = handovers.find_map(|it| it.attempts.failure.as_deref());
        failure
            .map(|it| ServerProblem::MoveFailed(it.into()))
            .or_else(|| Some(ServerProblem::AwaitsKeys(self.awaited.as_ref()?.into())))
            .or(of_replication)
            .or(late.then_some(ServerProblem::Differs))
    }

    /// None if the server is in no cluster.
    async fn read<'a>(
        &self,
        server: &mut Connection,
        wanted: &'a Wanted,
    ) -> RedisResult<Option<Observation<'a>>> {
        let Some(mut seen) = server.topology().await? else {
            return Ok(None);
        };
        let info = server.info().await?;
        let moves_keys = self.version >= MOVES_KEYS_SINCE;
        let differs = wanted.slots != seen.me.slots;
        let mut migrations = Vec::new();
        if differs && moves_keys && !info.is_loading {
            migrations = server.migrations().await?;
            // Slots of a migration that has just ended must not look as if they still had to move.
            seen = server.topology().await?.unwrap_or(seen);
        }
        let ability = Ability {
            moves_keys,
            is_moving: migrations.iter().any(|it| it.is_running),
            is_writable: !differs || moves_keys || server.is_writable().await?,
        };
        Ok(Some(Observation {
            wanted,
            seen,
            info,
            ability,
            migrations,
            sizes: None,
        }))
    }

    /// Carries out one step.
    async fn take(
        &mut self,
        server: &mut Connection,
        step: &Step,
        observed: &mut Observation<'_>,
    ) -> RedisResult<()> {
        match step {
            Step::Meet(address) => self.meet(server, *address, observed).await,
            Step::Forget(id) => {
                self.count("forget", id);
                server.forget(id).await
            }
            Step::Claim {
                slots,
                taken,
                witness,
            } => {
                self.count("claim", slots);
                self.claim(server, (slots, taken), witness.as_deref(), observed)
                    .await
            }
            Step::Hand(wanted) => self.hand(server, wanted, observed).await,
        }
    }

    fn count(&self, command: &'static str, about: &dyn std::fmt::Debug) {
        self.metrics.server_command(command);
        tracing::debug!(server = %self.address, command, ?about, "command sent to a server");
    }

    /// First checks which server has the address, because `MEET` joins two clusters for good.
    async fn meet(
        &self,
        server: &mut Connection,
        address: SocketAddr,
        observed: &Observation<'_>,
    ) -> RedisResult<()> {
        let theirs = async {
            self.access
                .connect(address)
                .await
                .ok()?
                .topology()
                .await
                .ok()?
        };
        // If that server has a problem, its own agent reports it.
        let Some(theirs) = theirs.await else {
            return Ok(());
        };
        if !self
            .planner
            .may_meet(observed.wanted, &observed.seen, address, &theirs)
        {
            let server = self.address;
            tracing::debug!(%server, %address, "no MEET: known already, or of another cluster");
            return Ok(());
        }
        self.count("meet", &address);
        server.meet(address, theirs.me.bus_port).await
    }

    async fn claim(
        &self,
        server: &mut Connection,
        slots: (&SlotSet, &SlotSet),
        witness: Option<&str>,
        observed: &Observation<'_>,
    ) -> RedisResult<()> {
        if let Some(witness) = witness.filter(|_| !observed.ability.is_moving) {
            return server
                .claim_by_import(slots, witness, &observed.seen.me.id)
                .await;
        }
        if server.claim_by_epoch(slots).await? {
            return Ok(());
        }
        // The server already had the highest epoch, as after each import, so it has broadcast
        // nothing. It broadcasts when it bumps its epoch past another server's, so another server
        // bumps first. That server must hold none of the slots, or it would win them back.
        let others = observed.seen.others.iter();
        let others = others.filter(|it| it.is_up && it.is_primary && !it.has_any_of(slots.0));
        let mut others = others.filter_map(|node| node.address);
        if let Some(other) = others.find(|it| observed.wanted.peers.contains_key(it))
            && let Ok(mut other) = self.access.connect(other).await
            && other.bump_epoch().await.is_ok()
        {
            for _ in 0..BUMPS_MAX {
                tokio::time::sleep(BUMP_PAUSE).await;
                if server.bump_epoch().await? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Starts the next portion of a move, once the last one is over.
    async fn hand(
        &mut self,
        server: &mut Connection,
        wanted: &Move,
        observed: &mut Observation<'_>,
    ) -> RedisResult<()> {
        let Move {
            slots,
            target,
            address,
            sources,
        } = wanted;
        let handover = self.handovers.entry(target.clone()).or_default();
        let mut running = observed.migrations.iter().filter(|it| it.is_running);
        if running.any(|it| [target, &observed.seen.me.id].contains(&&it.target))
            || !handover.attempts.is_due(Instant::now())
        {
            return Ok(());
        }
        let fail = |handover: &mut Handover, cause: &str| {
            let server = self.address;
            tracing::warn!(%server, target = %address, cause, "keys cannot be moved");
            handover
                .attempts
                .failed(Instant::now(), format!("to {address}: {cause}"));
            Ok(())
        };
        let asked = async {
            let mut other = self.access.connect(*address).await.ok()?;
            Some((other.memory().await.ok()?, other))
        };
        let Some((memory, mut other)) = asked.await else {
            return fail(
                handover,
                "this node's agent cannot read how much memory it has",
            );
        };
        // A target that was a replica a moment ago still has its old keys in its log.
        let info = other.info().await;
        if info.is_ok_and(|it| it.is_empty() && it.is_rewriting) {
            return Ok(());
        }
        if std::mem::take(&mut handover.is_started) {
            let last = observed.migrations.iter().find(|it| it.target == *target);
            if let Some(Migration {
                name,
                failure: Some(here),
                ..
            }) = last
            {
                // One of the two servers knows the cause, and the other only that the connection
                // was lost.
                let mut there = other.migrations().await.unwrap_or_default().into_iter();
                let there = there.find(|it| it.name == *name).and_then(|it| it.failure);
                let there = there.filter(|_| here.contains("on the target node"));
                handover.shrink();
                return fail(handover, there.as_ref().unwrap_or(here));
            }
            handover.attempts.succeeded();
        }
        let held = server.memory().await?;
        let portion = match handover.fits_all(held, memory, *sources) {
            true => slots.clone(),
            false => handover.portion(slots, observed.sizes(server, held).await, memory, *sources),
        };
        if portion.is_empty() {
            let (used, limit, count) = (memory.used, memory.limit, slots.len());
            return fail(
                handover,
                &format!(
                    "no room for the keys of {count} slots (used_memory {used}, maxmemory {limit})"
                ),
            );
        }
        match server.migrate(&portion, target).await {
            Ok(()) => handover.is_started = true,
            Err(error) if error.code() == Some("ERR") => {
                return fail(handover, error.detail().unwrap_or_default());
            }
            Err(error) => return Err(error),
        }
        self.count("migrate", &(portion, address));
        Ok(())
    }

    /// Whether slots have been missing for too long.
    fn is_late(&mut self, missing: &SlotSet, is_moving: bool) -> bool {
        if missing.is_empty() || is_moving {
            self.lacks_since = None;
            return false;
        }
        self.lacks_since.get_or_insert_with(Instant::now).elapsed() >= MISSING_SLOTS_TIMEOUT
    }

    fn failed(&self, table: &Table, wanted: &Wanted, problem: ServerProblem) -> ServerState {
        // A dead server is reported by the probes, not as a problem here.
        let mut owners = table.own().owners.iter();
        let is_dead = owners.any(|owner| owner.uid == self.owner && owner.unhealthy);
        ServerState {
            missing: wanted.slots.len(),
            problem: (!is_dead).then_some(problem),
            ..ServerState::default()
        }
    }

    async fn count_costs(&mut self, server: &mut Connection) {
        if self.next_costs.is_none_or(|next| next > Instant::now()) {
            return;
        }
        self.next_costs = Some(Instant::now() + LOAD_PAUSE);
        match self.costs.since_last(&mut server.commands).await {
            Ok(costs) => self.shared.loads.add(costs),
            // The server has slot statistics turned off, or is too old to have them.
            Err(_) => self.next_costs = None,
        }
    }
}
