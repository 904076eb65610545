//! The one gate for every command that can make a server drop keys. Waiting is the default: a
//! command passes only with a [`Proof`]. Silence is no proof, and neither is missing from the map.
//!
//! The gate asks for the answers that it needs ([`Wait::Ask`]), so it never judges by too few. Each
//! kind of command has a numbered table, and the code checks the rows in that order:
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
//! No planned change takes slots or keys from a server that a client's script or pause blocks, and
//! none gives it keys: a backup tool relies on its pause.
//!
//! A function named `require_…` returns what the command has to wait for, if its condition fails.
//!
//! In a cache, a server that has died is not waited for. The first row that fits decides:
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

use slotmesh_mesh::server_reports::LossCause;
use slotmesh_mesh::time::Instant;

use crate::absences::Absences;
use crate::command::Command;
use crate::desired::Desired;
use crate::lag::Histories;
use crate::life::Block;
use crate::missed_moves::MissedMoves;
use crate::survey::{ServerAnswer, Survey};
use crate::sync::Replicas;
use crate::topology::Node;

/// Why a command drops no key that must be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The servers are a cache.
    Cache,
    /// It concerns no keys.
    NoKeys,
    /// No server and no record of one has ever had the slots.
    NeverOwned,
    /// The server at that address has the slots and no keys. It must hold writes back meanwhile.
    EmptyOwner(SocketAddr),
    /// The keys go along, or have left already.
    Migrated,
    /// The copy that stays is at least as new.
    NewerCopyStays,
    /// The copy that stays was in sync until its primary failed.
    InSync,
    /// The keys are a stranger's, and that one still has them.
    ForeignCopy,
    /// The keys no longer exist, or were given up by a person or by the hold time.
    GivenUp(LossCause),
}

/// A command that may be sent. Only the gate makes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    command: Command,
    proof: Proof,
}

impl Permit {
    /// The command that is permitted.
    #[must_use]
    pub fn command(&self) -> &Command {
        &self.command
    }

    /// Why it is permitted.
    #[must_use]
    pub fn proof(&self) -> Proof {
        self.proof
    }
}

/// What a command waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// These servers have to be asked first.
    Ask(BTreeSet<SocketAddr>),
    /// The servers are about to settle it: by gossip, a migration, a sync or a takeover.
    Servers,
    /// The server at that address lives, may have the keys, and does not answer this agent.
    Answer(SocketAddr),
    /// A client blocks the server at that address.
    Block(SocketAddr, Block),
    /// The keys are on the disk of a server that is away.
    Disk {
        pod: Option<String>,
        /// Its ID and last address, if a server remembers it.
        server: Option<(String, Option<SocketAddr>)>,
        /// None if no end is in sight.
        until: Option<Instant>,
    },
    /// The server at that address serves the slots. No map lists it, so no agent migrates them.
    Agent(SocketAddr),
    /// The server at that address is of another cluster with some of the same slots. A person has
    /// to give one of the two up.
    Decision(SocketAddr),
    /// The target's replica in that pod is not in sync yet.
    Replica(String),
    /// The agent's own server cannot take all keys along, for that cause.
    Migration(String),
}

impl Wait {
    /// For a command whose slots are served meanwhile. The agent must not report them as waiting
    /// for another server's disk.
    fn while_served(self) -> Self {
        match self {
            Self::Ask(_) => self,
            _ => Self::Servers,
        }
    }
}

/// All that the gate judges by.
pub(crate) struct Gate<'a> {
    pub(crate) now: Instant,
    pub(crate) desired: &'a Desired,
    /// How long keys on a disk are waited for; `None` for without end.
    pub(crate) hold_time: Option<Duration>,
    /// See [`Activity::may_save`](crate::Activity::may_save).
    pub(crate) may_save: bool,
    pub(crate) survey: &'a Survey,
    pub(crate) replicas: &'a Replicas,
    pub(crate) histories: &'a Histories,
    pub(crate) absences: &'a Absences,
    pub(crate) missed_moves: &'a MissedMoves,
    /// The IDs of servers that a map lists or has listed.
    pub(crate) once_listed: &'a BTreeSet<String>,
}

