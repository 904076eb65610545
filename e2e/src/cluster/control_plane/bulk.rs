//! Writes pods straight into etcd. Through the API, tens of thousands with a status take minutes.
//! The API server reads JSON there as well as its own encoding, and serves them like any others.

use std::time::Duration;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::ControlPlane;
use crate::http;

/// etcd's limit for one transaction.
const OPERATIONS_MAX: usize = 128;
/// On a busy machine, etcd needs seconds to delete 50,000 pods.
const CALL_TIME_MAX: Duration = Duration::from_secs(60);

impl ControlPlane {
    /// Stores pods, each with its namespace and name.
    ///
    /// # Errors
    /// When etcd refuses.
    pub async fn store_pods(
        &self,
        pods: impl Iterator<Item = (String, String, Value)>,
    ) -> Result<()> {
        let mut puts = pods.map(|(namespace, name, pod)| {
            let key = BASE64_STANDARD.encode(format!("/registry/pods/{namespace}/{name}"));
            json!({"requestPut": {"key": key, "value": BASE64_STANDARD.encode(pod.to_string())}})
        });
        loop {
            let some: Vec<Value> = puts.by_ref().take(OPERATIONS_MAX).collect();
            if some.is_empty() {
                return Ok(());
            }
            self.call_etcd("txn", &json!({"success": some})).await?;
        }
    }

    /// Removes the pods of the namespaces whose names begin so.
    ///
    /// # Errors
    /// When etcd refuses.
    pub async fn remove_pods(&self, prefix: &str) -> Result<()> {
        let key = |end| BASE64_STANDARD.encode(format!("/registry/pods/{prefix}{end}"));
        self.call_etcd(
            "deleterange",
            &json!({"key": key(""), "rangeEnd": key("~")}),
        )
        .await
    }

    async fn call_etcd(&self, method: &str, body: &Value) -> Result<()> {
        let url = format!("{}/v3/kv/{method}", self.etcd);
        let (status, answer) = http::post_within(&url, body, CALL_TIME_MAX).await?;
        ensure!(status == 200, "etcd: {status} {answer}");
        Ok(())
    }
}
