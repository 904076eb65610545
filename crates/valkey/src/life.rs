//! Whether a server that does not answer its agent is slow or dead.
//!
//! A server lives for as long as its event loop runs, which also serves the cluster bus. That holds
//! in a long script and in a `CLIENT PAUSE`, and not in a stopped process or on a stuck disk. A
//! single long command stops the loop too, so nobody can tell it from those.
//!
//! | | the server | is |
//! |---|---|---|
//! | 1 | shows life, and holds back commands or writes for one of its clients | blocked: it keeps its slots |
//! | 2 | has shown no life for [`FROZEN_AFTER`], and its keys have another copy | frozen: it is replaced |
//! | 3 | any other | left to the probes of agent and kubelet |

use std::time::Duration;

use slotmesh_mesh::time::Instant;

use crate::desired::Desired;

/// The `cluster-node-timeout` of the samples, after which Valkey's own fail-over would begin. It is
/// also the time after which a script lets the event loop run, by default.
pub const FROZEN_AFTER: Duration = Duration::from_secs(5);
/// A server still counts as blocked for this long, until its readiness probe has passed again.
const BLOCK_REMEMBERED_FOR: Duration = Duration::from_secs(30);

/// What a client does to a server that lives, and does not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// It runs a script or a function, so the server answers `BUSY`.
    Script,
    /// It has sent `CLIENT PAUSE`.
    Pause,
}

/// Why a poll has got no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The server refuses the connection or a command.
    Refused,
    /// Its event loop runs.
    Blocked,
    /// It has let the poll time out, and then shown no life either. One time-out would not do: that
    /// may be a pause of the agent itself.
    Silent,
}

/// What an agent remembers of its server's signs of life.
#[derive(Clone, Debug, Default)]
pub(crate) struct Life {
    shown_at: Option<Instant>,
    blocked_at: Option<Instant>,
    is_frozen: bool,
}

impl Life {
    pub(crate) fn note_sign(&mut self, now: Instant, is_blocked: bool) {
        (self.shown_at, self.is_frozen) = (Some(now), false);
        if is_blocked {
            self.blocked_at = Some(now);
        }
    }

    pub(crate) fn note_failure(&mut self, now: Instant, desired: &Desired, failure: Failure) {
        if failure == Failure::Blocked {
            return self.note_sign(now, true); // Row 1.
        }
        self.blocked_at = None;
        let is_overdue = self.shown_at.is_some_and(|at| now >= at + FROZEN_AFTER);
        let own = desired.servers.get(&desired.address);
        // Keys that only this server has in its memory are worth waiting for.
        let has_other_copy = desired.primary().is_some()
            || desired.replicas().any(|(_, replica)| replica.is_ready)
            || own.is_some_and(|own| desired.disks.contains_key(&own.name));
        // Rows 2 and 3.
        self.is_frozen =
            failure == Failure::Silent && is_overdue && (self.is_frozen || has_other_copy);
    }

    pub(crate) fn is_blocked(&self, now: Instant) -> bool {
        self.blocked_at
            .is_some_and(|at| now < at + BLOCK_REMEMBERED_FOR)
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.is_frozen
    }
}
