//! Finds routes with `missingKey: Assign`, by giving [`VisitorPlacer`] this router's table,
//! settings and pod loads.

use std::time::Duration;

use slotmesh_map::slot::Slot;
use tokio::time::Instant;

use super::{Routes, SlotRoute};
use crate::config::Config;
use crate::visitor::cookies::VisitorResponseContext;
use crate::visitor::place::{VisitorPlacement, VisitorPlacer};
use crate::visitor::{RememberedSlotOwner, TaggedKey, VisitorRequestContext};

/// How long a request waits if its cookie was written with a newer map than this router has. After
/// that, the router uses its own map, because it must still serve when it is cut off.
const NEWER_MAP_WAIT: Duration = Duration::from_secs(3);

impl Routes {
    /// The route for a request whose response may get a tagged ID. `id` is a random number. The
    /// route has the tag's slot, so that the pod sees the same slot in later requests.
    pub fn route_for_key_to_be_assigned(
        &self,
        id: u32,
        config: &Config,
        now: Instant,
    ) -> Option<SlotRoute> {
        let SlotRoute { slot, upstream, .. } = self.route_for_new_visitor(id, config, now)?;
        self.route_pinned_to_current_owner(
            self.visitor_placer(config)
                .tag_for_pod_and_slot(upstream.uid_fingerprint, slot)
                .slot(),
        )
    }

    pub fn route_for_tagged_key(&self, key: TaggedKey, config: &Config) -> Option<SlotRoute> {
        match self.visitor_placer(config).slot_for_tagged_key(key) {
            Some(slot) => self.route_pinned_to_current_owner(slot),
            None => self.route_for_slot(key.tag.slot()),
        }
    }

    /// The visitor is placed as of the request's arrival, so that it does not become idle while the
    /// request waits in the router.
    pub fn route_for_visitor(
        &self,
        visit: &VisitorRequestContext,
        arrived_at: Instant,
        arrived_at_unix_seconds: u64,
        config: &Config,
        now: Instant,
    ) -> Option<SlotRoute> {
        let Some(visitor_cookie) = &visit.visitor_cookie else {
            let route = match visit.key {
                Some(key) => self.route_for_tagged_key(key, config),
                None => self.route_for_new_visitor(visit.visitor_id, config, now),
            };
            // Bind the route to the slot's current owner, because the response's visitor cookie
            // will name that pod.
            return self.route_pinned_to_current_owner(route?.slot);
        };
        let placer = self.visitor_placer(config);
        let longest_wait = NEWER_MAP_WAIT.min(Duration::from_secs(config.wait_seconds) / 2);
        let slot = match placer.place_returning_visitor(visitor_cookie, arrived_at_unix_seconds) {
            VisitorPlacement::AwaitMap if now < arrived_at + longest_wait => return None,
            VisitorPlacement::AwaitMap | VisitorPlacement::SameSlot => visitor_cookie.slot,
            VisitorPlacement::NewSlot(slot) => slot,
        };
        let mut route = self.route_pinned_to_current_owner(slot)?;
        let former = if slot == visitor_cookie.slot {
            visitor_cookie.former_place
        } else {
            visitor_cookie.previous_placement_after_move(
                route.upstream.uid_fingerprint,
                arrived_at_unix_seconds,
            )
        };
        if let Some(address) =
            former.and_then(|former| placer.previous_owner(former, arrived_at_unix_seconds))
            && address != route.upstream.address
        {
            route.assignment.set_previous_owner(address);
        }
        Some(route)
    }

    pub fn visitor_placer(&self, config: &Config) -> VisitorPlacer<'_> {
        VisitorPlacer {
            table: &self.table,
            idle_seconds: config.idle_seconds,
        }
    }

    /// The route for a new visitor. If all pods are draining, it picks one of them, which is better
    /// than an error.
    fn route_for_new_visitor(&self, id: u32, config: &Config, now: Instant) -> Option<SlotRoute> {
        let load = |pod: usize| {
            let upstream = self.upstreams.get(pod)?;
            upstream.is_usable(now).then(|| upstream.request_load())
        };
        match self.visitor_placer(config).place_new_visitor(id, load) {
            Some(slot) => self
                .route_for_slot(slot)
                .inspect(|route| route.upstream.add_new_visitor_to_load()),
            None => self.random_route(id, now),
        }
    }

    /// The route of `slot` for a visitor, who stays with the slot's current owner even if the slot
    /// moves. If that owner is provisional, the visitor follows the slot instead.
    fn route_pinned_to_current_owner(&self, slot: Slot) -> Option<SlotRoute> {
        let mut route = self.route_for_slot(slot)?;
        route.stays_with_pod_if_slot_moves = !route.assignment.is_provisional;
        Some(route)
    }
}

impl SlotRoute {
    /// Collects the facts from which the visitor's cookies are written, for a response that has
    /// arrived on this route at the Unix time `now`.
    pub fn visitor_response_context(&self, is_stream: bool, now: u64) -> VisitorResponseContext {
        VisitorResponseContext {
            slot: self.slot,
            cluster_era_hash: self.assignment.cluster_era_hash,
            owner: RememberedSlotOwner {
                pod_fingerprint: self.upstream.uid_fingerprint,
                token: self.assignment.token,
            },
            is_provisional: self.assignment.is_provisional,
            replaces_suspected_pod: self.assignment.replaces_suspected_pod,
            is_stream,
            unix_seconds: now,
        }
    }
}
