//! The right to write. Every writer of the leader holds it, and it ends by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thiserror::Error;
use tokio::time::Instant;

/// The Lease was lost (or could not be renewed in time): this process must not write any more.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("this operator leads no longer")]
pub struct Evicted;

/// A leader's time in office. Clones share one end, which each renewal moves on. Writers check it
/// before every write, so that a process that was paused beyond its Lease writes nothing when it
/// wakes up.
#[derive(Clone, Debug)]
pub struct Tenure {
    origin: Instant,
    ends_ms: Arc<AtomicU64>,
}

impl Tenure {
    /// A tenure that has ended already.
    #[must_use]
    pub fn none() -> Self {
        Self {
            origin: Instant::now(),
            ends_ms: Arc::new(AtomicU64::new(0)),
        }
    }

    /// Fails once the tenure has ended.
    pub fn check(&self) -> Result<(), Evicted> {
        let elapsed = u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX);
        if elapsed < self.ends_ms.load(Ordering::Acquire) {
            Ok(())
        } else {
            Err(Evicted)
        }
    }

    pub(super) fn extend_to(&self, end: Instant) {
        let end = end.saturating_duration_since(self.origin).as_millis();
        self.ends_ms
            .store(u64::try_from(end).unwrap_or(u64::MAX), Ordering::Release);
    }

    pub(super) fn end(&self) {
        self.ends_ms.store(0, Ordering::Release);
    }
}
