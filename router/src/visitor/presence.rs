//! Which visitors this router is serving, and when it last served each. Cookies alone do not show
//! that: a running download renews none, and some clients always send those of their login.
//!
//! Visitors share the entries of a table of fixed size. A collision makes an idle visitor seem
//! present, which only keeps that visitor on the pod.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use slotmesh_map::slot::Slot;

use crate::hash;

const ENTRIES: usize = 1 << 16;
/// A pod's visitors are counted in periods of this length.
pub const PERIOD_SECONDS: u64 = 10;

pub struct Presence(Vec<Entry>);

#[derive(Default)]
struct Entry {
    running: AtomicU32,
    /// Unix time.
    seen_at: AtomicU64,
}

/// A visitor in one slot. The first request at a new place says nothing about the old one, so the
/// parallel requests that still have the old cookies follow it.
#[derive(Clone, Copy, Debug)]
pub struct Seat(usize);

impl Seat {
    pub fn of(id: u32, slot: Slot) -> Self {
        let pair = u64::from(id) << 16 | u64::from(slot.number());
        Self(hash::mix(pair) as usize % ENTRIES)
    }
}

impl Presence {
    pub fn new() -> Self {
        Self((0..ENTRIES).map(|_| Entry::default()).collect())
    }

    /// Returns whether this is the visitor's first request in this period.
    pub fn begin_request(&self, seat: Seat, now: u64) -> bool {
        self.0.get(seat.0).is_some_and(|entry| {
            entry.running.fetch_add(1, Relaxed);
            entry.seen_at.swap(now, Relaxed) / PERIOD_SECONDS != now / PERIOD_SECONDS
        })
    }

    pub fn end_request(&self, seat: Seat, now: u64) {
        if let Some(entry) = self.0.get(seat.0) {
            entry.running.fetch_sub(1, Relaxed);
            entry.seen_at.store(now, Relaxed);
        }
    }

    /// Whether a request of the visitor is running, or has ended within so many seconds.
    pub fn is_present(&self, seat: Seat, seconds: u64, now: u64) -> bool {
        self.0.get(seat.0).is_some_and(|entry| {
            entry.running.load(Relaxed) > 0 || now <= entry.seen_at.load(Relaxed) + seconds
        })
    }
}

/// The visitors of one pod. Only the last whole period counts, so that requests which arrive
/// together find the same number.
#[derive(Default)]
pub struct Headcount {
    period: u64,
    current: u32,
    previous: u32,
}

impl Headcount {
    pub fn add(&mut self, now: u64) {
        (self.previous, self.current) = self.counts(now);
        self.period = now / PERIOD_SECONDS;
        self.current = self.current.saturating_add(1);
    }

    pub fn get(&self, now: u64) -> u32 {
        self.counts(now).0
    }

    /// Those of the previous period, and of this one.
    fn counts(&self, now: u64) -> (u32, u32) {
        match (now / PERIOD_SECONDS).checked_sub(self.period) {
            Some(0) => (self.previous, self.current),
            Some(1) => (self.current, 0),
            _ => (0, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_visitor_is_present_while_a_request_runs_and_counts_once_in_a_period() {
        let (presence, seat) = (Presence::new(), Seat::of(1, Slot::new(7).unwrap()));
        assert!(!presence.is_present(seat, 60, 1000));
        assert!(presence.begin_request(seat, 1000));
        assert!(!presence.begin_request(seat, 1009));
        presence.end_request(seat, 1009);
        assert!(presence.is_present(seat, 60, 5000));
        presence.end_request(seat, 5000);
        assert!(presence.is_present(seat, 60, 5060));
        assert!(!presence.is_present(seat, 60, 5061));
    }

    #[test]
    fn a_headcount_changes_only_between_periods() {
        let mut count = Headcount::default();
        for now in [1000, 1009, 1010] {
            count.add(now);
        }
        assert_eq!(
            [1010, 1019, 1020, 1030].map(|now| count.get(now)),
            [2, 2, 1, 0]
        );
    }
}
