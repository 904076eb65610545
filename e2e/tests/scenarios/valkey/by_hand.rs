//! A replica that somebody has attached by hand to one of the servers.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use redis::InfoDict;
use serde_json::{Value, json};
use slotmesh_e2e::cluster::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::wait;
use slotmesh_e2e::workloads::rooms::{self, Pod};
use slotmesh_e2e::workloads::valkey;

use crate::DEADLINE;

/// The server with the replica takes over slots of one that `lose` ends, and does not crash.
/// Returns the lost one.
pub async fn run(test_cluster: &TestCluster, lose: impl FnOnce(&Pod) -> Result<()>) -> Result<Pod> {
    let pods = valkey::pods(test_cluster).await?;
    let [primary, lost, ..] = pods.as_slice() else {
        anyhow::bail!("too few servers");
    };
    attach(start_server(test_cluster).await?, primary.address).await?;
    let (process, slots) = (run_id(primary).await?, valkey::slots(primary).await?);
    lose(lost)?;
    wait::until("the primary to take over slots", DEADLINE, async || {
        Ok((valkey::slots(primary).await? > slots).then_some(()))
    })
    .await?;
    ensure!(run_id(primary).await? == process, "the primary has crashed");
    let delete = ["delete", "statefulset", "copy", "-n", NAMESPACE];
    test_cluster.plane.kubectl(&delete).await?;
    Ok(lost.clone())
}

/// A server like the others, which the cluster does not select.
async fn start_server(test_cluster: &TestCluster) -> Result<SocketAddr> {
    let plane = &test_cluster.plane;
    let get = ["get", "statefulset", "cache", "-n", NAMESPACE, "-o", "json"];
    let mut copy: Value = serde_json::from_str(&plane.kubectl(&get).await?)?;
    for (place, value) in [
        ("/metadata", json!({"name": "copy"})),
        ("/spec/replicas", json!(1)),
        ("/spec/selector/matchLabels/app", json!("copy")),
        ("/spec/template/metadata/labels/app", json!("copy")),
    ] {
        *copy.pointer_mut(place).context(place)? = value;
    }
    // That probe would wait until the server is in a cluster.
    let container = copy.pointer_mut("/spec/template/spec/containers/0");
    container.context("no container")?["startupProbe"] = Value::Null;
    let file = test_cluster.folder("copy")?.join("copy.json");
    std::fs::write(&file, copy.to_string())?;
    let create = ["create", "-n", NAMESPACE, "-f", &file.display().to_string()];
    plane.kubectl(&create).await?;
    wait::until("the further server", DEADLINE, async || {
        let pods = rooms::labelled(&plane.client(), "app=copy", 6379).await?;
        Ok(pods.iter().find(|pod| pod.ready).map(|pod| pod.address))
    })
    .await
}

async fn attach(replica: SocketAddr, primary: SocketAddr) -> Result<()> {
    let meet = format!("CLUSTER MEET {} {}", primary.ip(), primary.port());
    ask::<()>(replica, &meet).await?;
    let id: String = ask(primary, "CLUSTER MYID").await?;
    wait::until("the primary to know its replica", DEADLINE, async || {
        let replicas: Vec<String> = ask(primary, &format!("CLUSTER REPLICAS {id}")).await?;
        if replicas.is_empty() {
            ask::<()>(replica, &format!("CLUSTER REPLICATE {id}")).await?;
        }
        let replication: InfoDict = ask(primary, "INFO replication").await?;
        let is_connected = replication.get("connected_slaves") == Some(1);
        Ok((is_connected && !replicas.is_empty()).then_some(()))
    })
    .await
}

async fn run_id(pod: &Pod) -> Result<String> {
    let server: InfoDict = ask(pod.address, "INFO server").await?;
    server.get("run_id").context("the server has no run_id")
}

async fn ask<T: redis::FromRedisValue>(server: SocketAddr, words: &str) -> Result<T> {
    let client = redis::Client::open(format!("redis://{server}"))?;
    let mut connection = client.get_multiplexed_async_connection().await?;
    let mut command = redis::Cmd::new();
    command.arg(words.split(' ').collect::<Vec<_>>());
    Ok(command.query_async(&mut connection).await?)
}
