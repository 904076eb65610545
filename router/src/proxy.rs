//! One request: finds the owner, waits for it if need be, and decides whether the request may be
//! repeated.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use slotmesh_map::slot::Slot;
use tokio::time::{Instant, sleep, timeout};

use crate::body::{RequestBody, ResponseBody};
use crate::config::MissingKey;
use crate::exchange::{Exchange, Running};
use crate::headers::{self, Kind};
use crate::metrics::Counted;
use crate::refusal::{Reason, Refusal};
use crate::router::Router;
use crate::routes::Route;
use crate::server::Client;
use crate::shutdown::Phase;
use crate::upstream::{Connection, RECONNECT_PAUSE};
use crate::{grpc, websocket};

/// Connections that may turn out to be closed before a byte of the request was sent.
const CLOSED_CONNECTIONS_MAX: u32 = 10;

pub async fn answer(client: Arc<Client>, request: Request<Incoming>) -> Response<ResponseBody> {
    let (router, began) = (&client.router, Instant::now());
    let (head, body) = request.into_parts();
    let (kind, version) = (Kind::of(&head), head.version);
    let mut response = forward(&client, kind, head, body, began)
        .await
        .unwrap_or_else(|refusal| {
            tracing::debug!(reason = refusal.reason.as_str(), "{}", refusal.message);
            router.metrics.count_error(refusal.reason);
            refusal.into_response(kind == Kind::Grpc)
        });
    router
        .metrics
        .count_request(response.status(), began.elapsed());

    let phase = *router.phase.borrow();
    if version == Version::HTTP_2 {
        if client.is_beyond_limit || phase == Phase::Draining {
            client.close();
        }
    } else if (client.is_beyond_limit || phase != Phase::Serving)
        && response.status() != StatusCode::SWITCHING_PROTOCOLS
    {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

async fn forward(
    client: &Arc<Client>,
    kind: Kind,
    mut head: Parts,
    body: Incoming,
    mut now: Instant,
) -> Result<Response<ResponseBody>, Refusal> {
    let router = &*client.router;
    let counted = admit(client)?;
    headers::accept(&mut head)?;
    if !headers::count_hop(&mut head) {
        return match head.method {
            Method::OPTIONS => Ok(Response::default()),
            _ => Err(Refusal::not_implemented(
                "the router itself does not answer TRACE",
            )),
        };
    }
    let slot = slot_of(router, &head)?;
    let upgrade = head.extensions.remove::<OnUpgrade>();
    headers::add_hop(&mut head, &client.address);
    let has_length = body.size_hint().exact().is_some();
    headers::translate(&mut head, kind, router.config.owner_protocol, has_length)?;

    let (version, is_get) = (head.version, head.method == Method::GET);
    // Only safe methods are repeated: PUT and DELETE are idempotent at one pod, but two pods would
    // each keep the result. A request is repeated only once, or one that kills its pod would kill
    // them all.
    let mut repetition = (head.method.is_safe() && body.is_end_stream()).then(|| head.clone());
    let mut request = Request::from_parts(head, RequestBody::new(body));
    let mut closed_connections = 0;
    let (response, running, cutoff) = loop {
        let open = pick(router, slot, now)
            .and_then(|route| Some((route.upstream.reuse(version, now)?, route)));
        let (mut connection, route) = match open {
            Some(open) => open,
            None => Box::pin(connect(router, slot, version)).await?,
        };
        if let Some(slot) = slot {
            headers::add_ownership(request.headers_mut(), slot, &route.assignment);
        }
        let exchange = Exchange {
            client: client.clone(),
            route,
            has_key: slot.is_some(),
        };
        let mut cutoff = (kind == Kind::Grpc).then(|| grpc::Cutoff::new(&exchange, &mut request));
        let sent = match &mut cutoff {
            None => connection.send(request).await,
            Some(cutoff) => match Box::pin(cutoff.or(connection.send(request))).await {
                Ok(sent) => sent,
                Err(why) => {
                    exchange.count_closed(why);
                    return Ok(grpc::response(grpc::UNAVAILABLE, why.as_str()));
                }
            },
        };
        let mut failure = match sent {
            Ok(response) => {
                exchange.add_cost(1);
                let connection = Some(connection);
                break (
                    response,
                    Running {
                        exchange,
                        connection,
                        _counted: counted,
                    },
                    cutoff,
                );
            }
            Err(failure) => failure,
        };
        let route = &exchange.route;
        request = if let Some(unsent) = failure
            .take_message()
            .filter(|_| closed_connections < CLOSED_CONNECTIONS_MAX)
        {
            closed_connections += 1;
            unsent
        } else if let Some(head) = repetition.take() {
            router.metrics.retries.inc();
            // A dying process closes its sockets one by one. The only repetition must not use
            // another of its connections.
            let _ = Box::pin(timeout(RECONNECT_PAUSE, route.moved(&router.routes))).await;
            route.upstream.forget_connections();
            Request::from_parts(head, RequestBody::default())
        } else {
            return Err(explain(route, failure.error()));
        };
        now = Instant::now();
    };

    let (mut head, body) = response.into_parts();
    headers::pass_back(&mut head, kind)?;
    let body = if let Some(ends) = upgrade.zip(head.extensions.remove::<OnUpgrade>()) {
        tokio::spawn(websocket::relay(ends, running));
        ResponseBody::default()
    } else if let Some(cutoff) = cutoff.filter(|_| headers::is_grpc(&head.headers)) {
        ResponseBody::Grpc(Box::new(grpc::Messages::new(body, running, cutoff)))
    } else if is_get
        && body.size_hint().exact().is_none()
        && headers::has_media_type(&head.headers, "text/event-stream")
    {
        // Only for GET: clients do not reconnect to events that answer a POST, so those run to
        // their end.
        ResponseBody::events(body, running)
    } else {
        ResponseBody::Plain {
            body,
            _running: running,
        }
    };
    Ok(Response::from_parts(head, body))
}

fn admit(client: &Client) -> Result<Counted, Refusal> {
    let limit = client.router.config.max_connections;
    let counted = Counted::within(&client.router.metrics.running, limit);
    counted.filter(|_| !client.is_beyond_limit).ok_or_else(|| {
        Reason::Overloaded.because(format!(
            "this router has {limit} connections or requests already; run more routers"
        ))
    })
}

fn slot_of(router: &Router, head: &Parts) -> Result<Option<Slot>, Refusal> {
    let key = &router.config.key;
    let slot = key.slot(head)?;
    // A browser's CORS preflight has neither the cookies nor the headers of the request that it
    // asks about.
    if slot.is_none()
        && router.config.missing_key == MissingKey::Reject
        && head.method != Method::OPTIONS
    {
        return Err(
            Reason::MissingKey.because(format!("the request has no key; put it into {key}"))
        );
    }
    Ok(slot)
}

fn pick(router: &Router, slot: Option<Slot>, now: Instant) -> Option<Route> {
    let routes = router.routes.borrow();
    slot.map_or_else(|| routes.any(now), |slot| routes.get(slot))
}

/// Waits for a connection to whichever pod owns the slot by then. The request's body stays unread
/// meanwhile, so its size does not matter.
async fn connect(
    router: &Router,
    slot: Option<Slot>,
    version: Version,
) -> Result<(Connection, Route), Refusal> {
    let (seconds, waiting_max) = (router.config.wait_seconds, router.config.max_waiting);
    let mut changes = router.routes.subscribe();
    let mut obstacle: Option<(String, std::io::Error)> = None;
    let mut waiting = None;
    let attempts = async {
        loop {
            changes.mark_unchanged();
            match pick(router, slot, Instant::now()) {
                None => obstacle = None,
                Some(route) => {
                    let name = &route.upstream.name;
                    obstacle.take_if(|(pod, _)| pod != name);
                    let (_, cause) = obstacle
                        .get_or_insert_with(|| (name.clone(), std::io::ErrorKind::TimedOut.into()));
                    let connected = tokio::select! {
                        biased;
                        () = route.moved(&router.routes) => continue,
                        connected = route.upstream.connect(version) => connected,
                    };
                    match connected {
                        Ok(connection) => return Ok((connection, route)),
                        Err(error) => *cause = error,
                    }
                }
            }
            waiting = waiting
                .take()
                .or_else(|| Counted::within(&router.metrics.waiting, waiting_max));
            if waiting.is_none() {
                return Err(Reason::Overloaded.because(format!(
                    "{waiting_max} requests wait for an owner already; try again"
                )));
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(RECONNECT_PAUSE) => {}
            }
        }
    };
    let outcome = timeout(Duration::from_secs(seconds), attempts).await;
    outcome.unwrap_or_else(|_| {
        Err(match obstacle {
            Some((pod, cause)) => Reason::OwnerUnreachable.because(format!(
                "no connection to the owner {pod} in {seconds} s ({cause}); see `kubectl slotmesh \
                 doctor`"
            )),
            None => Reason::NoOwner.because(format!(
                "the key has had no owner for {seconds} s; see `kubectl slotmesh status`"
            )),
        })
    })
}

fn explain(route: &Route, error: &hyper::Error) -> Refusal {
    let pod = &route.upstream.name;
    if RequestBody::is_cause_of(error) {
        Reason::BadRequest.because("the request's body is malformed or incomplete")
    } else if error.is_parse() {
        Reason::OwnerFailed.because(format!(
            "the answer of the owner {pod} is no valid HTTP ({error}); check spec.owners.port and \
             spec.router.ownerProtocol"
        ))
    } else {
        Reason::OwnerFailed.because(format!(
            "the owner {pod} failed before it answered, and may have seen the request"
        ))
    }
}
