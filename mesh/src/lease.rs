//! Exclusive ownership: voters lend slots, so that at most one member acts for a slot, and with a
//! token that never goes back.
//!
//! ```text
//!   the operator's map names owners, tokens and voters
//!        owner ── asks for its slots, six times in a lease ──▶ voters, each lends what it has lent to nobody else
//!        owner ◀── a majority has lent a slot: it may act until the lease ends, counted from when it asked
//! ```
//!
//! There is no other message: a planned move, a fail-over and an aborted move are the same, a map
//! that names another owner. The numbers of rules in this module are those of this list. `model.rs`
//! shows what breaks without each.
//!
//! 1. Only the operator writes maps. A new owner of a slot gets a new, higher token. Members apply
//!    only higher epochs.
//! 2. A voter lends a slot if it has applied the same map as the owner, and has not lent the slot
//!    to another member.
//! 3. An owner acts for as long as a majority of the voters in its newest map has lent it the slot,
//!    counted from when it asked, and with the token that the map of that time gave it. Time that
//!    it has earned stands when a newer map comes.
//! 4. If a newer map takes a slot away, the owner asks for it no more. It stops first, and then
//!    gives the slot back.
//! 5. A restarted process is a new member. It has no vote until a map names it.
//! 6. One voter is added or removed in a map, and only when a majority of the voters said, a lease
//!    ago, that they applied the last such change.
//! 7. A voter whose process provably ended a lease ago counts as one that applied everything, and
//!    to remove it is no change. So does one that said that it applied a map which does not list
//!    it: from then on it lends nothing.

pub mod change;
#[cfg(test)]
mod faults;
#[cfg(test)]
mod model;
pub mod owner;
pub mod voter;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::{Epoch, MemberId, Uid};
use crate::limits;
use crate::map::Map;
use crate::slot::SlotSet;

/// What a map says about leases.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Terms {
    /// (era, epoch) of the map.
    pub version: (u32, Epoch),
    /// The members that lend slots.
    pub voters: Vec<MemberId>,
    /// Time for which an owner may act after it asked: less than the map names.
    pub lease: Duration,
    /// Time for which a voter lends: longer than the lease by as much as two clocks may differ in
    /// it.
    pub loan: Duration,
}

impl Terms {
    /// The terms of a map; `None` where ownership is best effort.
    #[must_use]
    pub fn of(map: &Map) -> Option<Self> {
        let leases = map.leases.as_ref()?;
        let lease = Duration::from_millis(leases.lease_ms.into());
        Some(Self::new(map.version(), leases.voters.clone(), lease))
    }

    /// The terms of a map that names this time for leases.
    ///
    /// chrony may slew a clock by a twelfth, that of the owner down and that of a voter up: 0.85 /
    /// (11/12) is less than 1.01 / (13/12). The margin is on the owner's side, because longer loans
    /// would lengthen the gap after a death.
    #[must_use]
    pub fn new(version: (u32, Epoch), voters: Vec<MemberId>, named: Duration) -> Self {
        Self {
            version,
            voters,
            lease: named * 85 / 100,
            loan: Self::grant_duration(named),
        }
    }

    /// Time between two requests of an owner. It leaves two thirds of what the map names for a
    /// piece of work.
    #[must_use]
    pub fn renewal(&self) -> Duration {
        (self.lease / 5).min(limits::LEASE_RENEWAL_MAX)
    }

    /// Time for which a voter lends, by what the map names. Owners of the earlier release act for
    /// all of that, and have only this margin.
    #[must_use]
    pub fn grant_duration(lease: Duration) -> Duration {
        lease + lease / 100
    }

    /// Time in which all voters can be replaced one by one. Each takes two changes, and a change
    /// takes a lease and some time to be noticed.
    #[must_use]
    pub fn time_to_replace_all(lease: Duration) -> Duration {
        let change = Self::grant_duration(lease) + Duration::from_secs(2);
        change * 2 * limits::LEASE_VOTERS_MAX as u32
    }

    /// Number of voters that decide.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}

/// Slots that a map gives to a member, with the token that goes with them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Grant {
    /// The epoch of the map that made it the owner.
    pub token: Epoch,
    /// The slots.
    pub slots: SlotSet,
}

/// What a map gives to the owners on a member.
#[must_use]
pub fn grants(map: &Map, to: Uid) -> Vec<Grant> {
    let tokens = map.ownership.as_ref().map(|ownership| &ownership.tokens);
    let held = map
        .member(to)
        .map(|member| tokens.map(|it| it.within(&member.slots())));
    let held = held.flatten().unwrap_or_default();
    let grant = |(token, slots): (Epoch, &SlotSet)| Grant {
        token,
        slots: slots.clone(),
    };
    held.iter().map(grant).collect()
}

/// An owner asks a voter for the slots that their map gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// Number of the round in which it asks all voters.
    pub round: u64,
    /// The map that it has applied.
    pub version: (u32, Epoch),
}
