//! Notices when the agent's own polls of the servers have stood still, for example because the node
//! was short of memory or CPU. The polls cannot tell this from a server that is slow to answer.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotmesh_mesh::time::Instant;
use slotmesh_transport::clock;

const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A gap of this length between two ticks counts as a stall. A shorter one skips no poll.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Ticks {
    last_at: Instant,
    last_stall_ended_at: Option<Instant>,
}

impl Ticks {
    fn record(&mut self, now: Instant) {
        if now >= self.last_at + STALL_THRESHOLD {
            self.last_stall_ended_at = Some(now);
        }
        self.last_at = now;
    }
}

#[derive(Clone, Debug)]
pub(super) struct AgentStallDetector(Arc<Mutex<Ticks>>);

impl AgentStallDetector {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Ticks {
            last_at: clock::now(),
            last_stall_ended_at: None,
        })))
    }

    /// Ticks until this future is dropped. It must run on the thread of the polls.
    pub(super) async fn run(self) {
        loop {
            tokio::time::sleep(TICK_INTERVAL).await;
            self.0.lock().record(clock::now());
        }
    }

    pub(super) fn last_stall_ended_at(&self) -> Option<Instant> {
        let mut ticks = self.0.lock();
        // After a stall, a poll can resume before the task that ticks.
        ticks.record(clock::now());
        ticks.last_stall_ended_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gap_between_ticks_is_a_stall() {
        let at = |milliseconds| Instant::ZERO + Duration::from_millis(milliseconds);
        let mut ticks = Ticks {
            last_at: at(0),
            last_stall_ended_at: None,
        };
        for (now, ended_at) in [
            (900, None),
            (1800, None),
            (2800, Some(2800)),
            (3000, Some(2800)),
        ] {
            ticks.record(at(now));
            assert_eq!(ticks.last_stall_ended_at, ended_at.map(at), "{now}");
        }
    }
}
