//! Connects the reconciler with a cluster's cell: passes on settings, inventory and policy, and
//! takes the cell's reports.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::DaemonSet;
use kube::Resource;
use kube::runtime::reflector::ObjectRef;
use slotmesh_api::conditions::reasons;
use slotmesh_api::{GossipCluster, names};
use slotmesh_mesh::identity::Epoch;
use slotmesh_planner::{Inventory, Policy, SelectedPods};
use tokio::sync::watch;

use crate::cells;
use crate::controller::context::Context;
use crate::controller::inventory::{inventory, unclear_capacities};
use crate::controller::owners::{self, Selection};
use crate::controller::status::{Agents, Stalled};
use crate::controller::{ended, events};
use crate::interface::{CellHandle, CellSettings, ClusterKey, ClusterKeys};
use crate::kubernetes::RecordContext;
use crate::views::SelectedView;

use super::validate::policy_of;
use super::{Managed, owner_of, transient};

/// Plural of the agents' kind.
const DAEMON_SETS: &str = "daemonsets";

impl Managed {
    /// Collects what the API lists about pods. Returns false while the selected pods are not known;
    /// until then, what was known before counts.
    pub(super) fn update_inventory(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
    ) -> Result<bool, Stalled> {
        let Some(selected) = self.select_owners(context, cluster, key)? else {
            return Ok(self.cell.is_some());
        };
        let pods = context.views.pods.state();
        let daemon_set = daemon_set_of(context, key);
        self.rollout.agents = agents(daemon_set.as_deref(), self.children.generation(DAEMON_SETS));
        let nodes = context.api.nodes();
        let nodes = nodes
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut next = inventory(
            key,
            pods.iter().map(AsRef::as_ref),
            daemon_set.as_deref(),
            &nodes,
        );
        next.selected = selected;
        let name = (key.namespace.clone(), key.name.clone());
        if cluster.lease_seconds().is_some() {
            let status = self.cell.as_ref().map(|cell| cell.status.borrow());
            let voters = status
                .map(|it| it.lease_problems.voters.clone())
                .unwrap_or_default();
            let mut proven = self.places.ended(cluster, &next.pods, &voters, &nodes);
            proven.extend(context.views.ended.of(&name));
            next.ended = ended::declared(cluster);
            next.ended
                .extend(proven.into_iter().map(|uid| (uid, Epoch::MAX)));
        }
        // An agent is ready only once it has a map. A status from before the cluster's creation was
        // restored from a backup.
        let epoch = cluster
            .status
            .as_ref()
            .and_then(|it| Epoch::try_from(it.epoch?).ok());
        next.had_map =
            epoch >= Some(first_epoch(cluster)) || next.pods.values().any(|pod| pod.ready);
        self.unclear_capacities = unclear_capacities(&next, &nodes);
        next.records = context.views.records.of(&name);
        let sender = self
            .inventory
            .get_or_insert_with(|| watch::channel(Inventory::default()).0);
        send_if_changed(sender, next);
        Ok(true)
    }

    /// The pods that the spec selects, if it selects any; `None` while they are not known.
    fn select_owners(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
    ) -> Result<Option<Option<SelectedPods>>, Stalled> {
        let Some(spec) = &cluster.spec.owners else {
            self.selected = None;
            return Ok(Some(None));
        };
        let selector = owners::selector_of(spec).map_err(|error| Stalled {
            reason: reasons::INVALID_SPEC,
            message: format!(
                "owners.selector cannot be read: {error}; correct it: kubectl -n {} edit gossip {}",
                key.namespace, key.name
            ),
        })?;
        let running = self
            .selected
            .take()
            .filter(|(view, _)| view.is_for(&selector));
        let (view, before) = running.unwrap_or_else(|| {
            let name = (key.namespace.clone(), key.name.clone());
            let view = SelectedView::start(&context.client, &name, &selector, &context.queue);
            (view, Selection::default())
        });
        let Some(pods) = view.pods() else {
            self.selected = Some((view, before));
            return Ok(None);
        };
        let clusters = context.views.clusters.state();
        let nodes = context.api.nodes();
        let nodes = nodes
            .read()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let selection = owners::select(cluster, spec, &pods, &clusters, &nodes);
        let selected = selection.selected.clone();
        self.selected = Some((view, selection));
        Ok(Some(Some(selected)))
    }

