//! `kubectl logs` of an agent prints the last lines, all lines while the agent writes them, and the
//! lines of the previous process. A node answers such requests from the API server only.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use slotmesh_e2e::test_cluster::{NAMESPACE, TestCluster};
use slotmesh_e2e::wait;

use crate::{DEADLINE, Fixture};

pub async fn run(test_cluster: &mut TestCluster) -> Result<()> {
    let fixture = Fixture::create(test_cluster, "logs", 2).await?;
    let agent = &fixture.agents[0];
    let logs = async |options: &[&str]| {
        let mut arguments = vec!["logs", "-n", NAMESPACE, agent.name.as_str()];
        arguments.extend(options);
        test_cluster.plane.kubectl(&arguments).await
    };
    // The agent may log something between the two requests.
    let whole = wait::until("the last two lines", DEADLINE, async || {
        let tail = logs(&["--tail=2"]).await?;
        let whole = logs(&[]).await?;
        ensure!(whole.contains("map applied"), "its log is {whole:?}");
        ensure!(
            tail.lines().count() == 2 && whole.ends_with(&tail),
            "not the last two lines: {tail:?}"
        );
        Ok(Some(whole))
    })
    .await?;
    ensure!(
        logs(&["--previous"]).await.is_err(),
        "there is no previous process yet"
    );

    // `--follow` must print the last lines too: here the process is killed while kubectl waits.
    let mut followed = Box::pin(logs(&["--follow"]));
    let waits = tokio::time::timeout(Duration::from_secs(2), &mut followed).await;
    ensure!(waits.is_err(), "it did not follow: {waits:?}");
    fixture.nodes.hold(NAMESPACE, &agent.name)?;
    let followed = tokio::time::timeout(DEADLINE, followed)
        .await
        .context("kubectl logs --follow has no end")??;
    ensure!(followed.starts_with(&whole), "followed: {followed:?}");

    fixture.nodes.return_pod(NAMESPACE, &agent.name)?;
    wait::until("the log of the new process", DEADLINE, async || {
        Ok(logs(&[]).await?.contains("map applied").then_some(()))
    })
    .await?;
    ensure!(
        logs(&["--previous"]).await? == followed,
        "the previous log is another"
    );
    ensure!(
        !logs(&[]).await?.starts_with(&whole),
        "the new process has the old one's log"
    );
    println!(
        "  {} lines, the last 2 of them, followed to the end, and previous",
        whole.lines().count()
    );
    strangers_get_nothing(test_cluster, agent).await?;
    test_cluster.wait_ready(fixture.name, 2).await?;
    fixture.delete(test_cluster).await
}

/// The node refuses all other clients, even with an administrator's certificate.
async fn strangers_get_nothing(
    test_cluster: &TestCluster,
    agent: &slotmesh_e2e::test_cluster::Agent,
) -> Result<()> {
    let host = test_cluster
        .plane
        .kubectl(&[
            "get",
            "pod",
            "-n",
            NAMESPACE,
            &agent.name,
            "-o",
            "jsonpath={.status.hostIP}",
        ])
        .await?;
    let server = format!("--server=https://{host}:10250");
    let path = format!("/containerLogs/{NAMESPACE}/{}/agent", agent.name);
    let answer = test_cluster
        .plane
        .kubectl(&["get", "--raw", &path, &server])
        .await;
    let error = format!("{:#}", answer.err().context("a stranger reads logs")?);
    ensure!(error.contains("orbidden"), "{error}");
    println!("  another client is refused");
    Ok(())
}
