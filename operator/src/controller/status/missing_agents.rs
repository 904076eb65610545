//! Finds agents that are not members, and what Kubernetes says about them.

use k8s_openapi::api::apps::v1::DaemonSet;
use kube::Resource;
use slotmesh_api::conditions::reasons;
use slotmesh_api::{GossipCluster, GossipClusterStatus};

use crate::controller::Managed;
use crate::controller::cell::daemon_set_of;
use crate::controller::context::Context;
use crate::controller::events;
use crate::controller::inventory::UnclearCapacity;
use crate::controller::queue::Name;
use crate::controller::status::Missing;
use crate::controller::status::absent::{Absent, absent};
use crate::interface::{CellPhase, CellStatus, ClusterKey};

impl Managed {
    /// The agents that are missing now. What only events say comes a little later, and then puts
    /// the cluster into the queue.
    pub(in crate::controller) fn missing(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        name: &Name,
        cell: Option<&CellStatus>,
    ) -> Missing {
        let agents = self.rollout.agents.as_ref();
        // Until the controller has seen the template, its numbers refer to an older one.
        let seen = agents.is_some_and(|agents| !agents.unseen);
        let rolls = agents.is_some_and(|agents| agents.outdated > 0) && !self.rollout.on_delete;
        let daemon_set = daemon_set_of(context, key).filter(|_| seen);
        let daemon_set: Option<&DaemonSet> = daemon_set.as_deref();
        let pods = context.views.pods.state();
        let members = cell.map_or(&[][..], |cell| &cell.members);
        let absent = absent(key, pods.iter().map(AsRef::as_ref), members, daemon_set);
        if cell.is_some_and(|cell| cell.phase != CellPhase::Starting) {
            let before = cluster.status.as_ref();
            let failed = self.failed_before.take();
            self.failed_before = Some(still_failed(failed, before, &absent));
        }
        let subject = absent.subject(daemon_set, rolls);
        Missing {
            events: self.causes.of(context, name, subject),
            failed_before: self.failed_before.clone().unwrap_or_default(),
            absent,
        }
    }

    /// Publishes one event for each node whose annotation is no valid capacity, however often the
    /// operator looks at it.
    pub(in crate::controller) async fn tell_of_capacities(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
    ) {
        let news: Vec<(&String, &UnclearCapacity)> = self
            .unclear_capacities
            .iter()
            .filter(|(node, unclear)| self.told_capacities.get(*node) != Some(unclear))
            .collect();
        for (node, unclear) in news {
            let event = events::warning(reasons::INVALID_CAPACITY, "Weigh", unclear.tell(node));
            events::publish(&context.recorder, &event, &cluster.object_ref(&())).await;
        }
        self.told_capacities.clone_from(&self.unclear_capacities);
    }
}

/// Names of members that had failed when this operator began to lead, and that have not been
/// members since. The previous operator wrote only their number into the status, so this one
/// assumes that they are the oldest absent agents.
fn still_failed(
    known: Option<Vec<String>>,
    before: Option<&GossipClusterStatus>,
    absent: &Absent,
) -> Vec<String> {
    let absent = || absent.pods.iter().map(|pod| &pod.name);
    if let Some(mut known) = known {
        known.retain(|name| absent().any(|absent| absent == name));
        return known;
    }
    let count = before.and_then(|status| status.failed_members).unwrap_or(0);
    let count = usize::try_from(count).unwrap_or(0);
    absent().take(count).cloned().collect()
}

#[cfg(test)]
mod tests;
