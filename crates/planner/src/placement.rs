//! Step "shares and placement": which owner gets which slots, over all cells at once. A move
//! whose ends lie in two cells becomes a transfer ([`crate::cells::transfers`]).

pub(crate) mod fragments;
pub(crate) mod in_use;
pub(crate) mod loads;
pub(crate) mod local_failover;
mod overload;
pub(crate) mod provisional;
pub(crate) mod rollout;
mod spread;
mod trials;

use std::collections::BTreeMap;

use slotmesh_map::identity::Uid;
use slotmesh_map::map::Transfer;
use slotmesh_map::slot::SlotSet;

use crate::checker::check;
use crate::draft::Draft;
use crate::owners::roles::{Judged, JudgedCell, Role};
use crate::{LoadGain, PlanError};
use slotmesh_mesh::plan::{Layout, OwnerSlots, Reach, Reassignment, Snapshot, excess, plan_across};

use in_use::PinnedSlots;

/// Cells whose slots are divided together, and the owners that take part.
pub(crate) struct Pool {
    pub(crate) snapshot: Snapshot,
    layout: Layout,
    /// For each cell, the owners that lose their slots, and why.
    losers: Vec<BTreeMap<Uid, Role>>,
    /// Slots that go to the owners that have them provisionally, before the plan.
    provisional: Vec<Reassignment>,
    defragments: bool,
}

