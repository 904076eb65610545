//! A cluster's cells in the records, and the cells that agents are in.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use slotmesh_api::{GossipCell, names};

use super::{Agent, NAMESPACE, TestCluster};
use crate::{http, wait};

const DEADLINE: Duration = Duration::from_secs(120);

impl TestCluster {
    /// Names of the cells that have a record.
    ///
    /// # Errors
    /// When the API does not answer.
    pub async fn cells(&self, cluster: &str) -> Result<Vec<String>> {
        let records = self.cell_records(cluster).await?;
        Ok(records.iter().map(ResourceExt::name_any).collect())
    }

    async fn cell_records(&self, cluster: &str) -> Result<Vec<GossipCell>> {
        let cells: Api<GossipCell> = Api::namespaced(self.plane.client(), NAMESPACE);
        let label = format!("{}={cluster}", names::LABEL_CLUSTER);
        let list = cells.list(&ListParams::default().labels(&label)).await?;
        Ok(list.items)
    }

    /// Changes `cells.maxMembers`, and nothing else.
    ///
    /// # Errors
    /// With kubectl's message.
    pub async fn set_max_members(&self, cluster: &str, members: u8) -> Result<()> {
        let patch = format!(
            "--patch={}",
            json!({"spec": {"cells": {"maxMembers": members}}})
        );
        self.plane
            .kubectl(&[
                "patch",
                "gossip",
                cluster,
                "-n",
                NAMESPACE,
                "--type=merge",
                &patch,
            ])
            .await
            .map(drop)
    }

    /// Waits until no split or merge is in progress, exactly so many cells have a record, and every
    /// agent is in one of them; returns the agents of each cell.
    ///
    /// # Errors
    /// When the deadline passes, with what is missing.
    pub async fn wait_cells<'a>(
        &self,
        cluster: &str,
        agents: &'a [Agent],
        count: usize,
    ) -> Result<BTreeMap<String, Vec<&'a Agent>>> {
        wait::until(&format!("{count} cells on record"), DEADLINE, async || {
            let records = self.cell_records(cluster).await?;
            // A split writes its successors one by one, so the old cell and the first successor can
            // look like its result.
            if let Some(old) = records.iter().find(|cell| !cell.spec.delegation.is_empty()) {
                bail!("{} is still splitting or merging", old.name_any());
            }
            let cells = Vec::from_iter(records.iter().map(ResourceExt::name_any));
            let mut members: BTreeMap<String, Vec<&Agent>> = BTreeMap::new();
            for agent in agents {
                let cell = agent.cell().await?;
                if !cells.contains(&cell) {
                    bail!(
                        "{} is in {cell}, on record are {}",
                        agent.name,
                        cells.join(" and ")
                    );
                }
                members.entry(cell).or_default().push(agent);
            }
            if cells.len() != count || members.len() != count {
                bail!(
                    "there are {}, and {} have agents",
                    cells.len(),
                    members.len()
                );
            }
            Ok(Some(members))
        })
        .await
    }
}

impl Agent {
    /// The cell that the agent is in, according to its map in force.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn cell(&self) -> Result<String> {
        let map = http::json(&self.api("/v1/map")).await?;
        let cell = map.get("cell").and_then(Value::as_str);
        Ok(cell.context("a map without a cell")?.to_owned())
    }
}
