//! To which members the operator sends a map, and what it learns about the map's spreading
//! ([`crate::convergence`]).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::convergence::{Convergence, Counts};
use crate::identity::{Epoch, Uid};
use crate::limits;
use crate::machine::Event;
use crate::time::Instant;
use crate::wire::Frame;

use super::OperatorMachine;

/// One published map.
#[derive(Clone, Copy, Debug)]
struct Publication {
    era: u32,
    /// Members that the map lists.
    listed: usize,
    convergence: Convergence,
    /// Whether the result was reported, or no member has to apply it.
    told: bool,
}

/// The maps published last, newest first. When there are too many, the oldest is forgotten, whether
/// its result was reported or not.
#[derive(Debug, Default)]
pub(super) struct Publications(VecDeque<Publication>);

impl Publications {
    pub(super) fn begin(&mut self, era: u32, listed: usize, convergence: Convergence) {
        let told = convergence.members == 0;
        let way = Publication {
            era,
            listed,
            convergence,
            told,
        };
        self.0.push_front(way);
        self.0.truncate(limits::OLDER_MAPS_MAX);
    }

    /// Whether this is the newest map, and its result is still open.
    pub(super) fn is_counting(&self, version: (u32, Epoch)) -> bool {
        self.0
            .front()
            .is_some_and(|way| !way.told && (way.era, way.convergence.epoch) == version)
    }

    fn newest(&self) -> Option<&Convergence> {
        self.0.front().map(|way| &way.convergence)
    }

    fn find(&mut self, (era, epoch): (u32, Epoch)) -> Option<&mut Publication> {
        let mut ways = self.0.iter_mut();
        ways.find(|way| (way.era, way.convergence.epoch) == (era, epoch))
    }

    /// A map that all members applied, or the newest one when the waiting time is over. An older
    /// map may never be complete: a member that gets the newer map first does not need it.
    fn take_due(&mut self, now: Instant) -> Option<Convergence> {
        let late =
            |told: &Convergence| now.saturating_since(told.published) >= limits::CONVERGENCE_WAIT;
        let mut ways = (0..).zip(&mut self.0).filter(|(_, way)| !way.told);
        let due = ways.find(|(place, way)| {
            way.convergence.is_complete() || (*place == 0 && late(&way.convergence))
        });
        let (_, way) = due?;
        way.told = true;
        Some(way.convergence)
    }
}

impl OperatorMachine {
    /// How far the newest map that it published has spread.
    #[must_use]
    pub fn convergence(&self) -> Option<&Convergence> {
        self.ways.newest()
    }

    pub(super) fn tell_convergence(&mut self, now: Instant) {
        while let Some(told) = self.ways.take_due(now) {
            self.event(Event::Converged(told));
        }
    }

    pub(super) fn on_applied(&mut self, version: (u32, Epoch), counts: &Counts) {
        let Some(way) = self.ways.find(version) else {
            return self.counters.refuse("AppliedUnknownMap");
        };
        // Each hop on the way to the operator does the same check.
        if counts.total() > way.listed {
            return self.refuse("AppliedBeyondMembers");
        }
        way.convergence.counts.add(counts);
    }

    /// Time since the map was published; zero for a map that an earlier operator published.
    fn age_us(&self, now: Instant) -> u64 {
        let published = self.ways.newest().map(|told| told.published);
        let age = published.map_or(Duration::ZERO, |at| now.saturating_since(at));
        u64::try_from(age.as_micros()).unwrap_or(u64::MAX)
    }

    /// A peer asks for the map: it gets each map whole only once in a while.
    pub(super) fn send_whole_map(&mut self, now: Instant, uid: Uid) {
        let version = self.map().version();
        let Some(peer) = self.peers.get_mut(&uid) else {
            return;
        };
        if !peer.asked.is_due(now, version) {
            return self.counters.refuse("MapRequestAgain");
        }
        let connection = peer.connection;
        let frame = self.whole_map(now);
        self.send(connection, &frame);
    }

    fn whole_map(&self, now: Instant) -> Frame {
        Frame::Map {
            age_us: self.age_us(now),
            bytes: self.signed.encode(),
        }
    }

    /// The members to be connected to. In a small cell these are all. In a larger one the operator
    /// takes one member of each zone, the lowest on ring 0 that answers, so that members need not
    /// send a map from zone to zone. If there are few zones, it adds voters, and then any member
    /// that answers. While no contact is connected, it dials as many more as did not answer: if
    /// half of a cell is dead, all members of a round of three are dead in one case of eight.
    pub(super) fn contacts(&self, now: Instant) -> Vec<Uid> {
        if self.graph.operator_may_observe() {
            return self.graph.members().collect();
        }
        let ring = self.graph.ring(0);
        let zone = |uid: &Uid| self.listed(*uid).map(|member| member.zone.as_str());
        // Members that do not answer at once may all be dead, so others are dialed as well.
        let unanswered = |uid: &&Uid| self.dials.is_unanswered(now, **uid);
        let ready = || ring.iter().filter(|uid| !unanswered(uid));
        let more = match self.peers.is_empty() {
            true => self.dials.unanswered(now),
            false => 0,
        };
        let wanted = limits::CONTACTS_MAX.min(limits::CONTACTS + more);
        let mut zones = BTreeSet::new();
        let in_new_zone = ready().filter(|uid| zones.insert(zone(uid)));
        let mut chosen: Vec<Uid> = in_new_zone.take(limits::CONTACTS_MAX).copied().collect();
        let voters = self.graph.voters().iter().filter(|uid| !unanswered(uid));
        for uid in voters.chain(ready()) {
            if chosen.len() < wanted && !chosen.contains(uid) {
                chosen.push(*uid);
            }
        }
        chosen
    }

    pub(super) fn send_map(&mut self, now: Instant, uid: Uid) {
        let version = self.map().version();
        let Some(peer) = self.peers.get_mut(&uid) else {
            return;
        };
        // Before its Hello nothing is known about the peer; the Hello leads here again.
        let Some(theirs) = peer.version.filter(|theirs| *theirs < version) else {
            return;
        };
        peer.version = Some(version);
        if !peer.sent.is_due(now, version) {
            return;
        }
        let connection = peer.connection;
        let base = self
            .older
            .iter()
            .find(|older| older.map().version() == theirs);
        let frame = match base {
            Some(base) => Frame::MapDifference {
                age_us: self.age_us(now),
                bytes: self.signed.difference_from(base),
            },
            None => self.whole_map(now),
        };
        self.counters.maps_sent += 1;
        self.send(connection, &frame);
    }
}

#[cfg(test)]
mod tests;
