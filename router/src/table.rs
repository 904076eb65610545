//! The routing table, which merges the maps of all cells to find each slot's owner. Comparing two
//! tables shows which owners have failed.

mod directory;
pub mod maps;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use slotmesh_map::map::MoveReason::{MembersFailed, OwnersFailed};
use slotmesh_map::slot::{SLOT_COUNT, Slot, SlotSet};
use slotmesh_watch::claims::{SlotClaimPrecedence, SlotTokens, slots_won_by_each_claim};
use slotmesh_watch::reason::ReportedMoveReason;

use self::directory::PodLookup;
use self::maps::{WatchedMap, WatchedMaps};
use crate::hash;

#[derive(Clone, Debug, Default)]
pub struct RoutingTable {
    slots: Vec<Option<SlotAssignment>>,
    pub pods: Vec<RoutedPod>,
    /// The healthy agents of each cell.
    pub agents_by_cell: Vec<Vec<IpAddr>>,
    /// The address of the healthy agent on each node, by node name.
    agents_by_node: BTreeMap<String, IpAddr>,
    /// The [`SlotAssignment::cluster_era_hash`] of each map, by which the router recognizes the
    /// visitor cookies of its own cluster.
    pub cluster_era_hashes: BTreeSet<u32>,
    /// An index of `pods` that is built when it is first needed. Any method that changes a pod must
    /// clear it.
    pod_lookup: OnceLock<PodLookup>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedPod {
    pub name: String,
    /// Identifies the pod: names and addresses are reused.
    pub uid: String,
    /// The hash of the UID, by which cookies and tags identify the pod.
    pub uid_fingerprint: u32,
    pub address: SocketAddr,
    pub node: String,
    pub unhealthy: bool,
    /// Set if the pod's address may belong to another pod by now, so that it must not be dialed.
    pub address_may_be_reused: bool,
    /// Set if the pod is terminating or drained, and keeps only the slots that are in use.
    pub draining: bool,
    pub capacity: u16,
    pub slots: SlotSet,
    /// Index into [`RoutingTable::agents_by_cell`].
    pub cell_index: usize,
    /// The era and epoch of the map that lists the pod.
    pub map_version: (u32, u64),
}

impl RoutedPod {
    /// Whether the pod's visitors stay with it when their slot moves to another pod.
    pub fn keeps_visitors_when_slots_move(&self) -> bool {
        !self.draining && !self.slots.is_empty()
    }

    pub fn accepts_new_visitors(&self) -> bool {
        self.keeps_visitors_when_slots_move() && !self.unhealthy && self.capacity > 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotAssignment {
    /// Index into [`RoutingTable::pods`].
    pub pod_index: usize,
    pub token: u64,
    /// A hash of the cluster and its era. Two tokens can be compared only if this value is the same
    /// for both.
    pub cluster_era_hash: u32,
    /// Set if agents have chosen this owner in place of a dead one, and may still revoke that
    /// choice.
    pub is_provisional: bool,
    /// Set if this owner is provisional, and the pod that it replaces may still be running. That is
    /// so if its node has fallen silent, and not if its port is closed.
    pub replaces_suspected_pod: bool,
    /// Set if the router has chosen this pod as a fallback for the owner. `token` is then still the
    /// owner's.
    pub is_fallback: bool,
    predecessor: PreviousOwnerState,
}

/// The state of a slot's previous owner, according to the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PreviousOwnerState {
    Unknown,
    Alive(SocketAddr),
    /// The previous owner gave up the slot in a planned move, and is dead or gone by now.
    GoneWithoutConfirmedFailure,
    Failed,
}

impl SlotAssignment {
    pub fn previous_owner(&self) -> Option<SocketAddr> {
        match self.predecessor {
            PreviousOwnerState::Alive(address) => Some(address),
            _ => None,
        }
    }

