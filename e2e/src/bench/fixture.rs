//! A test cluster with one cluster, and what most parts do with it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use crate::assets::Assets;
use crate::control_plane::Options;
use crate::node::Nodes;
use crate::record::Record;
use crate::run_folder::RunFolder;
use crate::test_cluster::{Agent, TestCluster};
use crate::{http, wait};

pub(super) const CLUSTER: &str = "bench";
const DEADLINE: Duration = Duration::from_secs(120);

/// A running cluster.
#[derive(Debug)]
pub(super) struct Fixture<'a> {
    pub(super) test_cluster: &'a mut TestCluster,
    pub(super) nodes: Nodes,
    pub(super) agents: Vec<Agent>,
}

/// Runs something on a new test cluster with SlotMesh installed; when it fails, the logs are kept.
pub(super) async fn with_test_cluster<T>(
    options: Options,
    body: impl AsyncFnOnce(&mut TestCluster) -> Result<T>,
) -> Result<T> {
    let run = Arc::new(RunFolder::create()?);
    let result = async {
        let assets = Assets::ensure(|line| println!("  {line}")).await?;
        let mut test_cluster = TestCluster::start_with(assets, run.clone(), options).await?;
        test_cluster.install().await?;
        let result = body(&mut test_cluster).await;
        test_cluster.stop().await;
        result
    }
    .await;
    if result.is_err() {
        run.keep_and_name_logs();
    }
    result
}

/// Runs something with a cluster on that many nodes; when it fails, the logs are kept.
pub(super) async fn with_cluster<T>(
    count: u8,
    options: Options,
    body: impl AsyncFnOnce(&mut Fixture<'_>) -> Result<T>,
) -> Result<T> {
    with_cluster_of(count, &json!({}), options, body).await
}

/// The same with a cluster of the given spec.
pub(super) async fn with_cluster_of<T>(
    count: u8,
    spec: &Value,
    options: Options,
    body: impl AsyncFnOnce(&mut Fixture<'_>) -> Result<T>,
) -> Result<T> {
    with_test_cluster(options, async |test_cluster| {
        let mut fixture = Fixture::create(test_cluster, count, spec).await?;
        let result = body(&mut fixture).await;
        fixture.nodes.remove().await;
        result
    })
    .await
}

impl<'a> Fixture<'a> {
    async fn create(test_cluster: &'a mut TestCluster, count: u8, spec: &Value) -> Result<Self> {
        let nodes = test_cluster.add_nodes("worker", count).await?;
        test_cluster.apply_cluster(CLUSTER, spec).await?;
        test_cluster.wait_ready(CLUSTER, count.into()).await?;
        let agents = test_cluster.agents(CLUSTER).await?;
        let fixture = Self {
            test_cluster,
            nodes,
            agents,
        };
        fixture.settled().await?;
        println!("  {count} nodes, every agent a member");
        Ok(fixture)
    }

    pub(super) async fn record(&self) -> Result<Record> {
        Record::whole(self.test_cluster, CLUSTER).await
    }

    /// Waits until every agent is a member in the recorded map, every agent has that map in force,
    /// and the cluster is Ready; returns the record.
    pub(super) async fn settled(&self) -> Result<Record> {
        let record = Record::in_force(self.test_cluster, CLUSTER, &self.agents).await?;
        let members = i32::try_from(self.agents.len())?;
        self.test_cluster.wait_ready(CLUSTER, members).await?;
        Ok(record)
    }

    /// Metrics of every agent, by its place in `agents`.
    pub(super) async fn metrics(&self) -> Result<Vec<BTreeMap<String, f64>>> {
        let mut all = Vec::new();
        for agent in &self.agents {
            let what = format!("metrics of {}", agent.name);
            let url = agent.metrics_url();
            all.push(
                wait::until(&what, DEADLINE, async || {
                    http::metrics(&url).await.map(Some)
                })
                .await?,
            );
        }
        Ok(all)
    }
}
