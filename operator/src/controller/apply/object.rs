//! Applies children, and never takes over an object that belongs to somebody else.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams, Preconditions,
};
use kube::core::Status;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use slotmesh_api::names::FIELD_MANAGER;
use thiserror::Error;

use crate::controller::build::{Child, labels, router};
use crate::interface::ClusterKey;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a child was not applied.
#[derive(Debug, Error)]
pub enum ApplyError {
    /// An object of that name belongs to somebody else.
    #[error(
        "{kind} {name} exists and is not this cluster's; give the cluster another name, or delete \
         that object: kubectl -n {namespace} delete {plural} {name}"
    )]
    Conflict {
        /// Kind.
        kind: &'static str,
        /// Plural.
        plural: &'static str,
        /// Namespace.
        namespace: String,
        /// Name.
        name: String,
    },
    /// The object belongs to a deleted cluster of this name.
    #[error("{kind} {name} belongs to a deleted cluster of this name, and is about to go")]
    Leftover {
        /// Kind.
        kind: &'static str,
        /// Name.
        name: String,
    },
    /// The API server refused the object itself.
    #[error("the API server does not take {kind} {name}: {message}")]
    Invalid {
        /// Kind.
        kind: &'static str,
        /// Name.
        name: String,
        /// The API server's message.
        message: String,
    },
    /// The operator lacks a right.
    #[error(
        "the operator may not write {kind} {name}: {message}; compare its ClusterRole with the \
         chart's"
    )]
    Forbidden {
        /// Kind.
        kind: &'static str,
        /// Name.
        name: String,
        /// The API server's message.
        message: String,
    },
    /// The call to the API server failed.
    #[error("{kind} {name} was not applied: {message}")]
    Api {
        /// Kind.
        kind: &'static str,
        /// Name.
        name: String,
        /// Why.
        message: String,
    },
}

/// Applies one child of a cluster, and returns it as the API server stored it. If somebody has
/// changed the child, `ours` is the operator's part of it as it was stored before.
///
/// # Errors
/// If the name is taken, a right is missing, or a call to the API server fails.
pub async fn apply(
    client: &Client,
    cluster: &ClusterKey,
    child: &Child,
    ours: Option<&Value>,
) -> Result<Value, ApplyError> {
    let api = api_of(client, cluster, child);
    let parameters = PatchParams::apply(FIELD_MANAGER);
    let mut live = in_time(child, api.get_opt(&child.name)).await?;
    if let Some(found) = &live {
        let standing = standing(cluster, child, found)?;
        if standing == Standing::Remains {
            remove(client, cluster, child, found).await?;
            live = None;
        } else if let Some(ours) = ours {
            // Server-side apply never removes what another manager has added to a list, and a port
            // whose number was changed is such an addition.
            let patch = Patch::Merge(ours);
            live = Some(in_time(child, api.patch(&child.name, &parameters, &patch)).await?);
        }
    }
    let forced = parameters.clone().force();
    let offer = async |object: &Value| {
        let patch = Patch::Apply(object);
        in_time(child, api.patch(&child.name, &forced, &patch)).await
    };
    let scaled = with_live_replicas(child, live.as_ref());
    let object = scaled.as_ref().unwrap_or(&child.object);
    let mut stored = match (offer(object).await, child.object_for_older()) {
        (Err(ApplyError::Invalid { .. }), Some(older)) => offer(&older).await?,
        (offered, _) => offered?,
    };
    if let Some(patch) = without_update(&stored) {
        let patch = Patch::Merge(patch);
        stored = in_time(child, api.patch(&child.name, &parameters, &patch)).await?;
    }
    value_of(child, stored)
}

/// A Deployment that leaves its replicas to others, with the number that it has now: without the
/// field it could fall back to one. The resourceVersion makes the write fail if somebody has scaled
/// it meanwhile.
fn with_live_replicas(child: &Child, live: Option<&DynamicObject>) -> Option<Value> {
    const REPLICAS: &str = "/spec/replicas";
    if !child.is_deployment() || child.object.pointer(REPLICAS).is_some() {
        return None;
    }
    let mut object = child.object.clone();
    let mut replicas = json!(router::INITIAL_REPLICAS);
    if let Some(live) = live {
        replicas = live.data.pointer(REPLICAS)?.clone();
        let metadata = object.get_mut("metadata")?.as_object_mut()?;
        metadata.insert("resourceVersion".into(), live.resource_version().into());
    }
    let spec = object.get_mut("spec")?.as_object_mut()?;
    spec.insert("replicas".into(), replicas);
    Some(object)
}

/// Deletes the child with that UID, and everything that it owns.
///
/// # Errors
/// If a permission is missing, or the call to the API server fails.
pub async fn delete(
    client: &Client,
    cluster: &ClusterKey,
    child: &Child,
    uid: Option<String>,
) -> Result<(), ApplyError> {
    let api = api_of(client, cluster, child);
    let parameters = DeleteParams::background().preconditions(Preconditions {
        uid,
        resource_version: None,
    });
    let call = async {
        match api.delete(&child.name, &parameters).await {
            // It is gone already, or another object has its name.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            answer => answer.map(drop),
        }
    };
    in_time(child, call).await
}