    /// Overrides the previous owner for a visitor who has come from another slot, and so from
    /// another pod than this slot's previous owner.
    pub fn set_previous_owner(&mut self, address: SocketAddr) {
        self.predecessor = PreviousOwnerState::Alive(address);
    }
}

impl RoutingTable {
    pub fn from_maps(maps: &WatchedMaps) -> Self {
        let mut table = Self {
            slots: vec![None; SLOT_COUNT.into()],
            agents_by_node: maps
                .healthy_members()
                .map(|member| (member.node.clone(), member.address.ip()))
                .collect(),
            cluster_era_hashes: maps.iter().map(WatchedMap::cluster_era_hash).collect(),
            ..Self::default()
        };
        let mut maps: Vec<&WatchedMap> = maps.iter().collect();
        // If two maps list a pod, the newer one describes it.
        maps.sort_by_key(|map| map.version());
        let mut indexes = BTreeMap::new();
        let mut claims = Vec::new();
        for (cell, map) in maps.iter().enumerate() {
            let tokens = SlotTokens::new(&map.tokens, map.epoch);
            let agents = map.members.iter().filter(|member| !member.failed);
            table
                .agents_by_cell
                .push(agents.map(|agent| agent.address.ip()).collect());
            for owner in &map.owners {
                let pod = RoutedPod {
                    name: owner.name.clone(),
                    uid: owner.uid.clone(),
                    uid_fingerprint: hash::fingerprint(owner.uid.as_bytes()),
                    address: owner.address,
                    node: owner.node.clone(),
                    unhealthy: owner.unhealthy,
                    address_may_be_reused: !owner.vanished_slots.is_empty(),
                    draining: owner.draining,
                    capacity: owner.capacity,
                    slots: SlotSet::empty(),
                    cell_index: cell,
                    map_version: map.version(),
                };
                let index = *indexes.entry(&owner.uid).or_insert(table.pods.len());
                match table.pods.get_mut(index) {
                    Some(known) => *known = pod,
                    None => table.pods.push(pod),
                }
                for (token, slots) in
                    tokens.group_by_token(&owner.slots.union(&owner.vanished_slots))
                {
                    let (era, epoch) = map.version();
                    claims.push((
                        SlotClaimPrecedence { era, token, epoch },
                        slots,
                        index,
                        cell,
                    ));
                }
            }
        }
        let shares = slots_won_by_each_claim(claims.iter().map(|(rank, slots, ..)| (*rank, slots)));
        let mut won_by_cell = vec![Vec::new(); maps.len()];
        let mut won_by_pod = vec![Vec::new(); table.pods.len()];
        for ((precedence, _, pod, cell), slots) in claims.into_iter().zip(&shares) {
            let map = maps.get(cell);
            let history = map.map_or(0, |map| map.cluster_era_hash());
            // A fencing token that is higher than the map's epoch marks a provisional owner.
            let is_provisional =
                map.is_some_and(|map| map.provisional && precedence.token > map.epoch);
            for range in slots.ranges() {
                slot_range_mut(&mut table.slots, range).fill(Some(SlotAssignment {
                    pod_index: pod,
                    token: precedence.token,
                    cluster_era_hash: history,
                    is_provisional,
                    replaces_suspected_pod: is_provisional,
                    is_fallback: false,
                    predecessor: PreviousOwnerState::Unknown,
                }));
            }
            if let Some((by_cell, by_pod)) = won_by_cell.get_mut(cell).zip(won_by_pod.get_mut(pod))
            {
                by_cell.push(slots);
                by_pod.push(slots);
            }
        }
        for (pod, won) in table.pods.iter_mut().zip(won_by_pod) {
            pod.slots = won.into_iter().collect();
        }
        for (map, won) in maps.into_iter().zip(won_by_cell) {
            table.set_previous_owner_states(map, &won.into_iter().collect());
        }
        table
    }

    /// Leaves slots that are in transit between cells with their last known owner, while that pod
    /// is healthy. Agents do so too, but an agent that the router has just switched to may never
    /// have known that owner.
    pub fn keep_owners_of_slots_in_transit(&mut self, before: &Self, in_transit: &SlotSet) {
        self.pod_lookup.take();
        for slot in in_transit.iter() {
            let Some((assignment, former)) = before.get(slot) else {
                continue;
            };
            let listed = self
                .pods
                .iter_mut()
                .enumerate()
                .find(|(_, pod)| pod.uid == former.uid && !pod.unhealthy);
            let place = self.slots.get_mut(usize::from(slot.number()));
            if let (Some((index, pod)), Some(place @ None)) = (listed, place) {
                pod.slots.insert(slot);
                *place = Some(SlotAssignment {
                    pod_index: index,
                    ..*assignment
                });
            }
        }
    }

