//! A run to look at: the example workload under Prometheus, first calm, then with deaths and
//! roll-outs. It ends with the pictures of the dashboards in `docs/plots/`.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use super::{Prometheus, dashboards, draw, unix};
use crate::assets::Assets;
use crate::node::Nodes;
use crate::rooms::{self, NAME};
use crate::run_folder::RunFolder;
use crate::test_cluster::{NAMESPACE, TestCluster};

const PICTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/plots");
const NODES: u8 = 4;
/// Between two events, so that a picture shows each apart.
const PAUSE: Duration = Duration::from_secs(25);

/// Runs it with so many calm minutes; returns whether no alert fired in them.
///
/// # Errors
/// When something does not work at all.
pub async fn run(run: Arc<RunFolder>, calm_minutes: u32) -> Result<bool> {
    let assets = Assets::ensure(|line| println!("{line}")).await?;
    let mut test_cluster = TestCluster::start(assets, run).await?;
    test_cluster.install().await?;
    let nodes = test_cluster.add_nodes("worker", NODES).await?;
    let prometheus = Prometheus::start(&test_cluster).await?;
    rooms::apply(&test_cluster, NODES.into()).await?;

    let calm = SystemTime::now();
    println!("calm for {calm_minutes} min");
    tokio::time::sleep(Duration::from_secs(60) * calm_minutes).await;
    let alerts = alerts(&prometheus, calm).await?;
    println!(
        "alerts in that time: {}",
        if alerts.is_empty() { "none" } else { "" }
    );
    print!("{alerts}");
    let none_fired = !alerts.contains("firing");

    let begun = SystemTime::now();
    tokio::time::sleep(PAUSE).await;
    events(&test_cluster, &nodes, begun).await?;
    println!("alerts since:\n{}", self::alerts(&prometheus, begun).await?);
    for dashboard in dashboards::read()? {
        let name = dashboard.uid.replace("slotmesh", "dashboard");
        let path = Path::new(PICTURES).join(format!("{name}.svg"));
        std::fs::write(
            &path,
            draw::dashboard(&prometheus, &dashboard, begun).await?,
        )?;
        println!("written to {}", path.display());
    }
    drop(prometheus);
    nodes.remove().await;
    test_cluster.stop().await;
    Ok(none_fired)
}

/// A pod's process dies, then an agent, both come back; pods and agents are replaced; a node dies
/// and stays dead.
async fn events(test_cluster: &TestCluster, nodes: &Nodes, begun: SystemTime) -> Result<()> {
    let tell = |what: &str| {
        let seconds = begun.elapsed().unwrap_or_default().as_secs();
        println!("  {}:{:02} {what}", seconds / 60, seconds % 60);
    };
    let whole = async || {
        rooms::serving(test_cluster, NODES.into()).await?;
        tokio::time::sleep(PAUSE).await;
        anyhow::Ok(())
    };
    let pods = rooms::pods(test_cluster).await?;
    let pod = pods.first().context("no pods")?;
    tell("a pod's process dies");
    nodes.hold(NAMESPACE, &pod.name)?;
    tokio::time::sleep(PAUSE / 2).await;
    nodes.return_pod(NAMESPACE, &pod.name)?;
    whole().await?;

    let agents = test_cluster.agents(NAME).await?;
    let agent = agents.first().context("no agents")?;
    tell("an agent dies, its node lives");
    nodes.hold(NAMESPACE, &agent.name)?;
    tokio::time::sleep(PAUSE / 2).await;
    nodes.return_pod(NAMESPACE, &agent.name)?;
    whole().await?;

    tell("the Deployment is rolled out");
    let kubectl = async |arguments: &[&str]| test_cluster.plane.kubectl(arguments).await;
    kubectl(&["rollout", "restart", "deployment/rooms", "-n", NAMESPACE]).await?;
    kubectl(&["rollout", "status", "deployment/rooms", "-n", NAMESPACE]).await?;
    whole().await?;

    tell("the agents are rolled out");
    let patch = r#"{"spec":{"agent":{"podOverrides":{"metadata":{"annotations":{"team":"x"}}}}}}"#;
    let patch = [
        "patch",
        "gossip",
        NAME,
        "-n",
        NAMESPACE,
        "--type=merge",
        "-p",
        patch,
    ];
    kubectl(&patch).await?;
    let rolled = ["wait", "gossip", NAME, "-n", NAMESPACE, "--timeout=180s"];
    kubectl(&[&rolled[..], &["--for=condition=Reconciling"]].concat()).await?;
    kubectl(&[&rolled[..], &["--for=condition=Reconciling=False"]].concat()).await?;
    whole().await?;

    tell("a node loses its power");
    let agents = test_cluster.agents(NAME).await?;
    nodes.power_off(&agents.first().context("no agents")?.node)?;
    tokio::time::sleep(PAUSE).await;
    Ok(())
}

/// One line for each alert that was pending or firing, in the order in which they began.
async fn alerts(prometheus: &Prometheus, begun: SystemTime) -> Result<String> {
    let start = unix(begun)?;
    let mut found: Vec<(f64, String)> = Vec::new();
    for line in prometheus.since(begun, "ALERTS").await? {
        let (Some(first), Some(last)) = (line.points.first(), line.points.last()) else {
            continue;
        };
        let (first, last) = (first.0 - start, last.0 - start);
        let (name, state) = (line.label("alertname"), line.label("alertstate"));
        let about = [line.label("gossipcluster"), line.label("pod")].join(" ");
        found.push((
            first,
            format!("  {first:>4.0} to {last:>4.0} s {state} {name} {about}\n"),
        ));
    }
    found.sort_by(|a, b| a.0.total_cmp(&b.0));
    Ok(found.into_iter().map(|(_, text)| text).collect())
}
