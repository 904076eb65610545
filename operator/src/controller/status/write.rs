//! Writes the status of a cluster when it has changed, but not too often.

use std::time::{Duration, Instant};

use kube::Api;
use kube::api::PostParams;
use slotmesh_api::GossipCluster;
use slotmesh_api::names::FIELD_MANAGER_STATUS;

use crate::controller::build::DEPLOYMENT;
use crate::controller::context::Context;
use crate::controller::queue::Name;
use crate::controller::status::routers::Routers;
use crate::controller::status::versions;
use crate::controller::status::{self, Known};
use crate::controller::{CALL_TIMEOUT, Managed, RETRY};
use crate::interface::{CellStatus, ClusterKey};

/// Shortest time between two writes of one status.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

impl Managed {
    pub(in crate::controller) async fn write_status(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        name: &Name,
    ) {
        let cell: Option<CellStatus> = self
            .cell
            .as_mut()
            .map(|cell| cell.status.borrow_and_update().clone());
        let deployment = context.views.routers(key);
        let applied = self.children.generation(DEPLOYMENT.2);
        let routers = Routers::of(
            cluster,
            deployment.as_ref(),
            applied,
            jiff::Timestamp::now(),
        );
        if routers.as_ref().is_some_and(Routers::are_starting) {
            self.wake_later(context, name, RETRY);
        }
        let missing = self.missing(context, cluster, key, name, cell.as_ref());
        let by_record = self.by_record(context, key, cell.as_ref()).await;
        self.tell_of_capacities(context, cluster).await;
        let pods = context.views.pods.state();
        let members = cell.as_ref().map_or(&[][..], |cell| &cell.members);
        let known = Known {
            cell: cell.as_ref(),
            agent_versions: versions::count(members, pods.iter().map(AsRef::as_ref)),
            stalled: self.stalled.as_ref(),
            rollout: &self.rollout,
            missing: &missing,
            routers,
            failover: cell
                .as_ref()
                .and_then(|cell| self.failover_problem(context, cluster, cell)),
            by_record: by_record.as_ref(),
            unclear_capacities: &self.unclear_capacities,
            selection: self.selected.as_ref().map(|(_, selection)| selection),
        };
        let status = status::build(cluster, &known, jiff::Timestamp::now());
        if let Some(series) = &self.series {
            let agents = self.rollout.agents.as_ref();
            series.show(&status, agents.map_or(0, |agents| agents.outdated));
        }
        if cluster.status.as_ref() == Some(&status) {
            return;
        }
        let since = self.status_written.map(|at| at.elapsed());
        if let Some(wait) = since.and_then(|since| STATUS_INTERVAL.checked_sub(since)) {
            return self.wake_later(context, name, wait);
        }
        if context.tenure.check().is_err() {
            return;
        }
        let mut next = cluster.clone();
        next.status = Some(status);
        let clusters: Api<GossipCluster> = Api::namespaced(context.client.clone(), &key.namespace);
        let parameters = PostParams {
            field_manager: Some(FIELD_MANAGER_STATUS.to_owned()),
            ..PostParams::default()
        };
        let write = clusters.replace_status(&key.name, &parameters, &next);
        match tokio::time::timeout(CALL_TIMEOUT, write).await {
            Ok(Ok(_)) => self.status_written = Some(Instant::now()),
            // The cache is behind. Its next event puts the cluster into the queue again.
            Ok(Err(kube::Error::Api(error))) if matches!(error.code, 404 | 409) => {
                self.wake_later(context, name, STATUS_INTERVAL);
            }
            Ok(Err(error)) => {
                tracing::warn!(cluster = %key, %error, "the status was not written");
                self.wake_later(context, name, RETRY);
            }
            Err(_) => self.wake_later(context, name, RETRY),
        }
    }
}
