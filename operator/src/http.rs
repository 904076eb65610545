//! `/metrics`, `/livez` and `/readyz` of the operator.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus::{Encoder, TextEncoder};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::metrics::Metrics;

/// A step of the reconcile loop that takes longer than this hangs, because each call to the API
/// server in it gives up after 10 s.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// The health of this operator; clones share it.
#[derive(Clone, Debug, Default)]
pub struct Health {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    ready: AtomicBool,
    /// When the reconcile loop began its current step; `None` while it waits for work.
    step: Mutex<Option<Instant>>,
}

impl Health {
    /// The API server has answered, and this operator leads or hears the leader.
    pub fn set_ready(&self) {
        self.shared.ready.store(true, Ordering::Release);
    }

    /// The reconcile loop begins a step.
    pub fn step(&self) {
        self.set_step(Some(Instant::now()));
    }

    /// The reconcile loop has nothing to do, or there is none.
    pub fn rest(&self) {
        self.set_step(None);
    }

    fn set_step(&self, at: Option<Instant>) {
        let step = self.shared.step.lock();
        *step.unwrap_or_else(PoisonError::into_inner) = at;
    }

    fn is_ready(&self) -> bool {
        self.shared.ready.load(Ordering::Acquire)
    }

    fn is_stuck(&self) -> bool {
        let step = self.shared.step.lock();
        let step = step.unwrap_or_else(PoisonError::into_inner);
        step.is_some_and(|since| since.elapsed() > STUCK_AFTER)
    }
}

/// Serves until the process ends: on the pod's address, and on its loopback, which `kubectl
/// port-forward` uses.
///
/// # Errors
/// If the address cannot be bound.
pub async fn serve(address: SocketAddr, metrics: Metrics, health: Health) -> std::io::Result<()> {
    let mut listeners = vec![TcpListener::bind(address).await?];
    if !address.ip().is_loopback() {
        listeners.extend(on_loopback(address.port()).await);
    }
    let router = router(metrics, health);
    for listener in listeners {
        let router = router.clone();
        tokio::spawn(async move {
            if let Err(error) = axum::serve(listener, router).await {
                tracing::error!(%error, "the HTTP server ended");
            }
        });
    }
    Ok(())
}

/// The loopback is a convenience for people, so nothing fails without it. Where pods share the
/// network of their node, another process may have the port, and not every machine has both
/// families of addresses.
async fn on_loopback(port: u16) -> Vec<TcpListener> {
    let mut listeners = Vec::new();
    for ip in [IpAddr::V4(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        match TcpListener::bind((ip, port)).await {
            Ok(listener) => listeners.push(listener),
            Err(error) => tracing::debug!(%ip, port, %error, "no port-forward by this address"),
        }
    }
    listeners
}

fn router(metrics: Metrics, health: Health) -> Router {
    let alive = health.clone();
    Router::new()
        .route(
            "/livez",
            get(async move || {
                verdict(
                    !alive.is_stuck(),
                    "the reconcile loop has been at one step for more than 60 s\n",
                )
            }),
        )
        .route(
            "/readyz",
            get(async move || {
                verdict(
                    health.is_ready(),
                    "the API server has not answered yet, or the leading operator is not heard; \
                     look at the operator's log\n",
                )
            }),
        )
        .route("/metrics", get(async move || exposition(&metrics)))
}

fn verdict(holds: bool, problem: &'static str) -> (StatusCode, &'static str) {
    if holds {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, problem)
    }
}

fn exposition(metrics: &Metrics) -> axum::response::Response {
    let mut text = Vec::new();
    match TextEncoder::new().encode(&metrics.registry().gather(), &mut text) {
        Ok(()) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_loopback_is_served_where_its_port_is_free() {
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = other.local_addr().unwrap().port();
        let is_served = async || {
            let listeners = on_loopback(port).await;
            let mut addresses = listeners.iter().map(|it| it.local_addr().unwrap().ip());
            addresses.any(|ip| ip == Ipv4Addr::LOCALHOST)
        };
        assert!(!is_served().await);
        drop(other);
        assert!(is_served().await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_step_is_noticed_and_waiting_for_work_is_not() {
        let health = Health::default();
        assert!(!health.is_ready());
        health.set_ready();
        assert!(health.is_ready());
        tokio::time::advance(STUCK_AFTER * 2).await;
        assert!(!health.is_stuck(), "there is nothing to do");
        health.step();
        tokio::time::advance(STUCK_AFTER).await;
        assert!(!health.is_stuck());
        health.step();
        tokio::time::advance(STUCK_AFTER).await;
        assert!(!health.is_stuck(), "it went on meanwhile");
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(health.is_stuck());
        health.rest();
        assert!(!health.is_stuck());
    }
}
