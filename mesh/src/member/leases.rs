//! The leases of a member ([`crate::lease`]): it borrows the slots of the owners on it, and lends
//! slots if it is a voter.
//!
//! ```text
//!   owner ── LeaseRequest ─────────────────────────▶ every voter
//!         ◀── LeaseAnswer ──────────────────────────
//!         ── Renewal, six times in a lease ─────────▶ a majority of the voters, in turn
//!         ◀── Renewed ──────────────────────────────
//!         ── LeaseReturn, when it has stopped ─────▶ every voter ── LeaseAnswer ──▶ whoever waits for these slots
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::{Epoch, MemberId, Uid};
use crate::lease::owner::{Owner, Permit};
use crate::lease::voter::{Answer, Voter};
use crate::lease::{Grant, Request, Terms, grants};
use crate::limits;
use crate::machine::{ConnectionId, Event};
use crate::slot::SlotSet;
use crate::time::Instant;
use crate::wire::{Datagram, Frame};

use super::MemberMachine;

/// What a member has borrowed and lent.
#[derive(Debug, Default)]
pub(super) struct Leases {
    /// What the map in force says; `None` where ownership is best effort.
    terms: Option<Terms>,
    /// What that map gives to the owners on this member.
    grants: Vec<Grant>,
    owner: Owner,
    voter: Voter,
    /// What the map gives to the members that have asked for it.
    asked: BTreeMap<Uid, Vec<Grant>>,
    /// Members that were refused slots because others have them.
    waiting: BTreeSet<Uid>,
    /// Members that this one has to be connected to, because one of the two asks the other.
    partners: BTreeSet<Uid>,
    asks_at: Option<Instant>,
    /// Voters that lent all slots when they were last asked.
    lent_all: BTreeSet<MemberId>,
}

impl Leases {
    pub(super) fn partners(&self) -> &BTreeSet<Uid> {
        &self.partners
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.asks_at
    }

    fn ask_by(&mut self, at: Instant) {
        self.asks_at = self.asks_at.map(|planned| planned.min(at));
    }
}

impl MemberMachine {
    /// What the owners on this member may act for, and what of that a newer map has taken away:
    /// there they have to stop, and then the shell says [`crate::machine::Input::LeasesStopped`].
    #[must_use]
    pub fn permits(&self, now: Instant) -> (Vec<Permit>, Vec<Permit>) {
        let owner = &self.leases.owner;
        let ending = owner.ending(now, &self.leases.grants);
        (owner.permits(now).cloned().collect(), ending)
    }

    /// Takes the terms of a new map.
    pub(super) fn adapt_leases(&mut self, now: Instant) {
        let map = self.signed.map();
        let terms = Terms::of(map).filter(|_| !self.deposed);
        let given = match &terms {
            Some(_) => grants(map, self.me.uid),
            None => Vec::new(),
        };
        let voters = |terms: &Option<Terms>| terms.as_ref().map(|it| it.voters.clone());
        let leases = &mut self.leases;
        let is_news = given != leases.grants || voters(&terms) != voters(&leases.terms);
        leases.partners = terms.as_ref().map_or_else(BTreeSet::new, |terms| {
            let lends = terms.voters.contains(&self.me);
            let owns = map.active().filter(|it| lends && !it.slots().is_empty());
            let voters = terms.voters.iter().filter(|_| !given.is_empty());
            let partners = owns.map(|it| it.uid).chain(voters.map(|it| it.uid));
            partners.filter(|uid| *uid != self.me.uid).collect()
        });
        leases.asks_at = match &terms {
            Some(_) if is_news => Some(now),
            Some(_) => leases.asks_at,
            None => None,
        };
        if is_news {
            leases.lent_all.clear();
        }
        leases.terms = terms;
        leases.grants = given;
        leases.asked.clear();
    }

    pub(super) fn run_lease_timer(&mut self, now: Instant) {
        if self.leases.asks_at.is_some_and(|at| now >= at) {
            self.ask_voters(now);
        }
    }

    /// Asks all voters for the slots that the map in force gives to this member.
    fn ask_voters(&mut self, now: Instant) {
        let Some(terms) = self.leases.terms.clone() else {
            return;
        };
        self.leases.asks_at = Some(now + terms.renewal());
        if self.leases.grants.is_empty() {
            return;
        }
        let request = self.leases.owner.ask(now, &terms);
        let (count, majority) = (terms.voters.len(), terms.majority());
        let lent_all = &mut self.leases.lent_all;
        // A majority is enough, and a datagram costs less than a frame. If one of them gets lost,
        // all voters are asked the next time, long before the lease ends. They take turns, so that
        // every connection stays open.
        let renews = terms.voters.iter().all(|voter| lent_all.contains(voter));
        let asked = if renews { majority } else { count };
        let first = request.round * majority as u64 + u64::from(self.me.uid.as_bytes()[0]);
        let in_turn = terms
            .voters
            .iter()
            .cycle()
            .skip((first % count as u64) as usize);
        for voter in in_turn.take(asked).copied() {
            self.leases.lent_all.remove(&voter);
            if voter == self.me {
                let answer = self.lend(now, voter, request);
                self.on_lease_answer(now, None, voter, request.round, answer);
            } else if let Some(connection) = self.peers.of(voter.uid) {
                if renews {
                    self.send_datagram(connection, Datagram::Renewal(request));
                } else {
                    self.send(connection, &Frame::LeaseRequest(request));
                }
            }
        }
    }

