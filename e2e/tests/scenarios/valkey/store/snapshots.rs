//! Servers with volume claims and without an append-only file, under a spec that does not speak of
//! disks.

use anyhow::{Result, ensure};
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::workloads::valkey::store::{self, NAME};

use super::{Edit, KEYS, NODES, SHORT_GRACE, Store, ask};
use crate::expect;

const NO_LOG: Edit = ("--appendonly yes", "--appendonly no");

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("snapshots", NODES).await?;
    let store = Store::create_with(test_cluster, 3, "", &[NO_LOG, SHORT_GRACE]).await?;
    let shards = store.fill(3, 3).await?;

    // Servers that say that they save nothing are a cache.
    nodes.keep_down(NAMESPACE, "store-0")?;
    let kept = store.kept(KEYS).await?;
    ensure!(0 < kept && kept < KEYS, "{kept} keys are left in a cache");
    nodes.return_pod(NAMESPACE, "store-0")?;
    store::serving(test_cluster, 3, 3).await?;

    // One server saves, as Valkey does by default. The others do not tell their agents.
    store.write(0..KEYS).await?;
    for (number, shard) in shards.iter().enumerate() {
        let command: &[&str] = match number {
            0 => &["CONFIG", "SET", "save", "3600 1"],
            _ => &["ACL", "SETUSER", "default", "-config|get"],
        };
        ask::<()>(&shard.primary, command).await?;
        ask::<()>(&shard.primary, &["SAVE"]).await?;
    }
    store.until_disks_are_recorded(3).await?;
    let before = store.slots_by_name().await?;
    let crashed = &shards[0].primary.name;
    nodes.keep_down(NAMESPACE, crashed)?;
    let message = expect::condition(test_cluster, NAME, "Ready", "SlotsHeld").await?;
    println!("  {message}");
    ensure!(message.contains("no time limit") && message.contains(r#""holdSeconds":0"#));
    nodes.return_pod(NAMESPACE, crashed)?;
    store::serving(test_cluster, 3, 3).await?;
    store.ensure_kept("it returned with its snapshot").await?;
    store.ensure_unmoved(&before).await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}
