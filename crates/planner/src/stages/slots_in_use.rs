//! The stage for `balancing.keepSlotsInUse`, which keeps slots in use on their living pods.
//!
//! | the owner | gives |
//! |---|---|
//! | has more than its share | idle slots, however long that takes |
//! | terminates, is drained or has left the selector | idle slots, and all others at its deadline |
//! | has failed, or is not Ready | all slots at once |
//!
//! A slot leaves a living pod in two rounds, so that no router sends a request to the old pod
//! while another one sends to the new:
//!
//! ```text
//!   first round    all slots stay; a dry run finds those that are due to move
//!   poll           each router parks their new requests, and says which slots are in use
//!   second round   the parked slots move, unless they have come into use meanwhile
//! ```
//!
//! Idle slots move in batches, because each map costs every member.
//!
//! [`usage`] merges the routers' answers, [`departures`] sets the deadlines, and [`reserved`] frees
//! slots for new pods. Placement calls [`spread`] to choose the receivers of slots in use, and
//! [`fragments`] to keep the record small.

mod departures;
pub(crate) mod fragments;
mod reserved;
pub(super) mod spread;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::time::Duration;

use slotmesh_map::identity::Uid;
use slotmesh_map::limits::IDLE_OWNERS_MAX;
use slotmesh_map::slot::SlotSet;
use slotmesh_mesh::time::Instant;

use crate::inputs::facts::PlanningFacts;
use crate::inputs::policy::KeepSlotsInUsePolicy;
use crate::outputs::report::{PendingMoveCause, SlotsAwaitingIdle};
use crate::outputs::write::PlanError;
use crate::stages::draft::Draft;
use crate::stages::owners::roles::{AssessedCell, AssessedOwner, OwnerRole};
use crate::stages::placement::CellBalancingGroup;
use crate::stages::placement::former_slots::FormerSlots;

use departures::{DepartingSlots, DepartureDeadlines};

/// Time between two batches of idle slots, unless owners have come or gone.
const IDLE_SLOT_BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Replaces `IDLE_SLOT_BATCH_INTERVAL` after a batch whose map was not recorded. Requests have
/// waited for that map in vain, and would most likely do so again.
const IDLE_SLOT_BATCH_RETRY_INTERVAL: Duration = Duration::from_secs(20);
/// Time between two attempts to defragment a map.
const DEFRAGMENTATION_INTERVAL: Duration = Duration::from_secs(300);
/// If the routers cannot be asked, overdue slots move after this time without being parked. That is
/// still before their pod is killed.
const PARKING_WAIT_MAX: Duration = Duration::from_secs(3);

/// The results of earlier stages that determine which slots `keepSlotsInUse` may let move in this
/// round.
pub(crate) struct PinningConditions<'a> {
    /// Drained pods are to give their slots away.
    pub(crate) may_drain: bool,
    /// Slots may move to even out the owners' shares.
    pub(crate) may_balance: bool,
    /// A transfer, split or merge is under way. Idle slots could move only within their cell, and
    /// would soon move again.
    pub(crate) in_transit: bool,
    /// The number of cells whose slots are divided together.
    pub(crate) cells_per_pool: usize,
    pub(crate) quarantined: &'a SlotSet,
    pub(crate) former_slots: &'a FormerSlots,
}

/// The inputs of one round, which plans twice: a dry run finds the slots to park, and the real plan
/// moves the parked ones.
struct PinningRound<'a, 'cell> {
    facts: &'a PlanningFacts<'a>,
    cells: &'a [AssessedCell<'cell>],
    conditions: &'a PinningConditions<'a>,
    owners: Vec<&'a AssessedOwner<'cell>>,
    departing: DepartingSlots,
    /// The slots that are not known to be idle.
    in_use: SlotSet,
    /// The slots whose new requests all routers hold back.
    parked: SlotSet,
    is_defragmentation_due: bool,
}

