//! The time during which this operator may write.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time for which the Lease was last renewed. Clones share one end, which each renewal moves
/// on. It is checked before every write, so that a process that was paused beyond its Lease writes
/// nothing when it wakes up.
#[derive(Clone, Debug)]
pub struct Tenure(Arc<Mutex<Option<Instant>>>);

impl Tenure {
    /// A tenure that has not begun.
    #[must_use]
    pub fn none() -> Self {
        Self(Arc::default())
    }

    /// Whether this operator may write now.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.0.lock().is_some_and(|end| Instant::now() < end)
    }

    pub(crate) fn set_end(&self, end: Option<Instant>) {
        *self.0.lock() = end;
    }
}
