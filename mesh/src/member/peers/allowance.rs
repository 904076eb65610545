//! Limits what one process can cost this one, by recording how much of each resource it used
//! recently.
//!
//! An allowance belongs to the process at the other end, not to the connection. A process that
//! disconnects and connects again continues with what it had used up, less what has been given back
//! meanwhile. For a process that is not connected, the allowance is kept until all of it has been
//! given back.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits;
use crate::machine::PeerIdentity;
use crate::time::Instant;
use crate::token_bucket::TokenBucket;

/// Room that a difference takes up, and room of a whole map.
pub(in crate::member) const DIFFERENCE: u32 = 1;
pub(in crate::member) const WHOLE_MAP: u32 = limits::DIFFERENCES_FOR_A_MAP;
/// Room for all maps that one process gets at once.
const MAPS_SENT: u32 = limits::MAPS_AT_ONCE * WHOLE_MAP;

/// What one process has used up.
#[derive(Clone, Debug, Default)]
pub(in crate::member) struct Allowance {
    /// Statements that it got because it asked.
    served: TokenBucket,
    /// Maps that it got.
    sent: TokenBucket,
    /// Maps from it that this member read.
    read: TokenBucket,
    /// Invalid messages that it sent.
    forged: TokenBucket,
    /// When it last got a summary.
    summarized: Option<Instant>,
}

impl Allowance {
    /// How many of the requested statements the process gets.
    pub(in crate::member) fn serve(&mut self, now: Instant, asked: usize) -> usize {
        let each = limits::SERVED_REFILL / limits::SERVED_BURST;
        let room = limits::SERVED_BURST.saturating_sub(self.served.level(now, each));
        let taken = u32::try_from(asked).map_or(room, |asked| asked.min(room));
        self.served.pour(now, taken);
        usize::try_from(taken).unwrap_or(usize::MAX)
    }

    /// Whether the process may get maps that take up this much room.
    pub(in crate::member) fn has_room_for_map(&mut self, now: Instant, room: u32) -> bool {
        let level = self.sent.level(now, limits::REPAIR_INTERVAL / WHOLE_MAP);
        level.saturating_add(room) <= MAPS_SENT
    }

    /// Counts maps that the process gets.
    pub(in crate::member) fn send_map(&mut self, now: Instant, room: u32) {
        self.sent.pour(now, room);
    }

    /// Whether to read one more map from the process; if so, counts it.
    pub(in crate::member) fn read_map(&mut self, now: Instant) -> bool {
        let has_room = self.read.level(now, limits::MAPS_READ_PAUSE) < limits::MAPS_READ_MAX;
        if has_room {
            self.read.pour(now, 1);
        }
        has_room
    }

    /// Counts an invalid message from the process, with its weight.
    pub(in crate::member) fn forge(&mut self, now: Instant, weight: u32) {
        // First gives back what is due since the last time.
        self.forged.level(now, limits::FORGED_PAUSE);
        self.forged.pour(now, weight);
    }

    /// Whether to ignore all messages from the process that would have to be verified.
    pub(in crate::member) fn is_forger(&mut self, now: Instant) -> bool {
        self.forged.level(now, limits::FORGED_PAUSE) >= limits::FORGED_MAX
    }

    /// Whether to send the process a summary now; if so, counts it as sent.
    pub(in crate::member) fn summarize(&mut self, now: Instant) -> bool {
        let is_due = !self.was_summarized_lately(now);
        if is_due {
            self.summarized = Some(now);
        }
        is_due
    }

    fn was_summarized_lately(&self, now: Instant) -> bool {
        let recently = |at: Instant| now.saturating_since(at) < limits::REPAIR_INTERVAL;
        self.summarized.is_some_and(recently)
    }

    /// Whether the whole allowance has been given back.
    fn is_whole(&mut self, now: Instant) -> bool {
        let levels = [
            (
                &mut self.served,
                limits::SERVED_REFILL / limits::SERVED_BURST,
            ),
            (&mut self.sent, limits::REPAIR_INTERVAL / WHOLE_MAP),
            (&mut self.read, limits::MAPS_READ_PAUSE),
            (&mut self.forged, limits::FORGED_PAUSE),
        ];
        let are_empty = levels
            .into_iter()
            .all(|(bucket, each): (&mut TokenBucket, Duration)| bucket.level(now, each) == 0);
        are_empty && !self.was_summarized_lately(now)
    }
}

/// Processes that disconnected recently, the oldest first.
#[derive(Debug, Default)]
pub(super) struct DepartedPeer(VecDeque<(PeerIdentity, Allowance)>);

impl DepartedPeer {
    /// Remembers a process that is no longer connected. Operators are not remembered, because all
    /// of them have the same identity.
    pub(super) fn remember(&mut self, identity: PeerIdentity, allowance: Allowance) {
        if identity == PeerIdentity::Operator {
            return;
        }
        if self.0.len() >= limits::DEPARTED_PEERS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((identity, allowance));
    }

    /// The allowance of a process that connects again.
    pub(super) fn recall(&mut self, now: Instant, identity: PeerIdentity) -> Allowance {
        self.0.retain_mut(|(_, allowance)| !allowance.is_whole(now));
        let place = self
            .0
            .iter()
            .position(|(departed, _)| *departed == identity);
        let departed = place.and_then(|place| self.0.remove(place));
        departed.map(|(_, allowance)| allowance).unwrap_or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests;
