//! The router's ports: the one for clients, with HTTP/1.1 and h2c, and the one for probes.

pub mod admin;
mod operator;
mod reachability;
pub mod shutdown;

use std::error::Error;
use std::fmt::Display;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::Either;
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::message::error::Reason;
use crate::proxy::body::ResponseBody;
use crate::proxy::client::{self, Client, REFUSALS_MAX};
use crate::proxy::socket::ClientSocket;
use crate::router::Router;
use crate::seldom::seldom;
use crate::{limits, proxy, sockets};

/// The only path of the clients' port that does not belong to the application. The load balancers
/// of clouds check the port that they send requests to.
const READINESS_PATH: &str = "/_slotmesh/readyz";
const FIRST_REQUEST_WAIT: Duration = Duration::from_secs(30);
/// Longer than load balancers keep an idle connection (600 s at most), so that they close it first.
const IDLE_MAX: Duration = Duration::from_secs(620);
/// Time for a connection without a request to end in good order.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

type Http = Builder<TokioExecutor>;

pub async fn serve(listener: TcpListener, router: Arc<Router>) {
    let http = Arc::new(protocols(&router));
    let limit = router.config.max_connections;
    loop {
        let (stream, peer) = sockets::accept(&listener).await;
        match Client::new(&router, peer) {
            Some(client) => drop(tokio::spawn(serve_connection(http.clone(), stream, client))),
            None => router.report(&client::overloaded(limit)),
        }
    }
}

fn protocols(router: &Router) -> Http {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1()
        .max_buf_size(limits::REQUEST_HEAD_BYTES)
        .max_headers(limits::HEADERS)
        // hyper would drop a request when its client closes. `ClientSocket` notices that instead.
        .half_close(true)
        .preserve_header_case(true);
    http.http2()
        // More than the router takes, so that the surplus is refused instead of waiting unseen in
        // the client.
        .max_concurrent_streams(router.config.max_connections + REFUSALS_MAX)
        .initial_stream_window_size(limits::STREAM_WINDOW)
        .initial_connection_window_size(limits::CLIENT_CONNECTION_WINDOW)
        .max_send_buf_size(limits::STREAM_WINDOW as usize)
        .max_header_list_size(limits::HTTP2_HEAD_BYTES)
        .max_pending_accept_reset_streams(limits::EARLY_CANCELS as usize)
        .max_local_error_reset_streams(limits::STREAM_ERRORS)
        .enable_connect_protocol();
    http
}

async fn serve_connection(http: Arc<Http>, stream: TcpStream, client: Arc<Client>) {
    let service = service_fn(|request: Request<Incoming>| {
        client.on_request(request.version());
        match request.uri().path() {
            READINESS_PATH => Either::Left(ready(Ok(readiness(&client, &request)))),
            _ => Either::Right(proxy::answer(client.clone(), request)),
        }
    });
    let socket = TokioIo::new(ClientSocket::new(stream, client.clone()));
    // Boxed, so that a tunnel, whose socket keeps this task's waker, does not keep the
    // connection's memory.
    let mut connection = Box::pin(http.serve_connection_with_upgrades(socket, service));
    let mut is_closing = false;
    loop {
        let end = tokio::select! {
            biased;
            end = seldom(reason_to_end(&client, is_closing)) => end,
            outcome = &mut connection => return report_end(&client, outcome.err()),
        };
        match end {
            End::Flood => return report(&client, &"a flood of cancelled calls"),
            End::ClientHasLeft => return,
            End::Due if is_closing => return,
            End::Due => connection.as_mut().graceful_shutdown(),
        }
        is_closing = true;
    }
}

/// Why the router ends a client's connection.
enum End {
    Flood,
    ClientHasLeft,
    /// It is idle, or the client is to connect anew.
    Due,
}

async fn reason_to_end(client: &Client, is_closing: bool) -> End {
    let first_wait = if client.is_beyond_limit {
        CLOSE_WAIT
    } else {
        FIRST_REQUEST_WAIT
    };
    // After a graceful shutdown the last response may still be on its way to a slow reader.
    let period = if is_closing { first_wait } else { IDLE_MAX };
    let wait_for_owner = Duration::from_secs(client.router.config.wait_seconds);
    tokio::select! {
        biased;
        () = client.flooding() => End::Flood,
        () = client.departure.due(wait_for_owner) => End::ClientHasLeft,
        () = client.closing(), if !is_closing => End::Due,
        () = idle(client, first_wait, period) => End::Due,
    }
}

/// A probe is no request of the application: it is not counted, and no limit refuses it.
fn readiness(client: &Client, request: &Request<Incoming>) -> Response<ResponseBody> {
    let expects_head = request.version() != Version::HTTP_2 && request.body().is_end_stream();
    client.expects_head.store(expects_head, Relaxed);
    let (status, text) = admin::readiness(&client.router);
    let mut response = Response::new(Bytes::from(text).into());
    *response.status_mut() = status;
    response
}

/// Reports a connection that hyper or h2 has ended for what the client has sent. They have answered
/// by themselves, so the router has seen no request.
fn report_end(client: &Client, error: Option<Box<dyn Error + Send + Sync>>) {
    let Some(error) = error
        .as_ref()
        .and_then(|error| error.downcast_ref::<hyper::Error>())
    else {
        return;
    };
    let http2 = error
        .source()
        .and_then(|source| source.downcast_ref::<h2::Error>());
    let cause: &dyn Display = match http2 {
        Some(http2) if http2.is_library() => http2,
        None if error.is_parse() => error,
        _ => return,
    };
    report(client, cause);
    if error.is_parse() {
        let metrics = &client.router.metrics;
        metrics.count_request(StatusCode::BAD_REQUEST, Duration::ZERO);
    }
}

fn report(client: &Client, cause: &dyn Display) {
    let address = client.address.to_str().unwrap_or_default();
    let message = format!("the connection of {address} is closed for what it has sent: {cause}");
    client.router.report(&Reason::Malformed.because(message));
}

/// Returns when no request has run for a whole period. That costs less than a timer for each
/// request.
async fn idle(client: &Client, first: Duration, period: Duration) {
    sleep(first).await;
    while client.take_activity() {
        sleep(period).await;
    }
}
