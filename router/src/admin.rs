//! The port for probes and metrics. It is a separate port, so that every path of the other port
//! belongs to the application.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::router::Router;
use crate::shutdown::Phase;
use crate::sockets;

/// With more connections the oldest is closed, so that idle ones cannot lock out the kubelet.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(10);

pub async fn serve(listener: TcpListener, router: Arc<Router>) {
    let mut connections: Vec<JoinHandle<_>> = Vec::new();
    loop {
        let (stream, _) = sockets::accept(&listener).await;
        connections.retain(|task| !task.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            connections.remove(0).abort();
        }
        let router = router.clone();
        let service = service_fn(move |request| {
            let (status, text) = answer(&router, request.uri().path());
            let response = Response::builder()
                .status(status)
                .header(CONTENT_TYPE, prometheus::TEXT_FORMAT);
            std::future::ready(response.body(text))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(16 << 10)
            .serve_connection(TokioIo::new(stream), service);
        connections.push(tokio::spawn(timeout(CONNECTION_TIME_MAX, connection)));
    }
}

/// A router with an old map stays ready: most of that map is still right, and the other routers
/// have no better one.
fn answer(router: &Router, path: &str) -> (StatusCode, String) {
    let unready = |why: String| (StatusCode::SERVICE_UNAVAILABLE, why);
    match path {
        "/metrics" => match router.metrics.encode() {
            Ok(text) => (StatusCode::OK, text),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
        },
        "/readyz" if *router.phase.borrow() != Phase::Serving => unready("terminating\n".into()),
        "/readyz" if !router.routes.borrow().is_ready => unready(format!(
            "no map yet from the agents at {}\n",
            router.config.url
        )),
        "/readyz" | "/livez" => (StatusCode::OK, "ok\n".into()),
        _ => (
            StatusCode::NOT_FOUND,
            "this port has /metrics, /readyz and /livez\n".into(),
        ),
    }
}