    /// A connection to a voter is up: what could not be asked before is asked now.
    pub(super) fn ask_new_voter(&mut self, now: Instant, peer: MemberId) {
        let terms = self.leases.terms.as_ref();
        if terms.is_some_and(|terms| terms.voters.contains(&peer)) {
            self.leases.ask_by(now);
        }
    }

    fn lend(&mut self, now: Instant, to: MemberId, request: Request) -> Answer {
        let leases = &mut self.leases;
        // Rule 7: who is no member any more has no terms, and lends nothing. Who leaves goes on
        // until it is replaced.
        let Some(terms) = &leases.terms else {
            return Answer::NoVoter;
        };
        let map = self.signed.map();
        let given = leases.asked.entry(to.uid);
        let given = given.or_insert_with(|| grants(map, to.uid));
        let answer = leases.voter.lend(now, self.me, terms, to, given, request);
        if let Answer::Lent {
            others_free_in: Some(_),
            ..
        } = &answer
        {
            leases.waiting.insert(to.uid);
        }
        answer
    }

    pub(super) fn on_lease_request(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        from: MemberId,
        request: Request,
        by_datagram: bool,
    ) {
        if request.version > self.map().version() {
            self.take_offer(now, connection, request.version);
        }
        let answer = self.lend(now, from, request);
        let round = request.round;
        if by_datagram && lends_all(&answer) {
            self.send_datagram(connection, Datagram::Renewed { round });
        } else {
            self.send(connection, &Frame::LeaseAnswer { round, answer });
        }
    }

    pub(super) fn on_renewed(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        voter: MemberId,
        round: u64,
    ) {
        let answer = Answer::Lent {
            slots: SlotSet::full(),
            others_free_in: None,
        };
        self.on_lease_answer(now, Some(connection), voter, round, answer);
    }

    pub(super) fn on_lease_answer(
        &mut self,
        now: Instant,
        connection: Option<ConnectionId>,
        voter: MemberId,
        round: u64,
        answer: Answer,
    ) {
        if lends_all(&answer) {
            self.leases.lent_all.insert(voter);
        }
        match answer {
            Answer::Lent {
                slots,
                others_free_in,
            } => {
                let leases = &mut self.leases;
                let Some(terms) = &leases.terms else {
                    return;
                };
                let from = (voter, round);
                let lasts_longer = leases.owner.lent(now, terms, &leases.grants, from, &slots);
                if let Some(wait) = others_free_in {
                    leases.ask_by(now + wait.max(limits::LEASE_PAUSE));
                }
                if lasts_longer {
                    self.event(Event::LeasesChanged);
                }
            }
            Answer::OtherMap(version) => {
                // Whoever has the older map takes the newer one, and then it is worth to ask again.
                self.leases.ask_by(now + limits::LEASE_PAUSE_FOR_MAP);
                if let Some(connection) = connection.filter(|_| version > self.map().version()) {
                    self.take_offer(now, connection, version);
                }
            }
            Answer::NoVoter => {}
        }
    }

    /// The owners on this member act no longer for these slots.
    pub(super) fn give_back(&mut self, now: Instant, token: Epoch, slots: &SlotSet) {
        self.leases.owner.stopped(token, slots);
        self.leases.ask_by(now);
        let Some(terms) = Terms::of(self.signed.map()) else {
            return;
        };
        for voter in terms.voters {
            if voter == self.me {
                self.take_back(now, voter, token, slots);
            } else if let Some(connection) = self.peers.of(voter.uid) {
                let (owner, slots) = (self.me, slots.clone());
                let frame = Frame::LeaseReturn {
                    owner,
                    token,
                    slots,
                };
                self.send(connection, &frame);
            }
        }
    }

    /// A member gives slots back, perhaps after a map that no longer lists it.
    pub(super) fn take_back(
        &mut self,
        now: Instant,
        from: MemberId,
        token: Epoch,
        slots: &SlotSet,
    ) {
        self.leases.voter.returned(from, token, slots);
        for uid in std::mem::take(&mut self.leases.waiting) {
            if uid == self.me.uid {
                self.leases.ask_by(now);
            } else if let Some(connection) = self.peers.of(uid) {
                let answer = Answer::Lent {
                    slots: SlotSet::empty(),
                    others_free_in: Some(Duration::ZERO),
                };
                self.send(connection, &Frame::LeaseAnswer { round: 0, answer });
            }
        }
    }
}

/// Whether a voter lends all slots that its map gives to the member.
fn lends_all(answer: &Answer) -> bool {
    matches!(
        answer,
        Answer::Lent {
            others_free_in: None,
            ..
        }
    )
}

#[cfg(test)]
mod tests;
