//! The voter's side: what it has lent, to whom, and until when.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::{Epoch, MemberId};
use crate::slot::SlotSet;
use crate::time::Instant;

use super::{Grant, Request, Terms};

/// Slots that are lent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Loan {
    to: MemberId,
    token: Epoch,
    slots: SlotSet,
    until: Instant,
}

/// All loans of one voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voter {
    loans: Vec<Loan>,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// These slots are lent. If others are missing, the last of them is free after that time.
    Lent {
        /// The slots.
        slots: SlotSet,
        /// When it is worth to ask again.
        others_free_in: Option<Duration>,
    },
    /// The voter has applied this map. Whoever has the older one takes the newer, and the owner
    /// asks again at once.
    OtherMap((u32, Epoch)),
    /// No map that both know makes this member a voter.
    NoVoter,
}

impl Voter {
    /// Answers an owner. `terms` are those of the voter's own map, and `grants` what that map gives
    /// to the owner.
    pub fn lend(
        &mut self,
        now: Instant,
        me: MemberId,
        terms: &Terms,
        to: MemberId,
        grants: &[Grant],
        request: Request,
    ) -> Answer {
        self.forget(now);
        // Rule 2: both have applied the same map.
        if request.version != terms.version {
            return Answer::OtherMap(terms.version);
        }
        // Rule 5: the map names the voting process, and not only its pod.
        if !terms.voters.contains(&me) {
            return Answer::NoVoter;
        }
        let until = now + terms.loan;
        let all = |sets: &mut dyn Iterator<Item = &SlotSet>| {
            sets.fold(SlotSet::empty(), |all, slots| all.union(slots))
        };
        let wanted = all(&mut grants.iter().map(|grant| &grant.slots));
        if self.renew(to, grants, until) {
            return Answer::Lent {
                slots: wanted,
                others_free_in: None,
            };
        }
        // Rule 2: the slot is not lent to another member.
        let others = self.loans.iter().filter(|loan| loan.to != to);
        let others = others.map(|loan| (loan.until, loan.slots.intersection(&wanted)));
        let others: Vec<(Instant, SlotSet)> = others.filter(|(_, it)| !it.is_empty()).collect();
        let lent = all(&mut others.iter().map(|(_, slots)| slots));
        let free_at = others.iter().map(|(until, _)| *until).max();
        let slots = wanted.difference(&lent);
        self.take_back(|loan| loan.to == to, &slots);
        let new = grants.iter().map(|grant| Loan {
            to,
            token: grant.token,
            slots: grant.slots.difference(&lent),
            until,
        });
        self.loans.extend(new.filter(|loan| !loan.slots.is_empty()));
        Answer::Lent {
            slots,
            others_free_in: free_at.map(|at| at.saturating_since(now)),
        }
    }

    /// Lends for longer what it has lent already. That is almost every request, and needs no look
    /// at the loans of others.
    fn renew(&mut self, to: MemberId, grants: &[Grant], until: Instant) -> bool {
        let held = self.loans.iter().filter(|loan| loan.to == to);
        let held = held.map(|loan| (loan.token, &loan.slots));
        let is_same = held.eq(grants.iter().map(|grant| (grant.token, &grant.slots)));
        if is_same {
            let held = self.loans.iter_mut().filter(|loan| loan.to == to);
            held.for_each(|loan| loan.until = until);
        }
        is_same
    }

    /// An owner has stopped and gives slots back. It names the token, so that a late message ends
    /// no newer loan.
    pub fn returned(&mut self, from: MemberId, token: Epoch, slots: &SlotSet) {
        self.take_back(|loan| loan.to == from && loan.token == token, slots);
    }

    /// Forgets the loans that are over.
    pub fn forget(&mut self, now: Instant) {
        self.loans.retain(|loan| loan.until > now);
    }

    /// Takes slots out of some loans.
    fn take_back(&mut self, from: impl Fn(&Loan) -> bool, slots: &SlotSet) {
        for loan in self.loans.iter_mut().filter(|loan| from(loan)) {
            loan.slots.remove(slots);
        }
        self.loans.retain(|loan| !loan.slots.is_empty());
    }
}

#[cfg(test)]
impl Voter {
    /// Time passes for the model.
    pub(super) fn age(&mut self, by: Duration) {
        for loan in &mut self.loans {
            loan.until = loan.until - by;
        }
    }
}