impl Gate<'_> {
    pub(crate) fn permit(&self, command: Command) -> Result<Permit, Wait> {
        let proof = match &command {
            Command::Claim(claim) => self.claim(claim),
            Command::BumpEpoch(address) => self.bump_epoch(*address),
            Command::Migrate(moved) => self.migrate(moved),
            Command::TakeOver { replica, .. } => self.take_over(*replica),
            Command::SwitchOver { primary, address } => self.switch_over(primary, *address),
            Command::Attach { replica, .. } => self.drop_copy(*replica),
            Command::Detach => self.drop_copy(self.survey.own.address),
            Command::Meet(address) => self.meet(*address),
            Command::Forget(id) => self.forget(id),
        }?;
        Ok(Permit { command, proof })
    }

    /// Whether keys outlive their server. The servers' own word counts, because a new map knows of
    /// no disk yet.
    fn has_disks(&self) -> bool {
        let folders = self.desired.folders.as_ref();
        // A server turns its log off while it loads.
        let may_write_log =
            |report: &ServerAnswer| report.info.is_persistent || report.info.is_loading;
        !self.desired.disks.is_empty()
            || folders.is_some_and(|folders| folders.every_pod_has_disk)
            || self.survey.reports().any(may_write_log)
            || self.may_save
    }

    pub(crate) fn is_cache(&self) -> bool {
        let mut pods = self.desired.servers.values();
        if pods.any(|pod| pod.replica_of.is_some()) {
            return false; // Row 1.
        }
        let observed = &self.survey.own.topology;
        let is_our_replica = |node: &Node| !node.is_primary && self.once_listed.contains(&node.id);
        if !observed.me.is_primary || observed.others.iter().any(is_our_replica) {
            return false; // Row 2.
        }
        if self.hold_time == Some(Duration::ZERO) {
            return true; // Row 3.
        }
        !self.has_disks() // Rows 4 to 6.
    }

    fn is_away_for(&self, id: &str, time: Duration) -> bool {
        self.absences
            .since(id)
            .is_some_and(|since| self.now >= since + time)
    }

    /// These servers have been asked in this poll, whether they have answered or not.
    fn require_asked(&self, addresses: impl IntoIterator<Item = SocketAddr>) -> Result<(), Wait> {
        let unasked = self.survey.unasked(addresses);
        if unasked.is_empty() {
            Ok(())
        } else {
            Err(Wait::Ask(unasked))
        }
    }

    fn require_unblocked(&self, address: SocketAddr) -> Result<(), Wait> {
        self.require_asked([address])?;
        let block = self.survey.block(address);
        block.map_or(Ok(()), |block| Err(Wait::Block(address, block)))
    }

    /// What to wait for if a server that lives does not answer.
    fn await_answer(&self, address: SocketAddr) -> Wait {
        let blocked = self.require_unblocked(address).err();
        blocked.unwrap_or(Wait::Answer(address))
    }

    /// Every listed server that is healthy has answered.
    fn require_all_answers(&self) -> Result<(), Wait> {
        self.require_asked(self.desired.servers.keys().copied())?;
        let mut addresses = self.desired.servers.keys().map(|address| Some(*address));
        let silent = addresses.find(|address| {
            self.desired.is_healthy(*address) && self.survey.at(*address).is_none()
        });
        silent
            .flatten()
            .map_or(Ok(()), |address| Err(self.await_answer(address)))
    }

    /// The listed servers that this one does not hear may know of changes that it has missed. The
    /// others gossip their changes to it, and asking them would delay a failover.
    fn require_asked_unheard_by(&self, server: &ServerAnswer) -> Result<(), Wait> {
        let heard = server.topology.heard_addresses();
        let listed = self.desired.servers.keys().copied();
        self.require_asked(listed.filter(|address| !heard.contains(address)))
    }

    /// If a healthy server answers neither this agent nor its server, these two may be the ones
    /// that are cut off, and others may have their slots by now.
    fn require_not_cut_off(&self) -> Result<(), Wait> {
        let own = &self.survey.own;
        self.require_asked_unheard_by(own)?;
        let mut peers = self.desired.peers.keys().map(|address| Some(*address));
        let is_heard = |address| {
            own.topology
                .others
                .iter()
                .any(|node| node.is_up && node.address == address)
        };
        let silent =
            peers.find(|address| !is_heard(*address) && self.survey.at(*address).is_none());
        silent
            .flatten()
            .map_or(Ok(()), |address| Err(Wait::Answer(address)))
    }

    /// A server's next epoch is above those of all others only if it hears them. A replica does not
    /// wait for a blank server: that has no epoch, and the replica might sync from it meanwhile.
    fn require_joined_with_all(&self, server: &ServerAnswer) -> Result<(), Wait> {
        let reports = self.survey.reports();
        let mut listed = reports.filter(|report| self.desired.lists(Some(report.address)));
        require(listed.all(|report| {
            let is_blank = report.me().epoch == 0
                && report.topology.others.is_empty()
                && report.me().slots.is_empty();
            if is_blank && !server.me().is_primary {
                return true;
            }
            let known = server.topology.node(&report.me().id);
            known.is_some_and(|node| node.is_up)
        }))
    }

    /// The servers that have got slots after this owner. If one of them answers, or its replica
    /// does, that one has the keys.
    fn silent_later_owners(&self, owner: &Node) -> Result<Vec<&Node>, Wait> {
        let later = self.survey.later_owners(owner);
        self.require_asked(later.iter().filter_map(|owner| owner.address))?;
        require(later.iter().all(|owner| {
            let mut copies = self.survey.replicas_of(owner);
            self.survey.of(&owner.id).is_none() && !copies.any(ServerAnswer::may_have_copy)
        }))?;
        Ok(later)
    }

    /// A server that raises its epoch wins every slot that it believes to have. So it must not have
    /// missed the loss of one.
    fn require_current_slots(&self, server: &Node) -> Result<(), Wait> {
        require(self.survey.later_owners(server).is_empty())
    }
}

fn require(is_settled: bool) -> Result<(), Wait> {
    if is_settled {
        Ok(())
    } else {
        Err(Wait::Servers)
    }
}

#[cfg(test)]
mod tests;
