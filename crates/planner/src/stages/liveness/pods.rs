//! Combines probe results with Kubernetes' view to decide whether each pod works.
//!
//! There are two sources, and neither is enough alone: agents cannot read pods, and Kubernetes is
//! slow to notice a death. A pod's *prober* is the member that lists it. That is the agent on its
//! node, or a host on another node. If it is gone, [other agents](super::witnesses) probe.
//!
//! The agents' gossiped reports have little room. So a prober omits the slot owners and ready
//! replicas that answer, and other agents omit the nodes that do not. Only this module interprets a
//! missing result.

use std::time::Duration;

use slotmesh_map::map::{Map, Member, Owner};
use slotmesh_mesh::owners::ProbeState;
use slotmesh_mesh::time::Instant;

use super::agents::{AgentEvidence, AgentPodState, has_probe_wait_passed};
use super::history::{POD_READY_TIMEOUT, PodProbeHistory, is_gated_by_readiness};
use crate::inputs::facts::PlanningFacts;
use crate::inputs::inventory::{Readiness, SelectedPod};
use crate::inputs::observation::PROBE_RESULT_WAIT;

/// A pod that is Ready and fails probes for this time is not merely starting or restarting.
const READY_POD_FAILING_AFTER: Duration = Duration::from_secs(10);

/// Whether a pod works, according to all evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    Alive,
    /// The pod is behind a router and not Ready. It can finish its requests, but wants no new ones.
    Withdrawn,
    /// It is not known yet whether the pod works. The next probe result decides, or else the
    /// deadline if there is one.
    Unknown(UnknownReason, Option<Instant>),
    Failed(FailureCause),
}

/// Why a pod's liveness is not known yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnknownReason {
    /// The pod has not answered a probe yet. At the deadline, its Ready condition is enough.
    Starting,
    /// A Valkey primary is no longer Ready, perhaps because a client blocks it.
    MayBeBlocked,
    /// The agent that probed the pod has failed, and this new leader has no results from the other
    /// agents yet.
    NewLeader,
}

/// Why a pod counts as failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureCause {
    Refuses,
    /// The kubelet has reported the end of the process that had the pod's slots, before any probe
    /// did.
    Exited,
    Deleted,
    /// The pod's node, or the agent that probed it, is gone, and no other agent gets an answer from
    /// the pod.
    NodeSilent,
    FailsProbe,
    NotReady,
}

/// A lasting problem with a pod's probes or readiness, which the cluster's status reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeProblem {
    NeverAnswered,
    Refusing,
    Failing,
    AwaitingReadiness,
}

/// A listed pod, with what its probes and Kubernetes report about it.
#[derive(Clone, Copy)]
pub(crate) struct PodEvidence<'a> {
    facts: &'a PlanningFacts<'a>,
    map: &'a Map,
    member: &'a Member,
    owner: &'a Owner,
    probe: Option<ProbeState>,
    pub(crate) pod: Option<&'a SelectedPod>,
    /// The node on which the pod runs. For a pod with a host, this differs from the listing
    /// member's node.
    pub(crate) node: &'a str,
}

impl<'a> PodEvidence<'a> {
    pub(crate) fn for_owner(
        facts: &'a PlanningFacts<'a>,
        map: &'a Map,
        member: &'a Member,
        owner: &'a Owner,
    ) -> Self {
        let pod = facts.inventory.selected_pod(owner.uid);
        Self {
            facts,
            map,
            member,
            owner,
            probe: facts
                .observations
                .for_cell(&map.cell)
                .probe_state(owner.uid),
            pod,
            node: pod.map_or(&member.node, |pod| &pod.node),
        }
    }