/// A patch that removes the operator's merge from the managed fields. Otherwise a field would be
/// owned twice, and would stay when the operator no longer applies it.
fn without_update(stored: &DynamicObject) -> Option<Value> {
    let entries = stored.metadata.managed_fields.as_ref()?;
    let merged = |entry: &&ManagedFieldsEntry| {
        entry.manager.as_deref() == Some(FIELD_MANAGER)
            && entry.operation.as_deref() == Some("Update")
            && entry.subresource.is_none()
    };
    let kept: Vec<_> = entries.iter().filter(|entry| !merged(entry)).collect();
    (kept.len() < entries.len()).then(|| {
        json!({"metadata": {
            "resourceVersion": stored.metadata.resource_version,
            "managedFields": kept,
        }})
    })
}

/// Reads a child from the API server (no cache answers).
///
/// # Errors
/// If a right is missing, or the call to the API server fails.
pub async fn look(
    client: &Client,
    cluster: &ClusterKey,
    child: &Child,
) -> Result<Option<Value>, ApplyError> {
    let api = api_of(client, cluster, child);
    let found = in_time(child, api.get_opt(&child.name)).await?;
    found.map(|found| value_of(child, found)).transpose()
}

fn api_of(client: &Client, cluster: &ClusterKey, child: &Child) -> Api<DynamicObject> {
    let resource = resource_of(child.api_version, child.kind, child.plural);
    Api::namespaced_with(client.clone(), &cluster.namespace, &resource)
}

/// The API's resource of a kind.
pub(crate) fn resource_of(api_version: &str, kind: &str, plural: &str) -> ApiResource {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), plural)
}

fn value_of(child: &Child, object: DynamicObject) -> Result<Value, ApplyError> {
    serde_json::to_value(object).map_err(|error| ApplyError::Api {
        kind: child.kind,
        name: child.name.clone(),
        message: error.to_string(),
    })
}

/// How an object with the name of a child is related to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It is the cluster's child.
    Ours,
    /// It was the child of a deleted cluster of this name, and nothing else removes it.
    Remains,
}

/// The operator touches only objects that this cluster controls, and objects that have no owner any
/// more: a backup tool restores objects without their owners, and the cluster with another UID.
/// Then the labels say which cluster an object belonged to.
fn standing(
    cluster: &ClusterKey,
    child: &Child,
    found: &DynamicObject,
) -> Result<Standing, ApplyError> {
    let leftover = ApplyError::Leftover {
        kind: child.kind,
        name: child.name.clone(),
    };
    let uid = cluster.uid.to_string();
    let owners = found.owner_references();
    let controller = owners.iter().find(|owner| owner.controller == Some(true));
    let of_labels = labels::cluster_uid(found.labels(), &cluster.name);
    match (controller, of_labels) {
        (Some(owner), _) if owner.uid == uid => Ok(Standing::Ours),
        // The garbage collector is about to delete the object.
        (Some(owner), _) if owner.kind == "GossipCluster" && owner.name == cluster.name => {
            Err(leftover)
        }
        (None, Some(label)) if owners.is_empty() && label == uid => Ok(Standing::Ours),
        // The backup tool may have restored the DaemonSet's pods too. They are deleted together
        // with it, but only once its controller has adopted them.
        (None, Some(_)) if owners.is_empty() && child.is_daemon_set() && !is_observed(found) => {
            Err(leftover)
        }
        (None, Some(_)) if owners.is_empty() => Ok(Standing::Remains),
        _ => Err(ApplyError::Conflict {
            kind: child.kind,
            plural: child.plural,
            namespace: cluster.namespace.clone(),
            name: child.name.clone(),
        }),
    }
}

fn is_observed(found: &DynamicObject) -> bool {
    let generation = found.data.pointer("/status/observedGeneration");
    generation.and_then(Value::as_i64) >= found.metadata.generation
}

/// Makes room for a child.
async fn remove(
    client: &Client,
    cluster: &ClusterKey,
    child: &Child,
    found: &DynamicObject,
) -> Result<(), ApplyError> {
    delete(client, cluster, child, found.uid()).await?;
    tracing::info!(%cluster, kind = child.kind, name = child.name, "replaced: it was left of a deleted cluster of this name");
    match look(client, cluster, child).await? {
        // Somebody's finalizer still holds the object.
        Some(_) => Err(ApplyError::Leftover {
            kind: child.kind,
            name: child.name.clone(),
        }),
        None => Ok(()),
    }
}

/// Finds out what an error of the API server means.
fn refused(kind: &'static str, name: String, status: &Status) -> ApplyError {
    let message = status.message.clone();
    // Nothing can be created in a namespace that is being deleted. That has nothing to do with
    // rights.
    let ends = message.contains("is being terminated");
    match status.code {
        403 if !ends => ApplyError::Forbidden {
            kind,
            name,
            message,
        },
        400 | 422 => ApplyError::Invalid {
            kind,
            name,
            message,
        },
        _ => ApplyError::Api {
            kind,
            name,
            message,
        },
    }
}

async fn in_time<T>(
    child: &Child,
    call: impl Future<Output = Result<T, kube::Error>>,
) -> Result<T, ApplyError> {
    let (kind, name) = (child.kind, child.name.clone());
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(kube::Error::Api(status))) => Err(refused(kind, name, &status)),
        Ok(Err(error)) => Err(ApplyError::Api {
            kind,
            name,
            message: error.to_string(),
        }),
        Err(_) => Err(ApplyError::Api {
            kind,
            name,
            message: "no answer in time".into(),
        }),
    }
}

#[cfg(test)]
mod tests;
