//! Scales timeouts with the heartbeat interval of a cell.

use std::time::Duration;

use crate::limits;

/// Stretches a waiting time that fits the usual heartbeat interval to the interval of this cell.
/// The reports of one cut arrive over the same number of heartbeats, however slow these are.
#[must_use]
pub fn at_pace(wait: Duration, interval: Duration) -> Duration {
    let milliseconds = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    let usual = milliseconds(limits::USUAL_INTERVAL);
    wait.saturating_mul(milliseconds(interval).max(usual)) / usual
}

/// The silence after which a member is alone. It outlasts the time that a member gives its
/// subjects, so that slow heartbeats alone make no lookup stale.
#[must_use]
pub fn alone_after(interval: Duration, has_peers: bool) -> Duration {
    let least = if has_peers {
        limits::ALONE_AFTER
    } else {
        limits::ALONE_AFTER_AS_THE_ONLY
    };
    least.max(limits::ALONE_BEATS * interval)
}

/// The time for a handshake. Slow heartbeats are chosen for machines that are short of CPU. If
/// those gave up the many handshakes after a split, they would begin them again and again.
#[must_use]
pub fn handshake_timeout(interval: Duration) -> Duration {
    (2 * interval).clamp(limits::HANDSHAKE_TIMEOUT, limits::IDLE_TIMEOUT)
}
