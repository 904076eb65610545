//! The tests' client of the API server.

use std::future::{Ready, ready};

use anyhow::Result;
use hyper::{Method, Request};
use kube::client::{Body, ClientBuilder};
use kube::{Client, Config};
use tower::BoxError;
use tower::buffer::BufferLayer;
use tower::retry::{Policy, RetryLayer};

/// Several idle connections can expire together, so one retry is not always enough.
const RETRIES_MAX: u32 = 3;
/// Further requests wait for room. The buffer exists only because a retry must clone the service.
const BUFFERED_REQUESTS_MAX: usize = 1024;

pub(super) fn from_config(config: Config) -> Result<Client> {
    Ok(ClientBuilder::try_from(config)?
        .with_layer(&BufferLayer::new(BUFFERED_REQUESTS_MAX))
        .with_layer(&RetryLayer::new(RetryBrokenGet::default()))
        .build())
}

/// Retries a GET whose connection broke before the response. The API server and hyper's pool both
/// close a connection after 90 idle seconds, so a request can meet one that is just being closed.
#[derive(Clone, Default)]
struct RetryBrokenGet {
    retries: u32,
}

impl<Response> Policy<Request<Body>, Response, BoxError> for RetryBrokenGet {
    type Future = Ready<()>;

    fn retry(
        &mut self,
        _: &mut Request<Body>,
        result: &mut Result<Response, BoxError>,
    ) -> Option<Self::Future> {
        let error = result.as_ref().err()?;
        let error = error.downcast_ref::<hyper_util::client::legacy::Error>()?;
        self.retries += 1;
        (!error.is_connect() && self.retries <= RETRIES_MAX).then(|| ready(()))
    }

    fn clone_request(&mut self, request: &Request<Body>) -> Option<Request<Body>> {
        (request.method() == Method::GET).then(|| {
            let mut copy = Request::new(Body::empty());
            copy.uri_mut().clone_from(request.uri());
            copy.headers_mut().clone_from(request.headers());
            copy
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// Whether the request succeeds if the server first closes so many connections unanswered.
    async fn succeeds(method: Method, broken_connections: u32) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            for connection in 0..=broken_connections {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                while !lines.next_line().await.unwrap().unwrap().is_empty() {}
                if connection == broken_connections {
                    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
                    lines.get_mut().write_all(response).await.unwrap();
                }
            }
        });
        let client = from_config(Config::new(url.parse().unwrap())).unwrap();
        let request = Request::builder().method(method).uri("/version");
        let response = client.request_text(request.body(Vec::new()).unwrap());
        response.await.is_ok()
    }

    #[tokio::test]
    async fn only_a_get_is_retried_after_its_connection_broke() {
        assert!(succeeds(Method::GET, RETRIES_MAX).await);
        assert!(!succeeds(Method::GET, RETRIES_MAX + 1).await);
        assert!(succeeds(Method::DELETE, 0).await);
        assert!(!succeeds(Method::DELETE, 1).await);
    }
}
