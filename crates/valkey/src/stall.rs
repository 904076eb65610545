//! An agent that has stalled has not seen what the primary wrote in the meantime, so it cannot tell
//! whether a replica is behind. It then does not prefer the replica to the primary's log: it awaits
//! the primary's restart, and leaves the choice to the shard's other agents.

use std::time::Duration;

use slotmesh_mesh::time::Instant;

/// How long an agent must watch its shard after a stall. Its first polls still compare a replica
/// with offsets from before the stall, and it takes another second to see that one is behind.
const WATCH_AFTER_STALL: Duration = Duration::from_secs(2);

/// The last period in which the agent itself was not running.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastAgentStall {
    pub(crate) ended_at: Option<Instant>,
}

impl LastAgentStall {
    /// Whether the stall may have hidden a replica's lag from an observation at `observed_at`.
    pub(crate) fn may_hide_lag_at(self, observed_at: Instant) -> bool {
        self.ended_at
            .is_some_and(|ended_at| observed_at < ended_at + WATCH_AFTER_STALL)
    }
}
