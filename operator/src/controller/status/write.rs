//! Writes the status of a cluster when it has changed, but not too often.

use std::time::{Duration, Instant};

use kube::Api;
use kube::api::PostParams;
use slotmesh_api::names::FIELD_MANAGER_STATUS;
use slotmesh_api::{GossipCluster, GossipClusterStatus};

use crate::call;
use crate::context::Context;
use crate::interface::ClusterKey;

use super::Memory;

/// Shortest time between two writes of one status.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the time after which to try again, if the status still has to be written.
pub(in crate::controller) async fn write(
    context: &Context,
    cluster: &GossipCluster,
    key: &ClusterKey,
    status: GossipClusterStatus,
    memory: &mut Memory,
) -> Option<Duration> {
    if cluster.status.as_ref() == Some(&status) {
        return None;
    }
    let since = memory.written_at.map(|at| at.elapsed());
    if let Some(wait) = since.and_then(|since| STATUS_INTERVAL.checked_sub(since)) {
        return Some(wait);
    }
    let mut next = cluster.clone();
    next.status = Some(status);
    let clusters: Api<GossipCluster> = Api::namespaced(context.client.clone(), &key.namespace);
    let parameters = PostParams {
        field_manager: Some(FIELD_MANAGER_STATUS.to_owned()),
        ..PostParams::default()
    };
    let write = clusters.replace_status(&key.name, &parameters, &next);
    match call::write(&context.tenure, write).await {
        Ok(_) => {
            memory.written_at = Some(Instant::now());
            None
        }
        // The cache is behind, and its next event triggers a reconcile.
        Err(error) if matches!(error.code(), Some(404 | 409)) => Some(STATUS_INTERVAL),
        Err(error) => {
            tracing::warn!(cluster = %key, %error, "the status was not written");
            Some(crate::controller::RETRY)
        }
    }
}
