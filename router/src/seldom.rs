//! Waiting for something rare beside something frequent.

use std::future::pending;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// Waits for an event, and polls it only when the event itself has woken the task. A task polls
/// all that it waits for at each wake, and a connection's task wakes several times for a request.
pub async fn seldom<T>(event: impl Future<Output = T>) -> T {
    match FuturesUnordered::from_iter([event]).next().await {
        Some(outcome) => outcome,
        None => pending().await,
    }
}
