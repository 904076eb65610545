//! Finds the owner for a request, and waits for a connection to it if need be.

use std::io;
use std::time::Duration;

use hyper::Version;
use tokio::time::{Instant, sleep, timeout};

use super::client::ProxyClientConnection;
use super::park;
use super::place::UnansweredRequestPermit;
use super::prepare::{PreparedRequest, RoutingTarget};
use crate::agent;
use crate::message::error::{ErrorReason, ProxyError};
use crate::random;
use crate::router::RouterState;
use crate::routes::SlotRoute;
use crate::telemetry::metrics::GaugeGuard;
use crate::upstream::connection::PodConnection;
use crate::upstream::outcomes::RequestOutcome;
use crate::upstream::{ConnectionReuseCriteria, RECONNECT_PAUSE};

pub async fn connect_to_owner(
    client: &ProxyClientConnection,
    prepared: &PreparedRequest,
    version: Version,
    now: Instant,
) -> Result<(PodConnection, SlotRoute, UnansweredRequestPermit), ProxyError> {
    let (router, destination) = (&*client.router, prepared.destination);
    let requester = ConnectionReuseCriteria {
        client: client.id,
        has_connection_credentials: prepared.has_connection_credentials,
    };
    // All requests of an NTLM or Negotiate login must reach the same pod, even if they have no key.
    let route = match destination
        .allows_any_pod()
        .then(|| client.login.last_routed_slot())
        .flatten()
    {
        Some(slot) => router.routes.borrow().route_for_slot(slot),
        None => pick_route(router, destination, now),
    };
    let route = wait_for_route_if_parked(router, destination, route).await;
    if let Some(route) = &route
        && let Some(permit) = UnansweredRequestPermit::try_acquire(client, &route.upstream)
    {
        if let Some(private) = client.login.take(route, version)
            && !route.upstream.is_withholding_requests(now)
            && let Some(private) = Box::pin(private.ready()).await
        {
            return Ok((private, route.clone(), permit));
        }
        if let Some(connection) = route.upstream.reusable_connection(version, requester, now) {
            return Ok((connection, route.clone(), permit));
        }
    }
    // Box the slow path, so that this function's future stays small for the many requests that find
    // an open connection.
    Box::pin(wait_for_connection(
        client, prepared, version, requester, route,
    ))
    .await
}

/// Returns `route` if its slot is not parked. Otherwise waits for the parking to end, and returns
/// the route that applies then.
async fn wait_for_route_if_parked(
    router: &RouterState,
    destination: RoutingTarget,
    route: Option<SlotRoute>,
) -> Option<SlotRoute> {
    if park::parked_until(router, destination, route.as_ref()?).is_none() {
        return route;
    }
    let pick_again = || pick_route(router, destination, Instant::now());
    Box::pin(park::wait_for_unparked_route(
        router,
        destination,
        pick_again,
    ))
    .await
}

fn pick_route(router: &RouterState, destination: RoutingTarget, now: Instant) -> Option<SlotRoute> {
    let routes = router.routes.borrow();
    match destination {
        RoutingTarget::Slot(slot) => routes.route_for_slot(slot),
        RoutingTarget::AnyOwner => routes.random_route(random::number(), now),
        RoutingTarget::NewKey => {
            routes.route_for_key_to_be_assigned(random::number(), &router.config, now)
        }
        RoutingTarget::Tagged(key) => routes.route_for_tagged_key(key, &router.config),
        RoutingTarget::Visitor {
            visit,
            arrived_at,
            arrived_at_unix_seconds,
        } => routes.route_for_visitor(
            &visit,
            arrived_at,
            arrived_at_unix_seconds,
            &router.config,
            now,
        ),
    }
}

/// Waits for a connection to whichever pod owns the slot by then, beginning with the route `first`.
/// The request's body stays unread meanwhile, so its size does not matter.
async fn wait_for_connection(
    client: &ProxyClientConnection,
    prepared: &PreparedRequest,
    version: Version,
    requester: ConnectionReuseCriteria,
    mut first: Option<SlotRoute>,
) -> Result<(PodConnection, SlotRoute, UnansweredRequestPermit), ProxyError> {
    let router = &*client.router;
    let seconds = router.config.wait_seconds;
    let waiting_max = router.config.max_waiting;
    let destination = prepared.destination;
    let mut changes = router.routes.subscribe();
    let mut obstacle: Option<(String, io::Error)> = None;
    let mut waiting = None;
    let mut held: Option<UnansweredRequestPermit> = None;
    let attempts = async {
        loop {
            changes.mark_unchanged();
            let route = match first.take() {
                Some(route) => Some(route),
                None => {
                    wait_for_route_if_parked(
                        router,
                        destination,
                        pick_route(router, destination, Instant::now()),
                    )
                    .await
                }
            };
            match route {
                None => (obstacle, held) = (None, None),
                Some(route) => {
                    // Count the slot as in use while the request waits for a connection, so that
                    // the router does not report it to the operator as idle.
                    let _in_use = prepared
                        .keeps_slot_in_use()
                        .then(|| router.usage.hold_in_use(route.slot));
                    let mut permit = match held
                        .take()
                        .filter(|permit| permit.is_for(&route.upstream))
                    {
                        Some(permit) => permit,
                        None => UnansweredRequestPermit::acquire(client, &route.upstream).await?,
                    };
                    let name = &route.upstream.name;
                    obstacle.take_if(|(pod, _)| pod != name);
                    let (_, cause) = obstacle
                        .get_or_insert_with(|| (name.clone(), io::ErrorKind::TimedOut.into()));
                    let connected = tokio::select! {
                        biased;
                        () = route.until_moved(&router.routes) => continue,
                        connected = route.upstream.connect(version, requester) => connected,
                    };
                    match connected {
                        Ok(connection) => return Ok((connection, route, permit)),
                        Err(error) => *cause = error,
                    }
                    permit.outcome = Some(RequestOutcome::NoResponse);
                    if cause.kind() == io::ErrorKind::ConnectionRefused {
                        agent::probe::request_pod_probe(router, &route.upstream);
                        if router.config.idle_seconds.is_some() {
                            route.upstream.withhold_requests_after_crash(Instant::now());
                        }
                    }
                    if waiting.is_none() {
                        permit.check_pod_share_of_waiting_limit(router)?;
                    }
                    held = Some(permit);
                }
            }
            waiting = waiting.take().or_else(|| {
                GaugeGuard::if_below_limit(&router.metrics.waiting_requests, waiting_max)
            });
            if waiting.is_none() {
                return Err(ErrorReason::Overloaded.with_message(format!(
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
            Some((pod, cause)) => ErrorReason::OwnerUnreachable.with_message(format!(
                "no connection to the owner {pod} in {seconds} s ({cause}); see `kubectl slotmesh \
                 doctor`"
            )),
            None => ErrorReason::NoOwner.with_message(format!(
                "the key has had no owner for {seconds} s; see `kubectl slotmesh status`"
            )),
        })
    })
}