    /// Gives some of `owner`'s slots to the fallback pod at `address`. That pod gets its own entry,
    /// with the address as its UID, even if the map lists it too.
    pub fn assign_to_fallback_pod(
        &mut self,
        owner: &RoutedPod,
        address: SocketAddr,
        slots: &[Slot],
    ) {
        self.pod_lookup.take();
        let uid = address.to_string();
        let index = self
            .pods
            .iter()
            .position(|pod| pod.uid == uid)
            .unwrap_or_else(|| {
                self.pods.push(RoutedPod {
                    name: address.ip().to_string(),
                    uid_fingerprint: address_fingerprint(address),
                    uid,
                    address,
                    node: String::new(),
                    unhealthy: false,
                    address_may_be_reused: false,
                    draining: false,
                    // Capacity 0 keeps the router from assigning visitors to a fallback pod.
                    capacity: 0,
                    slots: SlotSet::empty(),
                    ..*owner
                });
                self.pods.len() - 1
            });
        let moved: SlotSet = slots
            .iter()
            .map(|slot| (slot.number(), slot.number()))
            .collect();
        for (place, pod) in self.pods.iter_mut().enumerate() {
            if place == index {
                pod.slots = pod.slots.union(&moved);
            } else if pod.uid == owner.uid {
                pod.slots.remove(&moved);
            }
        }
        for range in moved.ranges() {
            for assignment in slot_range_mut(&mut self.slots, range).iter_mut().flatten() {
                *assignment = SlotAssignment {
                    pod_index: index,
                    is_provisional: true,
                    // A fallback can last for hours, so the sessions that begin on this pod must
                    // stay there after it ends.
                    replaces_suspected_pod: false,
                    is_fallback: true,
                    predecessor: PreviousOwnerState::Unknown,
                    ..*assignment
                };
            }
        }
    }

    pub fn count_fallback_slots(&self) -> usize {
        self.slots
            .iter()
            .flatten()
            .filter(|assignment| assignment.is_fallback)
            .count()
    }

    /// Records the previous owners that `map` reports for the slots in `won`, which are the slots
    /// for which `map` takes precedence over the other cells' maps.
    fn set_previous_owner_states(&mut self, map: &WatchedMap, won: &SlotSet) {
        for moved in &map.moves {
            let predecessor = match (&moved.previous_owner, &moved.reason) {
                (Some(owner), _) => PreviousOwnerState::Alive(owner.address),
                (None, ReportedMoveReason::Known(MembersFailed | OwnersFailed)) => {
                    PreviousOwnerState::Failed
                }
                (None, _) => PreviousOwnerState::GoneWithoutConfirmedFailure,
            };
            let is_port_closed = moved.reason == ReportedMoveReason::Known(OwnersFailed);
            for range in moved.slots.intersection(won).ranges() {
                for assignment in slot_range_mut(&mut self.slots, range).iter_mut().flatten() {
                    assignment.predecessor = predecessor;
                    // A fencing token above the map's epoch does not reveal every provisional
                    // owner, because such an owner can be carried over into a map with a higher
                    // epoch.
                    assignment.is_provisional |=
                        map.provisional && predecessor == PreviousOwnerState::Failed;
                    assignment.replaces_suspected_pod =
                        assignment.is_provisional && !is_port_closed;
                    // Do not treat the previous owner as failed, which would abort its requests.
                    // The agents have only found its port closed, so it may be terminating and
                    // finishing them. If it has crashed, they end by themselves.
                    if assignment.is_provisional && is_port_closed {
                        assignment.predecessor = PreviousOwnerState::GoneWithoutConfirmedFailure;
                    }
                }
            }
        }
    }

