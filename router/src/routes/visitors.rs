//! Routes with `missingKey: Assign`: gives [`View`] the clocks, counts and random numbers of this
//! router.

use std::time::Duration;

use tokio::time::Instant;

use super::{Route, Routes};
use crate::config::Config;
use crate::random;
use crate::visitor::place::{Local, Place, View};
use crate::visitor::presence::{Presence, Seat};
use crate::visitor::{Visit, unix_seconds};

/// How long a request waits for a map that its cookie knows and this router does not. After that it
/// goes by the map at hand: a router that is cut off must still serve.
const MAP_WAIT: Duration = Duration::from_secs(3);

impl Routes {
    /// The route for a key that the router makes. If all pods are draining, one of them is still
    /// better than an error.
    pub fn for_new_key(&self, config: &Config, now: Instant) -> Option<Route> {
        let draws = [random::number(), random::number()];
        let load = |pod| self.load(pod, now);
        match self.view(config, &load).place_newcomer(draws) {
            Some(slot) => self.get(slot),
            None => self.any(now),
        }
    }

    pub fn for_visitor(
        &self,
        visit: &Visit,
        arrived_at: Instant,
        presence: Option<&Presence>,
        config: &Config,
        now: Instant,
    ) -> Option<Route> {
        let Some(record) = &visit.record else {
            return match visit.slot() {
                Some(slot) => self.get(slot),
                None => self.for_new_key(config, now),
            };
        };
        let load = |pod| self.load(pod, now);
        let view = self.view(config, &load);
        let patience = MAP_WAIT.min(Duration::from_secs(config.wait_seconds) / 2);
        let seat = Seat::of(record.id, record.slot);
        let local = Local {
            is_present: presence
                .zip(config.idle_seconds)
                .is_some_and(|(presence, seconds)| presence.is_present(seat, seconds, view.now)),
            visitors: &|pod| Some(self.upstreams.get(pod)?.visitors(view.now)),
        };
        let (slot, former) = match view.place(record, &local) {
            Place::AwaitMap if now < arrived_at + patience => return None,
            Place::AwaitMap | Place::Same => (record.slot, record.former),
            Place::New(slot) => (slot, record.left(view.now)),
        };
        let mut route = self.get(slot)?;
        if let Some(address) = former.and_then(|former| view.previous_owner(former))
            && address != route.upstream.address
        {
            route.assignment.set_previous_owner(address);
        }
        Some(route)
    }

    fn view<'a>(&'a self, config: &Config, load: &'a dyn Fn(usize) -> Option<u32>) -> View<'a> {
        View {
            table: &self.table,
            load,
            idle_seconds: config.idle_seconds,
            now: unix_seconds(),
        }
    }

    fn load(&self, pod: usize, now: Instant) -> Option<u32> {
        let upstream = self.upstreams.get(pod)?;
        upstream.is_usable(now).then(|| upstream.load())
    }
}
