//! Balances by load: moves as few slots as possible from overloaded owners to underloaded ones.
//!
//! Each owner's target is its share of all load by capacity. Owners that are above it by more than
//! the tolerance give slots away until they are within half of it, so that the next small change
//! does not start another plan. Each slot goes from the owner with the largest excess to the one
//! with the most room. Of the slots that fit there, the plan takes the lightest that ends the
//! excess, or else the heaviest: that needs the fewest moves.
//!
//! A slot that alone is more than an owner's target cannot be divided. Its owner gives away its
//! other slots, and the plan names the slot.

mod reports;

use std::collections::{BTreeMap, BTreeSet};

use slotmesh_map::identity::Uid;
use slotmesh_map::slot::{SLOT_COUNT, Slot, SlotSet};

use slotmesh_mesh::plan::{OwnerSlots, Reassignment};

/// Load of each slot: what its keys cost a second, in thousandths of the application's unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loads(Vec<u64>);

impl Default for Loads {
    fn default() -> Self {
        Self(vec![0; usize::from(SLOT_COUNT)])
    }
}

impl Loads {
    /// Highest load of one slot, so that no sum overflows.
    pub const SLOT_MAX: u64 = 1 << 48;

    /// The load of a slot.
    #[must_use]
    pub fn of(&self, slot: Slot) -> u64 {
        let load = self.0.get(usize::from(slot.number()));
        load.copied().unwrap_or(0)
    }

    /// Adds to the load of a slot.
    pub fn add(&mut self, slot: Slot, load: u64) {
        if let Some(sum) = self.0.get_mut(usize::from(slot.number())) {
            *sum = sum.saturating_add(load).min(Self::SLOT_MAX);
        }
    }

    /// The load of some slots together.
    #[must_use]
    pub fn sum(&self, slots: &SlotSet) -> u64 {
        slots.iter().map(|slot| self.of(slot)).sum()
    }
}

/// How far and how fast load is evened out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How much an owner may be above its target, in percent.
    pub tolerance_percent: u16,
    /// Most slots that one plan may move.
    pub moves_max: u16,
}

/// What a plan is made from.
#[derive(Clone, Copy, Debug)]
pub struct LoadSnapshot<'a> {
    /// The owners that give and take. One of capacity 0 does neither.
    pub owners: &'a BTreeMap<Uid, OwnerSlots>,
    /// The load of each slot.
    pub loads: &'a Loads,
    /// Slots in their cooldown, which must not move.
    pub in_cooldown: &'a SlotSet,
}

/// What an owner should carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its load.
    pub load: u64,
    /// Its share of all load by capacity.
    pub share: u64,
}

impl Target {
    /// The load in percent of the share.
    #[must_use]
    pub fn percent(&self) -> u64 {
        self.load.saturating_mul(100) / self.share.max(1)
    }

    fn limit(&self, percent_above: u64) -> u64 {
        self.share + self.share * percent_above / 100
    }

    /// The load up to which the owner keeps its slots. If its hottest slot alone exceeds the limit,
    /// it keeps that slot plus the margin: giving away all others would hardly help.
    fn keeps(&self, percent_above: u64, hottest: u64) -> u64 {
        let limit = self.limit(percent_above);
        if hottest > limit {
            hottest + (limit - self.share)
        } else {
            limit
        }
    }

    /// Whether the owner is above its share by more than the tolerance.
    #[must_use]
    pub fn exceeds(&self, tolerance_percent: u16) -> bool {
        self.load > self.limit(tolerance_percent.into())
    }
}

/// A slot that alone is above the target of its owner by more than the tolerance: no move helps,
/// only smaller keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotSlot {
    /// The slot.
    pub slot: Slot,
    /// Its owner.
    pub owner: Uid,
    /// Its load in percent of the owner's target.
    pub percent: u64,
}

