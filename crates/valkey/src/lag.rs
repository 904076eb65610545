//! Determines whether a replica lacks writes that its primary had, and whether the primary's disk
//! has them.
//!
//! A replication offset does not survive a restart. The agents of a shard therefore record each
//! offset that they see on the primary, together with the size of its append-only file (its log).
//!
//! | | what the agent has seen | conclusion |
//! |---|---|---|
//! | 1 | the primary ran for [`REPLICA_BEHIND_AFTER`] with a write that the replica lacks | the replica is behind |
//! | 2 | row 1 or [a stall](crate::stall) of its own, the primary had a log, and its node refuses connections to it | its restart is awaited, for [`PRIMARY_RESTART_WAIT`] |
//! | 3 | row 1, and the primary has restarted with a log as large as it was at some later offset than the replica's | its disk is newer |
//!
//! Row 3 proves that the disk has everything that the replica has, including every write that
//! `WAIT` has confirmed. A log that was truncated or just rewritten is smaller, and proves nothing.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_mesh::time::Instant;

use crate::info::ServerInfo;
use crate::stall::LastAgentStall;

/// A replica counts as behind if it lacks a write of this age. A replica in sync lacks only the
/// last few milliseconds, even under heavy writes.
const REPLICA_BEHIND_AFTER: Duration = Duration::from_secs(1);
/// How long a lagging replica waits for its primary to restart. A kubelet restarts a container
/// within about two seconds, unless the container has crashed before.
const PRIMARY_RESTART_WAIT: Duration = Duration::from_secs(8);
/// The number of replication IDs for which an agent remembers offsets. A primary gets a new ID
/// whenever it starts, and another when its first replica attaches.
const OFFSET_HISTORIES_MAX: usize = 8;
/// The number of offsets kept per replication ID. They span more than the time for which a lagging
/// replica still counts as ready.
const OBSERVED_OFFSETS_MAX: usize = 128;

/// The state of a primary when the agent first saw it at one offset.
#[derive(Clone, Copy, Debug)]
struct ObservedPrimaryOffset {
    first_seen_at: Instant,
    offset: u64,
    changes_since_save: u64,
    append_only_file_bytes: Option<u64>,
    /// Whether `append_only_file_bytes` leaves out the base file, as on a new server.
    omits_base_file: bool,
}

/// The first connection to a primary that its node has refused.
#[derive(Clone, Copy, Debug)]
enum RefusedConnection {
    /// The agent had been watching the primary until then.
    WhileWatching,
    /// The agent may have missed the primary's last writes, in a stall that ended at this time.
    AfterStall(Instant),
}

/// The offsets that the agent has seen on a primary under one replication ID.
#[derive(Clone, Debug)]
struct PrimaryOffsetHistory {
    replication_id: u64,
    address: SocketAddr,
    /// The size of the primary's append-only file when the agent first saw this replication ID.
    first_append_only_file_bytes: Option<u64>,
    /// The part of `first_append_only_file_bytes` that was in the base file.
    first_base_file_bytes: u64,
    /// The observed offsets, oldest first.
    offsets: VecDeque<ObservedPrimaryOffset>,
    last_seen_at: Instant,
    /// Set if the primary's node has refused a connection to the server since `last_seen_at`.
    refused_connection: Option<RefusedConnection>,
}

impl PrimaryOffsetHistory {
    /// The observed offsets that a replica at `offset` has not reached.
    fn offsets_after(&self, offset: u64) -> impl Iterator<Item = &ObservedPrimaryOffset> {
        self.offsets.iter().filter(move |seen| seen.offset > offset)
    }

    fn has_log(&self) -> bool {
        self.offsets
            .back()
            .is_some_and(|seen| seen.append_only_file_bytes.is_some())
    }

    /// Whether a replica at `offset` lacks a write that the primary has had for
    /// `REPLICA_BEHIND_AFTER` (row 1 of the module's table). This also compares the write counters,
    /// because an idle primary's offset grows too as it pings its replicas.
    fn is_ahead_of(&self, offset: u64) -> bool {
        let reached = self.offsets.iter().rfind(|seen| seen.offset <= offset);
        self.offsets_after(offset)
            .filter(|seen| self.last_seen_at >= seen.first_seen_at + REPLICA_BEHIND_AFTER)
            .any(|seen| {
                reached.is_none_or(|reached| reached.changes_since_save != seen.changes_since_save)
            })
    }
}

/// The replication offsets that an agent has seen on the primaries of its server's shard, with one
/// entry per replication ID, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct PrimaryOffsetHistories(VecDeque<PrimaryOffsetHistory>);

