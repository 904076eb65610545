//! The keys of a cluster. The operator makes them once, keeps them as Secrets in its own namespace,
//! and deletes them with the cluster. It never stores them where a tenant can read them. While they
//! are in use, it also holds them in memory: if somebody deletes or edits the Secrets, it writes
//! them again ([`KeyStore::restore`]).

mod held;
#[cfg(test)]
mod released_tests;
mod shown;
pub mod sweep;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{
    DeleteParams, ListParams, PartialObjectMeta, Patch, PatchParams, PostParams, Preconditions,
};
use kube::{Api, Client, ResourceExt};
use serde_json::json;
use slotmesh_api::names::{self, ANNOTATION_ACCEPT_KEY_LOSS, OPERATOR_NAME};
use slotmesh_mesh::identity::Keypair;
use slotmesh_mesh::seal::SealKey;
use slotmesh_transport::authority::Authority;
use thiserror::Error;

use crate::controller::build::labels;
use crate::interface::ca::CaKey;
use crate::interface::{ClusterKey, ClusterKeys};
use crate::leader::lease::{Evicted, Tenure};

use held::Held;
pub use held::Restored;
use shown::Shown;

/// Annotation of a Secret whose seal key replaces a lost one. Records of lower eras were sealed
/// with the lost key, and are sealed anew under this era, once.
const ANNOTATION_SEALS_FROM_ERA: &str = "slotmesh.dev/seals-from-era";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CA_CERTIFICATE: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
const MAP_KEY: &str = "map.key";
const SEAL_KEY: &str = "seal.key";

/// Why the operator has no keys for a cluster.
#[derive(Debug, Error)]
pub enum KeysError {
    /// The API server refused a call.
    #[error("the API server refused: {0}")]
    Api(#[source] Box<kube::Error>),
    /// The API server did not answer.
    #[error("the API server did not answer in time")]
    TimedOut,
    /// This operator must not write any more.
    #[error(transparent)]
    Evicted(#[from] Evicted),
    /// The cluster has a record, but its keys are missing.
    #[error("Secret {secret} is missing, though the cluster has a record: {}", recovery(.cluster))]
    Lost {
        /// Name of the Secret.
        secret: String,
        /// The cluster that it belongs to.
        cluster: ClusterKey,
    },
    /// An entry of a Secret is not valid.
    #[error("Secret {secret} holds no valid {what}: {}", recovery(.cluster))]
    Malformed {
        /// Name of the Secret.
        secret: String,
        /// The entry.
        what: &'static str,
        /// The cluster that it belongs to.
        cluster: ClusterKey,
    },
    /// Somebody deleted or edited a Secret, and it cannot be written again.
    #[error(
        "Secret {secret} with keys of this cluster was {was}, and is not written again: {error}; \
         this operator still holds them, the next one will not"
    )]
    NotRestored {
        /// Name of the Secret.
        secret: String,
        /// What happened to it: deleted or edited.
        was: &'static str,
        /// Why it cannot be written again.
        error: Box<Self>,
    },
    /// No key can be made.
    #[error("no key can be made: {0}")]
    Generate(String),
}

/// What a person can do about lost keys.
fn recovery(cluster: &ClusterKey) -> String {
    let ClusterKey {
        namespace,
        name,
        uid,
    } = cluster;
    format!(
        "restore it from a backup; or, if there is none, accept the loss, and every agent joins \
         anew: kubectl -n {namespace} annotate gossipcluster {name} \
         {ANNOTATION_ACCEPT_KEY_LOSS}={uid}"
    )
}

impl From<kube::Error> for KeysError {
    fn from(error: kube::Error) -> Self {
        Self::Api(Box::new(error))
    }
}

/// What to do if keys are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenMissing {
    /// Create them: nothing depends on them yet.
    Create,
    /// Refuse: a record depends on them, and a person has to know.
    Refuse,
    /// A person accepted the loss: create new keys in their place. Records go on under this era.
    Replace {
        /// Higher than the eras of all records.
        era: u32,
    },
}

/// The place where the operator keeps keys.
#[derive(Clone, Debug)]
pub struct KeyStore {
    secrets: Api<Secret>,
    /// The same Secrets without their data.
    watched: Api<PartialObjectMeta<Secret>>,
    tenure: Tenure,
    held: Held,
    shown: Shown,
}

impl KeyStore {
    /// Keeps keys in the operator's own namespace, and writes them only while it leads.
    #[must_use]
    pub fn new(client: Client, namespace: &str, tenure: Tenure) -> Self {
        Self {
            secrets: Api::namespaced(client.clone(), namespace),
            watched: Api::namespaced(client, namespace),
            tenure,
            held: Held::default(),
            shown: Shown::default(),
        }
    }

