//! Single faults that plain Valkey Cluster survives with all its writes, and a scale-in.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::rooms::Pod;
use slotmesh_e2e::workloads::valkey::store::{self, Info, NAME};
use slotmesh_e2e::workloads::valkey::{self, Connection, programs};
use tokio::process::Command;

use super::{KEYS, NODES, Store, ask, pairs};
use crate::{DEADLINE, expect};

/// For how long a replica misses writes.
const STALL: Duration = Duration::from_secs(3);
/// These are more than fit into the sockets of a stalled replica.
const LARGE_WRITES: usize = 200;

async fn set_primaryauth(servers: &[Pod], password: &str) -> Result<()> {
    for server in servers {
        ask::<()>(server, &["CONFIG", "SET", "primaryauth", password]).await?;
    }
    Ok(())
}

/// A store that refuses writes without a replica gets a second primary, and loses that at once.
pub async fn new_primary(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("new-primary", NODES).await?;
    let guard = ("--appendfsync everysec", "--min-replicas-to-write 1");
    let store = Store::create_with(test_cluster, 4, "primaries: 1", &[guard]).await?;
    let shard = store.fill(4, 1).await?.remove(0);

    // The replicas keep their links, and cannot open another one.
    set_primaryauth(&shard.replicas, "wrong").await?;
    store.set_owners(&json!({"primaries": 2})).await?;
    println!(
        "  {}",
        store
            .degraded("ServersNotFollowing", "until its replica")
            .await?
    );
    ensure!(
        valkey::slots(&shard.primary).await? == 16384,
        "keys have left"
    );
    set_primaryauth(&shard.replicas, "no-secret").await?;
    let new = wait::until("the new primary to have slots", DEADLINE, async || {
        for pod in &shard.replicas {
            if valkey::slots(pod).await? > 0 {
                return Ok(Some(pod));
            }
        }
        Ok(None)
    })
    .await?;
    let info = Info::of(new.address, "replication").await?;
    ensure!(
        info.get("slave0")
            .is_some_and(|replica| replica.contains("online")),
        "{info:?}"
    );

    store.paired(4, 2).await?;
    nodes.keep_down(NAMESPACE, &new.name)?;
    store.ensure_kept("the new primary was lost").await?;
    store.ensure_no_loss_is_reported().await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

/// What stands still while a primary takes its last writes.
#[derive(Clone, Copy)]
pub enum Stalled {
    Replica,
    /// The agent resumes when the primary has restarted.
    ReplicaAndPrimarysAgent,
    /// The agent resumes while the primary is down.
    ReplicaAndItsAgent,
}

/// A primary crashes while its replica is behind, and restarts.
pub async fn stalled_replica(test_cluster: &mut TestCluster, stalled: Stalled) -> Result<()> {
    let nodes = test_cluster.add_nodes("stalled", NODES).await?;
    let store = Store::create(test_cluster, 2, "primaries: 1").await?;
    let shards = store.fill(2, 1).await?;
    let (primary, replica) = pairs(&shards)?[0];
    let agents = test_cluster.agents(NAME).await?;
    let agent_of = |pod: &Pod| {
        let agent = agents.iter().find(|agent| agent.node == pod.node);
        agent.map(|agent| &agent.name).context("no agent")
    };
    match stalled {
        Stalled::Replica => {}
        Stalled::ReplicaAndPrimarysAgent => nodes.freeze(NAMESPACE, agent_of(primary)?)?,
        Stalled::ReplicaAndItsAgent => nodes.freeze(NAMESPACE, agent_of(replica)?)?,
    }
    nodes.freeze(NAMESPACE, &replica.name)?;
    let mut client = Connection::open(primary.address).await?;
    let value = "x".repeat(100_000);
    for _ in 0..LARGE_WRITES {
        client
            .query::<()>(redis::cmd("RPUSH").arg(("list", &value)))
            .await?;
    }
    tokio::time::sleep(STALL).await;
    let process = async || {
        let info = Info::of(primary.address, "server").await?;
        anyhow::Ok(info.get("run_id").context("no run_id")?.to_owned())
    };
    let before = process().await?;
    if let Stalled::ReplicaAndItsAgent = stalled {
        nodes.keep_down(NAMESPACE, &primary.name)?;
        nodes.return_pod(NAMESPACE, &replica.name)?;
        nodes.return_pod(NAMESPACE, agent_of(replica)?)?;
        tokio::time::sleep(STALL).await;
        nodes.return_pod(NAMESPACE, &primary.name)?;
    } else {
        nodes.kill(NAMESPACE, &primary.name)?;
        nodes.return_pod(NAMESPACE, &replica.name)?;
    }
    wait::until("the primary to restart", DEADLINE, async || {
        Ok((process().await? != before).then_some(()))
    })
    .await?;
    if let Stalled::ReplicaAndPrimarysAgent = stalled {
        nodes.return_pod(NAMESPACE, agent_of(primary)?)?;
    }
    let shards = store.paired(2, 1).await?;
    let (primary, _) = pairs(&shards)?[0];
    let left: usize = ask(primary, &["LLEN", "list"]).await?;
    println!("  the primary restarted: {left} of {LARGE_WRITES} writes are left");
    ensure!(left == LARGE_WRITES, "writes were lost");
    store.ensure_no_loss_is_reported().await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

/// A primary crashes while its replica is cut off, and stays down.
///
/// The store is a new one, so that its replica is ready because an agent has seen it in sync. Just
/// after a switchover, the former primary is ready only because it had the keys. If it is cut off
/// then, it may rightly stop being ready at once, and the slots wait for the primary's disk.
pub async fn cut_replica(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("cut-replica", NODES).await?;
    let store = Store::create(test_cluster, 2, "primaries: 1").await?;
    let shards = store.fill(2, 1).await?;
    let (primary, replica) = pairs(&shards)?[0];
    wait::until("the replica to have all keys", DEADLINE, async || {
        let keys: usize = ask(replica, &["DBSIZE"]).await?;
        Ok((keys == KEYS).then_some(()))
    })
    .await?;

    set_primaryauth(std::slice::from_ref(replica), "wrong").await?;
    ask::<()>(replica, &["CLIENT", "KILL", "TYPE", "primary"]).await?;
    ask::<()>(primary, &["SET", "doomed", "1"]).await?;
    tokio::time::sleep(STALL).await;
    nodes.keep_down(NAMESPACE, &primary.name)?;
    println!(
        "  {}",
        expect::event(test_cluster, NAME, "DataLost", "was behind").await?
    );
    store.ensure_kept("the primary stayed down").await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

/// The only primary is its own majority, so Valkey does not stop it behind a partition.
pub async fn cut_primary(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster
        .add_isolated_nodes("cut-primary", NODES)
        .await?;
    let store = Store::create(test_cluster, 2, "primaries: 1").await?;
    let shards = store.fill(2, 1).await?;
    let (primary, replica) = pairs(&shards)?[0];
    ensure!(primary.node != replica.node, "both run on {}", primary.node);
    let network = nodes.namespace_path(&primary.node)?.context("no network")?;
    let cli = programs::valkey().await?.join("valkey-cli");
    let from_its_node = async |words: &[&str]| {
        let output = Command::new("nsenter")
            .arg(format!("--net={}", network.display()))
            .args(["timeout", "2"])
            .arg(&cli)
            .args(["-h", &primary.address.ip().to_string()])
            .args(words)
            .output()
            .await?;
        anyhow::Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let write = ["set", "doomed", "1"];
    ensure!(from_its_node(&write).await? == "OK");

    nodes.silence(&primary.node)?;
    let begun = std::time::Instant::now();
    wait::slowly_until("the primary to take no writes", DEADLINE, async || {
        let asked_after = begun.elapsed().as_secs_f64();
        let is_stopped =
            from_its_node(&write).await? != "OK" && from_its_node(&["ping"]).await? == "PONG";
        Ok(is_stopped.then(|| println!("  it takes no writes after {asked_after:.1} s")))
    })
    .await?;
    expect::event(test_cluster, NAME, "ReplicaPromoted", &replica.name).await?;
    nodes.heal()?;
    store.paired(2, 1).await?;
    store.ensure_kept("the partition has healed").await?;
    println!(
        "  {}",
        expect::event(test_cluster, NAME, "DataLost", "was behind").await?
    );
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

/// Clients such as Lettuce send some commands to every primary in `CLUSTER NODES`.
pub async fn scale_in(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("scale-in", NODES).await?;
    let store = Store::create(test_cluster, 3, "primaries: 3").await?;
    store.fill(3, 3).await?;
    store.until_servers_are_recorded(3).await?;
    store.edit(2, "primaries: 2", &[])?;
    store.apply().await?;
    let shards = store::serving(test_cluster, 2, 2).await?;
    let deadline = Duration::from_secs(300) + DEADLINE;
    wait::slowly_until("the former primary to be forgotten", deadline, async || {
        for shard in &shards {
            let listed: String = ask(&shard.primary, &["CLUSTER", "NODES"]).await?;
            ensure!(listed.lines().count() == 2, "{listed}");
        }
        Ok(Some(()))
    })
    .await?;

    store.edit(3, "primaries: 3", &[])?;
    store.apply().await?;
    store::serving(test_cluster, 3, 3).await?;
    ensure!(
        store.kept(KEYS).await? == KEYS,
        "its old disk has cost keys"
    );
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}
