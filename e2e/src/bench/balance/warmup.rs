//! The pods of a real cache, nginx's `proxy_cache`, are doubled. Its origin counts the misses.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use rand::prelude::*;
use rand_pcg::Pcg64Mcg;
use serde_json::json;
use slotmesh_report::Report;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::interval;

use crate::bench::fixture::with_test_cluster;
use crate::bench::router::proxies::{Kind, Proxy, launcher, ready_addresses};
use crate::cluster::control_plane::Options;
use crate::cluster::test_cluster::{NAMESPACE, TestCluster};
use crate::workloads::counters::{Counters, PODS};
use crate::workloads::routed::{PORT, Workload, get_by};

const IMAGE: &str = "nginx";
const KEYS: u32 = 2000;
const PER_SECOND: u32 = 200;
const WARMUP_SECONDS: u32 = 60;
/// The peak is the highest miss rate in a window of so many seconds.
const WINDOW_SECONDS: u32 = 2;

#[derive(Clone, Copy, PartialEq)]
enum Front {
    Nginx,
    Router { warmup_seconds: u32 },
}

/// Answers each request, and counts them.
struct Origin {
    listener: TcpListener,
    requests: AtomicU32,
}

impl Origin {
    async fn serve(&self) -> Result<Infallible> {
        loop {
            let (mut cache, _) = self.listener.accept().await?;
            let _request = cache.read(&mut [0; 4096]).await?;
            self.requests.fetch_add(1, Ordering::Relaxed);
            cache
                .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\nok")
                .await?;
        }
    }
}

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    with_test_cluster(Options::default(), async |test_cluster| {
        test_cluster.add_images([(IMAGE.into(), launcher()?)].into());
        let nodes = test_cluster.add_nodes("worker", 3).await?;
        let origin = Origin {
            listener: TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?,
            requests: AtomicU32::new(0),
        };
        let peak = async |name, front| {
            tokio::select! {
                peak = double(test_cluster, Workload(name), front, &origin) => peak,
                Err(error) = origin.serve() => Err(error),
            }
        };
        let router = |warmup_seconds| Front::Router { warmup_seconds };
        let hashed = peak("hashed", Front::Nginx).await?;
        let sudden = peak("sudden", router(0)).await?;
        let gradual = peak("gradual", router(WARMUP_SECONDS)).await?;
        let case = format!("a cache's pods double, warm-up of {WARMUP_SECONDS} s: peak miss rate");
        report.at_most(case, gradual, "%", (hashed / 3.0).floor());
        report.note(format!(
            "nginx's consistent hash {hashed:.1} %, the router without a warm-up {sudden:.1} %"
        ));
        nodes.remove().await;
        Ok(())
    })
    .await
}

/// Fills the caches, doubles them, and returns the peak miss rate in percent.
async fn double(
    test_cluster: &TestCluster,
    workload: Workload,
    front: Front,
    origin: &Origin,
) -> Result<f64> {
    let warmup_seconds = match front {
        Front::Router { warmup_seconds } => warmup_seconds,
        Front::Nginx => 0,
    };
    let [router, _] = caches(test_cluster, workload, warmup_seconds, origin)?
        .apply(test_cluster)
        .await?;
    let client = test_cluster.plane.client();
    let pods = async || workload.pods(&client).await;
    let nginx = Proxy::reloadable(
        Kind::Nginx,
        &ready_addresses(&pods().await?),
        test_cluster.run(),
    )
    .await?;
    let proxy = if front == Front::Nginx {
        nginx.address
    } else {
        router
    };
    // The first pods warm up too.
    tokio::time::sleep(Duration::from_secs(warmup_seconds.into())).await;
    send(proxy, 0..KEYS, origin).await?;

    let mut rng = Pcg64Mcg::seed_from_u64(1);
    let keys = (0..(warmup_seconds + 30) * PER_SECOND).map(|_| rng.random_range(0..KEYS));
    let replicas = format!("--replicas={}", 2 * PODS);
    let scale = [
        "scale",
        "deployment",
        workload.0,
        "-n",
        NAMESPACE,
        &replicas,
    ];
    let (peak, _) = tokio::select! {
        both = async { tokio::try_join!(send(proxy, keys, origin), test_cluster.plane.kubectl(&scale)) } => both?,
        Err(error) = nginx.follow(pods) => return Err(error),
    };
    workload.serving(test_cluster, 2 * PODS).await?;
    workload.delete(test_cluster).await?;
    Ok(peak)
}

fn caches(
    test_cluster: &TestCluster,
    workload: Workload,
    warmup_seconds: u32,
    origin: &Origin,
) -> Result<Counters> {
    let configuration = include_str!("../../../peers/nginx-cache.conf")
        .replace("@ORIGIN@", &origin.listener.local_addr()?.to_string());
    let start = format!(
        r#"mkdir "$1/$POD_NAME" && cd "$1/$POD_NAME" &&
        printf %s "$2" | sed "s/@LISTEN@/$POD_IP:{PORT}/" > configuration &&
        exec "$0" nginx -e stderr -p . -c configuration"#
    );
    Ok(Counters {
        workload,
        spec: json!({"balancing": {"warmupSeconds": warmup_seconds}}),
        container: json!({
            "image": IMAGE,
            "command": ["sh", "-c", start, launcher()?, test_cluster.run().path(), configuration],
        }),
        grace_seconds: 5,
    })
}

/// Requests these keys at a steady rate. Returns the peak miss rate in percent.
async fn send(proxy: SocketAddr, keys: impl Iterator<Item = u32>, origin: &Origin) -> Result<f64> {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let mut ticks = interval(Duration::from_secs(1) / PER_SECOND);
    let mut misses_so_far = vec![origin.requests.load(Ordering::Relaxed)];
    for key in keys {
        ticks.tick().await;
        get_by(client.clone(), format!("http://{proxy}/objects/{key}")).await?;
        misses_so_far.push(origin.requests.load(Ordering::Relaxed));
    }
    let window = WINDOW_SECONDS * PER_SECOND;
    let ends = misses_so_far.iter().skip(window.try_into()?);
    let peak = ends
        .zip(&misses_so_far)
        .map(|(end, begin)| end - begin)
        .max();
    Ok(100.0 * f64::from(peak.unwrap_or(0)) / f64::from(window))
}
