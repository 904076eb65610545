//! Decides when changes become a map: all changes within a window become one epoch. The real
//! operator and the simulator's operator both use this rule.
//!
//! ```text
//!   change ──▶ open ──── BATCH after the first change ────────────▶ due
//!                │  a join: BATCH after the last join, CROWD at most
//!                │  a departure: BATCH after it at the latest; so a verdict, but where beats are slow it ripens longer
//!                │  a pod is told to end: MOMENT after it at the latest
//!                │  more deaths are awaited: when they are found, CROWD at most
//! ```
//!
//! All users of a dead member's slots wait for the next map, so a death must not wait long. Agents
//! that start together are better listed in one map than one by one, because every map costs every
//! member.

use std::time::Duration;

use crate::limits;
use crate::time::Instant;

/// Joins and deaths within this time become one epoch.
pub const BATCH: Duration = Duration::from_millis(300);
/// Pods that a controller ends together are told so within this time.
pub const TERMINATION_WINDOW: Duration = Duration::from_millis(20);
/// A window stays open for further joins for this time at most.
pub const WINDOW_MAX: Duration = Duration::from_millis(1500);

/// Stretches a waiting time that fits the usual heartbeat interval to the interval of this cell.
/// The reports of one cut arrive over the same number of heartbeats, however slow these are.
#[must_use]
pub fn at_pace(wait: Duration, interval: Duration) -> Duration {
    let milliseconds = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    let usual = milliseconds(limits::USUAL_INTERVAL);
    wait.saturating_mul(milliseconds(interval).max(usual)) / usual
}

/// The window that is open, if one is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch(Option<Open>);

#[derive(Clone, Copy, Debug)]
struct Open {
    began: Instant,
    ends: Instant,
    /// Until then the window stays open for more deaths.
    held: Option<Instant>,
    /// Until then the window stays open for reports that clear members that were found failed.
    ripens: Option<Instant>,
}

impl Batch {
    /// When the window closes.
    #[must_use]
    pub fn ends(self) -> Option<Instant> {
        let open = self.0?;
        let longer = open.held.max(open.ripens);
        Some(longer.map_or(open.ends, |longer| longer.max(open.ends)))
    }

    /// Something changed: opens the window.
    pub fn begin(&mut self, now: Instant) {
        self.0.get_or_insert(Open {
            began: now,
            ends: now + BATCH,
            held: None,
            ripens: None,
        });
    }

    /// One more member joined, and no other change waits for the map: the window stays open for
    /// further joins.
    pub fn hold_for_joins(&mut self, now: Instant) {
        self.begin(now);
        if let Some(open) = &mut self.0 {
            open.ends = (now + BATCH).min(open.began + WINDOW_MAX).max(open.ends);
        }
    }

    /// A member is gone: its removal does not wait for further joins.
    pub fn on_member_gone(&mut self, now: Instant) {
        self.begin(now);
        if let Some(open) = &mut self.0 {
            open.ends = open.ends.min(now + BATCH);
        }
    }

    /// An owner was told to end. It works meanwhile, so nothing has to be found out, and its users
    /// wait only for the map.
    pub fn on_pod_terminating(&mut self, now: Instant) {
        self.begin(now);
        if let Some(open) = &mut self.0 {
            open.ends = open.ends.min(now + TERMINATION_WINDOW);
        }
    }

    /// The mesh finds a member failed. When a cell is cut in two, the first reports can make a
    /// verdict that the next ones revoke, and slow heartbeats bring these late. So the window stays
    /// open for them, and the departure of another member does not shorten this.
    pub fn on_verdict(&mut self, now: Instant, interval: Duration) {
        self.on_member_gone(now);
        if let Some(open) = &mut self.0
            && interval > limits::USUAL_INTERVAL
        {
            open.ripens.get_or_insert(now + at_pace(BATCH, interval));
        }
    }

    /// Reports of more deaths are coming: the known deaths wait for them, so that all are in one
    /// map.
    pub fn hold_for_deaths(&mut self, now: Instant, interval: Duration) {
        if let Some(open) = &mut self.0 {
            let longest = open.began + at_pace(WINDOW_MAX, interval);
            let patience = at_pace(limits::REPORTS_PATIENCE, interval);
            open.held = Some((now + patience).min(longest));
        }
    }

    /// The evidence was judged, so the window no longer waits for more deaths.
    pub fn release(&mut self) {
        if let Some(open) = &mut self.0 {
            open.held = None;
        }
    }

    /// The map is made.
    pub fn close(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests;