/// Slots that move because of their load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadPlan {
    /// The moves, by giver and receiver.
    pub moves: Vec<Reassignment>,
    /// Load of the owner that is the furthest above its target, in percent of that, before the
    /// moves and after them.
    pub highest_percent: (u64, u64),
    /// The hottest slot that cannot be evened out.
    pub hot_slot: Option<HotSlot>,
}

impl LoadPlan {
    /// Number of slots that move.
    #[must_use]
    pub fn moved_slots(&self) -> u16 {
        self.moves.iter().map(|step| step.slots.len()).sum()
    }
}

/// The load and the target of each owner that has a capacity.
#[must_use]
pub fn targets(owners: &BTreeMap<Uid, OwnerSlots>, loads: &Loads) -> BTreeMap<Uid, Target> {
    let active = owners.iter().filter(|(_, owner)| owner.capacity > 0);
    let loaded: Vec<(Uid, u64, u64)> = active
        .map(|(uid, owner)| (*uid, owner.capacity.into(), loads.sum(&owner.slots)))
        .collect();
    let capacity: u64 = loaded.iter().map(|(_, capacity, _)| capacity).sum();
    let load: u128 = loaded.iter().map(|(_, _, load)| u128::from(*load)).sum();
    let share = |own: u64| load * u128::from(own) / u128::from(capacity.max(1));
    let target = |(uid, own, load)| {
        let share = u64::try_from(share(own)).unwrap_or(u64::MAX);
        (uid, Target { load, share })
    };
    loaded.into_iter().map(target).collect()
}

/// An overloaded owner.
struct Giver {
    target: Target,
    /// The slots that it can give, the lightest first.
    slots: Vec<(u64, Slot)>,
    /// Load of the hottest slot that it has to keep for now.
    in_cooldown: u64,
}

impl Giver {
    fn of(snapshot: &LoadSnapshot<'_>, owner: Uid, target: Target) -> Self {
        Self {
            target,
            slots: movable(snapshot, owner),
            in_cooldown: hottest_in_cooldown(snapshot, owner),
        }
    }

    /// The load by which it exceeds its share plus `percent_above`.
    fn excess(&self, percent_above: u64) -> u64 {
        let hottest = self.slots.last().map_or(0, |(load, _)| *load);
        let keeps = self
            .target
            .keeps(percent_above, hottest.max(self.in_cooldown));
        self.target.load.saturating_sub(keeps)
    }
}

/// Makes a plan. It is empty where no owner is above its target by more than the tolerance, or
/// nothing helps.
#[must_use]
pub fn plan_by_load(snapshot: &LoadSnapshot<'_>, limits: Limits) -> LoadPlan {
    let mut targets = targets(snapshot.owners, snapshot.loads);
    let tolerance = u64::from(limits.tolerance_percent);
    let before = highest_percent(&targets);
    let mut givers: BTreeMap<Uid, Giver> = BTreeMap::new();
    let mut rooms: BTreeSet<(u64, Uid)> = BTreeSet::new();
    for (uid, target) in &targets {
        match target.limit(tolerance).checked_sub(target.load) {
            Some(room) => {
                rooms.insert((room, *uid));
            }
            None => {
                givers.insert(*uid, Giver::of(snapshot, *uid, *target));
            }
        }
    }
    givers.retain(|_, giver| giver.excess(tolerance) > 0);
    let excesses = givers.iter();
    let excesses = excesses.map(|(uid, giver)| (giver.excess(tolerance / 2), *uid));
    let mut excesses: BTreeSet<(u64, Uid)> = excesses.collect();
    let mut given: BTreeMap<(Uid, Uid), SlotSet> = BTreeMap::new();
    for _ in 0..limits.moves_max {
        // One slot at a time, so that a plan that reaches `moves_max` contains the most urgent
        // moves.
        let (next, room) = loop {
            let next = excesses.pop_last().filter(|(excess, _)| *excess > 0);
            let Some(((excess, from), (room, to))) = next.zip(rooms.last().copied()) else {
                break (None, 0);
            };
            let giver = givers.get_mut(&from);
            // A giver none of whose slots fits anywhere is done.
            if let Some((load, slot)) =
                giver.and_then(|giver| choose(&mut giver.slots, excess, room))
            {
                break (Some((from, to, load, slot)), room);
            }
        };
        let Some((from, to, load, slot)) = next else {
            break;
        };
        rooms.remove(&(room, to));
        rooms.insert((room - load, to));
        let slots = given.entry((from, to)).or_insert_with(SlotSet::empty);
        slots.insert(slot);
        if let Some(taker) = targets.get_mut(&to) {
            taker.load += load;
        }
        if let Some(giver) = givers.get_mut(&from) {
            giver.target.load -= load;
            targets.insert(from, giver.target);
            excesses.insert((giver.excess(tolerance / 2), from));
        }
    }
    let moves = given.into_iter().map(|((from, to), slots)| Reassignment {
        from: Some(from),
        to,
        slots,
    });
    LoadPlan {
        moves: moves.collect(),
        highest_percent: (before, highest_percent(&targets)),
        hot_slot: hot_slot(snapshot, limits.tolerance_percent),
    }
}

