//! What keeps selected pods from owning slots, each with the pods and the next step.

use std::collections::{BTreeMap, BTreeSet};

use slotmesh_api::GossipCluster;
use slotmesh_api::conditions::reasons;
use slotmesh_map::limits::OWNERS_PER_MEMBER_MAX;
use slotmesh_planner::some;

use crate::interface::{CellPhase, CellStatus};
use crate::inventory::ANNOTATION_CAPACITY;
use crate::inventory::owners::Selection;

use super::place;

pub(super) mod servers;

pub(super) type Problem = (&'static str, String);

/// Every problem, the gravest first. Pods on `starting_nodes` may still lack their agent.
pub(super) fn problems(
    cluster: &GossipCluster,
    selection: &Selection,
    cell: &CellStatus,
    starting_nodes: &BTreeSet<String>,
) -> Vec<Problem> {
    let (namespace, name) = place(cluster);
    let edit = format!("kubectl -n {namespace} edit gossip {name}");
    let mut problems = Vec::new();
    if selection.matching == 0 {
        let message = format!(
            "owners.selector matches no pod of the namespace {namespace}, so nobody can own slots; \
             unless the workload is scaled to zero, compare the labels: kubectl -n {namespace} get pods --show-labels"
        );
        problems.push((reasons::NO_PODS_SELECTED, message));
    }
    if let Some((_, other)) = selection.shared.first() {
        let pods: Vec<&str> = selection
            .shared
            .iter()
            .map(|(pod, _)| pod.as_str())
            .collect();
        let message = format!(
            "{} belong to the cluster {other}, which selects them too and is older; give the two \
             clusters different selectors: {edit}. A pod gets its keys from one cluster and at one \
             port, so for a second port serve both on one, or let a proxy in the pod tell them apart",
            some(&pods)
        );
        problems.push((reasons::OWNERS_SHARED, message));
    }
    if !selection.without_port.is_empty() {
        let pods: Vec<&str> = selection.without_port.iter().map(String::as_str).collect();
        let message = format!(
            "{} have no container port of the name that owners.port asks for; name the port in the \
             pod template, or set its number: {edit}",
            some(&pods)
        );
        problems.push((reasons::OWNERS_WITHOUT_PORT, message));
    }
    if matches!(cell.phase, CellPhase::Serving | CellPhase::NoOwners) {
        problems.extend(without_agent(cluster, selection, cell, starting_nodes));
    }
    problems.extend(crowded(selection));
    let unheard: Vec<&str> = cell
        .planner
        .owners
        .unheard
        .iter()
        .map(String::as_str)
        .collect();
    if !unheard.is_empty() {
        let message = format!(
            "{} are Ready, but the agents of their nodes cannot reach them, so only Kubernetes tells \
             when they die; most likely a NetworkPolicy keeps the agents out: allow ingress to the \
             probed port from pods with the label app.kubernetes.io/name=slotmesh-agent, or set \
             owners.probe.type to None",
            some(&unheard)
        );
        problems.push((reasons::PROBES_UNANSWERED, message));
    }
    problems.extend(servers::not_following(cluster, &cell.server_problems));
    problems.extend(unhealthy(cluster, selection, cell));
    if let Some((pod, text)) = selection.unclear.first() {
        let message = format!(
            "{ANNOTATION_CAPACITY}={text:?} of pod {pod} is no whole number from 0 to 10000; 100 \
             is usual, 0 drains the pod: kubectl -n {namespace} annotate pod {pod} --overwrite \
             {ANNOTATION_CAPACITY}=100"
        );
        problems.push((reasons::INVALID_CAPACITY, message));
    }
    problems
}

fn without_agent(
    cluster: &GossipCluster,
    selection: &Selection,
    cell: &CellStatus,
    starting_nodes: &BTreeSet<String>,
) -> Option<Problem> {
    let of_members = cell.members.iter().map(|member| &member.node);
    let nodes: BTreeSet<&String> = of_members.chain(starting_nodes).collect();
    let pods = selection.selected.pods.values();
    let without = pods.filter(|pod| !pod.ending && !nodes.contains(&pod.node));
    let without: Vec<_> = without.collect();
    let first = without.first()?;
    let names: Vec<&str> = without.iter().map(|pod| pod.name.as_str()).collect();
    let effect = if cluster.needs_own_agents() {
        "cannot own slots there"
    } else if selection.selected.ruled_out_nodes.contains(&first.node) {
        "own slots only while no pod with an agent can"
    } else {
        "own slots by the probes of other agents, which notice a dead node later"
    };
    let message = format!(
        "{} run on nodes without a member, such as {}, and {effect}; see why it has \
         no agent: kubectl -n {} get pods -o wide --field-selector spec.nodeName={} \
         (agent.nodeSelector and agent.tolerations say where agents run)",
        some(&names),
        first.node,
        place(cluster).0,
        first.node
    );
    Some((reasons::OWNERS_WITHOUT_AGENT, message))
}

fn crowded(selection: &Selection) -> Option<Problem> {
    let mut by_node: BTreeMap<&str, usize> = BTreeMap::new();
    for pod in selection.selected.pods.values().filter(|pod| !pod.ending) {
        *by_node.entry(&pod.node).or_default() += 1;
    }
    let (node, count) = by_node.into_iter().max_by_key(|(_, count)| *count)?;
    (count > OWNERS_PER_MEMBER_MAX).then(|| {
        let message = format!(
            "{count} selected pods run on node {node}, and only {OWNERS_PER_MEMBER_MAX} of a node \
             can own slots; spread them over more nodes, for example with topologySpreadConstraints"
        );
        (reasons::TOO_MANY_OWNERS, message)
    })
}

/// Pods that fail the probes of agents or kubelets.
fn unhealthy(
    cluster: &GossipCluster,
    selection: &Selection,
    cell: &CellStatus,
) -> impl Iterator<Item = Problem> {
    let ((namespace, name), problems) = (place(cluster), &cell.planner.owners);
    let selected = &selection.selected;
    let (port, field) = match selected
        .probe
        .as_ref()
        .and_then(|probe| probe.http.as_ref()?.port)
    {
        Some(port) => (port, "owners.probe.http.port"),
        None => {
            let first = selected
                .pods
                .values()
                .find(|pod| problems.refusing.first() == Some(&pod.name));
            (first.map_or(0, |pod| pod.address.port()), "owners.port")
        }
    };
    let refusing = format!(
        "are Ready, but refuse connections on port {port}; {field} must be the port on which the \
         container listens, not that of a Service, and no NetworkPolicy may reject the agents: \
         kubectl -n {namespace} edit gossip {name}"
    );
    let all = [
        (
            &problems.refusing,
            reasons::PROBES_FAILING,
            refusing.as_str(),
        ),
        (
            &problems.unhealthy,
            reasons::OWNERS_UNHEALTHY,
            "do not answer or are not Ready, more than balancing.maxUnhealthyPercent \
             simultaneously, so they keep their slots: something that all of them need is \
             likelier at fault",
        ),
        (
            &problems.flapping,
            reasons::OWNERS_FLAPPING,
            "fail again and again soon after they get slots, so they wait longer each time before \
             they get any",
        ),
        (
            &problems.failing,
            reasons::PROBES_FAILING,
            "are Ready, but fail their agent's probe with an error status or no response in time, \
             so they get no slots",
        ),
        (
            &problems.never_ready,
            reasons::OWNERS_NOT_READY,
            "own slots because they answer their agent's probe, but have not become Ready within a \
             minute; an owners.probe of type HTTP keeps slots from pods that cannot serve them",
        ),
        (
            &problems.awaiting_readiness,
            reasons::OWNERS_NOT_READY,
            "answer their agent's probe, but get no slots before they are Ready, because the \
             cluster has a router; if they are not still loading, see to it that their \
             readinessProbe passes without slots",
        ),
    ];
    let problems = all.map(|(pods, reason, what)| {
        let first = pods.first()?;
        Some((
            reason,
            format!(
                "{} {what}; look at one: kubectl -n {namespace} describe pod {first}",
                some(pods)
            ),
        ))
    });
    problems.into_iter().flatten()
}

#[cfg(test)]
mod tests;
