//! The edges of one observer, in the order of their subjects, each with the time at which it is
//! due.
//!
//! Every beat moves such a time, and every timer needs the nearest one. So the time is computed
//! when its edge changes, and all times are stored side by side.

use std::time::Duration;

use crate::edge::Edge;
use crate::identity::{MemberId, Uid};
use crate::limits;
use crate::time::Instant;

/// The time at which an edge with nothing to do is due.
const NEVER: Instant = Instant(u64::MAX);

/// All edges of an observer.
#[derive(Debug)]
pub(crate) struct Edges {
    /// Sorted subjects, each with the time at which its edge is due.
    subjects: Vec<(Uid, Instant)>,
    edges: Vec<Edge>,
    /// Time between two beats of a subject.
    interval: Duration,
    /// Grace time of a new edge, in which its connection can come up.
    grace: Duration,
}

impl Default for Edges {
    fn default() -> Self {
        Self::with_grace(limits::EDGE_GRACE)
    }
}

impl Edges {
    pub(crate) fn with_grace(grace: Duration) -> Self {
        Self {
            subjects: Vec::new(),
            edges: Vec::new(),
            interval: Duration::ZERO,
            grace,
        }
    }

    fn place(&self, subject: Uid) -> Option<usize> {
        self.subjects
            .binary_search_by_key(&subject, |(uid, _)| *uid)
            .ok()
    }

    pub(crate) fn get(&self, subject: Uid) -> Option<&Edge> {
        self.edges.get(self.place(subject)?)
    }

    /// Changes an edge, if it exists.
    pub(crate) fn change<T>(
        &mut self,
        subject: Uid,
        change: impl FnOnce(&mut Edge) -> T,
    ) -> Option<T> {
        let place = self.place(subject)?;
        let edge = self.edges.get_mut(place)?;
        let (_, due) = self.subjects.get_mut(place)?;
        let result = change(edge);
        *due = due_of(edge);
        Some(result)
    }

    fn change_all(&mut self, change: impl Fn(&mut Edge)) {
        for (edge, (_, due)) in self.edges.iter_mut().zip(&mut self.subjects) {
            change(edge);
            *due = due_of(edge);
        }
    }

    /// The observer was away for a long time: silence in that time proves nothing.
    pub(crate) fn forget_silence(&mut self, now: Instant) {
        self.change_all(|edge| edge.forget_silence(now));
    }

    /// The observer was away for a moment: everything is due later by that time.
    pub(crate) fn postpone(&mut self, by: Duration) {
        self.change_all(|edge| edge.postpone(by));
    }

    /// Sets the subjects. Edges to old subjects that stay go on. At another heartbeat interval all
    /// edges start again, because earlier measurements and missing beats mean nothing for it.
    pub(crate) fn lead_to(
        &mut self,
        now: Instant,
        interval: Duration,
        subjects: impl IntoIterator<Item = Uid>,
    ) {
        if interval != self.interval {
            *self = Self::with_grace(self.grace);
        }
        let begin = || Edge::with_grace(now, interval, self.grace);
        let mut subjects: Vec<Uid> = subjects.into_iter().collect();
        subjects.sort_unstable();
        subjects.dedup();
        let kept = |uid: &Uid| self.get(*uid).cloned().unwrap_or_else(begin);
        let edges: Vec<Edge> = subjects.iter().map(kept).collect();
        let due = edges.iter().map(due_of);
        *self = Self {
            subjects: subjects.into_iter().zip(due).collect(),
            edges,
            interval,
            grace: self.grace,
        };
    }

    /// Removes the edges to all other subjects.
    pub(crate) fn retain(&mut self, keep: impl Fn(Uid) -> bool) {
        let subjects = std::mem::take(&mut self.subjects).into_iter();
        let all = subjects.zip(std::mem::take(&mut self.edges));
        let kept = all.filter(|((uid, _), _)| keep(*uid));
        (self.subjects, self.edges) = kept.unzip();
    }

    pub(crate) fn len(&self) -> usize {
        self.edges.len()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Edge> {
        self.edges.iter()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Uid, &Edge)> {
        self.subjects.iter().map(|(uid, _)| *uid).zip(&self.edges)
    }

    /// When the first edge is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let nearest = self.subjects.iter().map(|(_, due)| *due).min();
        nearest.filter(|due| *due < NEVER)
    }

    /// Subjects whose edges are due.
    pub(crate) fn due(&self, now: Instant) -> Vec<Uid> {
        let due = self.subjects.iter().filter(|(_, due)| *due <= now);
        due.map(|(uid, _)| *uid).collect()
    }

    /// The subjects that the observer has to report, in their order; `said` are those in its last
    /// statement.
    pub(crate) fn to_report(&self, said: &[MemberId]) -> impl Iterator<Item = Uid> {
        let was_said = |uid: Uid| said.iter().any(|id| id.uid == uid);
        let named = self
            .iter()
            .filter(move |(uid, edge)| edge.is_to_report(was_said(*uid)));
        named.map(|(uid, _)| uid)
    }
}

fn due_of(edge: &Edge) -> Instant {
    edge.deadline().unwrap_or(NEVER)
}

#[cfg(test)]
mod tests;
