//! Keeps the fail-over of a cluster's Services running ([`crate::failover`]), and says what keeps
//! it from working.

use kube::core::Selector;
use slotmesh_api::GossipCluster;
use slotmesh_api::conditions::reasons;
use slotmesh_planner::some;

use crate::failover::Failover;
use crate::interface::{CellStatus, ClusterKey};

use super::Managed;
use super::build::labels;
use super::context::Context;
use super::status::Stalled;

impl Managed {
    pub(super) fn run_failover(
        &mut self,
        context: &Context,
        cluster: &GossipCluster,
        key: &ClusterKey,
    ) -> Result<(), Stalled> {
        let running = self.failover.take();
        let spec = cluster.spec.service_failover.as_ref();
        let selector = spec
            .map(|it| Selector::try_from(it.selector.clone()))
            .transpose();
        let selector = selector.map_err(|error| Stalled {
            reason: reasons::INVALID_SPEC,
            message: format!(
                "serviceFailover.selector cannot be read: {error}; correct it: kubectl -n {} edit \
                 gossip {}",
                key.namespace, key.name
            ),
        })?;
        let routers = cluster
            .spec
            .router
            .iter()
            .map(|_| Selector::from_iter(labels::of_routers(&key.name)));
        let selectors: Vec<Selector> = routers.chain(selector).collect();
        self.failover = running.filter(|it| it.is_for(&selectors)).or_else(|| {
            let kubelets = context.views.kubelets.clone()?;
            let (status, policy) = (
                self.cell.as_ref()?.status.clone(),
                self.policy.as_ref()?.subscribe(),
            );
            Some(Failover::start(
                context, key, selectors, kubelets, status, policy,
            ))
        });
        Ok(())
    }

    /// Why `spec.serviceFailover` has no effect, or not on all nodes.
    pub(super) fn failover_problem(
        &self,
        context: &Context,
        cluster: &GossipCluster,
        cell: &CellStatus,
    ) -> Option<String> {
        cluster.spec.service_failover.as_ref()?;
        let refusal = self.failover.as_ref().and_then(Failover::refusal);
        let Some(kubelets) = context
            .views
            .kubelets
            .as_ref()
            .filter(|_| refusal.is_none())
        else {
            return Some(format!(
                "spec.serviceFailover has no effect: {}; upgrade the chart with --set \
                 rbac.serviceFailover=true",
                refusal
                    .as_deref()
                    .unwrap_or("the operator has no permission to patch pods/status")
            ));
        };
        let members = cell.members.iter().filter(|member| !member.failed);
        let nodes: Vec<&String> = members
            .map(|it| &it.node)
            .filter(|it| kubelets.is_unreachable(it))
            .collect();
        (!nodes.is_empty()).then(|| {
            format!(
                "spec.serviceFailover has no effect on {}: the operator gets no answer from port \
                 10250 there, so it could not tell a dead node from a dead agent; let the \
                 operators reach that port (TCP) in NetworkPolicies and firewalls",
                some(&nodes)
            )
        })
    }
}
