//! Ends the router so that no request fails. Its port stays open to the last: it is the clients
//! that leave.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::router::{Router, random};

/// Time for kube-proxy and Ingress controllers to take this pod out of the Service.
const ENDPOINTS_WAIT: Duration = Duration::from_secs(5);
/// Streams are closed over this time, so that their clients do not all reconnect at once.
const STREAMS_SPREAD: Duration = Duration::from_secs(15);
/// The spread grows by this with each open stream, so that a few streams close sooner.
const SPREAD_A_STREAM: Duration = Duration::from_millis(20);
/// After this time without a request, no further request is expected.
const QUIET: Duration = Duration::from_secs(2);
/// With [`ENDPOINTS_WAIT`], less than the pod's grace period of 40 s.
const DRAIN_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Serving,
    /// Not ready, and each response of HTTP/1.1 ends its connection.
    Terminating,
    /// New connections lead to other routers by now, so streams and HTTP/2 connections are closed
    /// too.
    Draining,
}

pub async fn drain(router: &Router) {
    let metrics = &router.metrics;
    tracing::info!("terminating: waits for the clients to leave");
    router.phase.send_replace(Phase::Terminating);
    sleep(ENDPOINTS_WAIT).await;
    router.phase.send_replace(Phase::Draining);
    let quiet = async {
        loop {
            let activity = || (metrics.running.get(), metrics.answered());
            let before = activity();
            sleep(QUIET).await;
            if before.0 == 0 && activity() == before {
                return;
            }
        }
    };
    if timeout(DRAIN_MAX, quiet).await.is_err() {
        tracing::warn!(
            running = metrics.running.get(),
            "the grace period is over, and clients still use this router"
        );
    }
}

/// Returns when the calling stream is to be closed: at a random time after the drain has begun.
pub async fn turn_to_close(router: &Router) {
    let _ = router
        .phase
        .subscribe()
        .wait_for(|phase| *phase == Phase::Draining)
        .await;
    let streams = u32::try_from(router.metrics.streams.get()).unwrap_or_default();
    let spread = (SPREAD_A_STREAM * streams).min(STREAMS_SPREAD);
    sleep(spread.mul_f64(f64::from(random()) / f64::from(u32::MAX))).await;
}
