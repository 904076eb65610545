//! The single check for every command that can make a server drop keys. A command waits unless
//! there is a [`KeySafetyReason`] that it is safe. Neither a server's silence nor its absence from
//! the map is such a proof.
//!
//! This check, the *gate*, asks the agent to query the servers whose answers it needs
//! ([`WaitReason::UnqueriedServers`]), so it never decides on incomplete information. Each kind of
//! command has a numbered table, whose rows the code checks in order:
//!
//! | command | table in |
//! |---|---|
//! | claim, bump an epoch, migrate | `gate/slots.rs` |
//! | take over, switch over, attach, detach | `gate/replicas.rs` |
//! | meet, forget | `gate/members.rs` |
//! | for a migration: when its target needs a replica first | `gate/unreplicated.rs` |
//! | for all: when the keys of a server that does not answer are given up | `gate/silent.rs` |
//! | for all: when an outdated record makes a higher epoch unsafe | `gate/outdated.rs` |
//!
//! Backup tools rely on their pauses. A planned change therefore never moves slots or keys to or
//! from a server that a client's script or pause blocks.
//!
//! Each `require_…` function checks a condition. If the condition does not hold, the error says
//! what the command must wait for.
//!
//! If the servers count as a cache, the gate does not wait for a dead server's keys. The first
//! matching row decides whether they do:
//!
//! | | what map and survey show | a cache? |
//! |---|---|---|
//! | 1 | the map lists a replica | no |
//! | 2 | this server is a replica, or knows one that a map lists or has listed | no |
//! | 3 | the hold time is 0 | yes |
//! | 4 | the map lists a disk, the spec sets `holdSeconds`, or a server logs its writes or loads | no |
//! | 5 | the pods have volume claims, and this server may save snapshots | no |
//! | 6 | anything else | yes |

mod members;
mod outdated;
mod replicas;
mod silent;
mod slots;
mod unreplicated;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_mesh::server_reports::KeyLossCause;
use slotmesh_mesh::time::Instant;

use crate::absences::ServerAbsenceTimers;
use crate::command::ClusterCommand;
use crate::desired::DesiredServerState;
use crate::lag::PrimaryOffsetHistories;
use crate::life::BlockingClientAction;
use crate::missed_moves::MovesMissedByAbsentServers;
use crate::stall::LastAgentStall;
use crate::survey::{ServerAnswer, ServerSurvey};
use crate::sync::ReplicaSyncTracker;
use crate::topology::ClusterNode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySafetyReason {
    /// The servers count as a cache, which may lose keys.
    Cache,
    /// The command affects no keys.
    NoKeys,
    /// No server's `CLUSTER NODES` shows that the slots ever had an owner.
    NeverOwned,
    /// The server at this address owns the slots but has no keys. Its writes must be paused while
    /// the command runs.
    EmptyOwner(SocketAddr),
    /// The keys migrate with their slots, or have already done so.
    Migrated,
    /// The surviving copy of the keys is at least as new as the one that is dropped.
    NewerCopyStays,
    /// The surviving copy of the keys was in sync until its primary failed.
    InSync,
    /// The dropped keys were copied from a server outside the shard, which still has them.
    ForeignCopy,
    /// The keys no longer exist, a user has given them up, or their hold time has expired.
    GivenUp(KeyLossCause),
}

/// A command that the agent may send, because it was shown to be safe. Only `CommandGate` can
/// create a permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandPermit {
    command: ClusterCommand,
    proof: KeySafetyReason,
}

impl CommandPermit {
    #[must_use]
    pub fn command(&self) -> &ClusterCommand {
        &self.command
    }

    #[must_use]
    pub fn key_safety_reason(&self) -> KeySafetyReason {
        self.proof
    }
}

/// The reason why a command cannot be shown to be safe yet, so that the agent must not send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// The agent must query these servers before the command can be checked.
    UnqueriedServers(BTreeSet<SocketAddr>),
    /// The servers will resolve the obstacle themselves, by gossip, a migration, a sync or a
    /// takeover.
    ServersConverging,
    /// The server at this address is alive and may have the keys, but does not answer this agent.
    NoAnswerFrom(SocketAddr),
    /// A client's script or pause blocks the server at this address.
    BlockedByClient(SocketAddr, BlockingClientAction),
    /// The keys are on the disk of an absent server.
    KeysOnAbsentDisk {
        pod: Option<String>,
        /// The absent server's node ID and last address, if another server remembers it.
        server: Option<(String, Option<SocketAddr>)>,
        /// When the hold time expires, or `None` if it is unlimited.
        until: Option<Instant>,
    },
    /// The server at this address serves the slots, but no map lists it, so no agent migrates them.
    OwnerWithoutAgent(SocketAddr),
    /// The server at this address belongs to another Valkey cluster that has some of the same
    /// slots. A user must give up one of the two clusters.
    ConflictingCluster(SocketAddr),
    /// The migration target's replica, in the pod of this name, is not in sync yet.
    TargetReplicaNotInSync(String),
    /// The agent's own server cannot migrate all its keys. The text gives the reason.
    CannotMigrate(String),
}