impl Pool {
    /// `quarantined` slots take no part. `pinned` ones stay with their owners, and count for their
    /// shares.
    pub(crate) fn of(
        cells: &[JudgedCell<'_>],
        quarantined: &SlotSet,
        pinned: Option<&PinnedSlots>,
    ) -> Self {
        let in_use = pinned
            .map(|pinned| pinned.slots.clone())
            .unwrap_or_default();
        let mut all = cells.iter().flat_map(|cell| &cell.owners);
        let anybody_takes = all.any(Judged::takes_slots);
        let (mut takers, mut slots, mut losers) = (Vec::new(), Vec::new(), Vec::new());
        for (place, cell) in cells.iter().enumerate() {
            let fixed = quarantined
                .union(&cell.map.outgoing())
                .union(&cell.map.held());
            let (mut kept, mut losing) = (vec![&fixed], BTreeMap::new());
            for (owner, role) in cell.owners.iter().map(|pod| (pod.owner, pod.role())) {
                match role {
                    Role::Ends => {
                        losing.insert(owner.uid, role);
                        // It takes part like a drained owner, so that the others' shares are
                        // those that they will have in the end.
                        let slots = owner.slots.intersection(&in_use).difference(&fixed);
                        if !slots.is_empty() {
                            takers.push((owner.uid, place, OwnerSlots { capacity: 0, slots }));
                        }
                    }
                    Role::Unready | Role::Fails => {
                        losing.insert(owner.uid, role);
                    }
                    Role::Retires => {
                        let slots = owner.slots.difference(&fixed);
                        takers.push((owner.uid, place, OwnerSlots { capacity: 0, slots }));
                    }
                    Role::Keeps => kept.push(&owner.slots),
                    Role::StandsBy if anybody_takes => kept.push(&owner.slots),
                    Role::Takes | Role::StandsBy => {
                        let (capacity, slots) = (owner.capacity, owner.slots.difference(&fixed));
                        takers.push((owner.uid, place, OwnerSlots { capacity, slots }));
                    }
                }
            }
            slots.push(cell.map.slots.difference(&kept.into_iter().collect()));
            losers.push(losing);
        }
        takers.sort_by_key(|(uid, ..)| *uid);
        let homes = takers
            .iter()
            .map(|(uid, place, _)| (*uid, *place))
            .collect();
        Self {
            snapshot: Snapshot {
                parent_epoch: cells.iter().map(|cell| cell.map.epoch).max().unwrap_or(0),
                slots: slots.iter().collect(),
                owners: takers
                    .into_iter()
                    .map(|(uid, _, owner)| (uid, owner))
                    .collect(),
                in_use,
            },
            layout: Layout { slots, homes },
            losers,
            provisional: Vec::new(),
            defragments: pinned.is_some_and(|pinned| pinned.defragments),
        }
    }

    /// Starts the plan from the provisional owners, so that their keys do not move twice.
    pub(crate) fn assign_provisional(&mut self, provisional: BTreeMap<Uid, SlotSet>) {
        if provisional.is_empty() {
            return;
        }
        let ownerless = self.snapshot.ownerless();
        for (to, slots) in provisional {
            let slots = slots.intersection(&ownerless);
            let owner = self.snapshot.owners.get_mut(&to);
            if let Some(owner) = owner.filter(|owner| owner.capacity > 0 && !slots.is_empty()) {
                owner.slots = owner.slots.union(&slots);
                self.provisional.push(Reassignment {
                    from: None,
                    to,
                    slots,
                });
            }
        }
    }

    /// The moves by number of slots, checked.
    pub(crate) fn by_count(&self, reach: Reach) -> Result<Vec<Reassignment>, PlanError> {
        let plan = plan_across(&self.snapshot, reach, &self.layout);
        check(&self.snapshot, reach, &plan)?;
        Ok(plan.moves)
    }

    /// The moves by number that leave slots in use alone. If there are none, those that join
    /// ranges.
    pub(crate) fn of_idle_slots(&self) -> Result<Vec<Reassignment>, PlanError> {
        let moves = self.by_count(Reach::Idle)?;
        if moves.is_empty() && self.defragments {
            return Ok(fragments::defragment(&self.snapshot, &self.layout)?);
        }
        Ok(moves)
    }

    /// The same moves, but those of slots in use lead to the pods that have the fewest.
    pub(crate) fn spread(
        &self,
        moves: Vec<Reassignment>,
        in_use: &SlotSet,
        set_aside: &BTreeMap<Uid, SlotSet>,
    ) -> Vec<Reassignment> {
        spread::spread(&self.snapshot, moves, in_use, set_aside)
    }

    /// The owners that have more than their share, each with the number of slots above it.
    fn excess(&self) -> Vec<(Uid, u16)> {
        excess(&self.snapshot, &self.layout)
    }

    /// Writes moves into the drafts of the pool's cells.
    pub(crate) fn carry_out(
        &self,
        drafts: &mut [Draft],
        moves: &[Reassignment],
        load_gain: Option<LoadGain>,
    ) {
        self.write(drafts, &self.provisional);
        self.write(drafts, moves);
        let ownerless = self
            .provisional
            .iter()
            .chain(moves)
            .filter(|step| step.from.is_none());
        let ownerless: SlotSet = ownerless.map(|step| &step.slots).collect();
        for (draft, losers) in drafts.iter_mut().zip(&self.losers) {
            if !draft.moved.is_empty() {
                draft.changes.load_gain = load_gain;
                describe(draft, losers, &ownerless);
            }
        }
    }

    fn write(&self, drafts: &mut [Draft], moves: &[Reassignment]) {
        let mut routes: BTreeMap<(usize, usize), BTreeMap<Uid, SlotSet>> = BTreeMap::new();
        for step in moves {
            let has = |cell: &SlotSet| {
                step.slots
                    .iter()
                    .next()
                    .is_some_and(|slot| cell.contains(slot))
            };
            let from = self.layout.slots.iter().position(has).unwrap_or(0);
            let gains = routes.entry((from, self.layout.home(step.to))).or_default();
            let slots = gains.entry(step.to).or_default();
            *slots = slots.union(&step.slots);
        }
        for ((from, to), gains) in routes {
            let taker = drafts.get(to).map(|draft| draft.map.cell.clone());
            let Some((giver, taker)) = drafts.get_mut(from).zip(taker) else {
                continue;
            };
            let slots: SlotSet = gains.values().collect();
            giver.moved = giver.moved.union(&slots);
            if from == to {
                giver.assign(&gains);
            } else {
                giver.changes.transferred += slots.len();
                let transfer = |(owner, slots)| Transfer {
                    cell: taker.clone(),
                    owner,
                    slots,
                };
                giver.map.transfers.extend(gains.into_iter().map(transfer));
            }
        }
    }
}

/// Records in `draft.changes` why its slots have moved.
fn describe(draft: &mut Draft, losers: &BTreeMap<Uid, Role>, ownerless: &SlotSet) {
    let changes = &mut draft.changes;
    let failed_over = draft.moved.intersection(ownerless);
    changes.failed_over = failed_over.intersection(&draft.before.owned()).len();
    let drained = draft.map.owners().filter(|(_, owner)| owner.capacity == 0);
    let drained: Vec<Uid> = drained.map(|(_, owner)| owner.uid).collect();
    for (_, owner) in draft.before.owners() {
        let role = losers.get(&owner.uid);
        if role.is_none() && !drained.contains(&owner.uid) {
            continue;
        }
        let lost = owner.slots.intersection(&draft.moved);
        match role {
            _ if lost.is_empty() => {}
            Some(Role::Fails) => {
                changes.owners_failed.push(owner.name.clone());
                changes
                    .victims
                    .push(((owner.uid, owner.name.clone()), lost));
            }
            Some(Role::Unready) => {
                changes.owners_unready.insert(owner.uid, owner.name.clone());
            }
            Some(_) => changes.owners_ended.push(owner.name.clone()),
            None if lost == owner.slots => changes.drained.push(owner.name.clone()),
            None => {}
        }
    }
    let of_victims = changes.victims.iter().map(|(_, slots)| slots).collect();
    let had_owners = draft.moved.intersection(&draft.before.owned());
    changes.rebalanced = changes
        .rebalanced
        .union(&had_owners.difference(&of_victims));
}
