//! Implements [`Kubernetes`] with the real API server. Each call has a timeout of its own, because
//! kube retries up to 15 times after some answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{DeleteParams, ListParams, PostParams, Preconditions};
use kube::{Api, Client, ResourceExt};
use slotmesh_api::GossipCell;
use slotmesh_api::names::{FIELD_MANAGER_MAP, LABEL_CLUSTER, LABEL_CLUSTER_UID};
use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::map::Map;
use slotmesh_planner::PodFacts;

use crate::cells::record;
use crate::controller::build::labels;
use crate::controller::inventory::{Nodes, pod_facts};
use crate::interface::{
    ApiFailure, ClusterKey, ClusterKeys, Kubernetes, RecordFailure, RecordList, RecordVersion,
    ReviewFailure, TokenFacts,
};
use crate::leader::lease::Tenure;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The records of 5000 nodes are several megabytes.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
const POD_NAME: &str = "authentication.kubernetes.io/pod-name";
const POD_UID: &str = "authentication.kubernetes.io/pod-uid";
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

/// What the operator needs to write the records of a cluster.
#[derive(Clone, Debug)]
pub struct RecordContext {
    /// Controller reference to the cluster.
    pub owner: OwnerReference,
    /// The keys of the cluster, with the seal key.
    pub keys: Arc<ClusterKeys>,
}

/// The API server, as the mesh half sees it.
#[derive(Clone)]
pub struct ApiServer {
    client: Client,
    tenure: Tenure,
    nodes: Arc<RwLock<Nodes>>,
    records: Arc<RwLock<BTreeMap<Uid, RecordContext>>>,
}

impl std::fmt::Debug for ApiServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiServer")
            .field("tenure", &self.tenure)
            .finish_non_exhaustive()
    }
}

impl ApiServer {
    /// Lets this client write only while the tenure lasts.
    #[must_use]
    pub fn new(client: Client, tenure: Tenure, nodes: Arc<RwLock<Nodes>>) -> Self {
        Self {
            client,
            tenure,
            nodes,
            records: Arc::default(),
        }
    }

    /// The nodes that give pods their zones and capacities.
    pub fn nodes(&self) -> Arc<RwLock<Nodes>> {
        self.nodes.clone()
    }

    /// Sets what the records of a cluster are written with from now on.
    pub fn set_record_context(&self, cluster: Uid, context: RecordContext) {
        self.records
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(cluster, context);
    }

