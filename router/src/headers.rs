//! What a proxy must change in the head of a message (RFC 9110 section 7.6, RFC 9112, RFC 9113
//! section 8), and what this one adds.

use hyper::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, Entry, HOST, HeaderName, HeaderValue,
    MAX_FORWARDS, TE, TRANSFER_ENCODING, UPGRADE, VIA,
};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::http::{request, response};
use hyper::{HeaderMap, Method, StatusCode, Uri, Version};
use slotmesh_map::slot::Slot;

use crate::config::OwnerProtocol;
use crate::refusal::{Reason, Refusal};
use crate::table::Assignment;

const SLOT: HeaderName = HeaderName::from_static("slotmesh-slot");
const TOKEN: HeaderName = HeaderName::from_static("slotmesh-token");
const PREVIOUS_OWNER: HeaderName = HeaderName::from_static("slotmesh-previous-owner");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Grpc,
    WebSocket,
}

impl Kind {
    pub fn of(request: &request::Parts) -> Self {
        let headers = &request.headers;
        match request.version {
            Version::HTTP_2 if is_grpc(headers) => Self::Grpc,
            // No other upgrade is passed on: through one to h2c, requests for any key would reach
            // one pod unchecked.
            Version::HTTP_11
                if request.method == Method::GET
                    && lists(headers, UPGRADE, "websocket")
                    && lists(headers, CONNECTION, "upgrade") =>
            {
                Self::WebSocket
            }
            _ => Self::Plain,
        }
    }
}

/// Not gRPC-Web, which is plain HTTP.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    has_media_type(headers, "application/grpc")
}

pub fn has_media_type(headers: &HeaderMap, wanted: &str) -> bool {
    let value = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let found = value.and_then(|it| it.split(|byte| matches!(byte, b';' | b'+' | b' ')).next());
    found.is_some_and(|found| found.eq_ignore_ascii_case(wanted.as_bytes()))
}

/// Whether only the router may set this header. CGI and WSGI read `_` as `-`.
pub fn is_reserved(name: &HeaderName) -> bool {
    let rest = name.as_str().strip_prefix("slotmesh");
    rest.is_some_and(|rest| rest.starts_with(['-', '_']))
}

/// Checks a client's request, and removes what was meant for this hop only. Afterwards it has
/// exactly one `Host`.
pub fn accept(request: &mut request::Parts) -> Result<(), Refusal> {
    if request.method == Method::CONNECT {
        return Err(Refusal::not_implemented(
            "the router opens no tunnels by CONNECT",
        ));
    }
    let headers = &mut request.headers;
    if has_unknown_coding(headers) {
        return Err(Refusal::not_implemented(
            "Transfer-Encoding can only be chunked; compress with Content-Encoding",
        ));
    }
    let takes_trailers = lists(headers, TE, "trailers");
    remove_hop_by_hop(headers, is_reserved);
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }

    let no_host = || Reason::BadRequest.because("a request needs exactly one valid Host header");
    let hosts = headers.get_all(HOST).iter().count();
    if hosts > 1 || (hosts == 0 && request.version == Version::HTTP_11) {
        return Err(no_host());
    }
    if let Some(authority) = request.uri.authority() {
        headers.insert(HOST, authority.as_str().parse().map_err(|_| no_host())?);
    }
    let host = headers.entry(HOST).or_insert(HeaderValue::from_static(""));
    let is_valid =
        |byte: &u8| byte.is_ascii_alphanumeric() || b".-:_~[]%!$&'()*+,;=".contains(byte);
    match host.as_bytes().iter().all(is_valid) {
        true => Ok(()),
        false => Err(no_host()),
    }
}

/// Counts this hop in `Max-Forwards`. False if the request may go no further.
pub fn count_hop(request: &mut request::Parts) -> bool {
    if !matches!(request.method, Method::OPTIONS | Method::TRACE) {
        return true;
    }
    let value = request.headers.get(MAX_FORWARDS);
    let hops = value.and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
    if let Some(hops @ 1..) = hops {
        request.headers.insert(MAX_FORWARDS, (hops - 1).into());
    }
    hops != Some(0)
}

/// Adds this hop to `Via` and `X-Forwarded-For`.
pub fn add_hop(request: &mut request::Parts, client: &HeaderValue) {
    let via = match request.version {
        Version::HTTP_2 => const { HeaderValue::from_static("2 slotmesh") },
        Version::HTTP_10 => const { HeaderValue::from_static("1.0 slotmesh") },
        _ => const { HeaderValue::from_static("1.1 slotmesh") },
    };
    request.headers.append(VIA, via);
    // Many applications read only the first line of a header.
    if request.headers.append(FORWARDED_FOR, client.clone()) {
        join(&mut request.headers, FORWARDED_FOR, b", ");
    }
}