/// The slots that placement must leave alone in one round.
#[derive(Default)]
pub(crate) struct PinnedSlots {
    /// These slots stay with their owners, unless those have failed.
    pub(crate) slots: SlotSet,
    /// Slots that are not pinned may move just to reduce the number of slot ranges in the map.
    pub(crate) may_defragment: bool,
    /// Slots that may have open streams, which routers would close if the slots got a new fencing
    /// token.
    slots_with_possible_streams: SlotSet,
    /// Slots in use whose pods have reached their deadline.
    interrupted: SlotSet,
    /// The terminating pods whose slots are all idle, but that no other pod can relieve. See
    /// [`slotmesh_map::map::Map::idle_owners`].
    idle_owners: Vec<Uid>,
}

impl PinnedSlots {
    /// Completes the drafts after placement: counts the interrupted slots, lists the idle owners,
    /// and limits the number of distinct fencing tokens.
    pub(crate) fn finish_drafts_after_placement(self, drafts: &mut [Draft]) {
        for draft in drafts {
            draft.changes.interrupted_slot_count =
                draft.moved.intersection(&self.interrupted).len();
            let map = &mut draft.map;
            let idle = map
                .owners()
                .map(|(_, owner)| owner.uid)
                .filter(|uid| self.idle_owners.binary_search(uid).is_ok());
            map.idle_owners = idle.take(IDLE_OWNERS_MAX).collect();
            map.idle_owners.sort_unstable();
            fragments::merge_excess_tokens(draft, &self.slots_with_possible_streams);
        }
    }
}

/// The state of the `keepSlotsInUse` stage, which remembers between rounds which slots wait to
/// become idle.
#[derive(Clone, Debug, Default)]
pub(crate) struct SlotsInUse {
    pub(crate) departures: DepartureDeadlines,
    /// The owners of the last round, with their roles and capacities.
    owners: Vec<(Uid, OwnerRole, u16)>,
    next_batch: Instant,
    /// When to try next to reduce the number of slot ranges; `None` unless the map has many.
    next_defragmentation: Option<Instant>,
    /// The slots of owners that have too many. A batch is due when one of them is idle.
    movable_if_idle: SlotSet,
    /// Whether some of `movable_if_idle` were idle in the last round. `waiting` leaves those out,
    /// so the next batch needs a round even if they are in use again by then.
    had_idle_movable_slots: bool,
    /// The slots of each terminating pod that no other pod can take over, and whether all of them
    /// were idle in the last round.
    terminating_slots_without_receiver: Vec<(SlotSet, bool)>,
    /// The slots reserved for new pods that counted as idle in the last round, although it was
    /// unknown which slots are in use.
    reserved_for_new_pods: SlotSet,
    /// The slots that the last dry run would move. They are kept here until the planner asks the
    /// routers to park them.
    to_park: SlotSet,
    /// The slots in use whose pods have reached their deadline, and the time at which they move
    /// even if the routers have not parked them.
    overdue: Option<(SlotSet, Instant)>,
    /// The pods whose slots would move if they were idle, for the status.
    pub(crate) waiting: Vec<SlotsAwaitingIdle>,
}

impl SlotsInUse {
    /// Whether the routers' last answers require a new plan, for example because waiting slots have
    /// become idle.
    pub(crate) fn needs_new_plan(&self, facts: &PlanningFacts<'_>) -> bool {
        let Some(policy) = facts.keep_slots_in_use_policy() else {
            return false;
        };
        let in_use = self.slots_possibly_in_use(facts, policy);
        let has_changed = |(slots, was_idle): &(SlotSet, bool)| {
            slots.intersection(&in_use).is_empty() != *was_idle
        };
        self.is_idle_slot_batch_due(facts.now, &in_use)
            || (self.had_idle_movable_slots && facts.now >= self.next_batch)
            || self
                .terminating_slots_without_receiver
                .iter()
                .any(has_changed)
    }

    /// The slots that are not known to be idle.
    fn slots_possibly_in_use(
        &self,
        facts: &PlanningFacts<'_>,
        policy: KeepSlotsInUsePolicy,
    ) -> SlotSet {
        let unused = self
            .reserved_for_new_pods
            .difference(facts.usage.slots_reported_in_use());
        facts
            .usage
            .slots_possibly_in_use(facts.now, policy)
            .difference(&unused)
    }

