//! Step "owner health": what each owner does in the next plan.
//!
//! | health ([`OwnerHealth`]) | role |
//! |---|---|
//! | Starting | keeps what it has |
//! | Healthy | takes its share; stands by in a back-off ([`history`]) or without a working agent |
//! | Unhealthy | fails; keeps what it has if too many others are unhealthy too |
//! | Unready | gives its slots away without having failed; keeps them as an unhealthy one does |
//! | Dead | fails; keeps what it has while its member is kept by a freeze |
//! | Terminating | ends |
//!
//! If nobody can take the slots of an owner, it keeps them. Pods with an agent come first: a pod on
//! a [host](hosts) gets its first slots only if none of them can, or when its agent is overdue.

pub(crate) mod history;
mod hosts;
pub(crate) mod listing;
pub(crate) mod quarantine;

use std::collections::BTreeSet;

use slotmesh_map::map::{Map, Member, Owner};
use slotmesh_mesh::owners::{OwnerHealth, PodLifecycle, ProbeState};

use crate::facts::Facts;
use crate::members::disposition::{Disposition, Dispositions};
use crate::members::successors;
use crate::probes::{awaits_probes, can_vouch, is_node_in_doubt, is_probed};
use crate::{Readiness, SelectedPod, absences};

use history::History;

/// What an owner does in the next plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It gets its share.
    Takes,
    /// It keeps what it owns, and gets more only if nobody else can.
    StandsBy,
    /// It keeps what it owns, and gets nothing more.
    Keeps,
    /// Others get its slots because it terminates, or is no longer selected.
    Ends,
    /// Others get its slots because it is not Ready. It lives.
    Unready,
    /// Others get its slots because it does not work.
    Fails,
    /// Others get its slots because there are too many primaries.
    Retires,
}

/// An owner with its health and role.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judged<'a> {
    pub(crate) member: &'a Member,
    pub(crate) owner: &'a Owner,
    pub(crate) probe: Option<ProbeState>,
    pub(crate) health: OwnerHealth,
    pub(crate) role: Role,
}

impl Judged<'_> {
    pub(crate) fn takes_slots(&self) -> bool {
        self.role == Role::Takes && self.owner.capacity > 0
    }
}

/// A map with its owners.
pub(crate) struct JudgedCell<'a> {
    pub(crate) map: &'a Map,
    pub(crate) owners: Vec<Judged<'a>>,
}

pub(crate) fn judge<'a>(
    facts: &Facts<'_>,
    history: &History,
    dispositions: &Dispositions,
    maps: impl Iterator<Item = &'a Map>,
) -> Vec<JudgedCell<'a>> {
    let mut cells: Vec<_> = maps
        .map(|map| judge_cell(facts, history, dispositions, map))
        .collect();
    let owners = cells.iter().flat_map(|cell| &cell.owners);
    // New pods that answer 503 while they load are no sign of a common cause.
    let is_new = |judged: &Judged<'_>| {
        let pod = facts.inventory.selected_pod(judged.owner.uid);
        judged.owner.slots.is_empty() && pod.is_some_and(|pod| pod.readiness == Readiness::NotYet)
    };
    let is_out = |judged: &Judged<'_>| match judged.health {
        OwnerHealth::Unready => !judged.owner.slots.is_empty(),
        health => health == OwnerHealth::Unhealthy,
    };
    let unhealthy = owners
        .clone()
        .filter(|judged| is_out(judged) && !is_new(judged));
    if facts.are_too_many(unhealthy.count(), owners.count()) {
        let owners = cells.iter_mut().flat_map(|cell| &mut cell.owners);
        for owner in owners.filter(|judged| is_out(judged)) {
            owner.role = Role::Keeps;
        }
    }
    prefer_pods_with_agents(facts, &mut cells);
    cells
}

/// A pod on a host waits for its first slots while pods with an agent can take them. It also waits
/// for an answer to its host's probe, because nothing else shows that its node lives.
fn prefer_pods_with_agents(facts: &Facts<'_>, cells: &mut [JudgedCell<'_>]) {
    let hosted_pod = |judged: &Judged<'_>| facts.hosted_pod(judged.member, judged.owner.uid);
    let mut owners = cells.iter().flat_map(|cell| &cell.owners);
    let has_taker = owners.any(|judged| judged.takes_slots() && hosted_pod(judged).is_none());
    for JudgedCell { map, owners } in cells {
        for judged in owners {
            if judged.role == Role::Takes
                && !map.is_in_service(judged.owner)
                && let Some(pod) = hosted_pod(judged)
                && (has_taker && !absences::is_overdue(facts, &pod.node)
                    || is_probed(map) && judged.probe != Some(ProbeState::Answers))
            {
                judged.role = Role::StandsBy;
            }
        }
    }
}

