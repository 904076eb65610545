//! Slots that wait for a pod to return with its disk. Nobody serves them, so the cluster is not
//! `Ready`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use slotmesh_api::conditions::reasons;
use slotmesh_api::{AwaitedPod, GossipCluster, HeldSlots, WAITING_PODS_MAX};
use slotmesh_mesh::load::ServerProblem;
use slotmesh_mesh::slot::SLOT_COUNT;
use slotmesh_planner::some;

use crate::interface::{CellStatus, Copies};

use super::owners::{Problem, servers};
use super::place;

pub(super) fn held_slots(copies: &Copies) -> Option<HeldSlots> {
    let pods = copies.held.iter().take(WAITING_PODS_MAX);
    let pods = pods.map(|hold| AwaitedPod {
        name: hold.pod.clone(),
        slots: hold.slots.into(),
        until: hold.until.map(Time),
    });
    (!copies.held.is_empty()).then(|| HeldSlots {
        slots: i32::try_from(copies.held_slots()).unwrap_or(i32::MAX),
        pods: pods.collect(),
    })
}

/// What is waited for, until when, and how to give up. The message ends with a harmless command,
/// because the plugin offers that one as the next step.
pub(super) fn not_ready(cluster: &GossipCluster, cell: &CellStatus) -> Option<Problem> {
    let Some(first) = cell.copies.held.first() else {
        return held_by_servers(cluster, cell);
    };
    let held = cell.copies.held_slots();
    let pods = Vec::from_iter(cell.copies.held.iter().map(|hold| hold.pod.as_str()));
    let served = cell.served_slots.saturating_sub(cell.dead_owners.slots);
    let others = match u32::from(SLOT_COUNT).saturating_sub(served + held) {
        0 => String::new(),
        slots => format!(", and {slots} more have no live owner"),
    };
    let message = format!(
        "{held} of {SLOT_COUNT} slots wait for {} to return with their data on disk{others}; the \
         wait for {} ends at {}, and then its data is lost; raise owners.holdSeconds to wait \
         longer, or set it to 0 to give the data up now; next: kubectl -n {} describe pod {}",
        some(&pods),
        first.pod,
        first
            .until
            .map_or("no set time".to_owned(), |until| until.to_string()),
        place(cluster).0,
        first.pod
    );
    Some((reasons::SLOTS_HELD, message))
}

/// The map has given slots to a server that does not take them, because their keys had not left a
/// pod that is away now.
fn held_by_servers(cluster: &GossipCluster, cell: &CellStatus) -> Option<Problem> {
    let mut problems = cell.server_problems.iter();
    let (pod, problem) = problems.find(|(_, it)| matches!(it, ServerProblem::AwaitsKeys(_)))?;
    Some((reasons::SLOTS_HELD, servers::why(cluster, problem, pod)))
}
