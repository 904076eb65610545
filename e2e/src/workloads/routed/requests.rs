//! GETs at a steady rate. None is tried twice, so every failure of a proxy shows.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{Method, Request};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::workloads::rooms::Served;

/// Longer than a request waits in the router.
const TIMEOUT: Duration = Duration::from_secs(15);
const ROOMS: u32 = 500;

/// Requests in flight; dropping this ends them.
#[derive(Debug)]
pub struct Requests {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Served>,
}

impl Requests {
    /// Asks for one room after the other, over connections that are kept.
    pub fn to(proxy: SocketAddr, per_second: u32) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self::by(per_second, move |room| {
            get_by(client.clone(), format!("http://{proxy}/rooms/room-{room}"))
        })
    }

    /// Calls `ask` so many times a second, with the number of a key. On a busy machine it makes
    /// fewer calls, so that they do not pile up in the harness.
    pub fn by<F>(per_second: u32, ask: impl Fn(u32) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<String>> + Send + 'static,
    {
        Self::start(per_second, MissedTickBehavior::Delay, ask)
    }

    /// Like [`by`](Self::by), but catches up on late calls. It is for tests that depend on the
    /// rate.
    pub fn at_full_rate<F>(per_second: u32, ask: impl Fn(u32) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<String>> + Send + 'static,
    {
        Self::start(per_second, MissedTickBehavior::Burst, ask)
    }

    fn start<F>(
        per_second: u32,
        when_late: MissedTickBehavior,
        ask: impl Fn(u32) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<String>> + Send + 'static,
    {
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut ticks = interval(Duration::from_secs(1) / per_second);
            ticks.set_missed_tick_behavior(when_late);
            let (mut served, mut running) = (Served::default(), JoinSet::new());
            let mut keys = (0..ROOMS).cycle();
            loop {
                tokio::select! {
                    _ = &mut stopped => break,
                    _ = ticks.tick() => {
                        running.spawn(count(ask(keys.next().unwrap_or_default())));
                    }
                    Some(Ok(one)) = running.join_next() => served.add(one),
                }
            }
            running
                .join_all()
                .await
                .into_iter()
                .for_each(|one| served.add(one));
            served
        });
        Self { stop, task }
    }

    /// Waits for the requests in flight, and returns the outcome of all.
    pub async fn stop(self) -> Result<Served> {
        drop(self.stop);
        Ok(self.task.await?)
    }
}

async fn count(request: impl Future<Output = Result<String>>) -> Served {
    let begun = Instant::now();
    let outcome = timeout(TIMEOUT, request)
        .await
        .context("no answer")
        .flatten();
    Served {
        answers: outcome.is_ok().into(),
        failed: outcome.is_err().into(),
        first_error: outcome.err().map(|error| format!("{error:#}")),
        longest: begun.elapsed(),
    }
}

/// One request that may wait through a failover.
pub async fn get(url: String) -> Result<String> {
    send(Method::GET, url).await
}

/// The same with any method.
pub async fn send(method: Method, url: String) -> Result<String> {
    let client = Client::builder(TokioExecutor::new()).build_http();
    timeout(TIMEOUT, send_by(client, method, url))
        .await
        .context("no answer")?
}

pub(crate) async fn get_by(
    client: Client<HttpConnector, Empty<Bytes>>,
    url: String,
) -> Result<String> {
    send_by(client, Method::GET, url).await
}

async fn send_by(
    client: Client<HttpConnector, Empty<Bytes>>,
    method: Method,
    url: String,
) -> Result<String> {
    let request = Request::builder()
        .method(&method)
        .uri(&url)
        .body(Empty::new())?;
    let (head, body) = client.request(request).await?.into_parts();
    let body = String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned();
    ensure!(
        head.status.is_success(),
        "{method} {url}: {} {body}",
        head.status
    );
    Ok(body)
}
