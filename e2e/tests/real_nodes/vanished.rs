//! Without new maps, a deleted pod's address gets no requests when another pod has it. Pods that
//! were only out of reach get theirs again.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use serde_json::json;
use slotmesh_e2e::cluster::test_cluster::NAMESPACE;
use slotmesh_e2e::real_nodes::{Clients, Fixture};
use slotmesh_e2e::workloads::rooms::Pod;
use slotmesh_e2e::workloads::routed::{self, Requests};
use slotmesh_e2e::{http, wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::fallback::{self, APP, HEADLESS, PODS};
use crate::firewalls::on_all_nodes;
use crate::{DEADLINE, NODES};

/// Twice as long as an address needs to vanish.
const BLIP: Duration = Duration::from_secs(8);
/// How long a terminating pod keeps its address with its port closed, so that a probe finds the
/// closed port. Without an operator, nothing else tells the deletion of most pods from a policy.
const EXIT_DELAY: Duration = Duration::from_secs(2);

/// What the agents see of the pods that are deleted.
#[derive(Clone, Copy)]
enum Deletion {
    ClosedPortFirst,
    /// Only silence, as if each pod had ended between two probes.
    Silent,
}

pub async fn run(fixture: &mut Fixture) -> Result<()> {
    let fixture = &*fixture;
    fallback::deploy(fixture, None, EXIT_DELAY).await?;
    fixture
        .without_operator(async || {
            blips(fixture).await?;
            stranger(fixture, Deletion::ClosedPortFirst).await.map(drop)
        })
        .await?;
    APP.scale(&fixture.test_cluster, PODS).await?;

    fallback::patch(fixture, &json!({"paused": true})).await?;
    let one_pod = &pods(fixture).await?[..1];
    block_probes(fixture, one_pod).await?;
    all_pods_serve(fixture, "a policy for one pod, while paused").await?;
    stranger(fixture, Deletion::Silent).await?;

    fallback::patch(
        fixture,
        &json!({"paused": null, "router": {"fallback": HEADLESS}}),
    )
    .await?;
    APP.scale(&fixture.test_cluster, PODS).await?;
    APP.roll_routers(&fixture.test_cluster).await?;
    let failed = fixture
        .without_operator(async || stranger(fixture, Deletion::ClosedPortFirst).await)
        .await?;
    ensure!(failed == 0, "{failed} requests have failed with a fallback");
    fallback::remove(fixture).await
}

async fn pods(fixture: &Fixture) -> Result<Vec<Pod>> {
    APP.pods(&fixture.test_cluster.plane.client()).await
}

async fn blips(fixture: &Fixture) -> Result<()> {
    let pods = pods(fixture).await?;
    block_probes(fixture, &pods).await?;
    all_pods_serve(fixture, "a policy for all pods").await?;

    fixture
        .nodes
        .kill(&fixture.test_cluster, NAMESPACE, &pods[0].name)
        .await?;
    all_pods_serve(fixture, "a restarted container").await?;

    fixture.nodes.silence(&pods[1].node)?;
    sleep(BLIP).await;
    fixture.nodes.heal()?;
    all_pods_serve(fixture, "a partition").await
}

/// Drops all packets from the agents to these pods while `work` runs.
async fn without_probes<T>(
    fixture: &Fixture,
    pods: &[Pod],
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let agents = fixture.test_cluster.agents(APP.0).await?;
    let sources = Vec::from_iter(agents.iter().map(|agent| agent.ip.to_string())).join(",");
    let targets = Vec::from_iter(pods.iter().map(|pod| pod.address.ip().to_string())).join(",");
    let rule = format!("--source {sources} --destination {targets} --jump DROP");
    on_all_nodes(fixture, "--insert", &rule)?;
    let outcome = work.await;
    on_all_nodes(fixture, "--delete", &rule)?;
    outcome
}

/// Blocks the probes of these pods for a while, and checks that no address vanishes.
async fn block_probes(fixture: &Fixture, pods: &[Pod]) -> Result<()> {
    let agents = fixture.test_cluster.agents(APP.0).await?;
    let (_, map) = without_probes(fixture, pods, async {
        sleep(BLIP).await;
        http::get(&agents[0].api("/v1/map")).await
    })
    .await?;
    ensure!(
        map.contains("unhealthy") && !map.contains("vanishedSlots"),
        "{map}"
    );
    Ok(())
}

async fn all_pods_serve(fixture: &Fixture, after: &str) -> Result<()> {
    let router = fallback::router(fixture).await?;
    wait::until(
        &format!("all pods to serve after {after}"),
        DEADLINE,
        async || {
            let answers =
                join_all((0..40).map(|key| routed::get(format!("http://{router}/rooms/{key}"))))
                    .await;
            let names = answers.into_iter().collect::<Result<BTreeSet<_>>>()?;
            Ok((names.len() == PODS).then_some(()))
        },
    )
    .await?;
    println!("  all pods serve after {after}");
    Ok(())
}

/// Deletes two pods, which is too many for provisional owners, and gives the address of one to
/// another pod. Returns how many requests fail afterwards.
async fn stranger(fixture: &Fixture, deletion: Deletion) -> Result<u64> {
    let (before, router) = (pods(fixture).await?, fallback::router(fixture).await?);
    let clients = Clients::on(&fixture.test_cluster, NODES.into()).await?;
    let scale_in = async {
        fixture
            .kubectl(&["scale", "deployment", APP.0, "--replicas=1"])
            .await?;
        wait::until("the pods to be deleted", DEADLINE, async || {
            let mut left = pods(fixture).await?;
            Ok(left.pop().filter(|_| left.is_empty()))
        })
        .await
    };
    let left = match deletion {
        Deletion::ClosedPortFirst => scale_in.await?,
        Deletion::Silent => without_probes(fixture, &before, scale_in).await?,
    };
    let deleted = before
        .iter()
        .find(|pod| pod.uid != left.uid)
        .context("none is deleted")?;
    sleep(BLIP).await;

    let network = clients.network_on(&deleted.node)?;
    let change_address = |verb: &str| {
        let address = format!("{}/32", deleted.address.ip());
        network.within(|| {
            let status = Command::new("ip")
                .args(["address", verb, &address, "dev", "eth0"])
                .status()?;
            ensure!(status.success(), "ip address {verb} {address}");
            Ok(())
        })
    };
    change_address("add")?;
    let (listener, leaked) = (
        network.listen(deleted.address)?,
        Arc::new(AtomicU32::new(0)),
    );
    let (mut server, counter) = (JoinSet::new(), leaked.clone());
    server.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = [0; 4096];
            let _ = stream.read(&mut head).await;
            counter.fetch_add(head.starts_with(b"GET /rooms/").into(), Ordering::Relaxed);
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .await;
        }
    });
    answers(deleted.address).await?;

    let requests = Requests::to(router, 20);
    sleep(BLIP).await;
    let served = requests.stop().await?;
    change_address("delete")?;
    let leaked = leaked.load(Ordering::Relaxed);
    println!("  another pod has the address, and gets {leaked} requests: {served}");
    ensure!(
        leaked == 0 && served.answers > 0,
        "{leaked} requests have leaked"
    );
    Ok(served.failed)
}

async fn answers(address: SocketAddr) -> Result<()> {
    wait::until("the other pod to answer", DEADLINE, async || {
        routed::get(format!("http://{address}/"))
            .await
            .map(|_| Some(()))
    })
    .await
}
