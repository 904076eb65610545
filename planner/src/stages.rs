//! One round of planning, stage by stage. Each stage reads the [`Facts`] and changes the drafts of
//! the next maps.
//!
//! ```text
//!   go on with what is under way ──▶ members ──▶ owner health ──▶ shares, placement ──▶ voters ──▶ moves ──▶ cells
//!   (at once)                        └──────────────── when the batch of changes is complete ──────────────────────┘
//! ```

use std::sync::Arc;
use std::time::Duration;

use slotmesh_api::{Automation, names};
use slotmesh_mesh::map::{Map, Protocol, WIRE_VERSION_WITH_TRANSFERS};
use slotmesh_mesh::owners::provisional_owners;
use slotmesh_mesh::slot::SlotSet;
use slotmesh_mesh::time::Instant;

use crate::cells::directory::Directories;
use crate::cells::{self, Sizing, transfers};
use crate::draft::Draft;
use crate::facts::Facts;
use crate::members::fates::{Fate, Fates};
use crate::members::freeze::Freezes;
use crate::members::{self, admission};
use crate::moves::RecentMoves;
use crate::owners::history::History;
use crate::owners::quarantine::Quarantine;
use crate::owners::{self, JudgedCell, Role, listing};
use crate::placement::loads::LoadBalance;
use crate::placement::rollout::Rollout;
use crate::placement::{Group, provisional};
use crate::plan::{Move, Reach};
use crate::sequence::DeathSequences;
use crate::voters::Election;
use crate::{Changes, LoadGain, PlanError, Write};

/// Time after the first join for which the first map waits for agents that are still missing.
const FIRST_MAP_WAIT: Duration = Duration::from_secs(10);

/// What the stages remember from round to round. None of it is needed for safety: the next operator
/// starts without.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stages {
    pub(crate) freezes: Freezes,
    sequences: DeathSequences,
    pub(crate) history: History,
    pub(crate) quarantine: Quarantine,
    rollout: Rollout,
    pub(crate) load: LoadBalance,
    pub(crate) election: Election,
    pub(crate) sizing: Sizing,
    directories: Directories,
    moves: RecentMoves,
}

impl Stages {
    /// Unless `decides`, the round only goes on with transfers, splits and merges that have begun.
    pub(crate) fn round(
        &mut self,
        facts: &Facts<'_>,
        decides: bool,
    ) -> Result<Vec<Write>, PlanError> {
        let records = facts.records;
        let mut writes: Vec<Write> = records.restore().collect();
        let mut drafts: Vec<Draft> = records.writable().map(Draft::of).collect();
        for draft in &mut drafts {
            if decides {
                draft.renewed = provisional::outdated(facts, &draft.before);
            }
            if !draft.renewed.is_empty() || !provisional::replaced(facts, &draft.before).is_empty()
            {
                draft.outrank(draft.before.epoch);
            }
        }
        let mut in_transit = records.in_transit();
        if records.is_empty() {
            drafts.extend(first_draft(facts).filter(|_| decides));
        } else if records.are_trusted() {
            writes.extend(cells::succeed(facts, &mut drafts)?);
            match in_transit {
                true => transfers::go_on(records, &mut drafts),
                false => in_transit = decides && transfers::repair(records, &mut drafts),
            }
        }
        if decides {
            let fates = self.members(facts, &mut drafts);
            self.place(facts, &fates, &mut drafts, in_transit)?;
        }
        for draft in &mut drafts {
            if decides || draft.is_changed() {
                listing::prune(facts, draft);
                draft.map.leases = self.election.leases(facts, &draft.map, draft.epoch);
            }
        }
        if records.are_trusted() {
            self.directories.update(facts, &mut drafts, decides);
        }
        self.moves.update(facts, &mut drafts, decides);
        if decides && !in_transit && !self.is_frozen() {
            writes.extend(self.sizing.retire(facts, &drafts)?.map(Write::put));
        }
        for draft in drafts.into_iter().filter(Draft::is_changed) {
            writes.push(draft.finish()?);
        }
        Ok(writes)
    }

    /// Takes a recorded map.
    pub(crate) fn follow(&mut self, now: Instant, map: &Map, changes: &Changes) {
        self.sequences.follow(now, map, changes);
        self.history.follow(now, changes);
        self.load.follow(now, changes);
        self.election.follow(now, map);
    }

    pub(crate) fn is_frozen(&self) -> bool {
        !self.freezes.told().is_empty()
    }

    fn members(&mut self, facts: &Facts<'_>, drafts: &mut [Draft]) -> Fates {
        let fates = Fates::judge(facts);
        let members = facts.records.writable().flat_map(|map| map.active());
        let mut dead =
            members.filter(|it| facts.inventory.selected.is_none() && fates.of(it) == Fate::Dead);
        let third = dead.find_map(|member| {
            let victim = (member.uid, member.name.clone());
            self.sequences
                .third_death(facts.now, &victim, &member.slots())
        });
        self.freezes
            .assess(facts, &fates, third.map(|it| it.names()));
        let remove = |draft: &mut Draft| members::remove(facts, draft, &fates, self.is_frozen());
        let removed = drafts.iter_mut().map(remove).collect();
        admission::admit(facts, drafts);
        for draft in drafts.iter_mut() {
            admission::set_protocol(facts, draft);
        }
        listing::list(facts, &self.history, drafts, removed);
        fates
    }