    pub fn get(&self, slot: Slot) -> Option<(&SlotAssignment, &RoutedPod)> {
        let assignment = self.slots.get(usize::from(slot.number()))?.as_ref()?;
        Some((assignment, self.pods.get(assignment.pod_index)?))
    }

    pub fn pod_lookup(&self) -> &PodLookup {
        self.pod_lookup
            .get_or_init(|| PodLookup::from_pods(&self.pods))
    }

    /// The healthy agent on the node of the pod with that UID.
    pub fn healthy_agent_on_pod_node(&self, uid: &str) -> Option<IpAddr> {
        let pod = self.pods.iter().find(|pod| pod.uid == uid)?;
        self.agents_by_node.get(&pod.node).copied()
    }

    /// The UIDs of the pods that have lost their slots since `before` because they failed.
    ///
    /// Being unhealthy is not enough: when many pods miss their probes at once they keep their
    /// slots, and may well answer. And a terminating pod closes its port while it finishes its
    /// requests.
    pub fn pods_failed_since<'a>(&self, before: &'a Self) -> BTreeSet<&'a str> {
        let unhealthy: BTreeSet<&str> = self
            .pods
            .iter()
            .chain(&before.pods)
            .filter(|pod| pod.unhealthy)
            .map(|pod| &*pod.uid)
            .collect();
        let (mut failed, mut serving) = (BTreeSet::new(), BTreeSet::new());
        for slot in (0..SLOT_COUNT).filter_map(Slot::new) {
            let now = self.get(slot);
            serving.extend(
                now.filter(|(_, pod)| !pod.unhealthy)
                    .map(|(assignment, _)| assignment.pod_index),
            );
            let Some((_, former)) = before.get(slot) else {
                continue;
            };
            if now.is_some_and(|(_, pod)| pod.uid == former.uid) {
                continue;
            }
            let has_failed = match now.map(|(assignment, _)| assignment.predecessor) {
                Some(PreviousOwnerState::Failed) => true,
                Some(PreviousOwnerState::GoneWithoutConfirmedFailure) => false,
                Some(PreviousOwnerState::Alive(address)) if address == former.address => false,
                _ => unhealthy.contains(&*former.uid),
            };
            if has_failed {
                failed.insert(&*former.uid);
            }
        }
        failed.extend(self.previous_owners_failed_since(before));
        // A pod that is healthy and has slots has not failed. The router may have missed a map, so
        // the reported failure may be that of another pod, which owned the slot in between.
        for pod in serving.into_iter().filter_map(|index| self.pods.get(index)) {
            failed.remove(&*pod.uid);
        }
        failed
    }

    /// The UIDs of previous owners that have died while they finished their requests: the map has
    /// stopped naming them although the slot has not moved again. A pod that has exited on a
    /// healthy node is excluded, because its last responses may still be on their way to slow
    /// clients.
    fn previous_owners_failed_since<'a>(&self, before: &'a Self) -> impl Iterator<Item = &'a str> {
        let withdrawn: BTreeSet<SocketAddr> = before
            .slots
            .iter()
            .zip(&self.slots)
            .filter_map(|(then, now)| {
                let (then, now) = then.zip(*now)?;
                then.previous_owner().filter(|_| {
                    then.token == now.token
                        && now.predecessor == PreviousOwnerState::GoneWithoutConfirmedFailure
                })
            })
            .collect();
        let pods = before
            .pods
            .iter()
            .filter(move |pod| withdrawn.contains(&pod.address));
        let is_listed = |pod: &RoutedPod| self.pods.iter().any(|listed| listed.uid == pod.uid);
        pods.filter(move |pod| is_listed(pod) || !self.agents_by_node.contains_key(&pod.node))
            .map(|pod| &*pod.uid)
    }
}

/// The fingerprint of a pod whose UID the router does not know, as in a fallback.
fn address_fingerprint(address: SocketAddr) -> u32 {
    hash::fingerprint(address.to_string().as_bytes())
}

fn slot_range_mut<T>(slots: &mut [T], (first, last): (u16, u16)) -> &mut [T] {
    slots
        .get_mut(usize::from(first)..=usize::from(last))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
