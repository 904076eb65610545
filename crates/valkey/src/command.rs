//! The changes that an agent makes to servers.

use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_map::slot::SlotSet;

use crate::topology::Topology;

/// A change to the agent's own server, unless it names another one. Servers are named by their IDs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// `MEET`: join the server at that address. Of two servers that claim a slot, the one with the
    /// lower epoch then deletes its keys.
    Meet(SocketAddr),
    /// `FORGET`: remove a server from the records.
    Forget(String),
    /// `ADDSLOTSRANGE`, `SETSLOT`, `BUMPEPOCH`: own slots without their keys, which their former
    /// owner deletes.
    Claim(Claim),
    /// `BUMPEPOCH`: the server at that address outranks all others for the slots that it has. That
    /// ends a record which gives them to a server that is gone.
    BumpEpoch(SocketAddr),
    /// `MIGRATESLOTS`: give slots to another server with their keys.
    Migrate(SlotMigration),
    /// `REPLICATE`: the replica drops all keys, and copies that primary.
    Attach {
        replica: SocketAddr,
        primary: String,
    },
    /// `REPLICATE NO ONE`: drop all keys, and become a primary without slots.
    Detach,
    /// `FAILOVER TAKEOVER`: a replica becomes the primary. The old one will drop its keys and copy
    /// it.
    TakeOver {
        replica: SocketAddr,
        primary: String,
        /// The replica's offset. If that has grown, the primary still sends writes.
        offset: u64,
    },
    /// The same while the living primary holds writes back, until this server has them all.
    SwitchOver {
        primary: String,
        address: SocketAddr,
    },
}

/// Slots that a server takes without a migration, so no keys come with them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub slots: SlotSet,
    /// Those among them that another server owned.
    pub taken: SlotSet,
    /// Any other server, to name as the source of an import. None if the server must not import.
    pub import_from: Option<String>,
    /// A server broadcasts its slots only when its epoch rises, which the highest one does not.
    /// Then this other server raises its own epoch first.
    pub bump_first: Option<SocketAddr>,
}

impl Claim {
    /// One claim for each former owner, so that the wait for one of them delays no other slots.
    pub(crate) fn by_owner(&self, observed: &Topology) -> Vec<Self> {
        let owned = observed.others.iter().map(|node| &node.slots);
        let parts = owned.map(|slots| slots.intersection(&self.slots));
        parts
            .chain([self.slots.difference(&self.taken)])
            .filter(|slots| !slots.is_empty())
            .map(|slots| Self {
                taken: self.taken.intersection(&slots),
                slots,
                ..self.clone()
            })
            .collect()
    }
}

/// Slots that are to go to another server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotMigration {
    pub slots: SlotSet,
    pub target: String,
    pub address: SocketAddr,
    /// Servers that have slots for this target, and so share its memory.
    pub sources: u64,
    /// How long it waits for another migration that has precedence, and does not begin.
    pub yields_for: Duration,
}