    fn place(
        &mut self,
        facts: &Facts<'_>,
        fates: &Fates,
        drafts: &mut [Draft],
        in_transit: bool,
    ) -> Result<(), PlanError> {
        let maps = drafts.iter().map(|draft| &draft.map);
        let mut cells = owners::judge(facts, &self.history, fates, maps);
        let suspects = self.quarantine.slots();
        self.quarantine
            .update(facts, &mut self.sequences, &mut cells);
        self.history.note(facts, &cells);

        let may_balance = facts.policy.balancing.mode == Automation::Automatic
            && !self.is_frozen()
            && !in_transit;
        let rolls = self.rollout.is_progressing(facts, &cells);
        if may_balance && rolls {
            // A drain does not wait for the end of a rollout.
            let owners = cells.iter_mut().flat_map(|cell| &mut cell.owners);
            for drained in owners.filter(|it| it.role == Role::Takes && it.owner.capacity == 0) {
                drained.role = Role::Ends;
            }
        }
        let together = if in_transit {
            1
        } else {
            together(facts, &cells)
        };
        let groups: Vec<Group> = self.groups(&cells, together).collect();
        for (mut group, drafts) in groups.into_iter().zip(drafts.chunks_mut(together)) {
            for Draft { before, .. } in &*drafts {
                let replaced = provisional::replaced(facts, before);
                if !replaced.is_empty() {
                    let mut seats = provisional_owners(before, &replaced);
                    // By their hash, suspects that went to one pod together would do so at each
                    // try.
                    seats.values_mut().for_each(|it| it.remove(&suspects));
                    group.seat(seats);
                }
            }
            let (moves, load_gain) = match may_balance && !rolls {
                true => self.balance(facts, &group)?,
                false => (group.by_count(Reach::Ownerless)?, None),
            };
            group.carry_out(drafts, &moves, load_gain);
        }
        for draft in drafts {
            self.quarantine.place(draft);
        }
        Ok(())
    }

    /// The owners of the recorded maps.
    pub(crate) fn judge<'a>(&self, facts: &Facts<'a>) -> Vec<JudgedCell<'a>> {
        let maps = facts.records.current().map(AsRef::as_ref);
        owners::judge(facts, &self.history, &Fates::judge(facts), maps)
    }

    pub(crate) fn groups(
        &self,
        cells: &[JudgedCell<'_>],
        together: usize,
    ) -> impl Iterator<Item = Group> {
        let pinned = self.quarantine.slots();
        cells
            .chunks(together)
            .map(move |cells| Group::of(cells, &pinned))
    }

    /// The moves that even out a group.
    pub(crate) fn balance(
        &self,
        facts: &Facts<'_>,
        group: &Group,
    ) -> Result<(Vec<Move>, Option<LoadGain>), PlanError> {
        let by_load = facts.policy.balancing.load;
        let moves = group.by_count(by_load.map_or(Reach::Everything, |_| self.load.reach()))?;
        // One thing after the other: who came, died or terminated has just changed the loads.
        if !moves.is_empty() {
            return Ok((moves, None));
        }
        let plan = self.load.plan(facts, &group.snapshot.owners)?;
        let (from_percent, to_percent) = plan.highest_percent;
        let gain = (!plan.moves.is_empty()).then_some(LoadGain {
            from_percent,
            to_percent,
        });
        Ok((plan.moves, gain))
    }
}

/// How many cells share their slots: all, or each keeps its own.
pub(crate) fn together(facts: &Facts<'_>, cells: &[JudgedCell<'_>]) -> usize {
    let records = facts.records;
    let speak = cells
        .iter()
        .all(|it| it.map.protocol.wire_version >= WIRE_VERSION_WITH_TRANSFERS);
    match speak && records.are_trusted() && records.have_transfers() && !records.in_transit() {
        true => usize::MAX,
        false => 1,
    }
}

/// The draft of a cluster's first map, once all agents have asked to join or the wait for them is
/// over.
fn first_draft(facts: &Facts<'_>) -> Option<Draft> {
    let (settings, inventory) = (facts.settings, facts.inventory);
    let candidates = facts.roster.candidates.len();
    let waited = facts.has_passed(facts.roster.first_join? + FIRST_MAP_WAIT);
    let is_due = candidates > 0 && (waited || candidates >= inventory.wanted);
    (is_due && inventory.old_pods == 0 && !inventory.had_map).then(|| {
        Draft::of(&Arc::new(Map {
            cluster: settings.cluster,
            cell: names::cell(&settings.name, &settings.cluster.to_string(), 0),
            era: 0,
            epoch: settings.first_epoch.saturating_sub(1),
            slots: SlotSet::full(),
            protocol: Protocol::default(),
            members: Vec::new(),
            delegation: Vec::new(),
            directory: Vec::new(),
            ownership: None,
            leases: None,
            transfers: Vec::new(),
            moves: Vec::new(),
        }))
    })
}