impl WaitReason {
    /// Replaces every reason except `UnqueriedServers` with the general `ServersConverging`. This
    /// is for a command whose slots are still served while it waits, because the agent must not
    /// report those slots as waiting for another server's disk.
    fn into_generic_reason(self) -> Self {
        match self {
            Self::UnqueriedServers(_) => self,
            _ => Self::ServersConverging,
        }
    }
}

/// Decides whether a command may be sent without losing keys. The fields are all the inputs to that
/// decision.
pub(crate) struct CommandGate<'a> {
    pub(crate) now: Instant,
    pub(crate) desired: &'a DesiredServerState,
    /// How long slots wait for the keys on an absent disk, or `None` if there is no limit.
    pub(crate) hold_time: Option<Duration>,
    /// The keys of the agent's own server may be on disk as snapshots.
    pub(crate) may_save_snapshots: bool,
    pub(crate) survey: &'a ServerSurvey,
    pub(crate) replica_sync: &'a ReplicaSyncTracker,
    pub(crate) offset_histories: &'a PrimaryOffsetHistories,
    pub(crate) agent_stall: LastAgentStall,
    pub(crate) absences: &'a ServerAbsenceTimers,
    pub(crate) missed_moves: &'a MovesMissedByAbsentServers,
    /// The IDs of servers that a map lists or has listed.
    pub(crate) ever_listed_ids: &'a BTreeSet<String>,
}

