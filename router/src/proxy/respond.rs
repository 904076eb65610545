//! The last step of proxying a request: builds the client's response from the owner's.

use hyper::body::Body;
use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, TRAILER};
use hyper::http::response::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Response, StatusCode, Version};
use slotmesh_map::slot::slot_of_key;

use super::body::{EventStreamBody, PlainBody, ResponseBody};
use super::client::RunningRequestGuard;
use super::deliver::OwnerResponse;
use super::exchange::{ConnectionReuseDecision, InFlightRequest, InFlightResponse};
use super::grpc::{GrpcBody, GrpcInterruptionTimer};
use super::prepare::{PreparedRequest, RoutingTarget};
use super::tunnel;
use crate::config::{ConnectionReuse, MissingKey};
use crate::message::error::{ErrorReason, ProxyError};
use crate::message::grpc::GrpcProtocol;
use crate::message::login::ConnectionAuthStep;
use crate::message::request::RequestKind;
use crate::message::tag::SlotSelectingTag;
use crate::message::{headers, response, tag};
use crate::upstream::joined::ChunkJoiningBody;
use crate::visitor::unix_seconds;

pub fn build_client_response(
    prepared: PreparedRequest,
    mut answer: OwnerResponse,
    had_body: bool,
    admission: RunningRequestGuard,
) -> Result<Response<ResponseBody>, ProxyError> {
    let (mut head, body) = answer.response.into_parts();
    let has_length = body.size_hint().exact().is_some();
    let login = ConnectionAuthStep::from_response(head.status, &head.headers);
    // Reserve the connection for this client if it may be authenticated now. A response that only
    // asks for a login has not authenticated anybody yet.
    if prepared.has_connection_credentials
        || login.is_some_and(|step| step != ConnectionAuthStep::LoginRequested)
    {
        answer.connection.reserve_for_one_client();
    }
    // The streams of one HTTP/2 connection can be those of many users behind an Ingress, so a
    // login there lasts for one request.
    let ends_login =
        answer.connection.is_reserved_for_one_client() && answer.exchange.client.is_http2();
    if ends_login && login == Some(ConnectionAuthStep::Challenge) {
        return Err(login_requires_http1_error());
    }
    if head.status == StatusCode::HTTP_VERSION_NOT_SUPPORTED && head.version != Version::HTTP_2 {
        let advice = &answer.exchange.router().owner_protocol_hint;
        advice.log_if_due("an owner has refused HTTP/1.1 with a 505");
    }
    let continues_login = login.is_some_and(ConnectionAuthStep::expects_retry_with_auth_token);
    let is_spoiled = makes_connection_unusable(head.status, had_body, prepared.kind);
    // A pod that has not read a request's body parses it as the next request, and may quote it in
    // an error response. Behind an Ingress, another user would get that response.
    let may_leak_body =
        had_body && answer.exchange.router().config.connection_reuse == ConnectionReuse::PerClient;
    let connection_fate = if ends_login || (is_spoiled && !continues_login) {
        ConnectionReuseDecision::Close
    } else if response::has_ambiguous_body_length(&head, has_length)
        || ((is_spoiled || may_leak_body) && !answer.connection.is_reserved_for_one_client())
    {
        ConnectionReuseDecision::CloseWhenSent
    } else {
        ConnectionReuseDecision::Reuse
    };
    response::prepare_for_client(&mut head, prepared.kind).map_err(|what| {
        let pod = &answer.exchange.route.upstream.name;
        ErrorReason::OwnerFailed.with_message(format!("the owner {pod} {what}"))
    })?;
    add_tag_and_cookies(&mut head, has_length, &answer.exchange, &prepared);
    let running = InFlightResponse {
        body: ChunkJoiningBody::new(body),
        exchange: answer.exchange,
        connection: Some(answer.connection),
        connection_fate,
        _running_request_guard: admission,
    };
    let body = if let Some(client_end) = prepared.upgrade
        && let Some(content) = prepared.kind.tunnel_kind()
        && let Some(owner_end) = head.extensions.remove::<OnUpgrade>()
    {
        tokio::spawn(tunnel::relay((client_end, owner_end), content, running));
        ResponseBody::default()
    } else if let Some(protocol) = grpc_protocol_of_response(&head, prepared.kind, has_length) {
        let cutoff = match answer.grpc_cutoff {
            Some(cutoff) => *cutoff,
            None => GrpcInterruptionTimer::for_call_detected_from_response(&running.exchange),
        };
        ResponseBody::Grpc(Box::new(GrpcBody::new(running, protocol, cutoff)))
    } else if prepared.is_get
        && !has_length
        && headers::has_media_type(&head.headers, CONTENT_TYPE, "text/event-stream")
    {
        // Treat the body as an event stream only for a GET, because clients do not reconnect to an
        // event stream that responds to a POST.
        ResponseBody::Events(Box::new(EventStreamBody::new(running)))
    } else {
        // HTTP/2 allows trailers with a length, but HTTP/1.1 has trailers only after chunks.
        let needs_chunks = prepared.accepts_trailers
            && head.headers.contains_key(TRAILER)
            && !running.exchange.client.is_http2()
            && !running.body.is_end_stream();
        if needs_chunks {
            head.headers.remove(CONTENT_LENGTH);
        }
        ResponseBody::Plain(Box::new(PlainBody::new(running, needs_chunks)))
    };
    Ok(Response::from_parts(head, body))
}

