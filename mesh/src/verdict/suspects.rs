//! Decides which of the reported members have failed.
//!
//! Reports can be wrong: a link may lose packets, or an observer may have died itself. So the rule
//! starts with F, the set of all reported members, and drops those that too small a share of their
//! observers report. Only observers outside F count. A dropped member counts as an observer again,
//! so the one with the smallest share is dropped first, and then all shares are computed again.
//!
//! ```text
//!   F = all reported members ──▶ drop the members with the smallest share of reports from observers outside F
//!        ▲                       until each member of F is reported by the map's `verdict_percent` of its observers,
//!        └──── count again ──────┘ and by two observers if it reports a member itself
//!   the rest of F has failed, if two observers report each, and if the members outside F are a majority
//! ```

use std::cmp::Ordering;

use crate::graph::Graph;
use crate::limits;
use crate::statement::{Tally, bit};

/// The state of a member while members are dropped from F.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mark {
    /// No observer reports it, or it was dropped from F.
    Outside,
    /// In F.
    Suspected,
    /// It is leaving and no longer observes others, and no observer reports it.
    Leaving,
}

/// For one member: how many of its observers outside F report it, and how many there are.
#[derive(Clone, Copy)]
struct Share {
    reporting: usize,
    observing: usize,
}

impl Share {
    fn is_below(self, percent: u8) -> bool {
        self.reporting * 100 < usize::from(percent) * self.observing
    }

    /// Compares them as fractions: r/o is smaller than s/p when r*p < s*o. A member without
    /// observers counts as 0 of 1.
    fn compare(&self, other: &Self) -> Ordering {
        let (one, others) = (self.observing.max(1), other.observing.max(1));
        (self.reporting * others).cmp(&(other.reporting * one))
    }
}

/// What the members outside F may claim about F.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// F has failed.
    Stands,
    /// Nothing until more of them agree.
    NotYet,
    /// Nothing, because F may be the majority.
    TooFew,
}

/// Members by their places in the graph.
pub(super) struct Suspects<'a> {
    graph: &'a Graph,
    tally: &'a Tally,
    /// Whether the operator observes too.
    operator: bool,
    standings: Vec<Mark>,
}

impl<'a> Suspects<'a> {
    pub(super) fn new(graph: &'a Graph, tally: &'a Tally, operator: bool) -> Self {
        let operator = operator && graph.operator_may_observe();
        let standing = |place| match tally.at(place) {
            said if said.leaves => Mark::Leaving,
            said if said.accusers != 0 || operator && said.by_operator => Mark::Suspected,
            _ => Mark::Outside,
        };
        Self {
            graph,
            tally,
            operator,
            standings: (0..graph.places()).map(standing).collect(),
        }
    }

    fn is(&self, place: usize, standing: Mark) -> bool {
        self.standings.get(place) == Some(&standing)
    }

    fn suspected(&self) -> impl Iterator<Item = usize> {
        (0..self.standings.len()).filter(|place| self.is(*place, Mark::Suspected))
    }

    fn share_of(&self, place: usize) -> Share {
        let said = self.tally.at(place);
        let mut share = Share {
            reporting: usize::from(self.operator && said.by_operator),
            observing: usize::from(self.operator),
        };
        for (number, observer) in (0..).zip(self.graph.observers_at(place)) {
            if self.is(*observer, Mark::Outside) {
                share.observing += 1;
                share.reporting += usize::from(said.accusers & bit(number) != 0);
            }
        }
        share
    }

    /// Drops the members with the smallest share from F, until each of the others is reported by
    /// that percentage of its observers.
    pub(super) fn peel(&mut self, percent: u8) {
        loop {
            let shares = self.suspected().map(|place| (place, self.share_of(place)));
            let is_weak = |(place, share): &(usize, Share)| {
                let speaks = self.tally.at(*place).speaks;
                share.is_below(percent) || speaks && share.reporting < self.witnesses(*place)
            };
            let weak: Vec<(usize, Share)> = shares.filter(is_weak).collect();
            let smallest = weak.iter().map(|(_, share)| *share).min_by(Share::compare);
            let Some(smallest) = smallest else { return };
            for (place, _) in weak.iter().filter(|(_, it)| it.compare(&smallest).is_eq()) {
                if let Some(standing) = self.standings.get_mut(*place) {
                    *standing = Mark::Outside;
                }
            }
        }
    }

    /// How many observers must report the member at a place. It needs two, because one may be
    /// wrong; but where no member has more than two observers, one is enough.
    fn witnesses(&self, place: usize) -> usize {
        let observers = self.graph.observers_at(place).len() + usize::from(self.operator);
        if observers > 2 { limits::WITNESSES } else { 1 }
    }

    /// Whether the member at a place has failed.
    pub(super) fn has_failed(&self, place: usize) -> bool {
        let is_suspected = self.is(place, Mark::Suspected);
        is_suspected && self.share_of(place).reporting >= self.witnesses(place)
    }

    /// Whether the members outside F may claim that F has failed. They may not if F could be the
    /// majority, from which they are cut off. Members that observe some of F and report none of
    /// them do not support the claim: they may still report them, or revoke earlier reports.
    pub(super) fn claim(&self) -> Claim {
        let is_outside = |place: usize| self.is(place, Mark::Outside);
        if self.are_majority(|place| is_outside(place) && !self.disagrees(place)) {
            Claim::Stands
        } else if self.are_majority(is_outside) {
            Claim::NotYet
        } else {
            Claim::TooFew
        }
    }

    fn disagrees(&self, observer: usize) -> bool {
        let links = self.graph.links_at(observer).iter();
        let mut suspected = links.filter(|(subject, _)| self.is(*subject, Mark::Suspected));
        let reports = |(subject, number): &(usize, usize)| {
            self.tally.at(*subject).accusers & bit(*number) != 0
        };
        let any = suspected.clone().next().is_some();
        any && !suspected.any(reports)
    }

    /// Whether these members are a majority of the cell. Leaving members count on neither side.
    /// (Otherwise they would count on both sides of a cut, and each side might find the other
    /// failed.)
    fn are_majority(&self, those: impl Fn(usize) -> bool) -> bool {
        let members = self.graph.len().saturating_sub(self.tally.leaving());
        let places = (0..self.graph.places()).filter(|place| self.graph.takes_part_at(*place));
        let count = places.filter(|place| those(*place)).count();
        match (count * 2).cmp(&members) {
            Ordering::Greater => true,
            Ordering::Less => false,
            Ordering::Equal if members == 2 => {
                let by_operator = |place| self.tally.at(place).by_operator;
                self.operator && self.suspected().all(by_operator)
            }
            Ordering::Equal => {
                let voters = self.graph.voters().iter();
                let places = voters.filter_map(|voter| self.graph.place(*voter));
                let voters = places.filter(|place| !self.is(*place, Mark::Leaving));
                let (living, away): (Vec<usize>, Vec<usize>) = voters.partition(|at| those(*at));
                living.len() > away.len()
            }
        }
    }
}
