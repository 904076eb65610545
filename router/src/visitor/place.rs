//! Decides where a visitor goes. Time, load and randomness are parameters.
//!
//! A visitor's cookie or tag names a slot and a pod. If balancing takes the slot from that pod, the
//! visitor uses another of its slots. So the operator need not know where visitors are.
//!
//! With `keepSlotsInUse`, idle visitors move. Each visitor has a random id, and by rendezvous
//! hashing each id has a *home* among the pods. A new visitor gets an id whose home is the pod that
//! serves it. The home changes only when pods come or go, and then for as few ids as possible.
//!
//! Only a new visitor's place depends on what one router has seen. All others follow from the
//! cookie, the map and the time, so that parallel requests agree, also through several routers.

use std::net::SocketAddr;

use slotmesh_map::slot::{SLOT_COUNT, Slot};
use slotmesh_map::slot_use::is_reserved_for_moves;

use super::TaggedKey;
use super::visitor_cookie::{
    LastActivityAccuracy, PreviousVisitorPlacement, VisitorCookie, VisitorLastActivity,
};
use crate::hash;
use crate::message::tag::SlotSelectingTag;
use crate::table::{RoutedPod, RoutingTable};

/// With `keepSlotsInUse`, a pod's visitors share at most this many slots. The number is small, so
/// that most slots stay idle and can move to a new pod. It is more than one, so that keys which
/// cannot be reassigned spread over several pods when their pod dies.
const VISITOR_SLOTS_PER_POD_MAX: u16 = 32;
/// The most tags, and so slots, that the router uses for the keys that it assigns to one pod. More
/// tags would spread the pod's IDs better when it dies, but would lie further from its position on
/// the ring of tags (see `message::tag`), where another pod's position may come between.
const TAGS_IN_USE_PER_POD_MAX: usize = 8;
/// The stride with which `choose_visitor_slot_on_pod` steps through the slots. It is about the slot
/// count divided by the golden ratio, so that successive slots lie far apart, and odd, so that it
/// reaches every slot.
const SLOT_SEARCH_STRIDE: u64 = 10_127;
/// The inverse of `SLOT_SEARCH_STRIDE` modulo the slot count: this many steps lead from a slot to
/// the next higher one.
const SLOT_SEARCH_STRIDE_INVERSE: u64 = 5_999;
/// If a pod has at most this many slots, `choose_visitor_slot_on_pod` checks each of them, which is
/// quicker than stepping through all slots until one is the pod's. The value is the square root of
/// the slot count.
const DIRECT_SCAN_SLOTS_MAX: u16 = 128;
/// How many pods are sampled for a new visitor. An empty pod thus gets at most this many times its
/// share of new visitors. If each router took the best of all pods, one pod would get all new
/// visitors of a large cluster, because their load shows only later.
const PODS_SAMPLED_PER_NEW_VISITOR: u32 = 8;
/// The most pairs of an ID and a pod that `find_visitor_id_that_hashes_to_pod` compares.
const VISITOR_ID_SEARCH_COMPARISONS_MAX: usize = 4096;
/// The longest that a new map can take to reach every router. A request with an older visitor
/// cookie does not wait for a newer map.
const MAP_LAG_SECONDS_MAX: u64 = 60;
/// How long `Slotmesh-Previous-Owner` names a visitor's former pod after the visitor has left it.
/// Maps name the previous owner of a slot for equally long.
const PREVIOUS_OWNER_RETENTION_SECONDS: u64 = 300;

/// An index into [`RoutingTable::pods`].
type PodIndex = usize;

/// How busy a pod is with this router's requests. New visitors go to less busy pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodRequestLoad {
    /// The number of open streams and requests at the pod, plus its recent requests.
    Requests(u32),
    /// The pod's last response was an error. Errors are quick and open no stream, so its request
    /// count would wrongly make it look idle.
    Failing,
}

/// The inputs for placing visitors, which are the same on all routers with the same map and
/// settings.
pub struct VisitorPlacer<'a> {
    pub table: &'a RoutingTable,
    /// How long a visitor must be inactive before it may move to another pod. `None` without
    /// `keepSlotsInUse`.
    pub idle_seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VisitorPlacement {
    /// The visitor stays in the slot that its visitor cookie names.
    SameSlot,
    NewSlot(Slot),
    /// The request waits, because the visitor cookie was written by a router with a newer map.
    AwaitMap,
}

