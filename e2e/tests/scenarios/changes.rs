//! `make test-changes`, and the sample of it that `make test-all` plays.

use anyhow::{Context, Result};
use slotmesh_e2e::chaos::changes::{self, Workload};
use slotmesh_e2e::cluster::test_cluster::TestCluster;

/// As for the property tests.
const USUAL_SEED: u64 = 36;

pub async fn run(test_cluster: &mut TestCluster, kind: Workload) -> Result<()> {
    let rows = std::env::var("SLOTMESH_ROWS").unwrap_or_default();
    changes::play(test_cluster, kind, &Vec::from_iter(rows.split_whitespace())).await
}

pub async fn sample(test_cluster: &mut TestCluster) -> Result<()> {
    let seed = std::env::var("SEED").map_or(Ok(USUAL_SEED), |seed| seed.parse());
    changes::sample(test_cluster, seed.context("SEED must be a whole number")?).await
}
