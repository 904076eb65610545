//! The first step of proxying a request: checks it, finds its key, and gives it the form that the
//! owner expects.

use std::time::Duration;

use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Version};
use slotmesh_map::slot::Slot;
use tokio::time::{Instant, timeout};

use super::client::ProxyClientConnection;
use crate::config::{MissingKey, OwnerProtocol};
use crate::message::error::{ErrorReason, ProxyError};
use crate::message::key::KeySource;
use crate::message::request::{self, RequestKind};
use crate::message::{login, tag};
use crate::random;
use crate::router::RouterState;
use crate::upstream::upload::Upload;
use crate::visitor::{TaggedKey, VisitorRequestContext, unix_seconds};

/// How long the router waits for the end of a request's body before forwarding the head, in the
/// cases where it needs the whole body (see `convert_http_version`).
const BODY_READ_AHEAD_TIMEOUT: Duration = Duration::from_millis(100);

/// How the pod for a request is chosen, as determined from its key and cookies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingTarget {
    Slot(Slot),
    AnyOwner,
    /// The request has no key yet. The router chooses a slot, and tags the ID in the response so
    /// that later requests go there.
    NewKey,
    /// The key is a header with a tag that a router has added.
    Tagged(TaggedKey),
    /// The visitor's cookies and the map determine the pod, and the router sets or renews those
    /// cookies in the response if necessary.
    Visitor {
        visit: VisitorRequestContext,
        arrived_at: Instant,
        arrived_at_unix_seconds: u64,
    },
}

impl RoutingTarget {
    /// The slot, if the key alone determines it.
    pub fn slot_of_key(&self) -> Option<Slot> {
        match self {
            Self::Slot(slot) => Some(*slot),
            Self::Tagged(key) => Some(key.tag.slot()),
            Self::AnyOwner | Self::NewKey | Self::Visitor { .. } => None,
        }
    }

    /// Whether the request is not yet tied to a slot, so that the router may send it to any pod.
    pub fn allows_any_pod(&self) -> bool {
        match self {
            Self::Slot(_) | Self::Tagged(_) => false,
            Self::AnyOwner | Self::NewKey => true,
            Self::Visitor { visit, .. } => visit.slot().is_none(),
        }
    }
}

/// The properties of a validated request that are needed to deliver it and to relay its response.
pub struct PreparedRequest {
    pub kind: RequestKind,
    pub destination: RoutingTarget,
    pub is_get: bool,
    pub accepts_trailers: bool,
    /// Whether the request has credentials, such as NTLM, that authenticate the whole connection.
    /// See [`login::has_connection_auth_credentials`].
    pub has_connection_credentials: bool,
    is_health_check: bool,
    /// Resolves to the client's connection after a protocol upgrade. `None` if the request asks for
    /// no tunnel.
    pub upgrade: Option<OnUpgrade>,
}

impl PreparedRequest {
    /// Whether the request makes its slot count as in use. A health check can have a key, as in its
    /// path or host, but it is not a user that a pod has to wait for.
    pub fn keeps_slot_in_use(&self) -> bool {
        self.destination != RoutingTarget::AnyOwner && !self.is_health_check
    }
}

pub async fn prepare_request(
    client: &ProxyClientConnection,
    kind: RequestKind,
    head: &mut Parts,
    upload: &Upload,
) -> Result<PreparedRequest, ProxyError> {
    let router = &*client.router;
    let visit = router.cookies.as_ref().and_then(|cookies| {
        let histories = &router.routes.borrow().table.cluster_era_hashes;
        cookies.take_from_request(head, histories, random::number)
    });
    let destination = determine_routing_target(router, head, visit)?;
    if router.config.missing_key == MissingKey::Assign {
        tag::remove_tags_from_request(&router.config.key, &mut head.headers);
    }
    request::add_forwarding_headers(head, &client.address);
    request::fill_in_empty_host_header(head);
    convert_http_version(router, head, kind, upload).await?;
    Ok(PreparedRequest {
        kind,
        destination,
        is_get: head.method == Method::GET,
        accepts_trailers: head.headers.contains_key(hyper::header::TE),
        has_connection_credentials: login::has_connection_auth_credentials(&head.headers),
        is_health_check: request::is_health_check(head),
        upgrade: kind.tunnel_kind().and_then(|_| head.extensions.remove()),
    })
}