    /// Forgets a cluster that is gone.
    pub fn forget(&self, cluster: Uid) {
        self.records
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&cluster);
    }

    /// Names of the cluster's records.
    ///
    /// # Errors
    /// If the call to the API server fails.
    pub async fn list_records(
        &self,
        cluster: &ClusterKey,
    ) -> Result<BTreeSet<String>, RecordFailure> {
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let selector = format!("{LABEL_CLUSTER_UID}={}", cluster.uid);
        let parameters = ListParams::default().labels(&selector);
        let listed = tokio::time::timeout(CALL_TIMEOUT, cells.list_metadata(&parameters)).await;
        let listed = in_time(listed)?;
        // A label proves nothing, but each read of a record checks its seal.
        Ok(listed.items.iter().map(ResourceExt::name_any).collect())
    }

    /// The highest era of a cluster's records.
    ///
    /// # Errors
    /// If a call to the API server fails.
    pub async fn highest_era(&self, cluster: &ClusterKey) -> Result<u32, RecordFailure> {
        let records = self.records_of(cluster).await?;
        let eras = records.iter().map(|record| record.spec.era);
        Ok(u32::try_from(eras.max().unwrap_or(0)).unwrap_or(0))
    }

    /// Seals every record below that era anew, because the key that sealed it is lost. Each is
    /// written by compare-and-swap, and records that are done already stay as they are, so an
    /// interrupted operator can start over.
    ///
    /// # Errors
    /// If a call to the API server fails, or a record is not sound.
    pub async fn reseal(&self, cluster: &ClusterKey, era: u32) -> Result<(), RecordFailure> {
        let RecordContext { owner, keys } = self.context(cluster.uid)?;
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let parameters = PostParams {
            field_manager: Some(FIELD_MANAGER_MAP.to_owned()),
            ..PostParams::default()
        };
        for record in self.records_of(cluster).await? {
            if u32::try_from(record.spec.era).is_ok_and(|found| found >= era) {
                continue;
            }
            let object = record::reseal(cluster, owner.clone(), &record, era, &keys.seal)?;
            self.tenure
                .check()
                .map_err(|error| RecordFailure::Unavailable(error.to_string()))?;
            let name = record.name_any();
            let write = cells.replace(&name, &parameters, &object);
            in_time(tokio::time::timeout(CALL_TIMEOUT, write).await)?;
            tracing::warn!(%cluster, cell = name, era, epoch = object.spec.epoch, "the record is sealed with a new key: the loss of the old one was accepted");
        }
        Ok(())
    }

    /// Deletes records without an owner that belonged to a deleted cluster of this name: a backup
    /// tool restores them like that. Nobody else may delete them, and no operator can read them,
    /// because the key of their seal was deleted with their cluster.
    ///
    /// # Errors
    /// If a call to the API server fails.
    pub async fn remove_remains(&self, cluster: &ClusterKey) -> Result<(), RecordFailure> {
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let selector = format!("{LABEL_CLUSTER}={}", cluster.name);
        let parameters = ListParams::default().labels(&selector);
        let listed = tokio::time::timeout(CALL_TIMEOUT, cells.list_metadata(&parameters)).await;
        let uid = cluster.uid.to_string();
        for record in in_time(listed)?.items {
            let of = labels::cluster_uid(record.labels(), &cluster.name);
            if !record.owner_references().is_empty() || of.is_none_or(|of| of == uid) {
                continue;
            }
            self.tenure
                .check()
                .map_err(|error| RecordFailure::Unavailable(error.to_string()))?;
            let parameters = DeleteParams::default().preconditions(Preconditions {
                uid: record.uid(),
                resource_version: None,
            });
            let name = record.name_any();
            let deleted = tokio::time::timeout(CALL_TIMEOUT, cells.delete(&name, &parameters));
            in_time(deleted.await)?;
            tracing::info!(%cluster, cell = name, "deleted: the record of a deleted cluster of \
                this name");
        }
        Ok(())
    }

    async fn records_of(&self, cluster: &ClusterKey) -> Result<Vec<GossipCell>, RecordFailure> {
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let selector = format!("{LABEL_CLUSTER_UID}={}", cluster.uid);
        let parameters = ListParams::default().labels(&selector);
        let listed = tokio::time::timeout(CALL_TIMEOUT, cells.list(&parameters)).await;
        Ok(in_time(listed)?.items)
    }

    fn context(&self, cluster: Uid) -> Result<RecordContext, RecordFailure> {
        let records = self.records.read().unwrap_or_else(PoisonError::into_inner);
        let gone =
            || RecordFailure::Unavailable("this operator no longer serves the cluster".into());
        records.get(&cluster).cloned().ok_or_else(gone)
    }
}

impl Kubernetes for ApiServer {
    async fn review_token(&self, token: &str, audience: Uid) -> Result<TokenFacts, ReviewFailure> {
        let review = TokenReview {
            spec: TokenReviewSpec {
                token: Some(token.to_owned()),
                audiences: Some(vec![audience.to_string()]),
            },
            ..TokenReview::default()
        };
        let reviews: Api<TokenReview> = Api::all(self.client.clone());
        let parameters = PostParams::default();
        let call = tokio::time::timeout(CALL_TIMEOUT, reviews.create(&parameters, &review));
        let reviewed = match call.await {
            Ok(Ok(reviewed)) => reviewed,
            Ok(Err(error)) => return Err(ReviewFailure::Unavailable(error.to_string())),
            Err(_) => return Err(ReviewFailure::Unavailable("no answer in time".into())),
        };
        token_facts(reviewed, audience)
    }

