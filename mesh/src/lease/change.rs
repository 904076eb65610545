//! Which voters the next map may name. The operator decides; these rules keep two majorities from
//! lending the same slot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::MemberId;
use crate::time::Instant;

/// What the operator knows about the voters of the newest map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voters {
    voters: BTreeSet<MemberId>,
    /// When each of them said that it applied the last change of voters.
    applied: BTreeMap<MemberId, Instant>,
    /// When each process provably ended, as the operator saw it.
    ended: BTreeMap<MemberId, Instant>,
}

impl Voters {
    /// The voters of a new map. If they are others than before, each has to say again that it
    /// applied the change.
    pub fn named(&mut self, voters: BTreeSet<MemberId>) {
        if self.voters != voters {
            self.ended.retain(|voter, _| voters.contains(voter));
            self.voters = voters;
            self.applied.clear();
        }
    }

    /// A voter has applied a map that is not older than the last change.
    pub fn has_applied(&mut self, now: Instant, voter: MemberId) {
        if self.voters.contains(&voter) {
            self.applied.entry(voter).or_insert(now);
        }
    }

    /// There is proof that the process of a voter ended.
    pub fn has_ended(&mut self, now: Instant, voter: MemberId) {
        if self.voters.contains(&voter) {
            self.ended.entry(voter).or_insert(now);
        }
    }

    /// The voters whose processes provably ended.
    pub fn ended(&self) -> impl Iterator<Item = MemberId> {
        self.ended.keys().copied()
    }

    /// Whether the next map may name these voters. `loan` is the time for which a voter lends.
    #[must_use]
    pub fn may_become(&self, now: Instant, loan: Duration, next: &BTreeSet<MemberId>) -> bool {
        let long_ago = |at: &Instant| now.saturating_since(*at) >= loan;
        let ended = |voter: &MemberId| self.ended.get(voter).is_some_and(long_ago);
        if next.is_empty() {
            return false;
        }
        // Rule 6: one change. Rule 7: to remove those that ended is none.
        let living: BTreeSet<MemberId> = self
            .voters
            .iter()
            .filter(|it| !ended(it))
            .copied()
            .collect();
        let differ = |from: &BTreeSet<MemberId>| from.symmetric_difference(next).count();
        let is_one = differ(&living) <= 1 || differ(&self.voters) <= 1;
        self.voters == *next || is_one && self.is_settled(now, loan)
    }

    /// Whether the voters may change at all. Rule 6: a majority applied the last change a lease
    /// ago. Rule 7: who ended then counts as one that did.
    #[must_use]
    pub fn is_settled(&self, now: Instant, loan: Duration) -> bool {
        let long_ago = |at: &Instant| now.saturating_since(*at) >= loan;
        let said = |voter: &MemberId| {
            let moments = [self.ended.get(voter), self.applied.get(voter)];
            moments.into_iter().flatten().any(long_ago)
        };
        2 * self.voters.iter().filter(|it| said(it)).count() > self.voters.len()
    }
}

#[cfg(test)]
impl Voters {
    /// Time passes for the model, where it is always `now`. What was long ago stays so.
    pub(super) fn age(&mut self, now: Instant, by: Duration) {
        for at in self.applied.values_mut().chain(self.ended.values_mut()) {
            *at = (*at - by).max(now - by);
        }
    }
}