impl PrimaryOffsetHistories {
    pub(crate) fn record_primary_info(
        &mut self,
        now: Instant,
        address: SocketAddr,
        info: &ServerInfo,
    ) {
        if info.is_loading || info.sync_source.is_some() {
            return;
        }
        if self
            .0
            .back()
            .is_none_or(|last| last.replication_id != info.replication_id)
        {
            self.0.push_back(PrimaryOffsetHistory {
                replication_id: info.replication_id,
                address,
                first_append_only_file_bytes: info.append_only_file_bytes,
                first_base_file_bytes: info.append_only_base_bytes.unwrap_or(0),
                offsets: VecDeque::new(),
                last_seen_at: now,
                refused_connection: None,
            });
        }
        if self.0.len() > OFFSET_HISTORIES_MAX {
            self.0.pop_front();
        }
        let Some(history) = self.0.back_mut() else {
            return;
        };
        (history.last_seen_at, history.refused_connection) = (now.max(history.last_seen_at), None);
        let offsets = &mut history.offsets;
        if offsets
            .back()
            .is_none_or(|last| last.offset < info.replication_offset)
        {
            offsets.push_back(ObservedPrimaryOffset {
                first_seen_at: now,
                offset: info.replication_offset,
                changes_since_save: info.changes_since_save,
                append_only_file_bytes: info.append_only_file_bytes,
                omits_base_file: info.append_only_base_bytes == Some(0),
            });
        }
        if offsets.len() > OBSERVED_OFFSETS_MAX {
            offsets.pop_front();
        }
    }

    /// Records that a connection to `address` was refused, which shows that the node is up. A
    /// single refusal is enough, because a process that is starting may miss a later query.
    pub(crate) fn record_refused_connection(
        &mut self,
        address: SocketAddr,
        agent_stall: LastAgentStall,
    ) {
        if let Some(last) = self.0.back_mut().filter(|last| last.address == address) {
            // Only the first refusal counts, so that later stalls cannot prolong the wait.
            last.refused_connection.get_or_insert(
                agent_stall
                    .ended_at
                    .filter(|_| agent_stall.may_hide_lag_at(last.last_seen_at))
                    .map_or(
                        RefusedConnection::WhileWatching,
                        RefusedConnection::AfterStall,
                    ),
            );
        }
    }

    /// The offset history of the replication ID under which `replica` is behind, followed by all
    /// later histories. Empty if the replica is not behind.
    fn histories_since_replica_fell_behind(
        &self,
        replica: &ServerInfo,
    ) -> impl Iterator<Item = &PrimaryOffsetHistory> {
        self.0.iter().skip_while(|history| {
            history.replication_id != replica.replication_id
                || !history.is_ahead_of(replica.replication_offset)
        })
    }

    pub(crate) fn is_behind_persistent_primary(&self, replica: &ServerInfo) -> bool {
        self.histories_since_replica_fell_behind(replica)
            .next()
            .is_some_and(|history| {
                history
                    .offsets_after(replica.replication_offset)
                    .any(|seen| seen.append_only_file_bytes.is_some())
            })
    }

    /// Whether `replica` should wait for its primary to restart instead of taking over, because the
    /// primary's append-only file may have writes that it lacks (row 2 of the module's table).
    pub(crate) fn should_await_primary_restart(&self, now: Instant, replica: &ServerInfo) -> bool {
        self.0
            .iter()
            .filter(|history| history.replication_id == replica.replication_id)
            .filter(|history| history.has_log())
            .filter_map(|history| match history.refused_connection? {
                RefusedConnection::WhileWatching => history
                    .is_ahead_of(replica.replication_offset)
                    .then_some(history.last_seen_at),
                RefusedConnection::AfterStall(ended_at) => Some(ended_at.max(history.last_seen_at)),
            })
            .any(|since| now < since + PRIMARY_RESTART_WAIT)
    }

    /// Whether the size of the restarted primary's append-only file proves that it has every write
    /// that `replica` has (row 3 of the module's table).
    pub(crate) fn is_primary_disk_newer_than(&self, replica: &ServerInfo) -> bool {
        let mut histories = self.histories_since_replica_fell_behind(replica);
        let (Some(before), Some(restarted)) = (histories.next(), histories.next()) else {
            return false;
        };
        before
            .offsets_after(replica.replication_offset)
            .filter_map(|seen| {
                let omitted = if seen.omits_base_file {
                    restarted.first_base_file_bytes
                } else {
                    0
                };
                Some(seen.append_only_file_bytes?.saturating_add(omitted))
            })
            .any(|bytes| restarted.first_append_only_file_bytes >= Some(bytes))
    }

    /// If `primary` took over while it was behind its former primary, returns the address of that
    /// server. That server's offset history is removed, so each such takeover is returned only
    /// once.
    pub(crate) fn take_former_primary_if_writes_lost(
        &mut self,
        address: SocketAddr,
        primary: &ServerInfo,
    ) -> Option<SocketAddr> {
        let (id, next_offset) = primary.previous_replication_id_and_end?;
        let place = self.0.iter().position(|history| {
            history.replication_id == id
                && history.address != address
                && history.is_ahead_of(next_offset.saturating_sub(1))
        })?;
        self.0.remove(place).map(|history| history.address)
    }
}