    async fn live_pod(&self, namespace: &str, name: &str) -> Result<Option<PodFacts>, ApiFailure> {
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), namespace);
        let pod = match tokio::time::timeout(CALL_TIMEOUT, pods.get_opt(name)).await {
            Ok(Ok(pod)) => pod,
            Ok(Err(error)) => return Err(ApiFailure(error.to_string())),
            Err(_) => return Err(ApiFailure("no answer in time".into())),
        };
        let nodes = self.nodes.read().unwrap_or_else(PoisonError::into_inner);
        Ok(pod.and_then(|pod| pod_facts(&pod, &nodes)))
    }

    async fn read_records(&self, cluster: &ClusterKey) -> Result<RecordList, RecordFailure> {
        let (context, uid) = (self.context(cluster.uid)?, cluster.uid.to_string());
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        // Not by label: somebody may have removed that, but `clusterRef` cannot be changed.
        let listed = tokio::time::timeout(LIST_TIMEOUT, cells.list(&ListParams::default())).await;
        let own = in_time(listed)?
            .into_iter()
            .filter(|it| it.spec.cluster_ref.uid == uid);
        let read = |it: GossipCell| {
            (
                it.name_any(),
                record::from_object(cluster, &it, &context.keys.seal),
            )
        };
        Ok(own.map(read).collect())
    }

    async fn delete_record(
        &self,
        cluster: &ClusterKey,
        cell: &str,
        version: &RecordVersion,
    ) -> Result<(), RecordFailure> {
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let parameters = DeleteParams::default().preconditions(Preconditions {
            resource_version: Some(version.0.clone()),
            uid: None,
        });
        self.tenure
            .check()
            .map_err(|error| RecordFailure::Unavailable(error.to_string()))?;
        let deleted = tokio::time::timeout(CALL_TIMEOUT, cells.delete(cell, &parameters)).await;
        match deleted {
            Ok(Err(kube::Error::Api(status))) if status.code == 404 => Ok(()),
            other => in_time(other).map(drop),
        }
    }

    async fn write_record(
        &self,
        cluster: &ClusterKey,
        parent: Option<&RecordVersion>,
        map: &Map,
    ) -> Result<RecordVersion, RecordFailure> {
        let context = self.context(cluster.uid)?;
        let object = record::to_object(cluster, context.owner, parent, map, &context.keys.seal)?;
        let cells: Api<GossipCell> = Api::namespaced(self.client.clone(), &cluster.namespace);
        let parameters = PostParams {
            field_manager: Some(FIELD_MANAGER_MAP.to_owned()),
            ..PostParams::default()
        };
        self.tenure
            .check()
            .map_err(|error| RecordFailure::Unavailable(error.to_string()))?;
        let written = match parent {
            None => tokio::time::timeout(CALL_TIMEOUT, cells.create(&parameters, &object)).await,
            Some(_) => {
                let replace = cells.replace(&map.cell, &parameters, &object);
                tokio::time::timeout(CALL_TIMEOUT, replace).await
            }
        };
        let cell = in_time(written)?;
        if record::is_shortened(&object, &cell) {
            return Err(RecordFailure::Shortened);
        }
        let version = cell.metadata.resource_version.unwrap_or_default();
        Ok(RecordVersion(version))
    }
}

fn token_facts(review: TokenReview, audience: Uid) -> Result<TokenFacts, ReviewFailure> {
    let refused = |reason: &str| ReviewFailure::NotAuthenticated(reason.to_owned());
    let status = review
        .status
        .ok_or_else(|| refused("the review has no status"))?;
    if status.authenticated != Some(true) {
        return Err(refused(
            status.error.as_deref().unwrap_or("no reason was given"),
        ));
    }
    // An API server that does not know audiences answers without them.
    if !status
        .audiences
        .unwrap_or_default()
        .contains(&audience.to_string())
    {
        return Err(refused("it is for another audience"));
    }
    let user = status
        .user
        .ok_or_else(|| refused("the review names no user"))?;
    let extra = user.extra.unwrap_or_default();
    let first = |key: &str| extra.get(key).and_then(|values| values.first()).cloned();
    let username = user.username.unwrap_or_default();
    let mut parts = username
        .strip_prefix("system:serviceaccount:")
        .unwrap_or_default()
        .split(':');
    let (Some(namespace), Some(service_account), None) = (parts.next(), parts.next(), parts.next())
    else {
        return Err(refused("it is no ServiceAccount's"));
    };
    let pod_uid = first(POD_UID).and_then(|uid| uid.parse().ok());
    Ok(TokenFacts {
        pod_name: first(POD_NAME).ok_or(ReviewFailure::NoPodClaim)?,
        pod_uid: pod_uid.ok_or(ReviewFailure::NoPodClaim)?,
        node_name: first(NODE_NAME),
        namespace: namespace.to_owned(),
        service_account: service_account.to_owned(),
    })
}

/// The result of a call, if it came in time.
fn in_time<T>(
    answer: Result<Result<T, kube::Error>, tokio::time::error::Elapsed>,
) -> Result<T, RecordFailure> {
    match answer {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(failure(error)),
        Err(_) => Err(RecordFailure::Unavailable("no answer in time".into())),
    }
}

fn failure(error: kube::Error) -> RecordFailure {
    match error {
        kube::Error::Api(status) if matches!(status.code, 404 | 409) => {
            RecordFailure::Conflict(status.message.clone())
        }
        kube::Error::Api(status) if matches!(status.code, 400 | 413 | 422) => {
            RecordFailure::Invalid(status.message.clone())
        }
        kube::Error::Api(status) if status.code == 403 => {
            RecordFailure::Forbidden(status.message.clone())
        }
        error => RecordFailure::Unavailable(error.to_string()),
    }
}
