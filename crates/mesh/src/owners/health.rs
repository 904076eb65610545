//! The single definition of an owner's health. The planner moves slots by it, the status shows it,
//! and agents use it to choose provisional owners and to mark dead ones.
//!
//! ```text
//!               answers its probe, or is Ready
//!   Starting ───────────────────────────────────▶ Healthy ◀─────────────────────┐
//!                                                    │                          │ answers again
//!        fails its probe, or is no longer Ready      ├────────▶ Unhealthy ──────┤
//!        behind a router: answers, and is not Ready  ├────────▶ Unready ────────┤
//!        refuses connections, or its node is silent  ├────────▶ Dead ───────────┘
//!                                                    │            ▲ the same, or its pod is gone
//!        is being deleted, or no longer selected     └────────▶ Terminating
//! ```
//!
//! # From what it follows
//!
//! Two sources know something about a pod, and neither is enough: agents cannot read pods, and
//! Kubernetes is slow to notice a death.
//!
//! 1. An agent probes the pod, and finds its [`ProbeState`]. That travels in the agent's statement
//!    as a [`ProbeResult`](super::ProbeResult), beside other findings about the pod.
//! 2. The planner reads the pod's [`PodLifecycle`] from what Kubernetes says.
//! 3. [`OwnerHealth::of`] combines the two with the verdict on the pod's agent. The result says
//!    whether the pod can serve requests.
//! 4. With replicas or disks, the planner also has to know whether the pod still has its data. It
//!    derives that, the `CopyState`, from the health and the probe.

use slotmesh_map::map::{Map, Owner};

use super::ProbeState;

/// The health of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerHealth {
    /// Nothing shows yet whether it works.
    Starting,
    /// It works.
    Healthy,
    /// Its process may run, but does not work.
    Unhealthy,
    /// Its process runs and can finish what it has begun, but it wants no new requests.
    Unready,
    /// It works, but not for long.
    Terminating,
    /// Its process has ended, or nobody reaches its node.
    Dead,
}

/// What Kubernetes says about an owner's pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodLifecycle {
    /// Kubernetes says nothing for or against it. Agents, which cannot read pods, always use this.
    Running,
    /// It is Ready, and no probe by an agent has to confirm that.
    Ready,
    /// It was Ready before.
    NotReady,
    /// Its readiness probe decides whether routers send it requests, and it is not Ready.
    Withdrawn,
    /// It is being deleted, or no longer selected.
    Terminating,
    /// It has finished, or was deleted.
    Gone,
}

impl OwnerHealth {
    /// The health of a listed owner. If the agent on its node is gone, `probe` is the result of the
    /// indirect probers.
    #[must_use]
    pub fn of(
        map: &Map,
        owner: &Owner,
        agent_is_gone: bool,
        probe: Option<ProbeState>,
        pod: PodLifecycle,
    ) -> Self {
        let answers = probe == Some(ProbeState::Answers);
        match (probe, pod) {
            (Some(ProbeState::Refuses), _) | (_, PodLifecycle::Gone) => Self::Dead,
            _ if agent_is_gone && !answers => Self::Dead,
            (_, PodLifecycle::Terminating) => Self::Terminating,
            (Some(ProbeState::Silent), _) | (_, PodLifecycle::NotReady) => Self::Unhealthy,
            (_, PodLifecycle::Withdrawn) => Self::Unready,
            // Agents send no probe result for an owner that is in service and answers.
            _ if answers || pod == PodLifecycle::Ready || map.is_in_service(owner) => Self::Healthy,
            _ => Self::Starting,
        }
    }

    /// Whether the owner is unhealthy or dead.
    #[must_use]
    pub fn has_failed(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Dead)
    }
}
