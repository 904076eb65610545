//! Finds the keys of a cluster, and decides what happens to records whose keys were lost.

use std::sync::Arc;

use kube::{Resource, ResourceExt};
use slotmesh_api::GossipCluster;
use slotmesh_api::conditions::{self, reasons};
use slotmesh_api::names::ANNOTATION_ACCEPT_KEY_LOSS;

use crate::controller::context::Context;
use crate::controller::events;
use crate::controller::keys::{KeysError, Restored, WhenMissing};
use crate::controller::status::Stalled;
use crate::interface::{ClusterKey, ClusterKeys, RecordFailure};
use crate::kubernetes::RecordContext;

use super::{Managed, owner_of, transient};

impl Managed {
    /// Returns the cluster's keys, and creates them for a new cluster. `None` while the cluster is
    /// paused and has none yet.
    pub(super) async fn dereference(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
    ) -> Result<Option<Arc<ClusterKeys>>, Stalled> {
        let keys = match &self.keys {
            Some(keys) => keys.clone(),
            None => {
                let missing = when_missing(context, cluster, key).await?;
                if cluster.is_paused() && missing == WhenMissing::Create {
                    self.rollout.paused_before = vec!["the first map".to_owned()];
                    return Ok(None);
                }
                let keys = context.keys.get_or_create(key, missing).await;
                Arc::new(keys.map_err(stalled)?)
            }
        };
        self.keys = Some(keys.clone());
        reseal_records(context, cluster, key, &keys).await?;
        Ok(Some(keys))
    }
}

/// Decides what to do if the keys are missing: for a cluster without a record, create them; for any
/// other, create them only if its annotation accepts the loss.
async fn when_missing(
    context: &Context,
    cluster: &GossipCluster,
    key: &ClusterKey,
) -> Result<WhenMissing, Stalled> {
    let failed = |failure: RecordFailure| transient(failure.to_string());
    let records = context.api.list_records(key).await.map_err(failed)?;
    if records.is_empty() {
        context.api.remove_remains(key).await.map_err(failed)?;
        return Ok(WhenMissing::Create);
    }
    let accepted = cluster.annotations().get(ANNOTATION_ACCEPT_KEY_LOSS);
    if accepted != Some(&key.uid.to_string()) {
        return Ok(WhenMissing::Refuse);
    }
    let era = context.api.highest_era(key).await.map_err(failed)?;
    Ok(WhenMissing::Replace { era: era + 1 })
}

/// If a lost key sealed the records, seals them with its successor before anything reads them.
async fn reseal_records(
    context: &Context,
    cluster: &GossipCluster,
    key: &ClusterKey,
    keys: &Arc<ClusterKeys>,
) -> Result<(), Stalled> {
    let Some(era) = keys.seals_from_era else {
        return Ok(());
    };
    let record = RecordContext {
        owner: owner_of(cluster),
        keys: keys.clone(),
    };
    context.api.set_record_context(key.uid, record);
    let sealed = context.api.reseal(key, era).await;
    sealed.map_err(|failure| transient(failure.to_string()))
}

/// If somebody has deleted or edited Secrets whose keys are in use, writes them again.
pub(super) async fn restore_secrets(
    context: &Context,
    cluster: &GossipCluster,
    key: &ClusterKey,
) -> Result<(), Stalled> {
    let mut restored = Vec::new();
    let result = context.keys.restore(key, &mut restored).await;
    for Restored { secret, was } in restored {
        tracing::warn!(cluster = %key, secret, was, "keys in use were written again");
        let note = format!(
            "Secret {secret} with keys of this cluster was {was}, and is written again from \
             memory; without an operator that still held them they were lost; next: find out who \
             does that (a GitOps tool that prunes, a script that cleans up?), and keep a backup"
        );
        let event = events::warning(conditions::events::KEYS_RESTORED, "Restore", note);
        events::publish(&context.recorder, &event, &cluster.object_ref(&())).await;
    }
    result.map_err(stalled)
}

fn stalled(error: KeysError) -> Stalled {
    let reason = match &error {
        KeysError::Lost { .. } | KeysError::Malformed { .. } | KeysError::NotRestored { .. } => {
            reasons::KEYS_LOST
        }
        KeysError::Api(api) if matches!(api.as_ref(), kube::Error::Api(status) if status.code == 403) => {
            reasons::FORBIDDEN_BY_RBAC
        }
        KeysError::Api(_)
        | KeysError::TimedOut
        | KeysError::Evicted(_)
        | KeysError::Generate(_) => "",
    };
    Stalled {
        reason,
        message: error.to_string(),
    }
}
