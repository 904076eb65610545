//! Owners that stand in for dead ones while no newer map replaces them, because the operator or the API server is away.
//!
//! ```text
//!   owner found dead ── 1 s without a newer map ──▶ a living owner stands in ── newer map, or not dead after all ──▶ over
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotmesh_mesh::identity::{Epoch, MemberId, Uid};
use slotmesh_mesh::map::{Map, Move, MoveReason, Tokens};
use slotmesh_mesh::owners::{
    OwnerHealth, OwnerState, PodState, STAND_IN_TOKENS, stand_in_after, stand_ins,
};
use tokio::time::Instant;

/// The map as readers see it.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) map: Arc<Map>,
    /// Grows when another owner stands in, and is 0 in the map as the operator made it.
    pub(crate) revision: u32,
}

/// Who is dead, and who stands in.
#[derive(Debug, Default)]
pub(crate) struct StandIns {
    version: (u32, Epoch),
    /// Time that the operator has for its next map.
    after: Duration,
    dead_since: BTreeMap<Uid, Instant>,
    replaced: BTreeSet<Uid>,
    seen: Option<Seen>,
}

impl StandIns {
    /// Takes the newest state of the mesh; returns the map with those who stand in.
    pub(crate) fn seat(
        &mut self,
        now: Instant,
        map: &Arc<Map>,
        failed: &BTreeSet<MemberId>,
        states: &BTreeMap<Uid, OwnerState>,
    ) -> Seen {
        if self.version != map.version() || self.seen.is_none() {
            self.version = map.version();
            self.after = stand_in_after(map);
            self.replaced.clear();
            self.seen = None;
        }
        let dead = dead_owners(map, failed, states);
        self.dead_since.retain(|uid, _| dead.contains(uid));
        for uid in dead {
            self.dead_since.entry(uid).or_insert(now);
        }
        let late = self.dead_since.iter();
        let late = late.filter(|(_, since)| now >= **since + self.after);
        let late: BTreeSet<Uid> = late.map(|(uid, _)| *uid).collect();
        let seen = match self.seen.take() {
            Some(before) if late == self.replaced => before,
            None if late.is_empty() => Seen {
                map: map.clone(),
                revision: 0,
            },
            before => {
                let revision = before.as_ref().map_or(0, |before| before.revision) + 1;
                let before = before.map_or_else(|| map.clone(), |before| before.map);
                let mut next = with_stand_ins(map, &before, &late, revision);
                next.moves = moves(&before, &next, &late, failed);
                Seen {
                    map: Arc::new(next),
                    revision,
                }
            }
        };
        self.replaced = late;
        self.seen = Some(seen.clone());
        seen
    }

    /// When the next owner stands in, if nothing else happens.
    pub(crate) fn due(&self) -> Option<Instant> {
        let waiting = self.dead_since.iter();
        let waiting = waiting.filter(|(uid, _)| !self.replaced.contains(uid));
        waiting.map(|(_, since)| *since + self.after).min()
    }
}

/// Owners that are dead although the map says otherwise. A pod can be well while the agent on its node is dead.
fn dead_owners(
    map: &Map,
    failed: &BTreeSet<MemberId>,
    states: &BTreeMap<Uid, OwnerState>,
) -> BTreeSet<Uid> {
    // Where owners need leases, nobody can stand in.
    if map.ownership.is_none() || map.leases.is_some() {
        return BTreeSet::new();
    }
    let owners = map.owners().filter(|(member, owner)| {
        let (is_gone, probe) = (
            failed.contains(&member.id()),
            states.get(&owner.uid).copied(),
        );
        !member.failed
            && !owner.slots.is_empty()
            && OwnerHealth::of(owner, is_gone, probe, PodState::Running) == OwnerHealth::Dead
    });
    owners.map(|(_, owner)| owner.uid).collect()
}

/// The map in which others have the slots of the dead. Whoever gets a slot, also an owner that was not dead after all,
/// has a higher token than the one before. The operator leaves room for them below its next epoch.
fn with_stand_ins(map: &Map, before: &Map, dead: &BTreeSet<Uid>, revision: u32) -> Map {
    let stand_ins = stand_ins(map, dead);
    let outgoing = map.outgoing();
    let mut next = map.clone();
    for owner in next
        .members
        .iter_mut()
        .flat_map(|member| &mut member.owners)
    {
        if dead.contains(&owner.uid) && !stand_ins.is_empty() {
            owner.slots = owner.slots.intersection(&outgoing);
        } else if let Some(slots) = stand_ins.get(&owner.uid) {
            owner.slots = owner.slots.union(slots);
        }
    }
    next.epoch = map.epoch + u64::from(revision).min(STAND_IN_TOKENS);
    let tokens = Tokens::following(before, &next);
    next.epoch = map.epoch;
    if let Some(ownership) = &mut next.ownership {
        ownership.tokens = tokens;
    }
    next
}

/// The moves of a map with provisional owners. Both maps list the same owners in the same order.
fn moves(before: &Map, next: &Map, dead: &BTreeSet<Uid>, failed: &BTreeSet<MemberId>) -> Vec<Move> {
    let owners = before.owners().zip(next.owners());
    let lost = owners.filter_map(|((member, owner), (_, now))| {
        let slots = owner.slots.difference(&now.slots);
        (!slots.is_empty()).then(|| Move {
            slots,
            reason: match (dead.contains(&owner.uid), failed.contains(&member.id())) {
                (true, true) => MoveReason::MembersFailed,
                (true, false) => MoveReason::OwnersFailed,
                (false, _) => MoveReason::Rebalance,
            },
            previous_owner: Some(owner.into()),
        })
    });
    let mut moves: Vec<Move> = lost.collect();
    let unmoved = next
        .slots
        .difference(&moves.iter().map(|it| &it.slots).collect());
    moves.extend(before.moves_within(&unmoved));
    for moved in &mut moves {
        moved.previous_owner.take_if(|it| dead.contains(&it.uid));
    }
    moves
}

#[cfg(test)]
mod tests;
