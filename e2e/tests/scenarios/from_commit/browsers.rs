//! Visitors whose place is only in their cookies.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::header::COOKIE;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use slotmesh_e2e::workloads::cookie_jar::CookieJar;
use slotmesh_e2e::workloads::routed::Requests;
use tokio::sync::Mutex;

use crate::DEADLINE;

/// With two pods, routers that ignored the cookies would leave all in place once in a million runs.
const BROWSERS: u32 = 20;

#[derive(Default)]
struct Browser {
    cookies: CookieJar,
}

impl Browser {
    /// Sends a request, and returns the pod that answered.
    async fn visit(&mut self, router: SocketAddr) -> Result<String> {
        let mut request = hyper::Request::get(format!("http://{router}/"));
        if let Some(cookies) = self.cookies.header() {
            request = request.header(COOKIE, cookies);
        }
        let client = Client::builder(TokioExecutor::new()).build_http();
        let response = client.request(request.body(Empty::<Bytes>::new())?);
        let (head, body) = tokio::time::timeout(DEADLINE, response)
            .await??
            .into_parts();
        ensure!(head.status.is_success(), "status {}", head.status);
        self.cookies.store(&head.headers)?;
        let body = body.collect().await?.to_bytes();
        let (pod, _) = str::from_utf8(&body)?
            .split_once(' ')
            .context("no pod in the answer")?;
        Ok(pod.to_owned())
    }
}

/// Lets the present routers place some browsers, which then keep visiting. A request fails if
/// another pod answers it than the browser's first.
pub async fn start(router: SocketAddr) -> Result<Requests> {
    let mut placed = Vec::new();
    for _ in 0..BROWSERS {
        let mut browser = Browser::default();
        let pod = browser.visit(router).await?;
        ensure!(
            browser.cookies.header().is_some(),
            "the router set no cookie"
        );
        placed.push((pod, Mutex::new(browser)));
    }
    let placed = Arc::new(placed);
    Ok(Requests::by(BROWSERS / 2, move |number| {
        let placed = placed.clone();
        async move {
            let browser = placed.get((number % BROWSERS) as usize);
            let (first, browser) = browser.context("no such browser")?;
            let pod = browser.lock().await.visit(router).await?;
            ensure!(pod == *first, "a visitor moved from {first} to {pod}");
            Ok(String::new())
        }
    }))
}