impl VisitorPlacer<'_> {
    /// Chooses a slot for a new visitor, on the least busy of the pods that are sampled for `id`
    /// and for the IDs that follow it.
    ///
    /// `load` returns how much this router uses a pod, or `None` if it cannot reach the pod.
    pub fn place_new_visitor(
        &self,
        id: u32,
        load: impl Fn(PodIndex) -> Option<PodRequestLoad>,
    ) -> Option<Slot> {
        let drawn = (0..PODS_SAMPLED_PER_NEW_VISITOR).filter_map(|step| {
            let id = id.wrapping_add(step);
            // Sample among all pods before filtering by reachability: `load` costs far more than a
            // hash, and nearly all pods are reachable.
            let pod = self
                .candidate_pod_for_new_visitor(id)
                .filter(|pod| load(*pod).is_some())
                .or_else(|| self.hash_visitor_id_to_eligible_pod(id, |pod| load(pod).is_some()))?;
            let capacity = self.table.pods.get(pod)?.capacity;
            let busyness = match load(pod)? {
                PodRequestLoad::Requests(requests) => f64::from(requests) / f64::from(capacity),
                PodRequestLoad::Failing => f64::INFINITY,
            };
            Some((busyness, pod, id))
        });
        let (_, pod, id) = drawn.min_by(|first, second| first.0.total_cmp(&second.0))?;
        self.choose_visitor_slot_on_pod(id, pod)
    }

    /// Searches upwards from `first` for a visitor ID whose home, by rendezvous hashing, is the pod
    /// with that fingerprint. If the search finds none, the visitor keeps `first`, and changes its
    /// pod once when it is idle.
    pub fn find_visitor_id_that_hashes_to_pod(&self, first: u32, fingerprint: u32) -> u32 {
        self.pod_if_accepting_new_visitors(fingerprint)
            .and_then(|pod| {
                let tries = (VISITOR_ID_SEARCH_COMPARISONS_MAX / self.table.pods.len())
                    .max(PODS_SAMPLED_PER_NEW_VISITOR as usize);
                (0..)
                    .take(tries)
                    .map(|step| first.wrapping_add(step))
                    .find(|id| self.hash_visitor_id_to_pod(*id) == Some(pod))
            })
            .unwrap_or(first)
    }

    /// A tag that identifies the pod with this fingerprint and hashes to one of its slots, if
    /// possible to `slot`. A pod with very few slots may have no such tag. The result is then the
    /// default tag of `slot`, so that the key follows that slot.
    pub fn tag_for_pod_and_slot(&self, fingerprint: u32, slot: Slot) -> SlotSelectingTag {
        let tags = self
            .pod_with_fingerprint(fingerprint)
            .map_or_else(Vec::new, |pod| {
                let is_open = self.visitor_slot_filter(pod);
                SlotSelectingTag::tags_that_can_identify_pod(fingerprint)
                    .filter(|tag| is_open(tag.slot()))
                    .take(TAGS_IN_USE_PER_POD_MAX)
                    .filter(|tag| self.pod_identified_by_tag(*tag, None) == Some(pod))
                    .collect()
            });
        let drawn = usize::from(slot.number()).checked_rem(tags.len());
        let same = tags.iter().find(|tag| tag.slot() == slot);
        same.or_else(|| tags.get(drawn?))
            .copied()
            .unwrap_or_else(|| SlotSelectingTag::default_for_slot(slot))
    }

    /// A slot of the pod that the key's tag names, while that pod keeps its visitors. `None` means
    /// that the key follows the slot of its tag.
    pub fn slot_for_tagged_key(&self, key: TaggedKey) -> Option<Slot> {
        let slot = key.tag.slot();
        let owner = self
            .table
            .get(slot)
            .map(|(assignment, _)| assignment.pod_index);
        self.slot_keeping_visitor_on_pod(
            self.pod_identified_by_tag(key.tag, owner)?,
            slot,
            key.fingerprint,
        )
    }

    /// Where a visitor with a visitor cookie goes at the Unix time `now`. The first rule that
    /// matches decides:
    ///
    /// 1. Its former pod was suspected, and has the slot again or may still get it back: the
    ///    visitor follows the slot.
    /// 2. Its slot was not kept for it, and its pod keeps visitors: it stays with that pod.
    /// 3. The visitor cookie knows a later owner of the slot than the map does: the request waits.
    /// 4. Without `keepSlotsInUse`, if the cookie names no pod, or if the client has not shown that
    ///    it stores renewed cookies: it follows the slot. Such a client might never learn of
    ///    another place, and its visitor cookie says nothing about its last request.
    /// 5. The slot has a provisional owner: the visitor follows the slot.
    /// 6. The visitor is idle: it goes to its home.
    /// 7. Its pod still has the slot: it stays.
    /// 8. Its pod has lost the slot, but takes visitors and may still have the session, as after a
    ///    moment in which it was not Ready: it gets another slot of that pod.
    /// 9. Otherwise the session is lost: it goes to its home.
    pub fn place_returning_visitor(
        &self,
        visitor_cookie: &VisitorCookie,
        now: u64,
    ) -> VisitorPlacement {
        // Rule 1: a pod that was not dead after all still has the visitor's older session.
        if let Some(suspected) = visitor_cookie.suspected_pod
            && let Some((assignment, owner)) = self.table.get(visitor_cookie.slot)
            && (assignment.replaces_suspected_pod || owner.uid_fingerprint == suspected)
        {
            return VisitorPlacement::SameSlot;
        }
        // Rule 2: unless `keepSlotsInUse` has kept its slot in place, the visitor stays with its
        // pod.
        if !(visitor_cookie.was_written_with_keep_slots_in_use && self.idle_seconds.is_some())
            && let Some(owner) = visitor_cookie.session_owner
            && let Some(pod) = self.pod_with_fingerprint(owner.pod_fingerprint)
            && let Some(slot) =
                self.slot_keeping_visitor_on_pod(pod, visitor_cookie.slot, visitor_cookie.id)
        {
            return if slot == visitor_cookie.slot {
                VisitorPlacement::SameSlot
            } else {
                VisitorPlacement::NewSlot(slot)
            };
        }
        let Some((assignment, owner)) = self.table.get(visitor_cookie.slot) else {
            return VisitorPlacement::SameSlot;
        };
        let Some(session_owner) =
            visitor_cookie.slot_owner_if_same_cluster_and_era(assignment.cluster_era_hash)
        else {
            return VisitorPlacement::SameSlot;
        };
        // Rule 3: the cookie was written with a newer map, so wait for that map if the cookie is
        // recent.
        let has_same_owner = owner.uid_fingerprint == session_owner.pod_fingerprint;
        if !has_same_owner && session_owner.token > assignment.token {
            let is_recent = visitor_cookie
                .activity
                .seconds_apart_from(VisitorLastActivity::SeenAt(now))
                <= MAP_LAG_SECONDS_MAX;
            return if is_recent {
                VisitorPlacement::AwaitMap
            } else {
                VisitorPlacement::SameSlot
            };
        }
        // Rules 4 and 5: the visitor follows its slot if it cannot be moved safely, or if the
        // slot's new owner is provisional.
        let Some(idle_seconds) = self.idle_seconds else {
            return VisitorPlacement::SameSlot;
        };
        if visitor_cookie.renewal == LastActivityAccuracy::NotYetObserved
            || assignment.is_provisional && !has_same_owner
        {
            return VisitorPlacement::SameSlot;
        }
        // Rules 6 to 9: an active visitor stays with its pod if possible, and any other goes to the
        // pod that its ID hashes to.
        let pod = if is_idle(visitor_cookie, idle_seconds, now) {
            self.hash_visitor_id_to_pod(visitor_cookie.id)
        } else if has_same_owner {
            Some(assignment.pod_index)
        } else {
            self.pod_if_accepting_new_visitors(session_owner.pod_fingerprint)
                .or_else(|| self.hash_visitor_id_to_pod(visitor_cookie.id))
        };
        let other_pod = pod.filter(|pod| *pod != assignment.pod_index || !has_same_owner);
        other_pod
            .and_then(|pod| self.choose_visitor_slot_on_pod(visitor_cookie.id, pod))
            .map_or(VisitorPlacement::SameSlot, VisitorPlacement::NewSlot)
    }

    /// The address of the pod that may still have the state of a visitor who has left `former`.
    pub fn previous_owner(&self, former: PreviousVisitorPlacement, now: u64) -> Option<SocketAddr> {
        let (assignment, pod) = self.table.get(former.slot)?;
        if now.abs_diff(former.left_at) > PREVIOUS_OWNER_RETENTION_SECONDS {
            None
        } else if pod.uid_fingerprint == former.pod_fingerprint {
            (!pod.unhealthy).then_some(pod.address)
        } else {
            assignment.previous_owner()
        }
    }

    /// The slot in which a visitor stays with its pod: `slot` if the pod still owns it, or else
    /// another of the pod's slots. `None` if the visitor must leave the pod.
    ///
    /// A pod that looks unhealthy keeps its visitors for as long as it keeps its slots. Visitors of
    /// a draining pod get another of its slots only with `keepSlotsInUse`.
    fn slot_keeping_visitor_on_pod(&self, pod: PodIndex, slot: Slot, id: u32) -> Option<Slot> {
        let RoutedPod {
            slots, draining, ..
        } = self.table.pods.get(pod)?;
        if self.is_recorded_owner(pod, slot) {
            Some(slot)
        } else if slots.is_empty() || *draining && self.idle_seconds.is_none() {
            None
        } else {
            self.choose_visitor_slot_on_pod(id, pod)
        }
    }

    /// The pod that the tag identifies: the one whose position on the ring of all tags most closely
    /// precedes the tag. A pod that was added later may lie between them by chance, so the
    /// distances of all pods except the `owner` of the tag's slot are multiplied by the number of
    /// pods.
    fn pod_identified_by_tag(
        &self,
        tag: SlotSelectingTag,
        owner: Option<PodIndex>,
    ) -> Option<PodIndex> {
        let pods = &self.table.pods;
        pods.iter()
            .enumerate()
            .filter_map(|(index, pod)| {
                let distance = tag.ring_distance_from_pod(pod.uid_fingerprint)? as usize;
                let factor = if Some(index) == owner { 1 } else { pods.len() };
                Some((distance * factor, pod.uid_fingerprint, index))
            })
            .min()
            .map(|(.., index)| index)
    }

    fn pod_with_fingerprint(&self, fingerprint: u32) -> Option<PodIndex> {
        self.table
            .pod_lookup()
            .by_fingerprint
            .get(&fingerprint)
            .copied()
    }

    fn pod_if_accepting_new_visitors(&self, fingerprint: u32) -> Option<PodIndex> {
        let pod = self.pod_with_fingerprint(fingerprint)?;
        self.table
            .pods
            .get(pod)?
            .accepts_new_visitors()
            .then_some(pod)
    }

    /// Picks a pod for a new visitor with this ID, in proportion to the pods' capacities.
    /// Rendezvous hashing takes a hash for each pod, so it is used only with `keepSlotsInUse`,
    /// under which idle visitors return to the pod that their ID hashes to.
    fn candidate_pod_for_new_visitor(&self, id: u32) -> Option<PodIndex> {
        match self.idle_seconds {
            Some(_) => self.hash_visitor_id_to_pod(id),
            None => self
                .table
                .pod_lookup()
                .pick_pod_weighted_by_capacity(hash::splitmix64(id.into())),
        }
    }

    fn hash_visitor_id_to_pod(&self, id: u32) -> Option<PodIndex> {
        self.hash_visitor_id_to_eligible_pod(id, |_| true)
    }

    /// The eligible pod that the visitor ID `id` hashes to (its home), by weighted rendezvous
    /// hashing. Maps that differ in one pod disagree only about the visitors of that pod.
    fn hash_visitor_id_to_eligible_pod(
        &self,
        id: u32,
        is_eligible: impl Fn(PodIndex) -> bool,
    ) -> Option<PodIndex> {
        let draw =
            |fingerprint: u32| hash::splitmix64(u64::from(id) << 32 | u64::from(fingerprint)) >> 32;
        // A pod's score is `capacity / -ln(hash)`, with the hash scaled to between 0 and 1. Among
        // pods of equal capacity the highest hash wins, so one logarithm for each capacity
        // suffices.
        let best_of = |(capacity, pods): (&u16, &Vec<(u32, PodIndex)>)| {
            let (draw, pod) = pods
                .iter()
                .filter(|(_, pod)| is_eligible(*pod))
                .map(|(fingerprint, pod)| (draw(*fingerprint), *pod))
                .max_by_key(|(draw, _)| *draw)?;
            let fraction = (draw as f64 + 0.5) / 2_f64.powi(32);
            Some((f64::from(*capacity) / -fraction.ln(), pod))
        };
        self.table
            .pod_lookup()
            .visitor_pods_by_capacity
            .iter()
            .filter_map(best_of)
            .max_by(|first, second| first.0.total_cmp(&second.0))
            .map(|(_, pod)| pod)
    }

    /// Chooses a visitor's slot at `pod`. It steps through all slots by `SLOT_SEARCH_STRIDE`, and
    /// takes the first that is the pod's, so that the result rarely changes when the pod gets or
    /// loses others. Visitors that start the search at the same slot share the result. The slot is
    /// provisional only if the pod has no other.
    fn choose_visitor_slot_on_pod(&self, id: u32, pod: PodIndex) -> Option<Slot> {
        let owned = &self.table.pods.get(pod)?.slots;
        let starts = match self.idle_seconds {
            Some(_) => (owned.len() / 8).clamp(1, VISITOR_SLOTS_PER_POD_MAX),
            None => SLOT_COUNT,
        };
        let count = u64::from(SLOT_COUNT);
        let start = hash::splitmix64(u64::from(id % u32::from(starts))) % count;
        let is_open = self.visitor_slot_filter(pod);
        // If the pod has few slots, stepping through all slots takes long to find one. It is
        // quicker to compute the step at which the search would reach each of the pod's slots.
        let step_to = |slot: &Slot| {
            (u64::from(slot.number()) + count - start) * SLOT_SEARCH_STRIDE_INVERSE % count
        };
        let open_slot = if owned.len() <= DIRECT_SCAN_SLOTS_MAX {
            owned
                .iter()
                .filter(|slot| is_open(*slot))
                .min_by_key(step_to)
        } else {
            (0..count)
                .filter_map(|step| Slot::new(((start + step * SLOT_SEARCH_STRIDE) % count) as u16))
                .find(|slot| is_open(*slot))
        };
        open_slot.or_else(|| owned.iter().min_by_key(step_to))
    }

    /// Returns a predicate for the slots of this pod in which visitors may be placed.
    fn visitor_slot_filter(&self, pod: PodIndex) -> impl Fn(Slot) -> bool {
        let has_only_reserved_slots = self
            .table
            .pods
            .get(pod)
            .map(|pod| &pod.slots)
            .is_some_and(|owned| owned.iter().all(is_reserved_for_moves));
        move |slot| {
            (has_only_reserved_slots || !is_reserved_for_moves(slot))
                && self.is_recorded_owner(pod, slot)
        }
    }

    fn is_recorded_owner(&self, pod: PodIndex, slot: Slot) -> bool {
        self.table.get(slot).is_some_and(|(assignment, _)| {
            assignment.pod_index == pod && !assignment.is_provisional
        })
    }
}

/// Whether the visitor counts as idle. An open stream renews no cookie, so a visitor that has
/// opened one may still be active.
fn is_idle(visitor_cookie: &VisitorCookie, idle_seconds: u64, now: u64) -> bool {
    match (visitor_cookie.activity, visitor_cookie.renewal) {
        (_, LastActivityAccuracy::NotYetObserved) => false,
        (VisitorLastActivity::LoggedOut, _) => !visitor_cookie.has_opened_stream,
        (VisitorLastActivity::SeenAt(time), LastActivityAccuracy::Within { seconds }) => {
            let is_silent = now.saturating_sub(time) >= idle_seconds + u64::from(seconds);
            is_silent && !visitor_cookie.has_opened_stream
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
