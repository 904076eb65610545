//! Reconciles one GossipCluster in five steps, which are modules here: `dereference` finds the
//! cluster's keys, `validate` reads the spec, `build` makes the child objects, `apply` writes them,
//! and `status` reports the result. `cell` runs the part that speaks with the agents. After a
//! failure the operator tries again when something changes, or a little later.

pub(crate) mod apply;
pub(crate) mod build;
mod cell;
pub(crate) mod context;
mod dereference;
pub mod ended;
pub(crate) mod events;
mod failover;
pub mod inventory;
pub(crate) mod keys;
pub mod owners;
pub mod queue;
pub(crate) mod status;
mod validate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource, ResourceExt};
use slotmesh_api::GossipCluster;
use slotmesh_api::conditions;
use slotmesh_mesh::identity::Uid;
use slotmesh_planner::{Inventory, Policy};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::controller::apply::drift::Memory;
use crate::controller::context::Context;
use crate::controller::inventory::UnclearCapacity;
use crate::controller::owners::Selection;
use crate::controller::queue::Name;
use crate::controller::status::{Rollout, Stalled};
use crate::interface::{CellHandle, ClusterKey, ClusterKeys, SlotTotals};
use crate::metrics::clusters::Series;
use crate::views::SelectedView;

/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(5);
/// Longest time between two looks at a cluster, because not every change shows in a watch.
const LOOK_INTERVAL: Duration = Duration::from_secs(3600);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a cluster still needs this operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The cluster exists.
    Alive,
    /// The cluster is gone, and so are its keys.
    Gone,
}

impl Outcome {
    /// Whether the cluster is gone.
    #[must_use]
    pub fn is_gone(self) -> bool {
        self == Self::Gone
    }
}

/// What this operator keeps for a cluster that it leads.
#[derive(Debug, Default)]
pub struct Managed {
    key: Option<ClusterKey>,
    keys: Option<Arc<ClusterKeys>>,
    cell: Option<CellHandle>,
    started_with: Option<i32>,
    failover: Option<crate::failover::Failover>,
    places: ended::Places,
    inventory: Option<watch::Sender<Inventory>>,
    policy: Option<watch::Sender<Policy>>,
    children: Memory,
    stalled: Option<Stalled>,
    /// The problem that the last warning event reported, until it is solved.
    last_warning: Option<Stalled>,
    rollout: Rollout,
    /// While a rollout goes on: the sums of the cells when it began.
    rolling: Option<SlotTotals>,
    /// Why agents are missing, according to events.
    causes: status::pod_events::Causes,
    /// Names of members that failed while the previous operator led, once these are known.
    failed_before: Option<Vec<String>>,
    /// Records that are read only for reports.
    records: status::by_record::Records,
    /// The pods that the spec selects to own slots, and what the selection comes to.
    selected: Option<(SelectedView, Selection)>,
    unclear_capacities: BTreeMap<String, UnclearCapacity>,
    /// The unclear capacities that were reported as events.
    told_capacities: BTreeMap<String, UnclearCapacity>,
    status_written: Option<Instant>,
    /// The cluster in `/metrics`.
    series: Option<Series>,
    waker: Option<JoinHandle<()>>,
    listener: Option<JoinHandle<()>>,
}

impl Drop for Managed {
    fn drop(&mut self) {
        for task in [self.waker.take(), self.listener.take()]
            .into_iter()
            .flatten()
        {
            task.abort();
        }
    }
}

impl Managed {
    /// Brings one cluster closer to what its spec wants.
    pub async fn reconcile(&mut self, context: &Context, name: &Name) -> Outcome {
        let reference = ObjectRef::<GossipCluster>::new(&name.1).within(&name.0);
        let found = context.views.clusters.get(&reference);
        let uid = found
            .as_ref()
            .and_then(|cluster| cluster.uid())
            .and_then(|uid| uid.parse::<Uid>().ok());
        let ours = self.key.as_ref().map(|key| key.uid);
        if ours.is_some() && ours != uid {
            self.clean_up(context).await;
        }
        let (Some(cluster), Some(uid)) = (found, uid) else {
            return Outcome::Gone;
        };
        if cluster.metadata.deletion_timestamp.is_some() {
            return Outcome::Alive;
        }
        let key = ClusterKey {
            namespace: name.0.clone(),
            name: name.1.clone(),
            uid,
        };
        self.key = Some(key.clone());
        let metrics = &context.shared.metrics;
        self.series
            .get_or_insert_with(|| metrics.clusters.add(&key));
        let begun = Instant::now();
        // A step that needs an earlier look replaces this one.
        self.wake_later(context, name, LOOK_INTERVAL);
        self.stalled = None;
        self.rollout = Rollout::default();
        match self.run_steps(context, &cluster, &key).await {
            Ok(()) => self.last_warning = None,
            Err(stalled) => {
                metrics.reconcile_failures.inc();
                self.publish_warning(context, &cluster, &stalled).await;
                self.rollout.not_applied = Some(stalled.message.clone());
                self.stalled = (!stalled.reason.is_empty()).then_some(stalled);
                self.wake_later(context, name, RETRY);
            }
        }
        self.tell_of_rollout(context, &cluster).await;
        self.write_status(context, &cluster, &key, name).await;
        let taken = begun.elapsed();
        metrics.reconcile_seconds.observe(taken.as_secs_f64());
        Outcome::Alive
    }

