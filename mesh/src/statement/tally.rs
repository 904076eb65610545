//! Which members report which, by their places in the graph: the basis of a verdict.
//!
//! It follows from the statements in force and is stored beside them, so that a verdict on
//! thousands of reports need not search for them.

use super::Edge;
use crate::graph::Graph;
use crate::identity::{MemberId, Uid};
use crate::limits;

/// The reports about a listed member, and what this member says itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Said {
    /// The observers that report it: a bit for each, by their number in the graph.
    pub accusers: u32,
    /// Whether the operator reports it.
    pub by_operator: bool,
    /// Whether it reports a subject itself.
    pub speaks: bool,
    /// Whether it said that it is leaving.
    pub leaves: bool,
}

impl Said {
    /// The number of observers that report it.
    #[must_use]
    pub fn count(&self) -> usize {
        ones(self.accusers) + usize::from(self.by_operator)
    }

    fn set_reporter(&mut self, number: usize, reports: bool) {
        self.accusers &= !bit(number);
        if reports {
            self.accusers |= bit(number);
        }
    }
}

/// All reports in force under one graph.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// By place in the graph.
    said: Vec<Said>,
    /// How many members are reported.
    reported: usize,
    /// How many of the active members are leaving.
    leaving: usize,
}

impl Tally {
    /// A tally without reports.
    #[must_use]
    pub fn of(graph: &Graph) -> Self {
        Self {
            said: vec![Said::default(); graph.places()],
            reported: 0,
            leaving: 0,
        }
    }

    /// Replaces the reports of a signer; the places are those of [`super::Statement::reports`].
    pub(crate) fn set(&mut self, graph: &Graph, signer: MemberId, reports: &[usize], leaves: bool) {
        self.said.resize(graph.places(), Said::default());
        if signer == MemberId::OPERATOR {
            for place in 0..graph.places() {
                let reports = graph.operator_observes_at(place) && reports.contains(&place);
                self.change(place, |said| said.by_operator = reports);
            }
            return;
        }
        let Some(place) = graph.place(signer.uid) else {
            return;
        };
        for &(subject, number) in graph.links_at(place) {
            let reports = reports.contains(&subject);
            self.change(subject, |said| said.set_reporter(number, reports));
        }
        let takes_part = graph.takes_part_at(place);
        self.leaving -= usize::from(takes_part && self.at(place).leaves);
        self.leaving += usize::from(takes_part && leaves);
        self.change(place, |said| {
            said.speaks = !reports.is_empty();
            said.leaves = leaves;
        });
    }

    fn change(&mut self, place: usize, change: impl FnOnce(&mut Said)) {
        let Some(said) = self.said.get_mut(place) else {
            return;
        };
        self.reported -= usize::from(said.count() > 0);
        change(said);
        self.reported += usize::from(said.count() > 0);
    }

    /// The reports about the member at a place, and what this member says itself.
    #[must_use]
    pub fn at(&self, place: usize) -> Said {
        self.said.get(place).copied().unwrap_or_default()
    }

    /// How many observers report that member.
    #[must_use]
    pub fn reporters_of(&self, graph: &Graph, uid: Uid) -> usize {
        graph.place(uid).map_or(0, |place| self.at(place).count())
    }

    /// How many members are reported.
    #[must_use]
    pub fn reported(&self) -> usize {
        self.reported
    }

    /// How many members are leaving, without those listed as failed.
    #[must_use]
    pub fn leaving(&self) -> usize {
        self.leaving
    }

    /// How many reports there are.
    #[must_use]
    pub fn reports(&self) -> usize {
        self.said.iter().map(Said::count).sum()
    }

    /// The reports by members whose places pass the filter, sorted.
    #[must_use]
    pub fn edges(&self, graph: &Graph, passes: impl Fn(usize) -> bool) -> Vec<Edge> {
        let mut edges = Vec::new();
        let by_operator = (0..).zip(&self.said).filter(|(_, said)| said.by_operator);
        let subjects = by_operator.filter(|(place, _)| passes(*place));
        let subjects = subjects.filter_map(|(place, _)| graph.at(place));
        edges.extend(subjects.map(|subject| (MemberId::OPERATOR, subject)));
        let speakers = (0..).zip(&self.said).filter(|(_, said)| said.speaks);
        for (place, _) in speakers {
            let Some(observer) = graph.at(place) else {
                continue;
            };
            let links = graph.links_at(place).iter();
            let reported = links.filter(|(subject, number)| {
                self.at(*subject).accusers & bit(*number) != 0 && passes(*subject)
            });
            let subjects = reported.filter_map(|(subject, _)| graph.at(*subject));
            edges.extend(subjects.map(|subject| (observer, subject)));
        }
        edges
    }
}

/// The number of set bits.
fn ones(bits: u32) -> usize {
    usize::try_from(bits.count_ones()).unwrap_or(usize::MAX)
}

/// The bit of an observer, by its number: there are at most [`limits::OBSERVERS_MAX`] observers.
pub(crate) fn bit(observer: usize) -> u32 {
    u32::try_from(observer).map_or(0, |number| 1_u32.checked_shl(number).unwrap_or(0))
}

const _: () = assert!(limits::OBSERVERS_MAX as u32 <= u32::BITS);

#[cfg(test)]
mod tests;