fn judge_cell<'a>(
    facts: &Facts<'_>,
    history: &History,
    dispositions: &Dispositions,
    map: &'a Map,
) -> JudgedCell<'a> {
    let observed = facts.observations.of(&map.cell);
    let successors = match facts.inventory.selected {
        Some(_) => BTreeSet::new(),
        None => successors::waiting(facts, map),
    };
    let mut owners = Vec::new();
    for member in &map.members {
        let disposition = dispositions.of(member);
        let is_kept = disposition.is_failure()
            || disposition == Disposition::AwaitingReplacement
            || awaits_probes(facts, map, member);
        for owner in &member.owners {
            let probe = observed.probe(owner.uid);
            let pod = history.pod_lifecycle(facts, map, member, owner, probe);
            let is_in_doubt = is_node_in_doubt(facts, map, member, owner);
            let health = match OwnerHealth::of(map, owner, is_in_doubt, probe, pod) {
                OwnerHealth::Unhealthy
                    if probe != Some(ProbeState::Silent)
                        && can_vouch(facts, map, member, owner)
                        && history.may_be_blocked(facts, owner) =>
                {
                    OwnerHealth::Starting
                }
                health => health,
            };
            let awaits_agent = || {
                let manages_without = facts.allows_hosts() && probe == Some(ProbeState::Answers);
                member.failed && !(manages_without && absences::is_overdue(facts, &member.node))
            };
            let role = match health {
                _ if matches!(pod, PodLifecycle::Terminating | PodLifecycle::Gone) => Role::Ends,
                _ if is_kept && probe != Some(ProbeState::Refuses) => Role::Keeps,
                OwnerHealth::Unhealthy | OwnerHealth::Dead => Role::Fails,
                OwnerHealth::Unready => Role::Unready,
                OwnerHealth::Starting | OwnerHealth::Terminating => Role::Keeps,
                OwnerHealth::Healthy
                    if awaits_agent()
                        || observed.unreachable
                        || observed.silent.contains(&member.id())
                        || successors.contains(&owner.uid)
                        || history.may_be_restarting(facts, owner.uid)
                        || history.backs_off(facts, owner.uid) =>
                {
                    Role::StandsBy
                }
                OwnerHealth::Healthy => Role::Takes,
            };
            owners.push(Judged {
                member,
                owner,
                probe,
                health,
                role,
            });
        }
    }
    JudgedCell { map, owners }
}

/// Whether a pod gets requests only while it is Ready, as behind a Service.
fn is_gated(facts: &Facts<'_>, pod: &SelectedPod) -> bool {
    facts.policy.routed && pod.readiness_is_probed
}

/// The state of a pod that is not Ready.
fn unready_lifecycle(
    facts: &Facts<'_>,
    map: &Map,
    member: &Member,
    owner: &Owner,
    pod: &SelectedPod,
) -> PodLifecycle {
    // Where no agent's probe vouches for a pod, the loss of readiness may be its death.
    let is_watched = can_vouch(facts, map, member, owner);
    // A server that a client blocks fails its readiness probe too.
    let blocked = &facts.observations.of(&map.cell).copies.blocked;
    match pod.readiness {
        Readiness::Lost if is_watched && blocked.contains(&owner.uid) => PodLifecycle::Running,
        Readiness::Lost if !is_watched || !is_gated(facts, pod) => PodLifecycle::NotReady,
        _ if is_gated(facts, pod) => PodLifecycle::Withdrawn,
        _ => PodLifecycle::Running,
    }
}

/// Whether a terminating pod can go on serving its users. Where agents probe it, its readiness does
/// not count: many applications fail that probe on purpose when they begin to end.
pub(crate) fn still_serves(facts: &Facts<'_>, map: &Map, judged: &Judged<'_>) -> bool {
    let Some(pod) = facts.inventory.selected_pod(judged.owner.uid) else {
        return false;
    };
    !matches!(judged.probe, Some(ProbeState::Refuses | ProbeState::Silent))
        && (judged.health == OwnerHealth::Terminating || awaits_probes(facts, map, judged.member))
        && (is_probed(map) || pod.readiness != Readiness::Lost)
        && !facts.owners_node_is_lost(judged.member, judged.owner.uid)
}

/// Whether a listed owner may still work on slots that it has lost, or have their state.
pub(crate) fn is_alive(facts: &Facts<'_>, map: &Map, member: &Member, owner: &Owner) -> bool {
    let Some(pod) = facts.inventory.selected_pod(owner.uid) else {
        return owner.uid == member.uid && !member.failed;
    };
    let probe = facts.observations.of(&map.cell).probe(owner.uid);
    let is_in_doubt =
        is_node_in_doubt(facts, map, member, owner) && !awaits_probes(facts, map, member);
    let (probe, state) = match pod.readiness {
        // Many servers close their port on SIGTERM, and then finish the requests that they have.
        _ if pod.ending => (
            probe.filter(|answer| *answer != ProbeState::Refuses),
            PodLifecycle::Terminating,
        ),
        Readiness::Ready => (probe, PodLifecycle::Running),
        Readiness::Lost | Readiness::NotYet => {
            (probe, unready_lifecycle(facts, map, member, owner, pod))
        }
    };
    match OwnerHealth::of(map, owner, is_in_doubt, probe, state) {
        OwnerHealth::Dead => false,
        // An unhealthy owner keeps its slots only when the fault is assumed to be elsewhere.
        OwnerHealth::Unhealthy => !owner.slots.is_empty(),
        OwnerHealth::Starting
        | OwnerHealth::Healthy
        | OwnerHealth::Unready
        | OwnerHealth::Terminating => true,
    }
}
