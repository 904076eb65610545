//! Applies the objects of a cluster's routers, and removes them when the spec no longer asks for
//! routers.

use slotmesh_api::conditions::reasons;
use slotmesh_api::{GossipCluster, RouterSpec};

use crate::controller::build::{Parent, router};
use crate::controller::context::Context;
use crate::controller::status::Stalled;
use crate::controller::validate::{invalid_overrides, refused};
use crate::controller::{Managed, transient};
use crate::interface::ClusterKey;

use super::object::delete;

impl Managed {
    pub(super) async fn provide_routers(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        parent: &Parent<'_>,
        spec: &RouterSpec,
    ) -> Result<(), Stalled> {
        if !context.views.know_routers(&key.namespace) {
            return Err(Stalled {
                reason: reasons::FORBIDDEN_BY_RBAC,
                message: "for spec.router the operator needs get, list, watch, create, patch and \
                          delete on deployments.apps and poddisruptionbudgets.policy; upgrade the \
                          chart, or with rbac.create=false add them to your role"
                    .to_owned(),
            });
        }
        let wanted = router::children(parent, spec)
            .map_err(|error| invalid_overrides(key, "router", &error))?;
        self.provide_children(context, cluster, key, &wanted, spec.pod_overrides.as_ref())
            .await
    }

    /// It goes by the cache, so a cluster that never had routers costs no call and needs no
    /// permission.
    pub(super) async fn remove_routers(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        parent: &Parent<'_>,
    ) -> Result<(), Stalled> {
        for child in router::obsolete(parent) {
            self.children.forget(&child);
            let found = context.views.child(&key.namespace, &child);
            let Some(found) = found.filter(|it| {
                it.is_controlled_by(parent.uid) && it.metadata().deletion_timestamp.is_none()
            }) else {
                continue;
            };
            if cluster.is_paused() {
                self.rollout
                    .paused_before
                    .push(format!("{} {}", child.kind, child.name));
                continue;
            }
            context.health.step();
            context
                .tenure
                .check()
                .map_err(|error| transient(error.to_string()))?;
            let deleted = delete(&context.client, key, &child, found.metadata().uid.clone()).await;
            deleted.map_err(|error| refused(key, &error, &child, None))?;
            tracing::info!(
                cluster = key.name,
                kind = child.kind,
                name = child.name,
                "deleted"
            );
        }
        Ok(())
    }
}
