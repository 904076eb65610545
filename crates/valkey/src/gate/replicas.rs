//! Decides when the commands for replicas are safe: when a replica's copy may replace its primary's
//! keys, and when it may be dropped.
//!
//! **A takeover** makes the old primary and the other replicas drop their keys.
//!
//! | | what the survey shows | outcome |
//! |---|---|---|
//! | 1 | the replica copies a stranger | wait: it drops that copy |
//! | 2 | a later owner of the slots answers, or its replica does | wait: this replica has missed a move |
//! | 3 | the primary answers, and has other slots than the replica knows, has a later owner, or has not restarted behind the replica | wait |
//! | 4 | the primary has restarted without any key, and all replicas that it hears were asked | `NewerCopyStays`; but wait while the map waits for a third pod's disk, and the replica cannot find the primary to sync from it |
//! | 5 | the primary has restarted, the replica [is behind](crate::lag), and the primary's disk is newer or still loads | wait: the replica syncs from it |
//! | 6 | the primary has restarted, and the agent saw the replica catch up within [`IN_SYNC_LAG_MAX`], and not fall behind the log since, and has not [stalled](crate::stall) | `InSync` |
//! | 7 | the primary has restarted without `appendonly`, and the replica is in sync | `InSync` |
//! | 8 | the primary has restarted otherwise | wait: the replica syncs from it |
//! | 9 | the primary is alive but silent, or so is another replica, which may have more writes | wait |
//! | 10 | the primary has ended, the replica is or may be behind, and its [restart is awaited](crate::lag) | wait |
//! | 11 | the primary has ended, no later owner is known, and the replica is in sync, or as new as one that is | `InSync` |
//! | 12 | a healthy server does not answer or is not joined with the replica, or another replica still loads | wait: a better copy may turn up |
//! | 13 | the primary has ended | as [`super::silent`] says of it, the other replicas and later owners |
//!
//! **A switchover** pauses writes until the replica has received all of them.
//!
//! | | what the survey shows | outcome |
//! |---|---|---|
//! | 1 | one of the two is blocked, the server may be cut off, or its primary has missed a move | wait |
//! | 2 | the replica has no link to its primary's current process | wait |
//! | 3 | another replica is away with its disk, and so is another primary whose keys are not given up | wait |
//! | 4 | its primary [may be mistaken for an absent owner](super::outdated) | wait |
//! | 5 | any other | `NewerCopyStays` |
//!
//! Row 3 avoids a bug in Valkey 9.1. A returning replica attributes to the new primary all slots
//! that the old primary had when the replica left, including those that have since migrated. It
//! reports this to their real owner. If that owner has missed the switchover too, it believes the
//! report and deletes the keys in those slots.
//!
//! **To attach or detach** drops the server's own keys.
//!
//! | | the server | outcome |
//! |---|---|---|
//! | 1 | copies a stranger | `ForeignCopy` |
//! | 2 | is a primary, which Valkey attaches only if it is empty; or it has no copy | `NoKeys` |
//! | 3 | has a primary whose slots have left | `Migrated` |
//! | 4 | is paused, or has a primary that does not answer, is no primary any more, or has restarted behind it | wait |
//! | 5 | any other | `NewerCopyStays` |
//!
//! [`IN_SYNC_LAG_MAX`]: crate::sync::LAG_MAX

use std::net::SocketAddr;

use super::{CommandGate, KeySafetyReason, WaitReason, require_servers_converged};
use crate::failover::has_restarted_behind_replica;
use crate::info::ReplicationLink;
use crate::survey::ServerAnswer;
use crate::topology::ClusterNode;