    /// Decides whether the pod works. If the result is `Unknown` with a deadline, the planner runs
    /// again then.
    pub(crate) fn liveness(&self, history: &PodProbeHistory) -> Liveness {
        let (facts, uid) = (self.facts, self.owner.uid);
        let unknown = |pending, until: Option<Instant>, afterwards| match until {
            Some(until) if facts.is_due_or_schedule_replan(until) => afterwards,
            _ => Liveness::Unknown(pending, until),
        };
        let observed = facts.observations.for_cell(&self.map.cell);
        let is_deleted = || !self.is_probed() || history.is_deleted(facts, &self.map.cell, uid);
        let is_node_suspect = self.is_hosted() && self.is_node_lost()
            || self.member.failed && !self.is_known_only_to_kubernetes();
        let node_silent = Liveness::Failed(FailureCause::NodeSilent);
        let pod = match (self.probe, self.pod) {
            (Some(ProbeState::Refuses), _) => return Liveness::Failed(FailureCause::Refuses),
            (_, None) if !self.is_owner_an_agent() && is_deleted() => {
                return Liveness::Failed(FailureCause::Deleted);
            }
            (None | Some(ProbeState::Unheard), _) if is_node_suspect && self.member.failed => {
                let until = observed.observed_since + PROBE_RESULT_WAIT;
                return unknown(UnknownReason::NewLeader, Some(until), node_silent);
            }
            _ if is_node_suspect && !self.has_answered() => return node_silent,
            (Some(ProbeState::Silent), _) => return Liveness::Failed(FailureCause::FailsProbe),
            (_, Some(pod)) if !pod.ending => pod,
            // The readiness of a terminating or deselected pod is ignored, because many
            // applications fail their readiness probe on purpose when they begin to shut down.
            _ => return Liveness::Alive,
        };

        // No probe has failed, so the pod's Ready condition decides.
        let not_ready = Liveness::Failed(FailureCause::NotReady);
        let is_lost = pod.readiness == Readiness::Lost;
        // A Valkey server that is blocked by a client's script or pause also fails its readiness
        // probe, although it is alive. A restarted process must first become Ready, because until
        // then its moves count as those of a dead owner, whose keys are not migrated.
        let is_blocked =
            is_lost && !self.has_exited() && observed.copy_reports.blocked_by_client.contains(&uid);
        let is_unready = pod.readiness != Readiness::Ready && !is_blocked;
        let is_primary = facts.policy.owners_are_valkey && !self.owner.slots.is_empty();
        match pod.readiness {
            // If no agent can probe the pod, a lost readiness may be the only sign of its death.
            Readiness::Lost if !self.is_probed_on_live_node() => not_ready,
            _ if is_gated_by_readiness(facts, pod)
                && self.has_exited()
                && !self.owner.slots.is_empty() =>
            {
                Liveness::Failed(FailureCause::Exited)
            }
            _ if is_unready && is_gated_by_readiness(facts, pod) => Liveness::Withdrawn,
            Readiness::Lost if is_unready && is_primary => {
                let until = history.blocked_server_report_deadline(facts.now, uid);
                unknown(UnknownReason::MayBeBlocked, Some(until), not_ready)
            }
            Readiness::Lost if is_unready => not_ready,
            _ if self.has_answered() || self.map.has_slots_or_is_ready_replica(self.owner) => {
                Liveness::Alive
            }
            Readiness::Ready if !self.is_probed() => Liveness::Alive,
            Readiness::Ready => {
                let until = history.ready_condition_trusted_at(facts, (uid, pod), self.probe);
                unknown(UnknownReason::Starting, until, Liveness::Alive)
            }
            Readiness::Lost | Readiness::NotYet => Liveness::Unknown(UnknownReason::Starting, None),
        }
    }

    pub(crate) fn probing_agent(&self) -> AgentEvidence {
        AgentEvidence::for_member(self.facts, self.map, self.member)
    }

    pub(crate) fn is_hosted(&self) -> bool {
        self.node != self.member.node
    }

    /// Whether Kubernetes has lost the pod's node.
    pub(crate) fn is_node_lost(&self) -> bool {
        match &self.facts.inventory.selected {
            Some(selected) if self.is_hosted() => selected.lost_nodes.contains(self.node),
            _ => self.facts.is_member_node_lost(self.member),
        }
    }

    /// Whether the pod is being deleted, or is no longer selected.
    pub(crate) fn is_terminating(&self) -> bool {
        let agents_own = self.facts.inventory.selected.is_none();
        !(agents_own && self.is_owner_an_agent()) && self.pod.is_none_or(|pod| pod.ending)
    }

    /// Whether Kubernetes reports that the process which was Ready has ended, although the pod was
    /// not terminating.
    pub(crate) fn has_exited(&self) -> bool {
        match (self.pod, &self.facts.inventory.selected) {
            (Some(pod), _) => {
                !pod.ending && pod.readiness == Readiness::Lost && !pod.has_been_ready
            }
            (None, Some(selected)) => selected.failed.contains(&self.owner.uid),
            (None, None) => false,
        }
    }

    /// Whether a probe or Kubernetes shows that the pod's process has ended by itself.
    pub(crate) fn has_crashed(&self) -> bool {
        self.has_exited() || self.probe == Some(ProbeState::Refuses) && !self.is_terminating()
    }

    fn is_owner_an_agent(&self) -> bool {
        self.owner.uid == self.member.uid
    }

    /// Whether the members of the pod's cell probe pods.
    pub(crate) fn is_probed(&self) -> bool {
        self.map
            .ownership
            .as_ref()
            .is_some_and(|ownership| ownership.settings.probe.is_some())
    }

    fn is_probed_on_live_node(&self) -> bool {
        self.is_probed() && !self.is_node_lost()
    }

