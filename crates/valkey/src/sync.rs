//! Determines which replicas of a shard are in sync. The agent of each server in the shard does
//! this independently, by comparing offsets once per poll. A replica's own status is not enough:
//! after a hang or a partition, its link appears to be up although the primary has long continued
//! without it.
//!
//! | | what the agent finds | the replica |
//! |---|---|---|
//! | 1 | it has all that its primary had a poll ago | is in sync |
//! | 2 | it has restarted, has not completed its first sync, or has a new primary that may have another history | is not |
//! | 3 | its primary answers, and row 1 has not held for [`IN_SYNC_LAG_MAX`] of such polls | is not |
//! | 4 | the map has just stopped showing it as ready | is not |
//! | 5 | its primary does not answer | stays as it was, unless it has synced from another server at that address |
//! | 6 | the agent has not watched it yet | is in sync if the map shows it as ready |
//! | 7 | the last poll was [`IN_SYNC_LAG_MAX`] ago or more, so nobody knows what the primary has written since | is not |
//! | 8 | it is the agent's own server, and has been frozen since the last poll | is not |
//! | 9 | it is the agent's own server, and may have been demoted in the middle of a script | is not, whatever its offset |
//!
//! Row 8 does not wait for row 4, because the primary may die before an operator has recorded that
//! the replica was frozen. The map would then keep showing the replica as ready.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_mesh::time::Instant;

use crate::demotion::FormerPrimaryDivergence;
use crate::desired::DesiredServerState;
use crate::info::{ReplicationLink, ServerInfo};
use crate::stall::LastAgentStall;
use crate::survey::{ServerAnswer, ServerSurvey};
use crate::topology::{ClusterNode, Topology};

/// How long a replica may lag and still count as in sync. A crash of the primary can lose the
/// writes of this period.
pub const IN_SYNC_LAG_MAX: Duration = Duration::from_secs(10);
/// How far a primary's append-only file can lag behind its memory with `appendfsync everysec`.
const APPEND_ONLY_FILE_LAG_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
struct ReplicaSyncProgress {
    /// How long the replica has been behind, counting only polls in which the primary answered.
    lag: Duration,
    /// The node ID of the primary whose replication offset the replica last caught up with.
    caught_up_with: Option<String>,
    /// When the replica last caught up, and under which replication ID. Reset to `None` once the
    /// primary's append-only file is known to be newer than the replica.
    last_catch_up: Option<(Instant, u64)>,
    /// The primary's replication ID and offset that the replica must reach next.
    target_id_and_offset: Option<(u64, u64)>,
    is_ready_in_map: bool,
}

impl ReplicaSyncProgress {
    /// Starts tracking a replica that the agent has not watched yet. It counts as in sync if the
    /// map shows it as ready (row 6 of the module's table).
    fn new(is_ready_in_map: bool) -> Self {
        Self {
            lag: if is_ready_in_map {
                Duration::ZERO
            } else {
                IN_SYNC_LAG_MAX
            },
            caught_up_with: None,
            last_catch_up: None,
            target_id_and_offset: None,
            is_ready_in_map,
        }
    }

    /// Marks the replica as not in sync until it catches up with its primary's offset again.
    fn reset(&mut self) {
        self.lag = IN_SYNC_LAG_MAX;
        self.caught_up_with = None;
        self.last_catch_up = None;
        self.target_id_and_offset = None;
    }

    /// Whether the offsets compared so far have become meaningless, because the replica has
    /// restarted or syncs from another server (rows 2 and 5 of the module's table). `primary` and
    /// `replica` are `None` if that server has not answered.
    fn has_lost_comparable_offsets(
        &self,
        primary_id: &str,
        primary: Option<&ServerAnswer>,
        replica: Option<&ServerAnswer>,
    ) -> bool {
        let has_new_primary = self
            .caught_up_with
            .as_ref()
            .is_some_and(|former| former != primary_id);
        let Some(replica) = replica else {
            return has_new_primary;
        };
        if replica.info.link == ReplicationLink::None {
            return true;
        }
        match primary {
            Some(primary) => has_new_primary && !primary.info.has_all_writes_of(&replica.info),
            None => {
                let has_strayed = self
                    .target_id_and_offset
                    .map(|(history, _)| history)
                    .is_some_and(|history| history != replica.info.replication_id);
                has_new_primary || has_strayed
            }
        }
    }