impl CommandGate<'_> {
    pub(super) fn check_takeover(
        &self,
        replica: SocketAddr,
    ) -> Result<KeySafetyReason, WaitReason> {
        let replica = self
            .survey
            .answer_at(Some(replica))
            .ok_or(WaitReason::ServersConverging)?;
        let primary = replica
            .topology
            .primary()
            .ok_or(WaitReason::ServersConverging)?;
        self.require_queried(primary.address.into_iter().chain(replica.sync_source()))?;
        self.require_unlinked_servers_queried(replica)?;

        require_servers_converged(!self.survey.syncs_from_outside_shard(replica))?; // Row 1.
        let mut later = self.require_no_later_slot_owner_answers(primary)?; // Row 2.

        if let Some(answer) = self.survey.answer_by_id(&primary.id) {
            // Row 3 of the takeover table: a primary that answers is replaced only if it still has
            // the same slots, and has restarted without writes that the replica has.
            let has_same_slots = answer.own_node().slots == primary.slots;
            require_servers_converged(
                later.is_empty() && has_same_slots && has_restarted_behind_replica(answer, replica),
            )?;
            return self.check_takeover_after_restart(answer, replica); // Rows 4 to 8.
        }

        // Row 9 of the takeover table: wait while the primary, or another replica that may have
        // more writes, is alive but does not answer.
        self.require_process_ended(primary)?;
        let siblings = replica.topology.replicas_of(primary);
        for sibling in siblings.filter(|node| self.desired.lists_healthy_server_at(node.address)) {
            if self.survey.answer_by_id(&sibling.id).is_none() {
                self.require_process_ended(sibling)?;
            }
        }

        require_servers_converged(
            !self
                .offset_histories
                .should_await_primary_restart(self.now, &replica.info),
        )?; // Row 10.

        // Row 11 of the takeover table: permit it if no other server has received the slots since,
        // and the replica is in sync or has all the writes of a replica that is.
        let is_as_new = |other: &ServerAnswer| {
            let (ours, theirs) = (&replica.info, &other.info);
            ours.replication_id == theirs.replication_id
                && ours.replication_offset >= theirs.replication_offset
        };
        let mut shard = self.survey.replicas_of(primary);
        let is_in_sync = shard
            .any(|other| self.replica_sync.is_in_sync(self.desired, other) && is_as_new(other));
        if later.is_empty() && is_in_sync {
            return Ok(KeySafetyReason::InSync);
        }

        // Row 12 of the takeover table: the replica may lack writes, so wait while a newer copy of
        // the keys may still turn up.
        self.require_all_healthy_servers_answered()?;
        let mut siblings = self.survey.replicas_of(primary);
        require_servers_converged(!siblings.any(|sibling| sibling.info.is_loading))?;
        self.require_linked_to_answering_servers(replica)?;
        later.insert(0, primary);
        self.require_shard_key_loss_acceptable(&later)
            .map(KeySafetyReason::GivenUp) // Row 13.
    }

    /// Checks whether `replica` may replace a primary that has restarted (rows 4 to 8 of the
    /// takeover table). Their offsets cannot be compared. The primary's append-only file may lack
    /// its last second of writes, and the replica may lack everything written since it last caught
    /// up.
    fn check_takeover_after_restart(
        &self,
        primary: &ServerAnswer,
        replica: &ServerAnswer,
    ) -> Result<KeySafetyReason, WaitReason> {
        let info = &primary.info;
        if info.has_no_keys() && !info.is_loading {
            // A replica that is unhealthy in the map may still have the best copy.
            let heard = primary
                .topology
                .replicas_of(primary.own_node())
                .filter(|node| node.is_up);
            self.require_queried(heard.filter_map(|node| node.address))?;
            self.require_no_other_disk_awaited(primary, replica)?;
            return Ok(KeySafetyReason::NewerCopyStays); // Row 4.
        }
        // Row 5 of the takeover table: wait if the primary's disk has newer keys than the replica,
        // or may turn out to have them once it has loaded.
        let may_load_more = info.is_loading
            && self
                .offset_histories
                .is_behind_persistent_primary(&replica.info);
        require_servers_converged(
            !may_load_more
                && !self
                    .offset_histories
                    .is_primary_disk_newer_than(&replica.info),
        )?;
        if self.replica_sync.has_recently_caught_up(
            self.now,
            self.agent_stall,
            replica.own_node(),
            primary.own_node(),
        ) {
            return Ok(KeySafetyReason::InSync); // Row 6.
        }
        let has_log = info.is_persistent || info.is_loading;
        if !has_log && self.replica_sync.is_in_sync(self.desired, replica) {
            return Ok(KeySafetyReason::InSync); // Row 7.
        }
        Err(WaitReason::ServersConverging) // Row 8.
    }

    /// Makes a takeover by `replica` wait if `primary` has lost all its keys, and the map holds its
    /// slots for the disk of a third pod. The takeover would wipe that disk, so the hold time must
    /// expire first. A replica that already has the primary's address does not wait, because it is
    /// about to sync and lose its own copy.
    pub(super) fn require_no_other_disk_awaited(
        &self,
        primary: &ServerAnswer,
        replica: &ServerAnswer,
    ) -> Result<(), WaitReason> {
        let is_emptied = primary.info.has_no_keys()
            && replica.own_node().replica_of.as_ref() == Some(&primary.own_node().id)
            && has_restarted_behind_replica(primary, replica);
        if !is_emptied || replica.sync_source() == Some(primary.address) {
            return Ok(());
        }
        let is_involved = |pod: &String| {
            [primary, replica]
                .iter()
                .filter_map(|server| self.desired.listed_server(Some(server.address)))
                .any(|server| server.name == *pod)
        };
        self.desired
            .disks
            .iter()
            .filter(|(pod, disk)| {
                !is_involved(pod) && primary.own_node().owns_any_slot_of(&disk.held_slots)
            })
            .try_for_each(|(pod, _)| {
                self.require_hold_time_expired(pod, Some(pod), None)
                    .map(drop)
            })
    }

    pub(super) fn check_switchover(
        &self,
        primary: &str,
        address: SocketAddr,
    ) -> Result<KeySafetyReason, WaitReason> {
        // Row 1 of the switchover table: wait if a client blocks either server, the agent's own
        // server may be cut off, or the primary still claims a slot that has moved.
        let own = &self.survey.own_answer;
        self.require_not_blocked_by_client(address)?;
        self.require_not_blocked_by_client(own.address)?;
        self.require_healthy_peers_reachable()?;
        let primary = self
            .survey
            .answer_by_id(primary)
            .ok_or(WaitReason::ServersConverging)?;
        self.require_no_outdated_slot_claims(primary.own_node())?;

        require_servers_converged(
            own.info.link == ReplicationLink::Up && primary.info.has_all_writes_of(&own.info),
        )?; // Row 2.

        // Row 3 of the switchover table: if another replica of this shard is absent with its disk,
        // wait for all absent primaries too. Otherwise a bug in Valkey 9.1 could delete their keys.
        let away = own
            .topology
            .others
            .iter()
            .filter(|node| !self.desired.is_up_and_healthy(node));
        let is_sibling = |node: &ClusterNode| {
            node.replica_of == own.own_node().replica_of
                && self.desired.folder_of_node_id(&node.id).is_some()
        };
        if away.clone().any(is_sibling) {
            for other in away.filter(|node| !node.slots.is_empty()) {
                self.require_shard_key_loss_acceptable(&[other])
                    .map_err(WaitReason::into_generic_reason)?;
            }
        }

        let check = self.require_safe_to_raise_config_epoch(primary.own_node());
        check.map_err(WaitReason::into_generic_reason)?; // Row 4.
        Ok(KeySafetyReason::NewerCopyStays) // Row 5.
    }

    pub(super) fn check_attach_or_detach(
        &self,
        address: SocketAddr,
    ) -> Result<KeySafetyReason, WaitReason> {
        let server = self
            .survey
            .answer_at(Some(address))
            .ok_or(WaitReason::ServersConverging)?;
        let primary = server.topology.primary();
        let recorded = primary.and_then(|primary| primary.address);
        self.require_queried(recorded.into_iter().chain(server.sync_source()))?;
        if self.survey.syncs_from_outside_shard(server) {
            // Row 1 of the table for attaching and detaching: keys that were copied from outside
            // the shard may be dropped. Only the server's own agent does this, because no other can
            // report the loss under the right pod name.
            require_servers_converged(address == self.survey.own_answer.address)?;
            return Ok(KeySafetyReason::ForeignCopy);
        }
        if server.own_node().is_primary || !server.may_have_copy_of_primary() {
            return Ok(KeySafetyReason::NoKeys); // Row 2.
        }
        let Some(primary) = primary.filter(|primary| !primary.slots.is_empty()) else {
            return Ok(KeySafetyReason::Migrated); // Row 3.
        };
        // Row 4 of the table for attaching and detaching: the replica drops its keys only if no
        // client blocks it, and its primary answers and has not lost writes in a restart.
        self.require_not_blocked_by_client(address)?;
        let answer = self
            .survey
            .answer_by_id(&primary.id)
            .ok_or(WaitReason::ServersConverging)?;
        require_servers_converged(
            answer.own_node().is_primary && !has_restarted_behind_replica(answer, server),
        )?;
        Ok(KeySafetyReason::NewerCopyStays) // Row 5.
    }
}