    pub(super) fn update_policy(&mut self, cluster: &GossipCluster) {
        let sender = self
            .policy
            .get_or_insert_with(|| watch::channel(Policy::default()).0);
        send_if_changed(sender, policy_of(cluster));
    }

    pub(super) fn run_cell(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        keys: Arc<ClusterKeys>,
    ) -> Result<(), Stalled> {
        let interval = cluster.heartbeat_interval_milliseconds();
        let runs = self.cell.as_ref().is_some_and(|cell| !cell.is_finished());
        if runs && self.started_with == Some(interval) {
            return Ok(());
        }
        (self.cell, self.failover) = (None, None);
        let record = RecordContext {
            owner: owner_of(cluster),
            keys: keys.clone(),
        };
        context.api.set_record_context(key.uid, record);
        let settings = CellSettings {
            cluster: key.clone(),
            keys,
            heartbeat_interval_ms: u32::try_from(interval).unwrap_or(200),
            lease_ms: cluster
                .lease_seconds()
                .and_then(|seconds| u32::try_from(seconds).ok())
                .map(|seconds| seconds * 1000),
            first_epoch: first_epoch(cluster),
        };
        let inventory = self
            .inventory
            .get_or_insert_with(|| watch::channel(Inventory::default()).0);
        let policy = self
            .policy
            .get_or_insert_with(|| watch::channel(Policy::default()).0);
        let mut handle = cells::start(
            settings,
            context.api.clone(),
            inventory.subscribe(),
            policy.subscribe(),
            &context.shared,
        )
        .map_err(|error| transient(error.to_string()))?;
        self.listen(context, cluster, key, &mut handle);
        self.cell = Some(handle);
        self.started_with = Some(interval);
        Ok(())
    }

    /// Publishes events of the cell as events of the API. When the cell's state changes, puts the
    /// cluster into the queue.
    fn listen(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        handle: &mut CellHandle,
    ) {
        let (_, nothing) = tokio::sync::mpsc::channel(1);
        let mut events = std::mem::replace(&mut handle.events, nothing);
        let mut status = handle.status.clone();
        let recorder = context.recorder.clone();
        let about = cluster.object_ref(&());
        let queue = context.queue.clone();
        let name = (key.namespace.clone(), key.name.clone());
        let listener = tokio::spawn(async move {
            loop {
                tokio::select! {
                    event = events.recv() => match event {
                        Some(event) => events::publish(&recorder, &events::event_of(&event), &about).await,
                        None => return,
                    },
                    changed = status.changed() => match changed {
                        Ok(()) => queue.push(name.clone()),
                        // The cell ended by itself, and the reconciler must start it again.
                        Err(_) => return queue.push(name),
                    },
                }
            }
        });
        if let Some(older) = self.listener.replace(listener) {
            older.abort();
        }
    }
}

/// The Unix time of the cluster's creation, in seconds.
fn first_epoch(cluster: &GossipCluster) -> Epoch {
    let created = cluster.metadata.creation_timestamp.as_ref();
    let seconds = created.and_then(|time| Epoch::try_from(time.0.as_second()).ok());
    seconds.unwrap_or(1).max(1)
}

/// How many agents run the template that was applied with that generation of the DaemonSet.
fn agents(set: Option<&DaemonSet>, applied: Option<i64>) -> Option<Agents> {
    let status = set.and_then(|set| set.status.as_ref());
    let seen = status.and_then(|status| status.observed_generation);
    if applied > seen {
        // The controller's numbers still refer to an older template.
        return Some(Agents {
            unseen: true,
            ..Agents::default()
        });
    }
    status.map(|status| {
        let current = status.updated_number_scheduled.unwrap_or(0);
        Agents {
            unseen: false,
            outdated: (status.current_number_scheduled - current).max(0),
            current,
        }
    })
}

pub(super) fn daemon_set_of(context: &Context, key: &ClusterKey) -> Option<Arc<DaemonSet>> {
    let reference = ObjectRef::<DaemonSet>::new(&names::agent(&key.name)).within(&key.namespace);
    context.views.daemon_sets.get(&reference)
}

fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, next: T) {
    sender.send_if_modified(|current| {
        let changed = *current != next;
        *current = next;
        changed
    });
}
