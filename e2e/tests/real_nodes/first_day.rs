//! What a new user does on the first day.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use slotmesh_e2e::real_nodes::{CLUSTER, Fixture};
use slotmesh_e2e::test_cluster::{NAMESPACE, OPERATOR_NAMESPACE, RELEASE};
use slotmesh_e2e::{http, wait};
use tokio::process::Command;

use crate::{DEADLINE, NODES};

/// How long look-ups continue while nothing else happens.
const WHILE: Duration = Duration::from_secs(2);
const PER_SECOND: u32 = 20;

pub async fn look_ups(fixture: &mut Fixture) -> Result<()> {
    let look_ups = fixture.look_ups(PER_SECOND).await?;
    tokio::time::sleep(WHILE).await;
    let tally = look_ups.stop().await?;
    println!("  from a pod on each node: {tally}");
    tally.ensure_served()?;
    let service = fixture.service(CLUSTER).await?;
    for node in fixture.nodes.names() {
        let stream = fixture.nodes.network(&node)?.connect(service).await?;
        let (status, body) = http::get_over(stream, "/v1/locate?key=user:42").await?;
        ensure!(status == 200, "{node}: {status} {body}");
    }
    Ok(())
}

pub async fn port_forward(fixture: &mut Fixture) -> Result<()> {
    let agent = fixture.test_cluster.agents(CLUSTER).await?.remove(0);
    let agent = format!("pod/{}", agent.name);
    let service = format!("service/{CLUSTER}-slotmesh");
    let operator = format!("deployment/{RELEASE}-operator");
    for (local, namespace, what, port, path) in [
        (17_402, NAMESPACE, &agent, 7402, "/v1/locate?key=user:42"),
        (17_403, NAMESPACE, &service, 7402, "/v1/locate?key=user:42"),
        (18_080, OPERATOR_NAMESPACE, &operator, 8080, "/metrics"),
    ] {
        let ports = format!("{local}:{port}");
        let _forward = Command::new(fixture.test_cluster.plane.tools_folder()?.join("kubectl"))
            .args(["port-forward", "-n", namespace, what, &ports])
            .env("KUBECONFIG", fixture.test_cluster.plane.kubeconfig())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let address: SocketAddr = ([127, 0, 0, 1], local).into();
        wait::until("kubectl to listen", DEADLINE, async || {
            Ok(tokio::net::TcpStream::connect(address).await.ok())
        })
        .await?;
        let answer = http::get(&format!("http://{address}{path}")).await;
        let (status, _) = answer.with_context(|| format!("kubectl port-forward {what}"))?;
        ensure!(status == 200, "{what}: {status}");
        println!("  {what}: {status}");
    }
    Ok(())
}

pub async fn helm_test(fixture: &mut Fixture) -> Result<()> {
    let test = ["test", RELEASE, "-n", OPERATOR_NAMESPACE, "--logs"];
    let said = fixture.test_cluster.plane.helm(&test).await?;
    let last = said.lines().rfind(|line| !line.trim().is_empty());
    println!("  {}", last.unwrap_or_default());
    ensure!(said.contains("Succeeded"), "{said}");
    Ok(())
}

/// Agents run on two of three nodes; an application on the third node must still get answers.
pub async fn without_agent(fixture: &mut Fixture) -> Result<()> {
    let test_cluster = &fixture.test_cluster;
    let nodes = fixture.nodes.names();
    let label = |value: &'static str| ["label", "node", value];
    for node in &nodes[1..] {
        let [verb, kind, _] = label("");
        test_cluster
            .plane
            .kubectl(&[verb, kind, node, "agents=here"])
            .await?;
    }
    let some = json!({"agent": {"podOverrides": {"spec": {"nodeSelector": {"agents": "here"}}}}});
    test_cluster.apply_cluster(CLUSTER, &some).await?;
    test_cluster
        .wait_ready_for(CLUSTER, i32::from(NODES) - 1, DEADLINE)
        .await?;
    let look_ups = fixture.look_ups(PER_SECOND).await?;
    tokio::time::sleep(WHILE).await;
    let tally = look_ups.stop().await?;
    println!("  {tally}");
    test_cluster.apply_cluster(CLUSTER, &json!({})).await?;
    // The next scenario needs agents that stay.
    let daemon_set = format!("daemonset/{CLUSTER}-agent");
    let path = "jsonpath={.spec.template.spec.nodeSelector.agents}\
        {.status.updatedNumberScheduled}{.status.numberAvailable}";
    let get = ["get", &daemon_set, "-n", NAMESPACE, "-o", path];
    wait::until("agents on every node", DEADLINE, async || {
        let found = test_cluster.plane.kubectl(&get).await?;
        Ok((found == format!("{NODES}{NODES}")).then_some(()))
    })
    .await?;
    fixture.whole().await?;
    tally.ensure_served()
}

pub async fn two_clusters(fixture: &mut Fixture) -> Result<()> {
    let test_cluster = &fixture.test_cluster;
    let before = test_cluster.agents(CLUSTER).await?;
    test_cluster.apply_cluster("second", &json!({})).await?;
    test_cluster
        .wait_ready_for("second", NODES.into(), DEADLINE)
        .await?;
    let delete = ["delete", "gossipcluster", "second", "-n", NAMESPACE];
    test_cluster.plane.kubectl(&delete).await?;
    wait::until("its agents to be gone", DEADLINE, async || {
        Ok(test_cluster
            .agents("second")
            .await?
            .is_empty()
            .then_some(()))
    })
    .await?;
    ensure!(
        fixture.whole().await? == before,
        "the first has other agents"
    );
    Ok(())
}
