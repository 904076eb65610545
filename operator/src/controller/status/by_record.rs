//! Reads the owners of the slots from the records while no cell can report them, because the keys
//! are lost or a record cannot be used. It does not check the seals, so the operator uses the
//! result only for reports.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::ListParams;
use slotmesh_api::GossipCell;
use slotmesh_api::names::LABEL_CLUSTER_UID;
use slotmesh_mesh::slot::SlotSet;
use slotmesh_planner::in_force::in_force;

use crate::controller::context::Context;
use crate::controller::inventory::{Nodes, pod_facts};
use crate::controller::status::ByRecord;
use crate::controller::{CALL_TIMEOUT, Managed};
use crate::interface::{CellPhase, CellStatus, ClusterKey};

/// The records in force of one cluster, and the versions at which they were read.
#[derive(Debug, Default)]
pub(in crate::controller) struct Records {
    versions: BTreeMap<String, String>,
    cells: Vec<GossipCell>,
}

impl Managed {
    /// What the records say, if something is wrong and no cell reports. `None` if there are no
    /// records, or if they cannot be read.
    pub(in crate::controller) async fn by_record(
        &mut self,
        context: &Context,
        key: &ClusterKey,
        cell: Option<&CellStatus>,
    ) -> Option<ByRecord> {
        let works = cell.is_some_and(|cell| cell.phase != CellPhase::Starting);
        let is_frozen = cell.is_some_and(|cell| cell.frozen.is_some());
        if works || (self.stalled.is_none() && !is_frozen) {
            self.records = Records::default();
            return None;
        }
        let name = (key.namespace.clone(), key.name.clone());
        let versions = context.views.records.of(&name);
        if versions.is_empty() {
            return None;
        }
        if self.records.versions != versions {
            let cells: Api<GossipCell> = Api::namespaced(context.client.clone(), &key.namespace);
            let selector = format!("{LABEL_CLUSTER_UID}={}", key.uid);
            let parameters = ListParams::default().labels(&selector);
            let listed = tokio::time::timeout(CALL_TIMEOUT, cells.list(&parameters)).await;
            self.records = Records {
                versions,
                cells: in_force(listed.ok()?.ok()?.items),
            };
        }
        let nodes = context.api.nodes();
        let nodes = nodes
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let pods = context.views.pods.state();
        Some(owners(
            &self.records.cells,
            pods.iter().map(AsRef::as_ref),
            &nodes,
        ))
    }
}

/// Counts the slots by the records, and finds the owners whose pods are not ready.
fn owners<'a>(
    cells: &[GossipCell],
    pods: impl Iterator<Item = &'a Pod>,
    nodes: &Nodes,
) -> ByRecord {
    let ready = pods.filter_map(|pod| pod_facts(pod, nodes));
    let ready: BTreeMap<String, bool> = ready
        .map(|pod| (pod.uid.to_string(), pod.ready && !pod.finished))
        .collect();
    let mut by_record = ByRecord::default();
    for member in cells.iter().flat_map(|cell| &cell.spec.members) {
        let owners = member.owners.iter();
        let slots = owners.filter_map(|owner| owner.slots.parse::<SlotSet>().ok());
        let slots: u32 = slots.map(|slots| u32::from(slots.len())).sum();
        if slots == 0 {
            continue;
        }
        let is_ready = ready.get(&member.uid) == Some(&true);
        if !member.failed {
            by_record.served_slots += slots;
            by_record.dead_owners.slots += if is_ready { 0 } else { slots };
        }
        if member.failed || !is_ready {
            by_record.dead_owners.names.push(member.name.clone());
        }
    }
    by_record
}

#[cfg(test)]
mod tests;