    /// The keys of a cluster.
    ///
    /// # Errors
    /// [`KeysError::Lost`] and [`KeysError::Malformed`] if a person has to decide.
    pub async fn get_or_create(
        &self,
        cluster: &ClusterKey,
        missing: WhenMissing,
    ) -> Result<ClusterKeys, KeysError> {
        let (ca_name, map_name) = secret_names(cluster);
        let ca = Entry {
            name: ca_name,
            cluster,
            read: read_ca,
            make: new_ca,
        };
        let map = Entry {
            name: map_name,
            cluster,
            read: read_map_keys,
            make: new_map_keys,
        };
        let (ca, (map, seal, seals_from_era)) = (
            self.get_or(&ca, missing).await?,
            self.get_or(&map, missing).await?,
        );
        Ok(ClusterKeys {
            ca,
            map,
            seal,
            seals_from_era,
        })
    }

    async fn get_or<T>(&self, entry: &Entry<'_, T>, missing: WhenMissing) -> Result<T, KeysError> {
        if let Some(found) = in_time(self.secrets.get_opt(&entry.name)).await? {
            match (entry.read)(&found, entry.cluster) {
                Err(KeysError::Malformed { .. })
                    if matches!(missing, WhenMissing::Replace { .. }) =>
                {
                    self.remove(&found).await?;
                }
                result => {
                    if result.is_ok() {
                        self.label(&found, entry.cluster).await;
                        self.held.take_in(&entry.name, &found);
                    }
                    return result;
                }
            }
        }
        if missing == WhenMissing::Refuse {
            return Err(KeysError::Lost {
                secret: entry.name.clone(),
                cluster: entry.cluster.clone(),
            });
        }
        let annotations = match missing {
            WhenMissing::Replace { era } => Some(BTreeMap::from([(
                ANNOTATION_SEALS_FROM_ERA.to_owned(),
                era.to_string(),
            )])),
            WhenMissing::Create | WhenMissing::Refuse => None,
        };
        let data = (entry.make)(entry.cluster)?;
        let secret = new_secret(&entry.name, entry.cluster, annotations, data);
        self.tenure.check()?;
        let created = in_time(self.secrets.create(&PostParams::default(), &secret)).await;
        let there = match created {
            // Somebody was faster. The existing Secret counts: the operator never overwrites one.
            Err(KeysError::Api(error)) if is_code(&error, 409) => {
                in_time(self.secrets.get(&entry.name)).await?
            }
            result => result?,
        };
        tracing::info!(cluster = %entry.cluster, secret = entry.name, replaced = missing != WhenMissing::Create, "keys made");
        let read = (entry.read)(&there, entry.cluster)?;
        self.held.take_in(&entry.name, &there);
        Ok(read)
    }

    /// Gives a Secret the labels that it should have. This may fail without harm, because the Role
    /// of an earlier release does not allow it.
    async fn label(&self, secret: &Secret, cluster: &ClusterKey) {
        let name = secret.name_any();
        let Some(changes) = labels::changes_for_keys(secret.labels(), cluster) else {
            return;
        };
        if self.tenure.check().is_err() {
            return;
        }
        let patch = Patch::Merge(json!({"metadata": {"labels": changes}}));
        let parameters = PatchParams::default();
        match in_time(self.secrets.patch_metadata(&name, &parameters, &patch)).await {
            Ok(_) => tracing::info!(%cluster, secret = name, "labels corrected"),
            Err(error) => tracing::warn!(
                %cluster, secret = name, %error,
                "its labels are not as they should be: a GitOps tool may take it for part of an \
                 application, and prune it; the operator's Role lacks `patch` on secrets: upgrade \
                 it with the chart's"
            ),
        }
    }

