//! Servers return without some of their files, too late, or to the address of a stranger.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use slotmesh_e2e::cluster::node::Nodes;
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::rooms::Pod;
use slotmesh_e2e::workloads::valkey::store::{self, Info, NAME};
use slotmesh_e2e::workloads::valkey::{self, programs};

use super::{KEYS, NODES, SHORT_GRACE, Store, ask, pairs};
use crate::{DEADLINE, expect};

const ONE_SHARD: &str = "primaries: 1\n    holdSeconds: 2147483647";
/// A server that takes a write answers much sooner.
const WRITE_WAIT: Duration = Duration::from_secs(1);

/// One primary with one replica, so that no third server tells a former primary of its successor.
pub async fn replaced(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("returns", NODES).await?;
    let quick_probe = ("periodSeconds: 5", "periodSeconds: 1");
    let store = Store::create_with(test_cluster, 2, ONE_SHARD, &[SHORT_GRACE, quick_probe]).await?;
    store.fill(2, 1).await?;
    store.until_servers_are_recorded(2).await?;
    while_its_successor_is_away(&store, &nodes).await?;
    store.ensure_no_loss_is_reported().await?;
    blank_at_its_address(&store, &nodes).await?;
    without_nodes_conf(&store, &nodes).await?;
    without_log(&store, &nodes).await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

/// Returns the former primary, which is kept down, and its successor.
async fn fail_over(store: &Store<'_>, nodes: &Nodes) -> Result<(Pod, Pod)> {
    let shards = store.paired(2, 1).await?;
    let (primary, replica) = pairs(&shards)?[0];
    nodes.keep_down(NAMESPACE, &primary.name)?;
    wait::until("the replica to take over", DEADLINE, async || {
        Ok((valkey::slots(replica).await? > 0).then_some(()))
    })
    .await?;
    Ok((primary.clone(), replica.clone()))
}

async fn ensure_shut_out(store: &Store<'_>, old: &Pod) -> Result<()> {
    wait::until("its writes to be paused", DEADLINE, async || {
        let is_paused = Info::of(old.address, "clients")
            .await?
            .get("paused_actions")
            == Some("write");
        Ok((is_paused && valkey::slots(old).await? > 0).then_some(()))
    })
    .await?;
    let write = ask::<()>(old, &["SET", "key-0", "0"]);
    let written = tokio::time::timeout(WRITE_WAIT, write).await;
    ensure!(!matches!(written, Ok(Ok(()))), "{} takes writes", old.name);
    wait::until("it to get no clients", DEADLINE, async || {
        let pods = store::pods(store.0).await?;
        Ok(pods
            .iter()
            .any(|pod| pod.name == old.name && !pod.ready)
            .then_some(()))
    })
    .await
}

async fn while_its_successor_is_away(store: &Store<'_>, nodes: &Nodes) -> Result<()> {
    let (old, new) = fail_over(store, nodes).await?;
    nodes.keep_down(NAMESPACE, &new.name)?;
    expect::condition(store.0, NAME, "Ready", "SlotsHeld").await?;
    nodes.return_pod(NAMESPACE, &old.name)?;
    ensure_shut_out(store, &old).await?;
    nodes.return_pod(NAMESPACE, &new.name)?;
    store.paired(2, 1).await?;
    store
        .ensure_kept("a former primary returned before its successor")
        .await
}

async fn without_nodes_conf(store: &Store<'_>, nodes: &Nodes) -> Result<()> {
    let (old, new) = fail_over(store, nodes).await?;
    std::fs::remove_file(store::disk(store.0, &old.name).await?.join("nodes.conf"))?;
    nodes.return_pod(NAMESPACE, &old.name)?;
    ensure_shut_out(store, &old).await?;
    let message = wait::until("the pod to be named", DEADLINE, async || {
        let message = expect::condition(store.0, NAME, "Ready", "ConflictingData").await?;
        ensure!(message.contains("new ID"), "{message}");
        Ok(Some(message))
    });
    let message = message.await?;
    println!("  {message}");
    let pod = format!("pod/{}", old.name);
    ensure!(message.ends_with(&pod) && !message.contains(&new.name));
    let claim = format!("pvc/data-{}", old.name);
    store
        .kubectl(&["delete", &claim, &pod, "--wait=false"])
        .await?;
    store.paired(2, 1).await?;
    store
        .ensure_kept("the pod that was named was given up")
        .await
}

/// The replica has restarted, so it is not ready, and it has the only copy.
async fn blank_at_its_address(store: &Store<'_>, nodes: &Nodes) -> Result<()> {
    let shards = store.paired(2, 1).await?;
    let (primary, replica) = pairs(&shards)?[0];
    nodes.keep_down(NAMESPACE, &replica.name)?;
    nodes.keep_down(NAMESPACE, &primary.name)?;
    expect::condition(store.0, NAME, "Ready", "SlotsHeld").await?;
    nodes.return_pod(NAMESPACE, &replica.name)?;
    wait::until("the replica to have its keys", DEADLINE, async || {
        Ok((ask::<usize>(replica, &["DBSIZE"]).await? == KEYS).then_some(()))
    })
    .await?;
    let folder = store::disk(store.0, &primary.name).await?;
    std::fs::remove_dir_all(&folder)?;
    std::fs::create_dir(&folder)?;
    nodes.return_pod(NAMESPACE, &primary.name)?;
    store.paired(2, 1).await?;
    store
        .ensure_kept("a primary returned to its address without any file")
        .await
}

/// The replica is scaled away first, so nobody may wait for it.
async fn without_log(store: &Store<'_>, nodes: &Nodes) -> Result<()> {
    store
        .kubectl(&["scale", "statefulset", NAME, "--replicas=1"])
        .await?;
    store::serving(store.0, 1, 1).await?;
    nodes.keep_down(NAMESPACE, "store-0")?;
    expect::condition(store.0, NAME, "Ready", "SlotsHeld").await?;
    std::fs::remove_dir_all(store::disk(store.0, "store-0").await?.join("appendonlydir"))?;
    // The new pod has a new agent's task, which has never seen the keys.
    store.replace(&["store-0"]).await?;
    println!(
        "  {}",
        expect::event(store.0, NAME, "DataLost", "without their keys").await?
    );
    Ok(())
}

/// The replica returns before its primary, and a stranger has that one's address. The primary then
/// loses its volume.
pub async fn stranger(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("strangers", NODES).await?;
    let as_in_0_4 = [
        ("- --user $(REPLICATION_USER)", "#"),
        ("- --primaryuser", "#"),
        ("- --primaryauth", "#"),
        ("- $(REPLICATION_PASSWORD)", "#"),
        ("- \">$(REPLICATION_PASSWORD)", "#"),
        ("(seconds=1 cli -h", "true #"),
    ];
    let store = Store::create_with(test_cluster, 2, ONE_SHARD, &as_in_0_4).await?;
    store.fill(2, 1).await?;
    let dropped = async |_| {
        let note = expect::event(store.0, NAME, "ForeignCopyDropped", "has synced");
        println!("  {}", note.await?);
        Ok(())
    };
    meet_stranger(&store, &nodes, dropped).await?;
    expect::event(store.0, NAME, "DataLost", "without their keys").await?;
    let shards = store.paired(2, 1).await?;
    ensure!(ask::<usize>(&shards[0].primary, &["DBSIZE"]).await? == 0);

    store.write(0..KEYS).await?;
    store.edit(2, ONE_SHARD, &[])?;
    let what = "the sample was applied over servers without a user for replication";
    store.under_writes(what, store.roll_out()).await?;

    let refused = async |stranger| {
        wait::until("the stranger to refuse the replica", DEADLINE, async || {
            let stats = Info::of(stranger, "stats").await?;
            Ok((stats.get("acl_access_denied_auth") != Some("0")).then_some(()))
        })
        .await
    };
    meet_stranger(&store, &nodes, refused).await?;
    store.paired(2, 1).await?;
    store
        .ensure_kept("with that user, the replica's own copy is used")
        .await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

/// The last address in the network of that pod's nodes, which no pod gets.
fn unused_address(pod: &Pod) -> Result<SocketAddr> {
    let IpAddr::V4(ip) = pod.address.ip() else {
        bail!("process nodes have no IPv6");
    };
    let last = ip & Ipv4Addr::new(255, 255, 0, 0) | Ipv4Addr::new(0, 0, 255, 254);
    Ok(SocketAddr::from((last, pod.address.port())))
}

/// The volume of a replica is restored elsewhere, and its server starts beside the original.
pub async fn restored(test_cluster: &mut TestCluster) -> Result<()> {
    let nodes = test_cluster.add_nodes("restored", NODES).await?;
    let store = Store::create_with(test_cluster, 2, ONE_SHARD, &[SHORT_GRACE]).await?;
    let shards = store.fill(2, 1).await?;
    let (_, replica) = pairs(&shards)?[0];
    let (ip, folder) = (
        unused_address(replica)?.ip().to_string(),
        store.0.folder("copy")?,
    );
    let volume = store::disk(store.0, &replica.name).await?;
    std::fs::copy(volume.join("nodes.conf"), folder.join("nodes.conf"))?;
    let mut copy = tokio::process::Command::new(programs::valkey().await?.join("valkey-server"))
        .args([
            "--bind",
            &ip,
            "--bind-source-addr",
            &ip,
            "--cluster-enabled",
            "yes",
        ])
        .args([
            "--protected-mode",
            "no",
            "--cluster-node-timeout",
            "1000",
            "--dir",
        ])
        .arg(folder)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let begun = std::time::Instant::now();
    let message = expect::condition(store.0, NAME, "Ready", "ConflictingData").await?;
    println!("  after {:.1} s: {message}", begun.elapsed().as_secs_f64());
    ensure!(message.contains(&format!("status.podIP={ip}")));
    copy.kill().await?;
    store.in_order().await?;
    store.ensure_kept("the copy has ended").await?;
    store.delete().await?;
    nodes.remove().await;
    Ok(())
}

async fn meet_stranger(
    store: &Store<'_>,
    nodes: &Nodes,
    outcome: impl AsyncFnOnce(SocketAddr) -> Result<()>,
) -> Result<()> {
    let shards = store.paired(2, 1).await?;
    store.until_servers_are_recorded(2).await?;
    let (primary, replica) = pairs(&shards)?[0];
    let address = unused_address(primary)?;
    let _stranger = tokio::process::Command::new(programs::valkey().await?.join("valkey-server"))
        .args([
            "--bind",
            &address.ip().to_string(),
            "--protected-mode",
            "no",
            "--save",
            "",
            "--dir",
        ])
        .arg(store.0.folder("stranger")?)
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    wait::until("the stranger to take a key", DEADLINE, async || {
        let mut stranger = valkey::Connection::open(address).await?;
        stranger
            .query::<()>(redis::cmd("SET").arg(("foreign", 1)))
            .await
            .map(Some)
    })
    .await?;

    nodes.keep_down(NAMESPACE, &replica.name)?;
    nodes.keep_down(NAMESPACE, &primary.name)?;
    expect::condition(store.0, NAME, "Ready", "SlotsHeld").await?;
    // Nodes choose the addresses. So the replica's record is changed, which is the same to it.
    let file = store::disk(store.0, &replica.name)
        .await?
        .join("nodes.conf");
    let records = std::fs::read_to_string(&file)?;
    std::fs::write(
        file,
        records.replace(&primary.address.to_string(), &address.to_string()),
    )?;
    nodes.return_pod(NAMESPACE, &replica.name)?;
    outcome(address).await?;
    let (claim, pod) = (
        format!("pvc/data-{}", primary.name),
        format!("pod/{}", primary.name),
    );
    store
        .kubectl(&["delete", &claim, &pod, "--wait=false"])
        .await
}
