//! Rules that must hold in every run, one in each file.

mod epochs_never_decrease;
mod no_healthy_removed;
mod no_map_conflict;
mod owners_agree;
mod queues_within_limits;
mod verdicts_stand;
mod views_converge;

pub use epochs_never_decrease::EpochsNeverDecrease;
pub use no_healthy_removed::NoHealthyRemoved;
pub use no_map_conflict::NoMapConflict;
pub use owners_agree::OwnersAgree;
pub use queues_within_limits::QueuesWithinLimits;
pub use verdicts_stand::VerdictsStand;
pub use views_converge::{View, ViewsConverge};

use slotmesh_mesh::time::Instant;

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// When it was observed.
    pub at: Instant,
    /// Which rule.
    pub rule: &'static str,
    /// What was observed.
    pub what: String,
}

/// All rules, and their violations.
#[derive(Debug, Default)]
pub struct Invariants {
    /// A node never returns to an older map.
    pub epochs: EpochsNeverDecrease,
    /// No healthy member is found failed or removed.
    pub healthy: NoHealthyRemoved,
    /// No verdict on an ended process is withdrawn.
    pub verdicts: VerdictsStand,
    /// At rest all show the same owners and tokens.
    pub owners: OwnersAgree,
    /// No queue exceeds its limit.
    pub queues: QueuesWithinLimits,
    /// All views become equal after the faults have ended.
    pub views: ViewsConverge,
    violations: Vec<Violation>,
}

impl Invariants {
    /// The violations.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Keeps the result of a check. Only the first violation of each rule is kept, because it
    /// explains the most.
    pub fn keep(&mut self, at: Instant, rule: &'static str, found: Result<(), String>) {
        if let Err(what) = found
            && self.violations.iter().all(|kept| kept.rule != rule)
        {
            self.violations.push(Violation { at, rule, what });
        }
    }
}

#[cfg(test)]
mod tests;