    /// Checks whether the replica has reached the offset that its primary had at an earlier poll,
    /// and updates its lag (rows 1 and 3 of the module's table).
    fn compare_with_primary(
        &mut self,
        now: Instant,
        elapsed: Duration,
        primary: &ServerAnswer,
        replica: Option<&ServerInfo>,
    ) {
        let (history, offset) = (primary.info.replication_id, primary.info.replication_offset);
        let goal = self
            .target_id_and_offset
            .filter(|(of, _)| *of == history)
            .unwrap_or((history, offset));
        let has_caught_up = replica.is_some_and(|replica| {
            replica.link == ReplicationLink::Up
                && replica.replication_id == history
                && replica.replication_offset >= goal.1
        });
        if has_caught_up {
            self.lag = Duration::ZERO;
            self.caught_up_with = Some(primary.own_node().id.clone());
            self.last_catch_up = Some((now, history));
            self.target_id_and_offset = Some((history, offset));
        } else {
            self.lag = self.lag.saturating_add(elapsed);
            self.target_id_and_offset = Some(goal);
            if self.lag >= APPEND_ONLY_FILE_LAG_MAX {
                // Forget when the replica caught up, unless the primary has restarted since. It
                // then has another replication ID, so its offset does not show that it is ahead.
                self.last_catch_up.take_if(|(_, under)| *under == history);
            }
        }
    }
}

/// Tracks which replicas are in sync in the shard of the agent's own server, by node ID.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaSyncTracker {
    progress: BTreeMap<String, ReplicaSyncProgress>,
    polled_at: Option<Instant>,
    /// The agent's own server has been frozen at some point since `polled_at`.
    was_own_server_frozen: bool,
}

impl ReplicaSyncTracker {
    pub(crate) fn record_own_server_unresponsive(&mut self) {
        self.was_own_server_frozen = true;
    }

    /// The other servers of the shard that every poll queries: the primary and the healthy
    /// replicas.
    pub(crate) fn shard_addresses_to_query(
        desired: &DesiredServerState,
        observed: &Topology,
    ) -> Vec<SocketAddr> {
        let primary = observed.primary().unwrap_or(&observed.me);
        let replicas = observed
            .replicas_of(primary)
            .filter(|replica| desired.lists_healthy_server_at(replica.address));
        let others = replicas
            .chain([primary])
            .filter(|node| node.id != observed.me.id);
        others.filter_map(|node| node.address).collect()
    }

