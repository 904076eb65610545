//! Self-doubt: a member that may be at fault itself reports no others, and says so on its beats.
//!
//! ```text
//!   a timer half an interval late ────┬─▶ in doubt for three beats more ─┐
//!   no beat or answer arrives ────────┼─▶ until one arrives ─────────────┼─▶ trusts itself again
//!   deaf ([`super::deafness`]) ───────┘   until it hears ────────────────┘
//! ```
//!
//! While a member hears one peer, the silence of many others is no reason to doubt itself. Source:
//! Dadgar, Phillips and Currey, "Lifeguard" (2018): most false verdicts come from members that are
//! slow themselves.

use crate::edge::probe_interval;
use crate::limits;
use crate::machine::Event;
use crate::time::Instant;

use super::MemberMachine;

/// The reasons for which a member doubts itself.
#[derive(Debug, Default)]
pub(super) struct Doubt {
    /// A late timer is a reason until this time, which is three beats after the last late one.
    until: Instant,
    /// The member heard no other when one of its edges was about to fail.
    pub(super) alone: bool,
    /// Whether the member doubted itself in its last announcement.
    pub(super) said: bool,
}

impl MemberMachine {
    /// Notes that this process was late by more than half an interval.
    pub(super) fn doubt_for_a_while(&mut self, now: Instant) {
        self.doubt.until = now + self.interval() * limits::STEADY_BEATS;
    }

    /// Whether this member is reliable enough to let one of its edges fail.
    pub(super) fn is_well(&mut self, now: Instant) -> bool {
        let train = probe_interval(self.interval()) * u32::from(limits::PROBES);
        let since = now - (train + self.interval() * 2);
        self.doubt.alone = self.heard_anybody < since;
        self.tell_doubt(now);
        !self.doubt.said && self.trusts_its_hearing(now)
    }

    pub(super) fn tell_doubt(&mut self, now: Instant) {
        let on = self.doubt.alone || now < self.doubt.until || self.is_deaf();
        if std::mem::replace(&mut self.doubt.said, on) != on {
            self.event(Event::LocallyUnhealthy { on });
        }
    }
}

#[cfg(test)]
mod tests;
