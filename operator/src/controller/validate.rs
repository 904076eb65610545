//! Validates the spec: what it asks for, and which of that is impossible. The schema refuses most
//! mistakes when the resource is applied; the others show only when children are made from the
//! spec.

use std::time::Duration;

use serde_json::Value;
use slotmesh_api::conditions::reasons;
use slotmesh_api::{Automation, BalancingObjective, BalancingSpec, GossipCluster};
use slotmesh_mesh::slot::SLOT_COUNT;
use slotmesh_planner::{Balancing, LoadPolicy, Policy, Splitting};

use crate::interface::ClusterKey;

use super::apply::object::ApplyError;
use super::build::{Child, PodOverridesError};
use super::status::Stalled;
use super::transient;

/// What the operator may do with the cells of a cluster.
pub(super) fn policy_of(cluster: &GossipCluster) -> Policy {
    let balancing = cluster.balancing();
    let cells = cluster.cells();
    Policy {
        paused: cluster.is_paused(),
        servers_follow: cluster
            .spec
            .owners
            .as_ref()
            .is_some_and(|it| it.valkey.is_some()),
        balancing: Balancing {
            mode: balancing.mode,
            max_unhealthy_percent: u8::try_from(balancing.max_unhealthy_percent).unwrap_or(100),
            load: load_policy(&balancing),
        },
        splitting: Splitting {
            // A split would change all members that lend slots at once.
            mode: match cluster.lease_seconds() {
                Some(_) => Automation::Disabled,
                None => cells.mode,
            },
            max_members: usize::try_from(cells.max_members).unwrap_or(usize::MAX),
        },
    }
}

/// How slots are divided by load, if they are. The schema limits the numbers.
fn load_policy(balancing: &BalancingSpec) -> Option<LoadPolicy> {
    let percent = u16::try_from(balancing.tolerance_percent);
    let moves = u16::try_from(balancing.max_moves_per_minute);
    let cooldown = u64::try_from(balancing.cooldown_seconds);
    (balancing.objective == BalancingObjective::Load).then(|| LoadPolicy {
        tolerance_percent: percent.unwrap_or(100),
        moves_a_minute_max: moves.unwrap_or(SLOT_COUNT),
        cooldown: Duration::from_secs(cooldown.unwrap_or(0)),
    })
}

/// The problem of overrides that cannot be merged into the pod template of `part`: `agent` or
/// `router`.
pub(super) fn invalid_overrides(
    key: &ClusterKey,
    part: &str,
    error: &PodOverridesError,
) -> Stalled {
    Stalled {
        reason: reasons::INVALID_POD_OVERRIDES,
        message: format!(
            "spec.{part}.{error}; the {part}s go on as they are; correct it: kubectl -n {} edit \
             gossip {}",
            key.namespace, key.name
        ),
    }
}

/// What it means for the cluster that a child was not applied. Most of the time the spec is at
/// fault.
pub(super) fn refused(
    key: &ClusterKey,
    error: &ApplyError,
    child: &Child,
    overrides: Option<&Value>,
) -> Stalled {
    let reason = match error {
        ApplyError::Conflict { .. } => reasons::NAME_CONFLICT,
        ApplyError::Forbidden { .. } => reasons::FORBIDDEN_BY_RBAC,
        // The API server would refuse the same object again, so a person has to change it.
        ApplyError::Invalid { message, .. } => {
            let overrides = overrides.filter(|_| child.is_daemon_set() || child.is_deployment());
            let reason = match overrides.filter(|it| may_have_set(it, message)) {
                Some(_) => reasons::INVALID_POD_OVERRIDES,
                None => reasons::INVALID_SPEC,
            };
            let (namespace, name) = (&key.namespace, &key.name);
            return Stalled {
                reason,
                message: format!("{error}; correct it: kubectl -n {namespace} edit gossip {name}"),
            };
        }
        ApplyError::Leftover { .. } | ApplyError::Api { .. } => {
            return transient(error.to_string());
        }
    };
    Stalled {
        reason,
        message: error.to_string(),
    }
}

/// Whether the overrides may have caused the API server's complaint. The complaint names the field
/// of the pod template, and other fields of the spec set some of these too.
fn may_have_set(overrides: &Value, complaint: &str) -> bool {
    let Some((_, field)) = complaint.split_once("spec.template.spec.") else {
        return true;
    };
    let end = field.find(|letter: char| !letter.is_ascii_alphanumeric());
    let field = field.get(..end.unwrap_or(field.len())).unwrap_or_default();
    overrides.pointer(&format!("/spec/{field}")).is_some()
}

#[cfg(test)]
mod tests;