    /// Deletes the keys of a cluster that is gone.
    ///
    /// # Errors
    /// If a call to the API server fails.
    pub async fn delete(&self, cluster: &ClusterKey) -> Result<(), KeysError> {
        let (ca_name, map_name) = secret_names(cluster);
        for name in [ca_name, map_name] {
            self.tenure.check()?;
            self.held.forget(&name);
            match in_time(self.secrets.delete(&name, &DeleteParams::default())).await {
                Ok(_) => {
                    tracing::info!(%cluster, secret = name, "keys deleted with their cluster");
                }
                Err(KeysError::Api(error)) if is_code(&error, 404) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// All Secrets that hold keys of clusters.
    ///
    /// # Errors
    /// If the call to the API server fails.
    pub async fn list(&self) -> Result<Vec<PartialObjectMeta<Secret>>, KeysError> {
        let parameters = ListParams::default().labels(&selector());
        Ok(in_time(self.secrets.list_metadata(&parameters))
            .await?
            .items)
    }

    /// Deletes exactly this Secret, not another one that has taken its name since.
    ///
    /// # Errors
    /// If the call to the API server fails.
    pub async fn remove<K: ResourceExt>(&self, secret: &K) -> Result<(), KeysError> {
        let parameters = DeleteParams::default().preconditions(Preconditions {
            uid: secret.uid(),
            resource_version: None,
        });
        self.tenure.check()?;
        match in_time(self.secrets.delete(&secret.name_any(), &parameters)).await {
            Err(KeysError::Api(error)) if is_code(&error, 404) => Ok(()),
            result => result.map(drop),
        }
    }
}

/// The selector that finds all Secrets with keys.
fn selector() -> String {
    format!(
        "app.kubernetes.io/component={},app.kubernetes.io/managed-by={OPERATOR_NAME}",
        labels::COMPONENT_KEYS
    )
}

fn new_secret(
    name: &str,
    cluster: &ClusterKey,
    annotations: Option<BTreeMap<String, String>>,
    data: BTreeMap<String, ByteString>,
) -> Secret {
    Secret {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: Some(labels::of_keys(cluster)),
            annotations,
            ..ObjectMeta::default()
        },
        data: Some(data),
        type_: Some("Opaque".to_owned()),
        ..Secret::default()
    }
}

/// One Secret of a cluster: how to read and how to make it.
struct Entry<'a, T> {
    name: String,
    cluster: &'a ClusterKey,
    read: fn(&Secret, &ClusterKey) -> Result<T, KeysError>,
    make: fn(&ClusterKey) -> Result<BTreeMap<String, ByteString>, KeysError>,
}

pub(crate) fn secret_names(cluster: &ClusterKey) -> (String, String) {
    let uid = cluster.uid.to_string();
    (
        names::ca_secret(&cluster.namespace, &cluster.name, &uid),
        names::map_key_secret(&cluster.namespace, &cluster.name, &uid),
    )
}

fn read_ca(secret: &Secret, cluster: &ClusterKey) -> Result<CaKey, KeysError> {
    let text = |what| {
        let bytes = entry_of(secret, cluster, what)?;
        String::from_utf8(bytes).map_err(|_| malformed(secret, cluster, what))
    };
    let (certificate, key) = (text(CA_CERTIFICATE)?, text(CA_KEY)?);
    Authority::from_pem(&certificate, &key)
        .map_err(|_| malformed(secret, cluster, "pair of ca.crt and ca.key"))?;
    Ok(CaKey::from_pem(&certificate, &key))
}

type MapKeys = (Keypair, SealKey, Option<u32>);

fn read_map_keys(secret: &Secret, cluster: &ClusterKey) -> Result<MapKeys, KeysError> {
    let seed = |what| {
        let bytes = entry_of(secret, cluster, what)?;
        bytes
            .try_into()
            .map_err(|_| malformed(secret, cluster, what))
    };
    let era = secret.annotations().get(ANNOTATION_SEALS_FROM_ERA);
    Ok((
        Keypair::from_seed(seed(MAP_KEY)?),
        SealKey::from_bytes(seed(SEAL_KEY)?),
        era.and_then(|era| era.parse().ok()),
    ))
}

fn new_ca(cluster: &ClusterKey) -> Result<BTreeMap<String, ByteString>, KeysError> {
    let authority = Authority::generate(cluster.uid, SystemTime::now())
        .map_err(|error| KeysError::Generate(error.to_string()))?;
    Ok(BTreeMap::from([
        (
            CA_CERTIFICATE.to_owned(),
            ByteString(authority.certificate_pem().into()),
        ),
        (CA_KEY.to_owned(), ByteString(authority.key_pem().into())),
    ]))
}

fn new_map_keys(_: &ClusterKey) -> Result<BTreeMap<String, ByteString>, KeysError> {
    let random = || {
        let mut bytes = vec![0; 32];
        getrandom::fill(&mut bytes).map_err(|error| KeysError::Generate(error.to_string()))?;
        Ok::<_, KeysError>(ByteString(bytes))
    };
    Ok(BTreeMap::from([
        (MAP_KEY.to_owned(), random()?),
        (SEAL_KEY.to_owned(), random()?),
    ]))
}

fn entry_of(
    secret: &Secret,
    cluster: &ClusterKey,
    what: &'static str,
) -> Result<Vec<u8>, KeysError> {
    let entry = secret.data.as_ref().and_then(|data| data.get(what));
    entry
        .map(|bytes| bytes.0.clone())
        .ok_or_else(|| malformed(secret, cluster, what))
}

fn malformed(secret: &Secret, cluster: &ClusterKey, what: &'static str) -> KeysError {
    KeysError::Malformed {
        secret: secret.name_any(),
        what,
        cluster: cluster.clone(),
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, kube::Error>>) -> Result<T, KeysError> {
    let answer = tokio::time::timeout(CALL_TIMEOUT, call)
        .await
        .map_err(|_| KeysError::TimedOut)?;
    Ok(answer?)
}

fn is_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}

#[cfg(test)]
mod tests;
