//! The connections of clients: HTTP/1.1 and h2c on one port.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::FutureExt;
use hyper::header::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::metrics::Counted;
use crate::refusal::Reason;
use crate::router::Router;
use crate::{limits, proxy, sockets};

const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(30);
/// Longer than load balancers keep an idle connection (600 s at most), so that they close it first.
const IDLE_MAX: Duration = Duration::from_secs(620);
/// Time for a connection without a request to end in good order.
const CLOSE_WAIT: Duration = Duration::from_secs(2);
/// Connections beyond the limit that get an error response. Further ones are closed at once.
const REFUSALS_MAX: u32 = 256;

/// One connection. Each of its running requests holds it.
pub struct Client {
    pub router: Arc<Router>,
    /// For `X-Forwarded-For`.
    pub address: HeaderValue,
    pub is_beyond_limit: bool,
    was_used: AtomicBool,
    closing: Notify,
    _counted: Counted,
}

impl Client {
    /// Lets the running requests finish, and makes the client open another connection for the next
    /// ones.
    pub fn close(&self) {
        self.closing.notify_one();
    }
}

pub async fn serve(listener: TcpListener, router: Arc<Router>) {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1().max_buf_size(limits::HEAD_BYTES as usize);
    http.http2()
        // More than the router takes, so that the surplus is refused instead of waiting unseen in
        // the client.
        .max_concurrent_streams(router.config.max_connections + REFUSALS_MAX)
        .initial_stream_window_size(limits::STREAM_WINDOW)
        .initial_connection_window_size(limits::CONNECTION_WINDOW)
        .max_send_buf_size(limits::STREAM_WINDOW as usize)
        .max_header_list_size(limits::HEAD_BYTES);
    let http = Arc::new(http);
    loop {
        let (stream, peer) = sockets::accept(&listener).await;
        match admit(&router, peer) {
            Some(client) => drop(tokio::spawn(serve_connection(
                http.clone(),
                stream,
                Arc::new(client),
            ))),
            None => router.metrics.count_error(Reason::Overloaded),
        }
    }
}

fn admit(router: &Arc<Router>, peer: SocketAddr) -> Option<Client> {
    let (open, limit) = (&router.metrics.connections, router.config.max_connections);
    Some(Client {
        router: router.clone(),
        address: peer.ip().to_canonical().to_string().try_into().ok()?,
        is_beyond_limit: open.get() >= limit.into(),
        was_used: AtomicBool::new(false),
        closing: Notify::new(),
        _counted: Counted::within(open, limit + REFUSALS_MAX)?,
    })
}

async fn serve_connection(
    http: Arc<Builder<TokioExecutor>>,
    stream: TcpStream,
    client: Arc<Client>,
) {
    let service = service_fn(|request| {
        client.was_used.store(true, Relaxed);
        proxy::answer(client.clone(), request).map(Ok::<_, Infallible>)
    });
    // Boxed, so that a WebSocket, whose socket keeps this task's waker, does not keep the
    // connection's memory.
    let mut connection =
        Box::pin(http.serve_connection_with_upgrades(TokioIo::new(stream), service));
    let first_wait = if client.is_beyond_limit {
        CLOSE_WAIT
    } else {
        FIRST_REQUEST_WAIT
    };
    tokio::select! {
        biased;
        _ = &mut connection => return,
        () = client.closing.notified() => {}
        () = idle(&client, first_wait, IDLE_MAX) => {}
    }
    connection.as_mut().graceful_shutdown();
    // The last response may still be on its way to a slow reader.
    tokio::select! {
        _ = connection => {}
        () = idle(&client, first_wait, first_wait) => {}
    }
}

/// Returns when no request has run for a whole period. That costs less than a timer for each
/// request.
async fn idle(client: &Arc<Client>, first: Duration, period: Duration) {
    sleep(first).await;
    loop {
        let is_busy = Arc::strong_count(client) > 1;
        if !client.was_used.swap(is_busy, Relaxed) && !is_busy {
            return;
        }
        sleep(period).await;
    }
}