fn determine_routing_target(
    router: &RouterState,
    head: &Parts,
    visit: Option<VisitorRequestContext>,
) -> Result<RoutingTarget, ProxyError> {
    let key = &router.config.key;
    let visitor = |visit| RoutingTarget::Visitor {
        visit,
        arrived_at: Instant::now(),
        arrived_at_unix_seconds: unix_seconds(),
    };
    if let Some(visit) = visit.filter(|visit| visit.slot().is_some()) {
        router.metrics.requests_with_key.inc();
        return Ok(visitor(visit));
    }
    if let Some(slot) = key.slot(head)? {
        router.metrics.requests_with_key.inc();
        let tagged = match (router.config.missing_key, key) {
            (MissingKey::Assign, KeySource::Header(name)) => head.headers.get(name),
            _ => None,
        };
        // Headers are hashed without decoding, so a percent-encoded tag gives another slot, and
        // does not count as a tag.
        let tagged = tagged
            .and_then(|value| TaggedKey::parse(value.as_bytes()))
            .filter(|key| key.tag.slot() == slot);
        return Ok(tagged.map_or(RoutingTarget::Slot(slot), RoutingTarget::Tagged));
    }
    // Send a CORS preflight to any owner, because it has neither the cookies nor the headers of the
    // request that it asks about, and so lacks the key.
    if head.method == Method::OPTIONS {
        return Ok(RoutingTarget::AnyOwner);
    }
    let is_health_check = request::is_health_check(head);
    if !is_health_check {
        router.metrics.requests_without_key.inc();
    }
    match router.config.missing_key {
        MissingKey::Assign if !is_health_check => Ok(visit.map_or(RoutingTarget::NewKey, visitor)),
        MissingKey::Assign | MissingKey::AnyOwner => Ok(RoutingTarget::AnyOwner),
        MissingKey::Reject => Err(ErrorReason::MissingKey
            .with_message(format!("the request has no key; put it into {key}"))),
    }
}

/// Converts the request to the HTTP version that the owner speaks. The router does not probe for
/// h2c, because a sidecar would accept it for an application that does not.
async fn convert_http_version(
    router: &RouterState,
    head: &mut Parts,
    kind: RequestKind,
    upload: &Upload,
) -> Result<(), ProxyError> {
    let protocol = router.config.owner_protocol;
    if kind == RequestKind::Grpc
        || (protocol == OwnerProtocol::Http2 && kind.tunnel_kind().is_none())
    {
        return request::to_http2(head);
    }
    if let RequestKind::ExtendedConnect(tunnel) = kind {
        request::convert_connect_to_upgrade(
            head,
            tunnel,
            std::array::from_fn(|_| random::number() as u8),
        );
    }
    // HTTP/2 clients often send no length, and many HTTP/1.1 servers (WSGI, CGI) treat a chunked
    // body as empty. If the body arrives promptly, the router can measure it.
    let lacks_length = head.version == Version::HTTP_2 && upload.remaining_length().is_none();
    // hyper stops sending a body when the pod switches protocols, so the body must be sent together
    // with the head.
    let may_be_cut = kind.tunnel_kind().is_some() && upload.remaining_length() != Some(0);
    if lacks_length || may_be_cut {
        match Box::pin(timeout(BODY_READ_AHEAD_TIMEOUT, upload.read_ahead())).await {
            Ok(read) => read.map_err(|_| broken_body_error())?,
            Err(_) if lacks_length => router.owner_protocol_hint.log_if_due(
                "an HTTP/2 request whose body is still open goes to its owner as HTTP/1.1",
            ),
            Err(_) => {}
        }
    }
    request::to_http1(head, kind, upload.remaining_length())
}

pub fn broken_body_error() -> ProxyError {
    ErrorReason::BadRequest.with_message("the request's body is malformed or incomplete")
}
