//! What a map says about some slots, and which of two maps is right.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotmesh_mesh::identity::Epoch;
use slotmesh_mesh::slot::{SLOT_COUNT, SlotSet};

use super::cell_map::{CellMap, Owner, union};

/// Slots with the same owner and token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) slots: SlotSet,
    pub(crate) owner: Option<Arc<Owner>>,
    pub(crate) token: Epoch,
    /// The slots go to another cell, or have gone there. `owner` is the last one that is known.
    pub(crate) in_transit: bool,
    /// (era, epoch) at which the claim was certainly true; the later of two claims wins.
    ///
    /// That is the claim with the higher token, because a cell gets slots at an epoch above that of
    /// each map that had them before. It also decides where tokens cannot: they stay the same in a
    /// split or merge, and a slot without an owner has none. A giver's epoch may pass the taker's,
    /// so for slots that it gives away only their token counts.
    pub(super) true_at: (u32, Epoch),
}

/// The claims of a map. Together they cover the slots of its cell.
pub(super) fn claims(map: &CellMap) -> Vec<Claim> {
    let mut tokens = vec![map.epoch; SLOT_COUNT.into()];
    for held in &map.tokens {
        for (first, last) in held.slots.ranges() {
            if let Some(run) = tokens.get_mut(usize::from(first)..=usize::from(last)) {
                run.fill(held.token);
            }
        }
    }
    let given = union(map.transfers.iter().map(|it| &it.slots));
    let mut claims = Vec::new();
    let mut add = |owner: Option<&Arc<Owner>>, token: Epoch, slots: SlotSet| {
        let parts = [
            (slots.difference(&given), false, map.epoch),
            (slots.intersection(&given), true, token),
        ];
        let parts = parts.into_iter().filter(|(slots, ..)| !slots.is_empty());
        claims.extend(parts.map(|(slots, in_transit, epoch)| Claim {
            slots,
            owner: owner.cloned(),
            token,
            in_transit,
            true_at: (map.era, epoch),
        }));
    };
    for owner in &map.owners {
        let mut by_token: BTreeMap<Epoch, SlotSet> = BTreeMap::new();
        for (first, last) in owner.slots.ranges() {
            for (token, from, to) in runs(&tokens, first, last) {
                by_token.entry(token).or_default().insert_range(from, to);
            }
        }
        for (token, slots) in by_token {
            add(Some(owner), token, slots);
        }
    }
    let owned = union(map.owners.iter().map(|it| &it.slots));
    add(None, 0, map.slots().difference(&owned));
    claims
}

/// The runs of equal values from `first` to `last`, as (value, first, last).
fn runs(values: &[Epoch], first: u16, last: u16) -> impl Iterator<Item = (Epoch, u16, u16)> {
    let values = values.get(usize::from(first)..=usize::from(last));
    let runs = values.unwrap_or_default().chunk_by(|a, b| a == b);
    runs.scan(first, |next, run| {
        let from = *next;
        *next += u16::try_from(run.len()).ok()?;
        Some((*run.first()?, from, *next - 1))
    })
}

impl Claim {
    /// What is left of a claim when its cell has a newer map: the last known owner, with its health
    /// by that map.
    pub(super) fn remembered(&self, slots: SlotSet, newer: &CellMap) -> Self {
        let by_now = |owner: &Arc<Owner>| {
            let listed = newer.owners.iter().find(|it| it.uid == owner.uid);
            listed.cloned().unwrap_or_else(|| {
                Arc::new(Owner {
                    unhealthy: true,
                    ..Owner::clone(owner)
                })
            })
        };
        Self {
            slots,
            owner: self.owner.as_ref().map(by_now),
            in_transit: true,
            ..*self
        }
    }
}
