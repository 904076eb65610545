//! The owner's side: what voters have lent it, and for how long it may act.

use std::collections::BTreeMap;

use crate::identity::{Epoch, MemberId};
use crate::slot::SlotSet;
use crate::time::Instant;

use super::{Grant, Request, Terms};

/// Rounds whose answers are awaited. A later answer is worth nothing: by then the lease is over.
const ROUNDS_MAX: usize = 8;

/// Slots for which this member may act.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Permit {
    /// The token to act with.
    pub token: Epoch,
    /// The slots.
    pub slots: SlotSet,
    /// From then on it may not act.
    pub until: Instant,
}

/// All that one member has borrowed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Owner {
    round: u64,
    /// When each round was sent, and by which map.
    sent: BTreeMap<u64, (Instant, (u32, Epoch))>,
    /// What each voter has lent; the time counts from when it was asked for.
    lent: BTreeMap<MemberId, Vec<Permit>>,
    permits: Vec<Permit>,
}

impl Owner {
    /// Begins a round: the request for every voter of the newest map.
    pub fn ask(&mut self, now: Instant, terms: &Terms) -> Request {
        self.round += 1;
        self.sent.insert(self.round, (now, terms.version));
        while self.sent.len() > ROUNDS_MAX {
            self.sent.pop_first();
        }
        Request {
            round: self.round,
            // Rule 4: so it asks for nothing that a newer map took away.
            version: terms.version,
        }
    }

    /// Takes in what a voter lent in a round; returns whether it may act for longer now. `terms`
    /// and `grants` are those of the newest map.
    pub fn lent(
        &mut self,
        now: Instant,
        terms: &Terms,
        grants: &[Grant],
        (voter, round): (MemberId, u64),
        slots: &SlotSet,
    ) -> bool {
        let Some((sent, version)) = self.sent.get(&round).copied() else {
            return false;
        };
        // Rule 3: what a later map gave it was not lent for that.
        let was_given = |grant: &&Grant| version.0 == terms.version.0 && grant.token <= version.1;
        // Rule 3: the time counts from sending, whenever the answer comes.
        let until = sent + terms.lease;
        self.forget(now);
        let lent = self.lent.entry(voter).or_default();
        for grant in grants.iter().filter(was_given) {
            let slots = grant.slots.intersection(slots);
            take(
                lent,
                Permit {
                    token: grant.token,
                    slots,
                    until,
                },
            );
        }
        let before = self.permits.clone();
        for grant in grants {
            for permit in self.decided(terms, grant) {
                take(&mut self.permits, permit);
            }
        }
        self.permits != before
    }

    /// For how long a majority of the voters has lent the slots of a grant.
    fn decided(&self, terms: &Terms, grant: &Grant) -> Vec<Permit> {
        let loans = terms.voters.iter().map(|voter| {
            let lent = self.lent.get(voter).into_iter().flatten();
            lent.filter(|it| it.token == grant.token)
                .collect::<Vec<_>>()
        });
        let loans: Vec<Vec<&Permit>> = loans.collect();
        let mut ends: Vec<Instant> = loans.iter().flatten().map(|loan| loan.until).collect();
        ends.sort_unstable();
        ends.dedup();
        let mut left = grant.slots.clone();
        let mut permits = Vec::new();
        for until in ends.into_iter().rev() {
            // For each number of voters, the slots that so many have lent at least until then.
            let mut by = vec![SlotSet::empty(); terms.majority() + 1];
            if let Some(none) = by.first_mut() {
                none.clone_from(&left);
            }
            for voter in &loans {
                let lasting = voter.iter().filter(|loan| loan.until >= until);
                let slots = lasting.fold(SlotSet::empty(), |all, loan| all.union(&loan.slots));
                for count in (1..by.len()).rev() {
                    let more = by.get(count - 1).map(|fewer| fewer.intersection(&slots));
                    if let Some((count, more)) = by.get_mut(count).zip(more) {
                        *count = count.union(&more);
                    }
                }
            }
            let slots = by.pop().unwrap_or_default();
            if !slots.is_empty() {
                left.remove(&slots);
                let token = grant.token;
                permits.push(Permit {
                    token,
                    slots,
                    until,
                });
            }
        }
        permits
    }

    /// What it may act for now.
    pub fn permits(&self, now: Instant) -> impl Iterator<Item = &Permit> {
        self.permits.iter().filter(move |permit| permit.until > now)
    }

    /// What it still may act for although the newest map gives it to somebody else, or with another
    /// token. Rule 4: it stops, and then calls [`Self::stopped`].
    #[must_use]
    pub fn ending(&self, now: Instant, grants: &[Grant]) -> Vec<Permit> {
        let ending = self.permits(now).map(|permit| {
            let kept = grants.iter().find(|grant| grant.token == permit.token);
            let kept = kept.map_or_else(SlotSet::empty, |grant| grant.slots.clone());
            Permit {
                slots: permit.slots.difference(&kept),
                ..permit.clone()
            }
        });
        ending.filter(|permit| !permit.slots.is_empty()).collect()
    }

    /// It no longer acts for these slots, and never will again with this token unless it borrows
    /// them anew. Now they can be given back.
    pub fn stopped(&mut self, token: Epoch, slots: &SlotSet) {
        for permits in self.lent.values_mut().chain([&mut self.permits]) {
            for permit in permits.iter_mut().filter(|permit| permit.token == token) {
                permit.slots.remove(slots);
            }
            permits.retain(|permit| !permit.slots.is_empty());
        }
        // An answer that is still under way must not bring them back.
        self.sent.clear();
    }

    fn forget(&mut self, now: Instant) {
        self.permits.retain(|permit| permit.until > now);
        self.lent.retain(|_, lent| {
            lent.retain(|permit| permit.until > now);
            !lent.is_empty()
        });
    }
}

/// Adds a permit. A newer token replaces an older one, and of one token the later end counts.
fn take(permits: &mut Vec<Permit>, new: Permit) {
    let mut slots = new.slots;
    for known in permits.iter_mut() {
        if (known.token, known.until) >= (new.token, new.until) {
            slots.remove(&known.slots);
        } else {
            known.slots.remove(&slots);
        }
    }
    permits.retain(|permit| !permit.slots.is_empty());
    if !slots.is_empty() {
        permits.push(Permit { slots, ..new });
    }
}

#[cfg(test)]
impl Owner {
    /// Time passes for the model.
    pub(super) fn age(&mut self, now: Instant, by: std::time::Duration) {
        for permit in self.lent.values_mut().flatten().chain(&mut self.permits) {
            permit.until = permit.until - by;
        }
        for (sent, _) in self.sent.values_mut() {
            *sent = (*sent - by).max(now - by);
        }
        self.forget(now);
    }

    /// No answer is under way. Rounds are numbered anew, so that equal states of the model are
    /// equal.
    pub(super) fn answered(&mut self) {
        self.sent.clear();
        self.round = 0;
    }

    /// As if the round began now.
    pub(super) fn asked_now(&mut self, now: Instant, round: u64) {
        if let Some((sent, _)) = self.sent.get_mut(&round) {
            *sent = now;
        }
    }
}
