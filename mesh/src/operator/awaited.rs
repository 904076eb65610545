//! Which members have applied a map of their new cell, after a split or a merge. Until all have,
//! the cell that they come from must stay on record.
//!
//! Usually the operator talks to a few contacts only. For this census it dials each of them once, a
//! few at a time, sends the map, and waits for the confirmation. Members that a newer map no longer
//! lists need not be asked.

use std::collections::BTreeSet;

use crate::identity::{Epoch, Uid};
use crate::limits;
use crate::map::Map;

/// Members that have not yet confirmed that they applied a map of this cell.
#[derive(Clone, Debug, Default)]
pub(super) struct Awaited {
    missing: BTreeSet<Uid>,
    /// The lowest version that they must have applied.
    version: (u32, Epoch),
}

impl Awaited {
    /// All members of that map.
    pub(super) fn of(map: &Map) -> Self {
        Self {
            missing: map.active().map(|member| member.uid).collect(),
            version: map.version(),
        }
    }

    /// Also waits for the members that this map brings in by a merge.
    pub(super) fn add_merged(&mut self, before: &Map, map: &Map) {
        for member in map.merged_in(before) {
            self.missing.insert(member.uid);
            self.version = map.version();
        }
    }

    /// A member reported the version that it has applied. Returns whether this was the confirmation
    /// that was missing.
    pub(super) fn hear(&mut self, uid: Uid, version: (u32, Epoch)) -> bool {
        version >= self.version && self.missing.remove(&uid)
    }

    /// A newer map came. A member that has joined since got it with its admission, and a member
    /// that is listed as failed will get it when it joins again; so neither needs to be asked.
    pub(super) fn retain_for(&mut self, map: &Map) {
        let takes_part = |uid| map.member(uid).is_some_and(|member| !member.failed);
        self.missing.retain(|uid| takes_part(*uid));
    }

    /// The members to be connected to now. Those that have just failed to answer do not hold up the
    /// others.
    pub(super) fn next(&self, rests: impl Fn(Uid) -> bool) -> Vec<Uid> {
        let ready = self.missing.iter().filter(|uid| !rests(**uid));
        ready.take(limits::CENSUS_DIALS).copied().collect()
    }

    pub(super) fn version(&self) -> (u32, Epoch) {
        self.version
    }

    pub(super) fn missing(&self) -> usize {
        self.missing.len()
    }
}

#[cfg(test)]
mod tests;
