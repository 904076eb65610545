//! Stage "members": which agents each cell lists.
//!
//! ```text
//!   join ──▶ candidate ──▶ listed ──┬─ verdict, or presumed dead ─▶ removed, its slots get new owners
//!              (batch)        ▲     ├─ says Leave, or pod gone ───▶ removed, its slots get new owners
//!                             ├─────┴─ joins again (new key) ─────▶ replaced, keeps its slots
//!                             │
//!                             └─ joins again ── listed as failed, with its slots ◀── too many are dead
//!                                                  └─ Kubernetes loses its node ──▶ removed
//! ```
//!
//! [`fates`] says what becomes of each member, [`freeze`] how many are too many, and [`successors`]
//! who takes over on the same node.

pub(crate) mod admission;
pub(crate) mod fates;
pub(crate) mod freeze;
mod roster;
pub(crate) mod successors;

use slotmesh_mesh::map::Member;

use crate::draft::Draft;
use crate::facts::Facts;

use fates::{Fate, Fates};
pub(crate) use roster::Roster;
pub use roster::{Candidate, Joining};

/// Removes the members that go, and returns them. Marks those that have failed and keep their
/// slots.
pub(crate) fn remove(
    facts: &Facts<'_>,
    draft: &mut Draft,
    fates: &Fates,
    is_frozen: bool,
) -> Vec<Member> {
    let found = facts.findings.of(&draft.before.cell);
    let lacking = fates.names(|fate| fate.is_failure() || fate == Fate::Awaited);
    let waits = is_frozen || facts.are_too_many(lacking.len(), fates.total);
    let changes = &mut draft.changes;
    let removed = draft.map.members.extract_if(.., |member| {
        let fate = fates.of(member);
        let goes = match fate {
            Fate::Stays => return false,
            Fate::Goes | Fate::Succeeded | Fate::Lost => true,
            Fate::Outlived => false,
            Fate::Awaited => !waits,
            Fate::Dead | Fate::Overdue | Fate::Missing => !is_frozen,
        };
        let is_dead = fates::is_dead(facts, found, member);
        let is_marked = fate == Fate::Outlived || is_frozen && (is_dead || fate == Fate::Overdue);
        if !goes && (member.failed || !is_marked) {
            return false;
        }
        let verdict_at = found.failed.get(&member.id()).copied();
        changes.verdict_at = changes.verdict_at.into_iter().chain(verdict_at).min();
        let left = match goes {
            true => !is_dead || fate == Fate::Goes || facts.roster.is_gone(member.uid),
            false => facts.roster.leaves_since(member).is_some(),
        };
        let names = if member.failed {
            &mut changes.dropped
        } else if left {
            &mut changes.left
        } else if verdict_at.is_some() {
            &mut changes.failed
        } else if is_dead {
            &mut changes.presumed
        } else {
            &mut changes.overdue
        };
        names.push(member.name.clone());
        if goes && facts.inventory.selected.is_none() {
            if fate == Fate::Dead {
                let victim = (member.uid, member.name.clone());
                changes.victims.push((victim, member.slots()));
            } else {
                changes.rebalanced = changes.rebalanced.union(&member.slots());
            }
        }
        member.failed = true;
        goes
    });
    removed.collect()
}
