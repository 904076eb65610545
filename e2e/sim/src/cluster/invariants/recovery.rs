//! After the loss of nodes SlotMesh recovers no later than Kubernetes alone would.

use std::time::Duration;

use slotmesh_mesh::time::Instant;
use slotmesh_planner::Readiness;

use super::{Rule, Violation};
use crate::cluster::kubernetes::{Node, Pod};
use crate::cluster::{Cluster, Link};

/// Time from when Kubernetes loses a node until its slots have moved.
const PROMISED: Duration = Duration::from_secs(5);
/// Time that an operator needs to learn the state, after its start or a change. It includes 10 s
/// until a dead connection times out. Kubernetes needs twice as long to lose a node.
const LEARNING: Duration = Duration::from_secs(20);

impl Cluster {
    /// Suspends the rule while the operator is hindered, or a record is lost.
    pub(in crate::cluster) fn note_hindrances(&mut self) {
        if !self.operators.are_unhindered() || !self.records.lost.is_empty() {
            self.ledger.hindered_at = self.now;
        }
    }

    pub(in crate::cluster) fn check_recovery(&mut self) -> Result<(), Violation> {
        self.note_hindrances();
        let kubernetes = &self.kubernetes;
        let is_known = |since: Instant| self.now >= since + LEARNING;
        let is_overdue = |node: &Node| {
            node.link != Link::Up
                && is_known(node.link_since)
                && node.lost_since.is_some_and(|at| self.now > at + PROMISED)
        };
        if !is_known(self.ledger.hindered_at) || !kubernetes.nodes.iter().any(is_overdue) {
            return Ok(());
        }
        let node = |pod: &Pod| kubernetes.nodes.get(pod.node);
        let stuck = self.ledger.owners().find(|(_, owner, decided)| {
            kubernetes
                .pods
                .get(&owner.uid)
                .and_then(node)
                .is_some_and(is_overdue)
                && !owner.slots.intersection(decided).is_empty()
        });
        let Some((_, stuck, _)) = stuck else {
            return Ok(());
        };
        let is_steady = |uid| {
            kubernetes.pods.get(&uid).is_some_and(|pod| {
                kubernetes.is_healthy(pod)
                    && pod.readiness == Readiness::Ready
                    && is_known(pod.readiness_since)
                    && node(pod).is_some_and(|node| is_known(node.link_since))
            })
        };
        let is_drained = |uid| kubernetes.pods.get(&uid).is_some_and(|pod| pod.drained);
        let anybody_can = self.ledger.owners().any(|(member, owner, _)| {
            is_steady(member.uid) && is_steady(owner.uid) && !is_drained(owner.uid)
        });
        Rule::RecoversInTime.demands(!anybody_can, || {
            format!(
                "{} keeps {} slots on a lost node",
                stuck.name,
                stuck.slots.len()
            )
        })
    }
}
