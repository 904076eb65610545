//! Applies a child if it is missing, if its wanted content has changed, or if somebody has changed
//! it.

pub mod drift;
pub mod object;
mod routers;

use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use slotmesh_api::{GossipCluster, UpdateType};

use crate::controller::apply::drift::Judgement;
use crate::controller::apply::object::{ApplyError, apply, look};
use crate::controller::build::{self, Child, Parent, Trust};
use crate::controller::context::Context;
use crate::controller::queue::Name;
use crate::controller::status::Stalled;
use crate::interface::{ClusterKey, ClusterKeys};

use super::validate::{invalid_overrides, refused};
use super::{Managed, owner_of};

impl Managed {
    /// Brings the children to what is wanted. Those of a paused cluster stay as they are.
    pub(super) async fn apply_children(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        keys: &ClusterKeys,
    ) -> Result<(), Stalled> {
        let agent = cluster.spec.agent.clone().unwrap_or_default();
        let uid = key.uid.to_string();
        let router = cluster.spec.router.as_ref();
        let mut owners = cluster.spec.owners.iter();
        let verify_source_address = owners.any(|it| it.verify_source_address == Some(true));
        let parent = Parent {
            namespace: &key.namespace,
            name: &key.name,
            uid: &uid,
            owner: owner_of(cluster),
            agent_image: cluster.agent_image().unwrap_or(&context.agent_image),
            agent: &agent,
            valkey: cluster
                .spec
                .owners
                .as_ref()
                .and_then(|it| it.valkey.as_ref()),
            lease_seconds: cluster.lease_seconds(),
            verify_source_address,
            load_token: build::router::load_token(&keys.seal)
                .filter(|_| verify_source_address && router.is_some()),
        };
        let map_keys = format!("{}\n", STANDARD.encode(keys.map.public().as_bytes()));
        let join_address = context.join_addresses();
        let trust = Trust {
            ca: keys.ca.certificate_pem(),
            map_keys: &map_keys,
            join_address: &join_address,
        };
        self.rollout.on_delete = cluster.agent_update().type_ == UpdateType::OnDelete;
        let mut wanted = build::before_agents(&parent, &trust);
        // Wrong overrides affect only the DaemonSet: the other children are applied anyway.
        let agents = build::agents(&parent).map(|agents| wanted.push(agents));
        // Teams give an application and its cluster the same name, and the application has a
        // Service of that name. So a cluster with selected pods gets none of that name, and where
        // it is taken, everything else is applied before.
        let first = build::first_service(&parent);
        let found = context.views.child(&key.namespace, &first);
        let exists = found.is_some_and(|it| it.is_of(&key.name));
        wanted.extend(Some(first).filter(|_| cluster.spec.owners.is_none() || exists));
        let overrides = agent.pod_overrides.as_ref();
        let provided = self
            .provide_children(context, cluster, key, &wanted, overrides)
            .await;
        let routers = match router {
            Some(router) => {
                self.provide_routers(context, cluster, key, &parent, router)
                    .await
            }
            None => self.remove_routers(context, cluster, key, &parent).await,
        };
        provided?;
        agents.map_err(|error| invalid_overrides(key, "agent", &error))?;
        routers
    }

    async fn provide_children(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
        wanted: &[Child],
        overrides: Option<&Value>,
    ) -> Result<(), Stalled> {
        if cluster.is_paused() {
            let undone = self.left_undone(context, key, wanted);
            self.rollout.paused_before.extend(undone);
            return Ok(());
        }
        let name = (key.namespace.clone(), key.name.clone());
        for child in wanted {
            context.health.step();
            self.provide_child(context, key, child, &name)
                .await
                .map_err(|error| refused(key, &error, child, overrides))?;
        }
        Ok(())
    }

    async fn provide_child(
        &mut self,
        context: &Context,
        key: &ClusterKey,
        child: &Child,
        name: &Name,
    ) -> Result<(), ApplyError> {
        let again = self.children.is_to_be_offered_again(child, Instant::now());
        let corrects = match self.judge(context, key, child) {
            Judgement::Sound if again => None,
            Judgement::Sound => return Ok(()),
            Judgement::Later(wait) => {
                self.wake_later(context, name, wait);
                return Ok(());
            }
            Judgement::Apply => None,
            Judgement::Suspect { difference } => Some(difference),
        };
        if corrects.is_some() {
            let live = look(&context.client, key, child).await?;
            if live.is_some_and(|live| self.children.is_sound(child, &live)) {
                return Ok(());
            }
        }
        context.tenure.check().map_err(|error| ApplyError::Api {
            kind: child.kind,
            name: child.name.clone(),
            message: error.to_string(),
        })?;
        let ours = corrects.as_ref().and(self.children.ours(child));
        let stored = apply(&context.client, key, child, ours).await?;
        let now = Instant::now();
        match corrects {
            Some(_) => self.children.corrected(child, &stored, now),
            None => self.children.applied(child, &stored),
        }
        let cause = corrects.as_deref().unwrap_or("spec");
        tracing::info!(
            cluster = key.name,
            kind = child.kind,
            name = child.name,
            cause,
            "applied"
        );
        Ok(())
    }

    fn judge(&mut self, context: &Context, key: &ClusterKey, child: &Child) -> Judgement {
        let cached = context.views.child(&key.namespace, child);
        let cached = cached
            .as_ref()
            .map(|cached| (cached.version(), || cached.object()));
        self.children.judge(child, cached, Instant::now())
    }

    /// Children of a paused cluster that are known to differ from what is wanted.
    fn left_undone(
        &mut self,
        context: &Context,
        key: &ClusterKey,
        wanted: &[Child],
    ) -> Vec<String> {
        wanted
            .iter()
            .filter(|child| {
                self.children.knows(child) && self.judge(context, key, child) != Judgement::Sound
            })
            .map(|child| format!("{} {}", child.kind, child.name))
            .collect()
    }
}
