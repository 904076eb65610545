//! Makes the report from the recorded maps, by the same judgements as a plan.

use std::collections::BTreeSet;
use std::time::Duration;

use slotmesh_api::Automation;
use slotmesh_map::map::WIRE_VERSION_WITH_TRANSFERS;
use slotmesh_mesh::owners::{OwnerHealth, ProbeState};
use slotmesh_mesh::pace::at_pace;
use slotmesh_mesh::time::Instant;

use crate::batch::WINDOW_MAX;
use crate::cells::{self, transfers};
use crate::facts::Facts;
use crate::members::death::is_dead;
use crate::observation::PROBE_WAIT;
use crate::owners::history::READY_WITHIN;
use crate::owners::{Judged, JudgedCell, Role};
use crate::planner::interval;
use crate::stages::{Stages, pool_size};
use crate::{Readiness, records};

use super::{CellReport, FrozenCause, Isolation, PlanPreview, PlannerReport, Restructuring};

/// Time to record the next map. Until then new owners are on their way, and a death is not worth a
/// report.
const RECORDING: Duration = Duration::from_secs(1);
/// A pod that is Ready and fails probes for this time is not merely starting or restarting.
const FAILING_AFTER: Duration = Duration::from_secs(10);

impl PlannerReport {
    pub(crate) fn of(facts: &Facts<'_>, stages: &Stages) -> Self {
        let records = facts.records;
        let lost = facts
            .roster
            .lost
            .iter()
            .filter_map(|uid| facts.inventory.pods.get(uid));
        let leases = records
            .current()
            .find_map(|map| stages.election.problems(facts, map));
        let mut report = Self {
            waiting: facts.roster.candidates.keys().copied().collect(),
            frozen: stages.freezes.causes().clone(),
            failed: lost
                .filter(|pod| pod.lives())
                .map(|pod| pod.name.clone())
                .collect(),
            leases: leases.unwrap_or_default(),
            dead_nodes: dead_nodes(facts),
            restructuring: restructuring(facts),
            oversized: stages.sizing.oversized.clone(),
            waiting_slots: stages.slots_in_use.waiting.clone(),
            quarantines: stages.quarantine.report(),
            slots_in_use: facts.usage.reported().len(),
            unknown_use: facts
                .use_policy()
                .and_then(|policy| facts.usage.unknown(facts.now, policy)),
            ..Self::default()
        };
        report.frozen.extend(records.faults());
        if records.is_empty() && facts.inventory.had_map {
            let message = records::gone(facts.settings, "the cluster's GossipCell");
            report.frozen.insert(FrozenCause::RecordTampered, message);
        }
        let cells = stages.judge(facts);
        stages.copies.report(facts, &cells, &mut report);
        if report.frozen.is_empty() {
            report.preview = cells::preview(facts).or_else(|| preview(facts, stages, &cells));
        }
        if let Some(message) = stages.quarantine.message(&facts.settings.namespace) {
            report
                .frozen
                .insert(FrozenCause::OwnersDyingInSequence, message);
        }
        if cells.len() > 1 && !records.have_transfers() {
            report.isolation = Some(match records.wire_version_max {
                Some(version) if version < WIRE_VERSION_WITH_TRANSFERS => {
                    Isolation::OutdatedDefinition
                }
                _ => Isolation::OutdatedAgents,
            });
        }
        for (map, cell) in records.current().zip(&cells) {
            let served_slots = report.count_slots(facts, cell);
            report.collect_problems(facts, stages, cell);
            report.cells.push(CellReport {
                map: map.clone(),
                served_slots,
                unreachable: facts.observations.of(&map.cell).unreachable,
            });
        }
        report
    }

    /// Returns the number of served slots, and notes dead members whose slots should have gone to
    /// others by now.
    fn count_slots(&mut self, facts: &Facts<'_>, cell: &JudgedCell<'_>) -> u16 {
        let observed = facts.observations.of(&cell.map.cell);
        let taken = transfers::taken(facts.records, cell.map);
        let timeout = at_pace(WINDOW_MAX, interval(cell.map)) + RECORDING;
        let is_late = |since: Instant| facts.now >= since + timeout;
        let mut served = 0;
        for Judged {
            member,
            owner,
            probe,
            health,
            ..
        } in &cell.owners
        {
            let slots = owner.slots.difference(&taken).len();
            // An owner that has just died still counts, because it is about to be replaced.
            let probed = observed.owners.get(&owner.uid).filter(|_| !member.failed);
            let is_recent = probed.is_some_and(|(_, since)| facts.now < *since + PROBE_WAIT);
            let serves = *health != OwnerHealth::Dead || is_recent;
            served += if serves { slots } else { 0 };
            let roster = facts.roster;
            let member_is_dead = match observed.failed.get(&member.id()) {
                _ if member.failed => !serves,
                Some(since) => is_late(*since),
                None => {
                    observed.silent.contains(&member.id())
                        || is_dead(facts, observed, member)
                        || roster.is_gone(member.uid)
                            && roster.away_since(member.uid).is_some_and(is_late)
                }
            };
            // Pods can be healthy although the agent on their node is dead.
            let is_dead = member_is_dead && *probe != Some(ProbeState::Answers);
            // With all nodes lost no member is removed, but none serves either.
            if slots > 0 && (is_dead || observed.unreachable && facts.node_is_lost(member)) {
                self.dead_owners.slots += if serves { slots.into() } else { 0 };
                self.dead_owners.names.push(member.name.clone());
            }
        }
        self.dead_owners.names.dedup();
        served
    }

