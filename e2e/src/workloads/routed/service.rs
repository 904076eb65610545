//! A Service, for clients in the harness: process nodes have no kube-proxy.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use slotmesh_api::names;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{DEADLINE, PORT, Workload};
use crate::cluster::test_cluster::TestCluster;
use crate::wait;
use crate::workloads::rooms::labelled;

const SYNC_PERIOD: Duration = Duration::from_millis(500);

/// Forwards each connection to the next Ready pod. Like kube-proxy it lags a little, and never
/// tries a second pod.
#[derive(Debug)]
pub struct Service {
    pub address: SocketAddr,
    _tasks: JoinSet<()>,
}

impl Service {
    /// That of the routers.
    pub async fn of(test_cluster: &TestCluster, workload: Workload) -> Result<Self> {
        let label = format!("{}={}", names::LABEL_ROUTER, workload.0);
        Self::selecting(test_cluster, label, names::PORT_ROUTER).await
    }

    /// That of the workload's own pods.
    pub async fn without_routers(test_cluster: &TestCluster, workload: Workload) -> Result<Self> {
        Self::selecting(test_cluster, format!("app={}", workload.0), PORT).await
    }

    async fn selecting(test_cluster: &TestCluster, label: String, port: u16) -> Result<Self> {
        let client = test_cluster.plane.client();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let (update, endpoints) = watch::channel(Vec::new());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            loop {
                if let Ok(pods) = labelled(&client, &label, port).await {
                    update.send_replace(
                        pods.iter()
                            .filter(|pod| pod.ready)
                            .map(|pod| pod.address)
                            .collect(),
                    );
                }
                tokio::time::sleep(SYNC_PERIOD).await;
            }
        });
        wait::until("two Ready pods", DEADLINE, async || {
            Ok((endpoints.borrow().len() > 1).then_some(()))
        })
        .await?;
        tasks.spawn(async move {
            let (mut connections, mut turn) = (JoinSet::new(), 0);
            let report = |error: &_| println!("  the Service at {address} has ended: {error}");
            while let Ok((client, _)) = listener.accept().await.inspect_err(report) {
                while connections.try_join_next().is_some() {}
                let endpoints = endpoints.borrow();
                turn = (turn + 1) % endpoints.len().max(1);
                if let Some(pod) = endpoints.get(turn) {
                    connections.spawn(forward(client, *pod));
                }
            }
        });
        Ok(Self {
            address,
            _tasks: tasks,
        })
    }
}

async fn forward(mut client: TcpStream, pod: SocketAddr) -> Result<()> {
    let mut pod = TcpStream::connect(pod).await?;
    client.set_nodelay(true)?;
    pod.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut pod).await?;
    Ok(())
}
