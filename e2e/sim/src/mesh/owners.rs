//! What agents make of their verdicts: provisional owners, and their tokens. Only small cells name
//! them, because each member deals all slots of the dead.

use std::sync::Arc;
use std::time::Duration;

use slotmesh_map::map::Map;
use slotmesh_mesh::machine::Input;
use slotmesh_mesh::owners::provisional::ProvisionalOwners;
use slotmesh_mesh::time::Instant;

use super::invariants::OwnersAgree;
use super::{NodeId, ProcessId, START_SPREAD, Scheduled, Simulation};

const MEMBERS_MAX: u16 = 16;
/// A member that stands still for longer can be found failed.
const SHORT_PAUSE: Duration = Duration::from_millis(500);

/// The provisional owners of one process.
#[derive(Debug, Default)]
pub(super) struct Owners {
    provisional: ProvisionalOwners,
    shown: Option<Arc<Map>>,
    /// When they are named next.
    due: Option<Instant>,
}

impl Simulation {
    /// The map with the provisional owners that a member names.
    #[must_use]
    pub fn shown(&self, node: NodeId) -> Option<&Arc<Map>> {
        self.node(node)?.owners.shown.as_ref()
    }

    /// The member has a new map, or a new verdict, or has heard something about owners.
    pub(super) fn follow_findings(&mut self, node: NodeId) {
        if self.settings.members <= MEMBERS_MAX {
            self.name_owners_at(self.now, node);
        }
    }

    fn name_owners_at(&mut self, at: Instant, node: NodeId) {
        let process = self.process_of(node);
        let owners = self.node_mut(node).map(|place| &mut place.owners);
        if let Some(owners) = owners.filter(|owners| owners.due.is_none_or(|due| at < due)) {
            owners.due = Some(at);
            self.schedule.push(at, Scheduled::NameOwners(process));
        }
    }

    pub(super) fn name_owners(&mut self, process: ProcessId) {
        let (node, now, clock) = (process.node, self.now, self.clock_at(process.node));
        let is_current = self.is_current(process);
        let Some(place) = self.node_mut(node).filter(|_| is_current) else {
            return;
        };
        place.owners.due = None;
        let Some(mesh) = place.mesh.as_ref().filter(|_| !place.frozen) else {
            return;
        };
        let (map, findings) = (mesh.signed_map().map().clone(), mesh.findings());
        let provisional = &mut place.owners.provisional;
        place.owners.shown = Some(provisional.update(clock, &map, &findings).map);
        let (reports, due) = (provisional.reports(), provisional.due());
        provisional.mark_reported();
        if let Some(due) = due {
            self.name_owners_at(now + due.saturating_since(clock), node);
        }
        let verdicts = &mut self.invariants.verdicts;
        let found = verdicts.observe(now, node, &map, &findings.failed);
        self.invariants.keep(now, "VerdictsStand", found);
        if let Some(reports) = reports {
            self.give(node, Input::Tokens(reports));
        }
    }

    /// Whether the member there runs or stands still only briefly, on a line that works.
    fn works(&self, node: NodeId) -> bool {
        let runs = self.node(node).is_some_and(|place| {
            let is_away = place.frozen && self.now > place.frozen_at + SHORT_PAUSE;
            place.mesh.is_some() && !is_away && !place.leaving && place.hostility.is_none()
        });
        runs && !self.network.has_bad_line(node)
    }

    fn reach_each_other(&self, one: NodeId, other: NodeId) -> bool {
        !self.network.is_cut(one, other) && !self.network.is_cut(other, one)
    }

    /// Notes who lacks a majority, and compares what members show.
    pub(super) fn check_owners(&mut self) {
        if self.settings.members > MEMBERS_MAX || self.now < Instant::ZERO + START_SPREAD {
            return;
        }
        let working: Vec<NodeId> = self.node_ids().filter(|node| self.works(*node)).collect();
        // A member with a broken link is reported, and counts as an observer only for some.
        let is_linked = |node: &&NodeId| {
            let mut others = working.iter();
            others.all(|other| self.network.has_link(**node, *other))
        };
        let linked: Vec<NodeId> = working.iter().filter(is_linked).copied().collect();
        let cell = self.operator.record.map().active().count();
        for node in self.node_ids() {
            let reached = linked.iter();
            let reached = reached.filter(|other| self.reach_each_other(node, **other));
            let reached: Vec<NodeId> = reached.copied().collect();
            let verdicts = &mut self.invariants.verdicts;
            let is_away = !working.contains(&node) || reached.len() * 2 <= cell;
            if is_away {
                verdicts.note_away(self.now, node);
            }
            let cleared = reached.iter();
            let cleared = cleared.filter(|other| !verdicts.was_just_away(self.now, **other));
            if is_away || cleared.count() * 2 <= cell {
                verdicts.lose_majority(self.now, node);
            }
        }
        if self.invariants.owners.is_at_rest(self.now) {
            let found = self.compare_owners(&linked);
            self.invariants.keep(self.now, "OwnersAgree", found);
        }
    }

    fn compare_owners(&self, nodes: &[NodeId]) -> Result<(), String> {
        let showing = nodes.iter().filter(|node| !self.is_frozen(**node));
        let showing = showing.filter_map(|node| Some((*node, self.shown(*node)?)));
        let mut compared: Vec<(NodeId, &Arc<Map>)> = Vec::new();
        for (node, map) in showing {
            let peer = compared.iter().find(|(other, theirs)| {
                theirs.version() == map.version() && self.reach_each_other(node, *other)
            });
            match peer {
                None => compared.push((node, map)),
                Some((_, theirs)) if Arc::ptr_eq(theirs, map) => {}
                Some((other, theirs)) => OwnersAgree::compare(theirs, map)
                    .map_err(|what| format!("{other} and {node} show {what}"))?,
            }
        }
        Ok(())
    }
}