    fn collect_problems(&mut self, facts: &Facts<'_>, stages: &Stages, cell: &JudgedCell<'_>) {
        let observed = facts.observations.of(&cell.map.cell);
        for member in &cell.map.members {
            if member.failed {
                // Nobody can look at a pod that is gone. The status says why it has no successor.
                let exists = facts.roster.away_since(member.uid).is_none();
                self.failed.extend(exists.then(|| member.name.clone()));
            } else if observed.unproven.contains(&member.id()) {
                self.unproven.push(member.name.clone());
            }
        }
        let unreported = stages.load.unreported();
        for judged in &cell.owners {
            let (uid, name) = (judged.owner.uid, &judged.owner.name);
            let pod = judged.probe.and_then(|_| facts.inventory.selected_pod(uid));
            let is_ready = pod.is_some_and(|pod| pod.readiness == Readiness::Ready && !pod.ending);
            let probe = judged.probe.filter(|_| is_ready && !judged.member.failed);
            let probed = observed.owners.get(&uid);
            let has_lasted = |time| probed.is_some_and(|(_, since)| facts.now >= *since + time);
            let lasts = has_lasted(FAILING_AFTER);
            let problems = &mut self.owners;
            let names = match (probe, judged.health) {
                (_, OwnerHealth::Unhealthy | OwnerHealth::Unready)
                    if judged.role == Role::Keeps =>
                {
                    Some(&mut problems.unhealthy)
                }
                _ if stages.history.flaps(uid) => Some(&mut problems.flapping),
                (Some(ProbeState::Unheard), OwnerHealth::Healthy) => Some(&mut problems.unheard),
                (Some(ProbeState::Refuses), _) if lasts => Some(&mut problems.refusing),
                (Some(ProbeState::Silent | ProbeState::Unheard), _) if lasts => {
                    Some(&mut problems.failing)
                }
                (_, OwnerHealth::Unready)
                    if judged.owner.slots.is_empty()
                        && cell.map.replica(uid).is_none()
                        && judged.owner.capacity > 0
                        && has_lasted(READY_WITHIN) =>
                {
                    Some(&mut problems.awaiting_readiness)
                }
                _ if stages.history.is_never_ready(facts.now, uid) => {
                    Some(&mut problems.never_ready)
                }
                _ if unreported.contains(&uid) => Some(&mut problems.without_load),
                _ => None,
            };
            if let Some(names) = names {
                names.push(name.clone());
            }
            if let Some(hot) = stages.load.hot_slot.filter(|hot| hot.owner == uid) {
                self.hot_slot = Some((hot, name.clone()));
            }
        }
    }
}

/// An agent that has left counts like one that has failed: on a node that shuts down it says
/// goodbye, and the other pods there stay Ready all the same.
fn dead_nodes(facts: &Facts<'_>) -> BTreeSet<String> {
    let once_listed = facts.roster.once_listed.iter();
    let pods = once_listed.filter_map(|uid| facts.inventory.pods.get(uid));
    let mut dead: BTreeSet<String> = pods.map(|pod| pod.node.clone()).collect();
    let mut alive: Vec<&String> = facts
        .roster
        .candidates
        .values()
        .map(|candidate| &candidate.node)
        .collect();
    for map in facts.records.current() {
        let observed = facts.observations.of(&map.cell);
        for member in &map.members {
            let id = member.id();
            if member.failed || observed.failed.contains_key(&id) || observed.silent.contains(&id) {
                dead.insert(member.node.clone());
            } else {
                alive.push(&member.node);
            }
        }
    }
    for node in alive {
        dead.remove(node);
    }
    dead
}

fn restructuring(facts: &Facts<'_>) -> Option<Restructuring> {
    let old = facts.records.retired().next()?;
    let (name, members) = (&old.cell, old.members.len());
    let parts: Vec<&str> = old
        .delegation
        .iter()
        .map(|part| part.cell.as_str())
        .collect();
    Some(match parts.as_slice() {
        [into] => Restructuring::Merge(format!("{name} ({members} members) is merged into {into}")),
        _ => Restructuring::Split(format!(
            "{name} ({members} members) becomes {}; {} of {} parts have all of their members",
            parts.join(" and "),
            parts
                .iter()
                .filter(|part| facts.observations.of(part).arrived)
                .count(),
            parts.len()
        )),
    })
}

/// The moves that would even out the slots, while the spec only allows them to be shown.
fn preview(facts: &Facts<'_>, stages: &Stages, cells: &[JudgedCell<'_>]) -> Option<PlanPreview> {
    if facts.policy.balancing.mode != Automation::Preview {
        return None;
    }
    stages
        .pools(cells, pool_size(facts, cells), None)
        .find_map(|pool| {
            let (mut moves, load_gain) = stages.balance(facts, &pool).ok()?;
            // Slots without an owner get one in every mode.
            moves.retain(|step| step.from.is_some());
            let mut owners = pool.snapshot.owners.values();
            let cause = match load_gain {
                Some(_) => "Load",
                None if owners.any(|owner| owner.capacity == 0 && !owner.slots.is_empty()) => {
                    "Drain"
                }
                None => "Rebalance",
            };
            (!moves.is_empty()).then(|| PlanPreview {
                parent_epoch: pool.snapshot.parent_epoch,
                cause: cause.to_owned(),
                moves: moves
                    .iter()
                    .flat_map(|step| step.slots.ranges())
                    .map(|_| 1)
                    .sum(),
                slots: moves.iter().map(|step| u32::from(step.slots.len())).sum(),
                field: "balancing.mode",
            })
        })
}
