//! Routes with `missingKey: Assign`: gives [`View`] the map, the settings and the loads of this
//! router.

use std::time::Duration;

use tokio::time::Instant;

use super::{Route, Routes};
use crate::config::Config;
use crate::visitor::cookies::Served;
use crate::visitor::place::{Place, View};
use crate::visitor::{SlotOwner, Visit};

/// How long a request waits for a map that its cookie knows and this router does not. After that it
/// goes by the map at hand: a router that is cut off must still serve.
const MAP_WAIT: Duration = Duration::from_secs(3);

impl Routes {
    /// The route for a key that the router makes, by a random id. If all pods are draining, one of
    /// them is still better than an error.
    pub fn for_new_key(&self, id: u32, config: &Config, now: Instant) -> Option<Route> {
        let load = |pod: usize| {
            let upstream = self.upstreams.get(pod)?;
            upstream.is_usable(now).then(|| upstream.load())
        };
        match self.view(config).place_newcomer(id, load) {
            Some(slot) => self
                .get(slot)
                .inspect(|route| route.upstream.expect_visitor()),
            None => self.any(id, now),
        }
    }

    pub fn for_visitor(
        &self,
        visit: &Visit,
        arrived_at: Instant,
        config: &Config,
        now: Instant,
        unix_seconds: u64,
    ) -> Option<Route> {
        let Some(visitor_cookie) = &visit.visitor_cookie else {
            return match visit.slot() {
                Some(slot) => self.get(slot),
                None => self.for_new_key(visit.id, config, now),
            };
        };
        let view = self.view(config);
        let longest_wait = MAP_WAIT.min(Duration::from_secs(config.wait_seconds) / 2);
        let (slot, former) = match view.place(visitor_cookie, unix_seconds) {
            Place::AwaitMap if now < arrived_at + longest_wait => return None,
            Place::AwaitMap | Place::Same => (visitor_cookie.slot, visitor_cookie.former),
            Place::New(slot) => (slot, visitor_cookie.left(unix_seconds)),
        };
        let mut route = self.get(slot)?;
        if let Some(address) = former.and_then(|former| view.previous_owner(former, unix_seconds))
            && address != route.upstream.address
        {
            route.assignment.set_previous_owner(address);
        }
        Some(route)
    }

    pub fn view(&self, config: &Config) -> View<'_> {
        View {
            table: &self.table,
            idle_seconds: config.idle_seconds,
        }
    }
}

impl Route {
    /// Describes an answer that has come by this route, at the Unix time `now`.
    pub fn served(&self, is_stream: bool, now: u64) -> Served {
        Served {
            slot: self.slot,
            history: self.assignment.history,
            owner: SlotOwner {
                pod: self.upstream.fingerprint,
                token: self.assignment.token,
            },
            is_provisional: self.assignment.is_provisional,
            is_stream,
            now,
        }
    }
}
