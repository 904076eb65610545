//! One HTTP request to a pod.

use std::error::Error;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::http::request::Builder;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// Longest answer that is read, in bytes. A router's report with its merged use has fewer than
/// 300,000.
const ANSWER_BYTES_MAX: usize = 512 * 1024;
/// Characters of a refusal's body that the error quotes.
const QUOTE_MAX: usize = 200;

pub(crate) const TOO_LATE: &str = "no response in time";
pub(crate) const REFUSED: &str = "the connection is refused";

/// The body of a successful answer to a GET, or why there is none.
pub(crate) async fn get(
    address: SocketAddr,
    path: &str,
    timeout: Duration,
) -> Result<Bytes, String> {
    let answer = exchange(address, Request::get(path), Bytes::new());
    match tokio::time::timeout(timeout, answer).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(TOO_LATE.to_owned()),
    }
}

/// The same for a POST with a bearer token. The caller limits the time.
pub(crate) async fn post(
    address: SocketAddr,
    path: &str,
    token: &str,
    body: Bytes,
) -> Result<Bytes, String> {
    let request = Request::post(path).header(AUTHORIZATION, format!("Bearer {token}"));
    let answer = exchange(address, request, body).await;
    answer.map_err(|error| error.to_string())
}

async fn exchange(
    address: SocketAddr,
    request: Builder,
    body: Bytes,
) -> Result<Bytes, Box<dyn Error + Send + Sync>> {
    let stream = match TcpStream::connect(address).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Err(REFUSED.into()),
        connected => connected?,
    };
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = request
        .header(HOST, address.to_string())
        .body(Full::new(body))?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX);
    let body = body.collect().await?.to_bytes();
    if !status.is_success() {
        let text = String::from_utf8_lossy(&body);
        let quote: String = text.trim().chars().take(QUOTE_MAX).collect();
        return Err(format!("{status} {quote}").into());
    }
    Ok(body)
}