impl CommandGate<'_> {
    pub(crate) fn permit(&self, command: ClusterCommand) -> Result<CommandPermit, WaitReason> {
        let proof = match &command {
            ClusterCommand::Claim(claim) => self.check_claim(claim),
            ClusterCommand::BumpEpoch(address) => self.check_bump_epoch(*address),
            ClusterCommand::Migrate(moved) => self.check_migration(moved),
            ClusterCommand::TakeOver { replica, .. } => self.check_takeover(*replica),
            ClusterCommand::SwitchOver { primary, address } => {
                self.check_switchover(primary, *address)
            }
            ClusterCommand::Attach { replica, .. } => self.check_attach_or_detach(*replica),
            ClusterCommand::Detach => self.check_attach_or_detach(self.survey.own_answer.address),
            ClusterCommand::Meet(address) => self.check_meet(*address),
            ClusterCommand::Forget(id) => self.check_forget(id),
        }?;
        Ok(CommandPermit { command, proof })
    }

    /// Whether keys can outlive their server's process. The servers' answers count as well as the
    /// map, because a new map lists no disks yet.
    fn may_have_keys_on_disk(&self) -> bool {
        let folders = self.desired.folders.as_ref();
        // A server disables its append-only file while it loads.
        let may_write_log =
            |answer: &ServerAnswer| answer.info.is_persistent || answer.info.is_loading;
        !self.desired.disks.is_empty()
            || folders.is_some_and(|folders| folders.every_pod_has_disk)
            || self.survey.answers().any(may_write_log)
            || self.may_save_snapshots
    }

    pub(crate) fn servers_count_as_cache(&self) -> bool {
        let mut pods = self.desired.listed_servers.values();
        if pods.any(|pod| pod.replica_of.is_some()) {
            return false; // Row 1.
        }
        let observed = &self.survey.own_answer.topology;
        let is_our_replica =
            |node: &ClusterNode| !node.is_primary && self.ever_listed_ids.contains(&node.id);
        if !observed.me.is_primary || observed.others.iter().any(is_our_replica) {
            return false; // Row 2.
        }
        if self.hold_time == Some(Duration::ZERO) {
            return true; // Row 3.
        }
        !self.may_have_keys_on_disk() // Rows 4 to 6.
    }

    fn has_been_absent_for(&self, id: &str, time: Duration) -> bool {
        self.absences
            .start_of_absence(id)
            .is_some_and(|since| self.now >= since + time)
    }

    /// Requires that these servers have been queried in this poll, whether or not they answered.
    fn require_queried(
        &self,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<(), WaitReason> {
        let unasked = self.survey.addresses_not_yet_queried(addresses);
        if unasked.is_empty() {
            Ok(())
        } else {
            Err(WaitReason::UnqueriedServers(unasked))
        }
    }

    fn require_not_blocked_by_client(&self, address: SocketAddr) -> Result<(), WaitReason> {
        self.require_queried([address])?;
        let block = self.survey.blocking_client_action_at(address);
        block.map_or(Ok(()), |block| {
            Err(WaitReason::BlockedByClient(address, block))
        })
    }

    fn wait_reason_for_silent_server(&self, address: SocketAddr) -> WaitReason {
        let blocked = self.require_not_blocked_by_client(address).err();
        blocked.unwrap_or(WaitReason::NoAnswerFrom(address))
    }

    /// Requires that every healthy server in the maps has answered the agent's queries in this
    /// poll.
    fn require_all_healthy_servers_answered(&self) -> Result<(), WaitReason> {
        self.require_queried(self.desired.listed_servers.keys().copied())?;
        let silent = self
            .desired
            .listed_servers
            .keys()
            .map(|address| Some(*address))
            .find(|address| {
                self.desired.lists_healthy_server_at(*address)
                    && self.survey.answer_at(*address).is_none()
            });
        silent.flatten().map_or(Ok(()), |address| {
            Err(self.wait_reason_for_silent_server(address))
        })
    }

    /// Requires that this poll has queried every listed server to which `server` has no cluster bus
    /// link, because those may know of changes that it has missed. The linked servers gossip their
    /// changes to it, and querying them would only delay a failover.
    fn require_unlinked_servers_queried(&self, server: &ServerAnswer) -> Result<(), WaitReason> {
        let heard = server.topology.linked_addresses();
        let listed = self.desired.listed_servers.keys().copied();
        self.require_queried(listed.filter(|address| !heard.contains(address)))
    }

    /// Requires that every healthy peer either answers this agent, or has a cluster bus link to the
    /// agent's own server. Otherwise the agent and its server may be cut off by a partition, and
    /// another server may already have taken the slots.
    fn require_healthy_peers_reachable(&self) -> Result<(), WaitReason> {
        let own = &self.survey.own_answer;
        self.require_unlinked_servers_queried(own)?;
        let mut peers = self
            .desired
            .healthy_peer_slots
            .keys()
            .map(|address| Some(*address));
        let is_heard = |address| {
            own.topology
                .others
                .iter()
                .any(|node| node.is_up && node.address == address)
        };
        let silent =
            peers.find(|address| !is_heard(*address) && self.survey.answer_at(*address).is_none());
        silent
            .flatten()
            .map_or(Ok(()), |address| Err(WaitReason::NoAnswerFrom(address)))
    }

    /// Requires that `server` has a cluster bus link to all listed servers that have answered,
    /// because only then will its next config epoch exceed all of theirs. A replica does not wait
    /// for a new, empty server, which has no epoch, and from which the replica might sync in the
    /// meantime.
    fn require_linked_to_answering_servers(&self, server: &ServerAnswer) -> Result<(), WaitReason> {
        let answers = self.survey.answers();
        let mut listed = answers.filter(|answer| self.desired.lists_ip(Some(answer.address)));
        require_servers_converged(listed.all(|answer| {
            let is_blank = answer.own_node().config_epoch == 0
                && answer.topology.others.is_empty()
                && answer.own_node().slots.is_empty();
            if is_blank && !server.own_node().is_primary {
                return true;
            }
            let known = server.topology.node(&answer.own_node().id);
            known.is_some_and(|node| node.is_up)
        }))
    }

    /// Returns the servers that received some of `owner`'s slots after it, and requires that none
    /// of them has answered. If one of them answers, or a replica with a copy of its keys does,
    /// that server has the keys.
    fn require_no_later_slot_owner_answers(
        &self,
        owner: &ClusterNode,
    ) -> Result<Vec<&ClusterNode>, WaitReason> {
        let later = self.survey.owners_with_higher_config_epoch(owner);
        self.require_queried(later.iter().filter_map(|owner| owner.address))?;
        require_servers_converged(later.iter().all(|owner| {
            let mut copies = self.survey.replicas_of(owner);
            self.survey.answer_by_id(&owner.id).is_none()
                && !copies.any(ServerAnswer::may_have_copy_of_primary)
        }))?;
        Ok(later)
    }

    /// Requires that `server` does not still claim a slot that has moved to another server. By
    /// raising its config epoch, a server wins every slot that it believes it owns.
    fn require_no_outdated_slot_claims(&self, server: &ClusterNode) -> Result<(), WaitReason> {
        require_servers_converged(
            self.survey
                .owners_with_higher_config_epoch(server)
                .is_empty(),
        )
    }
}

fn require_servers_converged(is_settled: bool) -> Result<(), WaitReason> {
    if is_settled {
        Ok(())
    } else {
        Err(WaitReason::ServersConverging)
    }
}

#[cfg(test)]
mod tests;