    /// Whether an agent explicitly reports that the pod answers its probe.
    pub(crate) fn has_answered(&self) -> bool {
        self.probe == Some(ProbeState::Answers)
    }

    /// Whether a pod that is neither a slot owner nor a ready replica has no probe result yet.
    pub(crate) fn awaits_first_probe_result(&self) -> bool {
        self.is_probed()
            && self.probe.is_none()
            && !self.map.has_slots_or_is_ready_replica(self.owner)
    }

    /// Whether probes show that the pod's process runs, whatever its readiness; `None` before a
    /// result.
    pub(crate) fn is_process_running(&self) -> Option<bool> {
        match self.probe {
            None if self.is_probed_on_live_node() => {
                (!self.awaits_first_probe_result()).then_some(true)
            }
            _ => Some(self.has_answered()),
        }
    }

    /// Whether the agent that lists the pod has failed, and this leader has no probe results from
    /// the other agents yet.
    pub(crate) fn awaits_indirect_probes(&self) -> bool {
        let began = || {
            self.facts
                .observations
                .for_cell(&self.map.cell)
                .observed_since
        };
        self.member.failed && !has_probe_wait_passed(self.facts, began())
    }

    /// Whether no other agent has probed a pod since its own agent went away, so that only
    /// Kubernetes knows its state. The agent's silence is then no reason to assume that the pod is
    /// dead.
    fn is_known_only_to_kubernetes(&self) -> bool {
        let (facts, id) = (self.facts, self.member.id());
        // In Exclusive mode a pod gets no lease without its agent, so it does not matter whether
        // the pod is alive.
        let needs_agent = facts.inventory.selected.is_none() || facts.settings.lease_ms.is_some();
        if needs_agent || self.is_node_lost() {
            return false;
        }
        if !self.is_probed() {
            // Without probes, the pod counts as dead together with its agent, unless it runs on
            // another node, or that agent or its kubelet has reported since.
            return self.is_hosted() || self.probing_agent().pod != AgentPodState::Ready;
        }
        let verdicts = &facts.observations.for_cell(&self.map.cell).failed;
        let due = facts
            .indirect_probe_deadlines
            .get(&id)
            .and_then(|due| due.values().min());
        !verdicts.contains_key(&id) && due.is_none_or(|due| !facts.is_due_or_schedule_replan(*due))
    }

    /// Whether a slot owner or replica keeps its place in the map although the agent that probed it
    /// is gone.
    pub(crate) fn stays_listed_without_agent(&self) -> bool {
        let is_needed = !self.owner.slots.is_empty() || self.map.replica(self.owner.uid).is_some();
        let keeps_slots = !self.is_terminating() || self.facts.keep_slots_in_use_policy().is_some();
        is_needed && keeps_slots && self.outlives_agent()
    }

    /// Whether the pod counts as alive although the agent that probed it is gone.
    pub(crate) fn outlives_agent(&self) -> bool {
        self.pod.is_some_and(|pod| {
            self.has_answered()
                || self.awaits_indirect_probes()
                || pod.readiness != Readiness::Lost && self.is_known_only_to_kubernetes()
        })
    }

    fn has_probe_state_lasted(&self, time: Duration) -> bool {
        let results = &self
            .facts
            .observations
            .for_cell(&self.map.cell)
            .probe_states;
        results
            .get(&self.owner.uid)
            .is_some_and(|(_, since)| self.facts.now >= *since + time)
    }

    /// Whether the pod's probe result is less than `PROBE_RESULT_WAIT` old, and its agent has not
    /// failed.
    pub(crate) fn is_probe_result_new(&self) -> bool {
        self.probe.is_some()
            && !self.member.failed
            && !self.has_probe_state_lasted(PROBE_RESULT_WAIT)
    }

    pub(crate) fn probe_problem(&self, liveness: Liveness) -> Option<ProbeProblem> {
        let (probe, pod, owner) = (self.probe?, self.pod?, self.owner);
        let is_idle = owner.slots.is_empty() && self.map.replica(owner.uid).is_none();
        let waits = liveness == Liveness::Withdrawn && is_idle && owner.capacity > 0;
        Some(match probe {
            _ if waits && self.has_probe_state_lasted(POD_READY_TIMEOUT) => {
                ProbeProblem::AwaitingReadiness
            }
            _ if pod.readiness != Readiness::Ready || pod.ending || self.member.failed => {
                return None;
            }
            ProbeState::Unheard if liveness == Liveness::Alive => ProbeProblem::NeverAnswered,
            _ if self.has_answered() || !self.has_probe_state_lasted(READY_POD_FAILING_AFTER) => {
                return None;
            }
            ProbeState::Refuses => ProbeProblem::Refusing,
            _ => ProbeProblem::Failing,
        })
    }
}