    pub(crate) fn update(
        &mut self,
        now: Instant,
        desired: &DesiredServerState,
        survey: &ServerSurvey,
        demotion: FormerPrimaryDivergence,
    ) {
        let elapsed = now.saturating_since(self.polled_at.replace(now).unwrap_or(now));
        let was_frozen = std::mem::take(&mut self.was_own_server_frozen);
        let observed = &survey.own_answer.topology;
        let primary = observed.primary().unwrap_or(&observed.me);
        // Ignore the response of a primary that is loading its keys. It accepts no writes during
        // that time, so its replicas cannot fall behind.
        let primary_answer = survey
            .answer_by_id(&primary.id)
            .filter(|answer| !answer.info.is_loading);
        let mut before = std::mem::take(&mut self.progress);
        for replica in observed.replicas_of(primary) {
            let answer = survey.answer_by_id(&replica.id);
            let listed =
                desired.listed_server(answer.map(|answer| answer.address).or(replica.address));
            let is_ready_in_map = listed.is_some_and(|listed| listed.is_ready_replica);
            let known = before.remove(&replica.id);
            let mut progress = known.unwrap_or_else(|| ReplicaSyncProgress::new(is_ready_in_map));

            // Discard outdated progress first, so that the comparison below can still find the
            // replica in sync in the same poll.
            let is_replica_in_map = listed.is_some_and(|listed| listed.replica_of.is_some());
            let is_withdrawn = is_replica_in_map && progress.is_ready_in_map && !is_ready_in_map;
            let was_unwatched = elapsed >= IN_SYNC_LAG_MAX;
            if is_withdrawn // Row 4.
                || was_unwatched // Row 7.
                || (was_frozen && replica.id == observed.me.id) // Row 8.
                || progress.has_lost_comparable_offsets(&primary.id, primary_answer, answer)
            {
                progress.reset();
            }
            progress.is_ready_in_map = is_ready_in_map;
            if let Some(primary) = primary_answer {
                progress.compare_with_primary(
                    now,
                    elapsed,
                    primary,
                    answer.map(|answer| &answer.info),
                );
            }
            if demotion == FormerPrimaryDivergence::MayHaveDiverged && replica.id == observed.me.id
            {
                progress.reset(); // Row 9.
            }
            self.progress.insert(replica.id.clone(), progress);
        }
    }

    pub(crate) fn is_in_sync(&self, desired: &DesiredServerState, replica: &ServerAnswer) -> bool {
        if replica.info.link == ReplicationLink::None {
            return false; // Row 2.
        }
        let Some(progress) = self.progress.get(&replica.own_node().id) else {
            return desired
                .listed_servers
                .get(&replica.address)
                .is_some_and(|listed| listed.is_ready_replica); // Row 6.
        };
        progress.lag < IN_SYNC_LAG_MAX
    }

    /// Whether this agent has seen `replica` catch up with `primary` within [`IN_SYNC_LAG_MAX`],
    /// and knows that the replica has not lagged since then by as much as an append-only file can
    /// (`APPEND_ONLY_FILE_LAG_MAX`).
    pub(crate) fn has_recently_caught_up(
        &self,
        now: Instant,
        agent_stall: LastAgentStall,
        replica: &ClusterNode,
        primary: &ClusterNode,
    ) -> bool {
        self.progress.get(&replica.id).is_some_and(|progress| {
            progress.caught_up_with.as_ref() == Some(&primary.id)
                && progress.last_catch_up.is_some_and(|(at, _)| {
                    now < at + IN_SYNC_LAG_MAX && !agent_stall.may_hide_lag_at(at)
                })
        })
    }

    pub(crate) fn is_behind(&self, replica: &ClusterNode) -> bool {
        self.progress
            .get(&replica.id)
            .is_some_and(|progress| progress.lag >= IN_SYNC_LAG_MAX)
    }

    /// Whether the agent's own server could take over the slots of its primary in the map. `None`
    /// if the map does not list it as a replica.
    pub(crate) fn is_own_server_ready_replica(
        &self,
        desired: &DesiredServerState,
        own: &ServerAnswer,
    ) -> Option<bool> {
        let (primary, observed) = (desired.primary_address()?, &own.topology);
        let slots = &desired.listed_servers.get(&primary)?.slots;
        let mut living = observed.others.iter().filter(|node| node.is_up);
        let primary_serves =
            living.any(|node| node.address == Some(primary) && !node.slots.is_empty());
        // Until a switchover or failover completes, the shard's keys can be on a different server
        // than the map's primary.
        let has_the_keys = |node: &ClusterNode| {
            if node.address == Some(primary) {
                !node.slots.is_empty()
            } else {
                !primary_serves && node.owns_any_slot_of(slots)
            }
        };
        if observed.me.is_primary {
            return Some(has_the_keys(&observed.me));
        }
        Some(observed.primary().is_some_and(has_the_keys) && self.is_in_sync(desired, own))
    }
}