/// Load of the hottest of an owner's slots that are in their cooldown.
fn hottest_in_cooldown(snapshot: &LoadSnapshot<'_>, owner: Uid) -> u64 {
    let slots = snapshot.owners.get(&owner).map(|owner| &owner.slots);
    let in_cooldown = slots.map(|slots| slots.intersection(snapshot.in_cooldown));
    let in_cooldown = in_cooldown.unwrap_or_default();
    let loads = in_cooldown.iter().map(|slot| snapshot.loads.of(slot));
    loads.max().unwrap_or(0)
}

fn highest_percent(targets: &BTreeMap<Uid, Target>) -> u64 {
    targets.values().map(Target::percent).max().unwrap_or(0)
}

/// The slots that an owner can give, the lightest first.
fn movable(snapshot: &LoadSnapshot<'_>, owner: Uid) -> Vec<(u64, Slot)> {
    let Some(owner) = snapshot.owners.get(&owner) else {
        return Vec::new();
    };
    let slots = owner.slots.difference(snapshot.in_cooldown);
    let loaded = slots.iter().map(|slot| (snapshot.loads.of(slot), slot));
    let mut slots: Vec<(u64, Slot)> = loaded.filter(|(load, _)| *load > 0).collect();
    slots.sort_unstable();
    slots
}

/// Takes the lightest slot that ends the excess, or else the heaviest, of those that fit into the
/// room.
fn choose(slots: &mut Vec<(u64, Slot)>, excess: u64, room: u64) -> Option<(u64, Slot)> {
    let fitting = slots.partition_point(|(load, _)| *load <= room);
    let enough = slots.partition_point(|(load, _)| *load < excess);
    let index = enough.min(fitting.checked_sub(1)?);
    Some(slots.remove(index))
}

/// The hottest of the slots that alone are above the target of their owner by more than the
/// tolerance.
fn hot_slot(snapshot: &LoadSnapshot<'_>, tolerance_percent: u16) -> Option<HotSlot> {
    let targets = targets(snapshot.owners, snapshot.loads);
    let slots = targets.iter().filter_map(|(uid, target)| {
        let slots = &snapshot.owners.get(uid)?.slots;
        let hottest = slots.iter().max_by_key(|slot| snapshot.loads.of(*slot))?;
        let alone = Target {
            load: snapshot.loads.of(hottest),
            ..*target
        };
        alone.exceeds(tolerance_percent).then(|| HotSlot {
            slot: hottest,
            owner: *uid,
            percent: alone.percent(),
        })
    });
    slots.max_by_key(|hot| (hot.percent, hot.slot))
}

#[cfg(test)]
mod tests;