/// The gRPC variant of the response, if the router can end the response with a status.
fn grpc_protocol_of_response(
    head: &Parts,
    kind: RequestKind,
    has_length: bool,
) -> Option<GrpcProtocol> {
    if has_length && kind != RequestKind::Grpc {
        return None;
    }
    GrpcProtocol::from_content_type(&head.headers).filter(|protocol| match protocol {
        GrpcProtocol::Grpc => kind == RequestKind::Grpc,
        // A response with a `Content-Encoding` is relayed as a plain body, because the router
        // cannot find the gRPC frames in compressed data.
        _ => headers::comma_separated_items(&head.headers, CONTENT_ENCODING)
            .all(|coding| coding == b"identity"),
    })
}

fn login_requires_http1_error() -> ProxyError {
    let refusal = ErrorReason::BadRequest.with_message(
        "an NTLM or Negotiate handshake cannot be completed over HTTP/2; connect to the router \
         with HTTP/1.1, and use a separate connection for each user",
    );
    refusal.with_status(StatusCode::HTTP_VERSION_NOT_SUPPORTED)
}

/// Whether the connection must not be reused, even for the same client. After an exception, uvicorn
/// responds with 500 and closes the connection without announcing that. A simple server that
/// refuses a request leaves its body unread. Node.js stops parsing HTTP after a request for an
/// upgrade, even one that it refuses.
fn makes_connection_unusable(status: StatusCode, had_body: bool, kind: RequestKind) -> bool {
    status.is_server_error()
        || (status.is_client_error() && had_body)
        || kind.tunnel_kind().is_some()
}

/// Adds the tag or the cookies that send the client's later requests along the same route.
fn add_tag_and_cookies(
    head: &mut Parts,
    has_length: bool,
    exchange: &InFlightRequest,
    prepared: &PreparedRequest,
) {
    let router = exchange.router();
    let route = &exchange.route;
    if router.config.missing_key == MissingKey::Assign {
        let choose = |id: &[u8]| match prepared.destination {
            // Keep the tag, because a client may require that its ID never changes.
            RoutingTarget::Tagged(key) if key.has_id(id) => key.tag,
            // The client has chosen this key, and others may share it, so the tag must not change
            // its slot.
            RoutingTarget::Slot(slot) if slot_of_key(id) == slot => {
                SlotSelectingTag::default_for_slot(slot)
            }
            _ => {
                let routes = router.routes.borrow();
                let placer = routes.visitor_placer(&router.config);
                placer.tag_for_pod_and_slot(route.upstream.uid_fingerprint, route.slot)
            }
        };
        tag::add_tags_to_response(&router.config.key, &mut head.headers, choose);
    }
    if let RoutingTarget::Visitor {
        visit, arrived_at, ..
    } = &prepared.destination
        && let Some(cookies) = &router.cookies
    {
        let idle_seconds = router.config.idle_seconds;
        let is_long_poll = idle_seconds.is_some_and(|idle| arrived_at.elapsed().as_secs() >= idle);
        let is_stream =
            is_long_poll || response::may_be_open_ended_stream(head, prepared.kind, has_length);
        let routes = router.routes.borrow();
        let served = route.visitor_response_context(is_stream, unix_seconds());
        cookies.write_to_response(visit, &served, &routes.visitor_placer(&router.config), head);
    }
}