/// Gives the request the version that the owner speaks.
pub fn translate(
    request: &mut request::Parts,
    kind: Kind,
    protocol: OwnerProtocol,
    has_length: bool,
) -> Result<(), Refusal> {
    let headers = &mut request.headers;
    let target = |uri: &Uri| match uri.path_and_query() {
        Some(target) if target.as_str().starts_with('?') => format!("/{}", target.as_str()).parse(),
        Some(target) => Ok(target.clone()),
        None => Ok(PathAndQuery::from_static("/")),
    };
    let invalid = || Reason::BadRequest.because("the request has no valid host or path");
    if kind == Kind::Grpc || (kind == Kind::Plain && protocol == OwnerProtocol::Http2) {
        let host = headers.remove(HOST).ok_or_else(invalid)?;
        let uri = Uri::builder()
            .scheme(request.uri.scheme().cloned().unwrap_or(Scheme::HTTP))
            .authority(Authority::try_from(host.as_bytes()).map_err(|_| invalid())?)
            .path_and_query(target(&request.uri).map_err(|_| invalid())?);
        request.uri = uri.build().map_err(|_| invalid())?;
        request.version = Version::HTTP_2;
        return Ok(());
    }
    if request.uri.authority().is_some() {
        request.uri = target(&request.uri).map_err(|_| invalid())?.into();
    }
    if request.version == Version::HTTP_2 {
        join(headers, COOKIE, b"; ");
    }
    request.version = Version::HTTP_11;
    if !has_length {
        // Left to itself, hyper would drop the body of a GET.
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    if kind == Kind::WebSocket {
        headers.remove(TE);
        add_upgrade(headers);
    } else if headers.contains_key(TE) {
        headers.insert(CONNECTION, HeaderValue::from_static("te"));
    }
    Ok(())
}

/// Adds the headers with the key's slot, token and previous owner.
pub fn add_ownership(headers: &mut HeaderMap, slot: Slot, assignment: &Assignment) {
    headers.insert(SLOT, slot.number().into());
    headers.insert(TOKEN, assignment.token.into());
    match assignment
        .previous_owner()
        .and_then(|it| it.to_string().try_into().ok())
    {
        Some(address) => headers.insert(PREVIOUS_OWNER, address),
        None => headers.remove(PREVIOUS_OWNER),
    };
}

/// Checks an owner's response, and removes its hop-by-hop headers.
pub fn pass_back(response: &mut response::Parts, kind: Kind) -> Result<(), Refusal> {
    let headers = &mut response.headers;
    let switches = response.status == StatusCode::SWITCHING_PROTOCOLS;
    if switches && !(kind == Kind::WebSocket && lists(headers, UPGRADE, "websocket")) {
        return Err(
            Reason::OwnerFailed.because("the owner switched to a protocol that nobody asked for")
        );
    }
    if has_unknown_coding(headers) {
        return Err(
            Reason::OwnerFailed.because("the owner used a Transfer-Encoding other than chunked")
        );
    }
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    remove_hop_by_hop(headers, |_| false);
    if switches {
        add_upgrade(headers);
    }
    response.version = Version::HTTP_11;
    Ok(())
}

pub fn remove_reserved(trailers: &mut HeaderMap) {
    remove_hop_by_hop(trailers, is_reserved);
}

fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&HeaderName) -> bool) {
    let options: Vec<&[u8]> = items(headers, CONNECTION).collect();
    let names = headers.keys().filter(|name| {
        let text = name.as_str();
        matches!(
            text,
            "connection"
                | "keep-alive"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
        ) || options
            .iter()
            .any(|it| it.eq_ignore_ascii_case(text.as_bytes()))
            || also(name)
    });
    for name in names.cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

fn add_upgrade(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let mut codings = items(headers, TRANSFER_ENCODING).enumerate();
    codings.any(|(index, coding)| index > 0 || !coding.eq_ignore_ascii_case(b"chunked"))
}

fn items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items
        .map(<[u8]>::trim_ascii)
        .filter(|item| !item.is_empty())
}

fn lists(headers: &HeaderMap, name: HeaderName, wanted: &str) -> bool {
    items(headers, name).any(|item| item.eq_ignore_ascii_case(wanted.as_bytes()))
}

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    if let Entry::Occupied(mut lines) = headers.entry(name) {
        let values: Vec<&[u8]> = lines.iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = values.join(separator).try_into() {
            lines.insert(joined);
        }
    }
}