    fn is_idle_slot_batch_due(&self, now: Instant, in_use: &SlotSet) -> bool {
        now >= self.next_batch && self.has_idle_movable_slots(in_use)
    }

    fn has_idle_movable_slots(&self, in_use: &SlotSet) -> bool {
        !self.movable_if_idle.difference(in_use).is_empty()
    }

    /// The slots that the routers have to park before the next round can move them.
    pub(crate) fn take_slots_to_park(&mut self) -> SlotSet {
        std::mem::take(&mut self.to_park)
    }

    /// Delays the next batch, because the map that was to move parked slots has not been recorded.
    pub(crate) fn on_move_failed(&mut self, now: Instant) {
        self.next_batch = now + IDLE_SLOT_BATCH_RETRY_INTERVAL;
    }

    /// Decides which slots stay in this round, and which are parked for the next. Returns `None` if
    /// `keepSlotsInUse` does not apply.
    pub(crate) fn choose_pinned_slots(
        &mut self,
        facts: &PlanningFacts<'_>,
        cells: &[AssessedCell<'_>],
        conditions: &PinningConditions<'_>,
    ) -> Result<Option<PinnedSlots>, PlanError> {
        let Some(policy) = facts.keep_slots_in_use_policy() else {
            *self = Self::default();
            return Ok(None);
        };

        // Changes of the owners are checked first, because they end the pause between two batches
        // of idle slots.
        let owners: Vec<&AssessedOwner<'_>> = cells.iter().flat_map(|cell| &cell.owners).collect();
        self.track_owner_changes(facts.now, &owners);
        let departing = self
            .departures
            .classify_slots(facts, policy, cells, conditions.may_drain);
        self.reserved_for_new_pods = reserved::movable_slots_for_new_pods(facts, policy, cells);
        let round = PinningRound {
            facts,
            cells,
            conditions,
            owners,
            departing,
            in_use: self.slots_possibly_in_use(facts, policy),
            parked: facts.usage.parked_slots(facts.now, facts.records),
            is_defragmentation_due: self.next_defragmentation.is_some_and(|at| facts.now >= at),
        };
        self.find_slots_to_park_by_dry_run(&round)?;
        Ok(Some(self.pin_all_but_movable_slots(&round)))
    }

    /// Plans as if all slots that are due to move were parked already. That plan is never recorded:
    /// the slots that it moves are parked for the next round.
    fn find_slots_to_park_by_dry_run(
        &mut self,
        round: &PinningRound<'_, '_>,
    ) -> Result<(), PlanError> {
        let PinningRound {
            facts,
            conditions,
            departing,
            ..
        } = round;
        let idle = if conditions.in_transit || facts.now < self.next_batch {
            SlotSet::empty()
        } else {
            SlotSet::full().difference(&round.in_use)
        };
        let due = idle
            .union(&departing.past_deadline)
            .union(&departing.of_stopped_pods);
        let trial = PinnedSlots {
            slots: SlotSet::full().difference(&due),
            may_defragment: round.is_defragmentation_due && !idle.is_empty(),
            ..PinnedSlots::default()
        };
        let pools: Vec<CellBalancingGroup> = round
            .cells
            .chunks(conditions.cells_per_pool)
            .map(|cells| {
                CellBalancingGroup::from_assessed_cells(cells, conditions.quarantined, Some(&trial))
                    .with_former_slots(conditions.former_slots.slots_of_restarted_pods())
            })
            .collect();
        self.update_slots_awaiting_idle(round, &pools);

        // No further slots are chosen for parking while the routers are still parking earlier ones.
        let is_first_round = !facts.usage.is_parking(facts.now);
        if is_first_round {
            self.choose_slots_to_park(
                round,
                &slots_moved_in_dry_run(&pools, conditions.may_balance)?,
            );
        }
        let found_nothing = is_first_round && trial.may_defragment && self.to_park.is_empty();
        let has_tried = round.is_defragmentation_due && (!round.parked.is_empty() || found_nothing);
        self.schedule_defragmentation(round, &pools, has_tried);
        self.had_idle_movable_slots = self.has_idle_movable_slots(&round.in_use);
        Ok(())
    }

    /// Pins all slots except those that are parked already, or cannot wait for that. A parked slot
    /// that has come into use in the meantime stays, unless it is overdue.
    fn pin_all_but_movable_slots(&mut self, round: &PinningRound<'_, '_>) -> PinnedSlots {
        let PinningRound {
            facts,
            conditions,
            departing,
            in_use,
            parked,
            ..
        } = round;
        let mut free = self.slots_moving_without_parking(round);
        free = free.union(&parked.intersection(&departing.past_deadline));
        if !conditions.in_transit {
            free = free.union(&parked.difference(in_use));
        }
        PinnedSlots {
            slots: SlotSet::full().difference(&free),
            may_defragment: round.is_defragmentation_due
                && !parked.is_empty()
                && !conditions.in_transit,
            idle_owners: self.find_idle_terminating_owners(facts, &round.owners, in_use),
            interrupted: departing
                .past_deadline
                .intersection(facts.usage.slots_reported_in_use()),
            // Only the poll that has just parked slots is recent enough to show that a slot has no
            // stream. Without one, all slots count as busy.
            slots_with_possible_streams: if parked.is_empty() {
                SlotSet::full()
            } else {
                in_use.clone()
            },
        }
    }

    /// Makes the next batch due immediately if the owners, their roles or their capacities have
    /// changed.
    fn track_owner_changes(&mut self, now: Instant, owners: &[&AssessedOwner<'_>]) {
        let describe =
            |judged: &&AssessedOwner<'_>| (judged.owner.uid, judged.role(), judged.owner.capacity);
        let owners: Vec<_> = owners.iter().map(describe).collect();
        if owners != self.owners {
            self.owners = owners;
            self.next_batch = now;
        }
    }

    /// Records which slots would move if they were idle.
    fn update_slots_awaiting_idle(
        &mut self,
        round: &PinningRound<'_, '_>,
        pools: &[CellBalancingGroup],
    ) {
        let PinningRound {
            conditions,
            owners,
            departing,
            in_use,
            ..
        } = round;
        if conditions.in_transit {
            // No batch has to be scheduled, because a round follows anyway when the transfer, split
            // or merge has ended.
            self.movable_if_idle = SlotSet::empty();
            return;
        }
        let (mut movable, mut waiting) = (Vec::new(), Vec::new());
        if can_any_owner_take_slots(owners) {
            for (wait, slots) in &departing.waiting {
                movable.push(slots);
                waiting.push(SlotsAwaitingIdle {
                    slots: slots.intersection(in_use).len(),
                    ..wait.clone()
                });
            }
        }
        let balanced = pools.iter().filter(|_| conditions.may_balance);
        let excess: BTreeMap<Uid, u16> = balanced
            .flat_map(CellBalancingGroup::slots_above_share)
            .collect();
        for AssessedOwner { owner, .. } in owners {
            if let Some(excess) = excess.get(&owner.uid).filter(|_| owner.capacity > 0) {
                movable.push(&owner.slots);
                waiting.push(SlotsAwaitingIdle {
                    pod: owner.name.clone(),
                    slots: excess.saturating_sub(owner.slots.difference(in_use).len()),
                    cause: PendingMoveCause::Rebalance,
                    until: None,
                });
            }
        }
        waiting.retain(|wait| wait.slots > 0);
        waiting.sort_by(|a, b| a.pod.cmp(&b.pod));
        self.waiting = waiting;
        self.movable_if_idle = movable.into_iter().collect();
    }

    /// Chooses the slots to park: those that the dry run moves away from living pods.
    fn choose_slots_to_park(&mut self, round: &PinningRound<'_, '_>, moving: &SlotSet) {
        let PinningRound {
            facts, departing, ..
        } = round;
        let overdue = moving.intersection(&departing.past_deadline);
        self.overdue
            .take_if(|(slots, _)| slots.intersection(&overdue).is_empty());
        if self.overdue.is_none() && !overdue.is_empty() {
            self.overdue = Some((overdue, facts.now + PARKING_WAIT_MAX));
        }
        let moves_now = self.slots_moving_without_parking(round);
        self.to_park = moving
            .intersection(&departing.of_living_pods)
            .difference(&moves_now);

        let parks_idle_slots = !self.to_park.difference(&departing.past_deadline).is_empty();
        if parks_idle_slots || self.is_idle_slot_batch_due(facts.now, &round.in_use) {
            self.next_batch = facts.now + IDLE_SLOT_BATCH_INTERVAL;
        }
    }

    /// The slots that move without being parked first: those of pods that no longer serve, and
    /// those past their deadline that the routers have not parked within `PARKING_WAIT_MAX`.
    fn slots_moving_without_parking(&self, round: &PinningRound<'_, '_>) -> SlotSet {
        let PinningRound {
            facts, departing, ..
        } = round;
        match &self.overdue {
            Some((slots, limit)) if facts.is_due_or_schedule_replan(*limit) => {
                // Slots that another map has moved in the meantime are no longer overdue.
                let overdue = slots.intersection(&departing.past_deadline);
                departing.of_stopped_pods.union(&overdue)
            }
            _ => departing.of_stopped_pods.clone(),
        }
    }

    /// Schedules a periodic attempt to defragment, for as long as a map has many ranges.
    fn schedule_defragmentation(
        &mut self,
        round: &PinningRound<'_, '_>,
        pools: &[CellBalancingGroup],
        has_tried: bool,
    ) {
        let PinningRound {
            facts, conditions, ..
        } = round;
        if conditions.in_transit {
            return;
        }
        let is_fragmented = |pool: &CellBalancingGroup| fragments::has_many_ranges(&pool.snapshot);
        if !conditions.may_balance || !pools.iter().any(is_fragmented) {
            self.next_defragmentation = None;
        } else if has_tried || self.next_defragmentation.is_none() {
            self.next_defragmentation = Some(facts.now + DEFRAGMENTATION_INTERVAL);
        }
        if self
            .next_defragmentation
            .is_some_and(|at| facts.is_due_or_schedule_replan(at))
        {
            self.movable_if_idle = SlotSet::full();
        }
    }

    /// The terminating pods whose slots are all idle, but that no other pod can relieve, sorted by
    /// UID.
    fn find_idle_terminating_owners(
        &mut self,
        facts: &PlanningFacts<'_>,
        owners: &[&AssessedOwner<'_>],
        in_use: &SlotSet,
    ) -> Vec<Uid> {
        self.terminating_slots_without_receiver.clear();
        if can_any_owner_take_slots(owners) {
            return Vec::new();
        }
        let mut idle_owners = Vec::new();
        for judged @ AssessedOwner { owner, .. } in owners {
            if judged.role() != OwnerRole::Ends || owner.slots.is_empty() {
                continue;
            }
            let is_idle = facts.usage.has_polled() && owner.slots.intersection(in_use).is_empty();
            self.terminating_slots_without_receiver
                .push((owner.slots.clone(), is_idle));
            if is_idle {
                idle_owners.push(owner.uid);
            }
        }
        idle_owners.sort_unstable();
        idle_owners
    }
}

fn can_any_owner_take_slots(owners: &[&AssessedOwner<'_>]) -> bool {
    let takes = |judged: &&AssessedOwner<'_>| {
        matches!(judged.role(), OwnerRole::Takes | OwnerRole::StandsBy) && judged.owner.capacity > 0
    };
    owners.iter().any(takes)
}

/// The slots that placement would move in these groups of cells.
fn slots_moved_in_dry_run(
    pools: &[CellBalancingGroup],
    balances: bool,
) -> Result<SlotSet, PlanError> {
    let mut moves = Vec::new();
    for pool in pools {
        moves.extend(if balances {
            pool.plan_idle_slot_moves()?
        } else {
            pool.plan_ownerless_slot_moves()?
        });
    }
    Ok(moves.iter().map(|step| &step.slots).collect())
}