    /// Runs all steps except the status. If a child cannot be applied, the cell does its work
    /// anyway.
    async fn run_steps(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
    ) -> Result<(), Stalled> {
        let Some(keys) = self.dereference(context, cluster, key).await? else {
            return Ok(());
        };
        if !self.update_inventory(context, cluster, key)? {
            // The next event comes with the last selected pod.
            return Ok(());
        }
        self.update_policy(cluster);
        // The cell comes before the children, because a leader that took over may have deaths to
        // record.
        self.run_cell(context, cluster, key, keys.clone())?;
        let failover = self.run_failover(context, cluster, key);
        let restored = dereference::restore_secrets(context, cluster, key).await;
        let applied = self.apply_children(context, cluster, key, &keys).await;
        self.update_inventory(context, cluster, key)?;
        restored?;
        applied?;
        failover?;
        self.cell_may_record()
    }

    /// Fails if the cell may not write its record: then it is of no use, however well its children
    /// are.
    fn cell_may_record(&self) -> Result<(), Stalled> {
        let status = self.cell.as_ref().map(|cell| cell.status.borrow());
        match status.and_then(|status| status.forbidden.clone()) {
            Some(message) => Err(Stalled {
                reason: conditions::reasons::FORBIDDEN_BY_RBAC,
                message,
            }),
            None => Ok(()),
        }
    }

    /// Publishes an event once the last agent was replaced.
    async fn tell_of_rollout(&mut self, context: &Context, cluster: &GossipCluster) {
        let Some(agents) = &self.rollout.agents else {
            return;
        };
        if agents.unseen {
            return;
        }
        let cell = self.cell.as_ref().map(|cell| cell.status.borrow().clone());
        let cell = cell.unwrap_or_default();
        if agents.outdated > 0 {
            self.rolling.get_or_insert(cell.slot_totals);
            return;
        }
        // The last old agents have not handed over their slots yet.
        let handing_over = cell.has_two_members_on_a_node();
        let Some(before) = self.rolling.take_if(|_| !handing_over) else {
            return;
        };
        let slots = cell.slot_totals.since(before);
        tracing::info!(
            cluster = %ObjectRef::from_obj(cluster),
            agents = agents.current,
            inherited = slots.inherited,
            changed_node = slots.changed_node,
            "rollout completed"
        );
        let event = events::rollout_completed(agents.current, slots);
        events::publish(&context.recorder, &event, &cluster.object_ref(&())).await;
    }

    fn wake_later(&mut self, context: &Context, name: &Name, after: Duration) {
        let (queue, name) = (context.queue.clone(), name.clone());
        let waker = tokio::spawn(async move {
            tokio::time::sleep(after).await;
            queue.push(name);
        });
        if let Some(older) = self.waker.replace(waker) {
            older.abort();
        }
    }

    /// Publishes one event for each problem, however often the operator meets it.
    async fn publish_warning(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        stalled: &Stalled,
    ) {
        if self.last_warning.as_ref() == Some(stalled) {
            return;
        }
        self.last_warning = Some(stalled.clone());
        tracing::warn!(
            cluster = %ObjectRef::from_obj(cluster),
            reason = stalled.reason,
            message = stalled.message,
            "not applied"
        );
        let reason = if stalled.reason.is_empty() {
            conditions::events::APPLY_FAILED
        } else {
            stalled.reason
        };
        let event = events::warning(reason, "Apply", stalled.message.clone());
        events::publish(&context.recorder, &event, &cluster.object_ref(&())).await;
    }

    /// The cluster is gone: stops the cell, and deletes the keys once a read from the API server
    /// confirms it.
    async fn clean_up(&mut self, context: &Context) {
        let Some(key) = self.key.take() else { return };
        *self = Self::default();
        context.api.forget(key.uid);
        let clusters: Api<GossipCluster> = Api::namespaced(context.client.clone(), &key.namespace);
        let live = tokio::time::timeout(CALL_TIMEOUT, clusters.get_opt(&key.name)).await;
        match live {
            Ok(Ok(found))
                if found.as_ref().and_then(ResourceExt::uid) != Some(key.uid.to_string()) =>
            {
                tracing::info!(cluster = %key, "the cluster is gone");
                if let Err(error) = context.keys.delete(&key).await {
                    tracing::warn!(cluster = %key, %error, "its keys were not deleted");
                }
            }
            _ => tracing::warn!(
                cluster = %key,
                "the deletion could not be confirmed; its keys stay"
            ),
        }
    }
}

fn owner_of(cluster: &GossipCluster) -> OwnerReference {
    cluster.controller_owner_ref(&()).unwrap_or_default()
}

/// A problem that may go away by itself, so nobody has to act yet.
fn transient(message: String) -> Stalled {
    Stalled {
        reason: "",
        message,
    }
}
