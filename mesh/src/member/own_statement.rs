//! A member's statement about its subjects. There is one at a time, and the member signs a new one
//! when the content has changed.
//!
//! ```text
//!              an edge failed, or is clear               the new content differs
//!   ┌──────┐   a new map, a beat                ┌───────┐ ──────────────────────────▶ ┌────────┐
//!   │ said │ ─────────────────────────────────▶ │ stale │                             │ signed │
//!   └──────┘ ◀───────────────────────────────── └───────┘                             └────────┘
//!       ▲             it says the same                                                    │
//!       └─────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The statement also says what this agent found out about owners ([`crate::owners`]), as far as
//! there is room beside the reports of members.
//!
//! A report of a subject stands until its edge gives a new result. When a map brings the subject
//! back, its edge is new and has no result yet.

use crate::identity::MemberId;
use crate::limits;
use crate::map::{Map, Member};
use crate::owners::ProbeResult;
use crate::statement::Statement;
use crate::time::Instant;

use super::MemberMachine;

/// The state of a member's own statement.
#[derive(Debug, Default)]
pub(super) struct OwnStatement {
    /// Sequence number of the last signed statement.
    sequence: u64,
    /// Whether the content may have changed since the last statement.
    stale: bool,
    /// What the shell found out about owners, the most important first.
    findings: Vec<ProbeResult>,
    /// What the last statement said about them.
    told: Vec<ProbeResult>,
}

impl OwnStatement {
    /// Notes that the content may have changed.
    pub(super) fn compare(&mut self) {
        self.stale = true;
    }

    /// Takes what the shell found out about owners.
    pub(super) fn take_findings(&mut self, findings: Vec<ProbeResult>) {
        self.findings = findings;
        self.stale = true;
    }

    /// The last statement was made for another cell, so what it said about owners has to be said
    /// again.
    pub(super) fn repeat_findings(&mut self) {
        self.told.clear();
        self.stale = true;
    }

    /// The findings for which there is room, if everybody can read them.
    fn findings(&self, map: &Map, reported: usize) -> Vec<ProbeResult> {
        let room = limits::TAGS_MAX.saturating_sub(reported);
        let findings = self.findings.iter().filter(|_| map.ownership.is_some());
        findings.take(room).copied().collect()
    }
}

impl MemberMachine {
    /// Runs at each beat, because a new edge to a reported subject may have become armed, which
    /// ends the report.
    pub(super) fn recall_statement(&mut self) {
        self.statement.stale |= !self.evidence.reported_by(self.me).is_empty();
    }

    /// Signs a new statement if its content has changed, and sends it to the others.
    pub(super) fn tend_statement(&mut self, now: Instant) {
        if !std::mem::take(&mut self.statement.stale) {
            return;
        }
        let reported = self.to_report();
        let said = self.evidence.reported_by(self.me);
        let said_to_leave = self.evidence.get(self.me).is_some_and(|held| held.leaves);
        let findings = self.statement.findings(self.signed.map(), reported.len());
        let is_news =
            reported != said || self.leaving != said_to_leave || findings != self.statement.told;
        if !self.deposed && is_news {
            self.statement.sequence += 1;
            let about_owners = findings.iter().map(|finding| finding.id());
            let about: Vec<MemberId> = reported.into_iter().chain(about_owners).collect();
            self.statement.told = findings;
            self.state(now, &about);
        }
    }

    /// The members to report, in the order of the subjects.
    fn to_report(&self) -> Vec<MemberId> {
        let said = self.evidence.reported_by(self.me);
        let reported = self.edges.to_report(said);
        reported
            .filter_map(|uid| self.listed(uid).map(Member::id))
            .collect()
    }

    fn state(&mut self, now: Instant, reported: &[MemberId]) {
        let evidence = Statement::sign(
            self.signed.map(),
            self.me,
            reported,
            self.leaving,
            self.statement.sequence,
            &self.config.keypair,
        );
        self.counters.statements_signed += 1;
        match self.evidence.insert(evidence.clone(), &self.graph) {
            Ok(Some(change)) => {
                self.announce(self.me, &change);
                self.spread_evidence(now, &[evidence], None);
            }
            // Another process uses this member's key and has signed a later statement.
            Ok(None) => self.refuse("EvidenceNotNews"),
            Err(error) => self.refuse(error.category()),
        }
    }
}

#[cfg(test)]
mod tests;
