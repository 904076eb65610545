//! Makes the Valkey or Redis servers on this node follow the map, if the cluster sets
//! `spec.owners.valkey`.
//!
//! ```text
//!   map ──▶ a task for each server of this node, once a second and for each new map:
//!   query it and its shard ──▶ decision ──▶ permits ──▶ commands
//!                                 ├──▶ readiness, disk, frozen ──▶ operator ──▶ map
//!                                 └──▶ waits, losses ──▶ operator ──▶ conditions, events
//! ```
//!
//! All rules are in the crate [`slotmesh_valkey`]. This module does the I/O.
//!
//! Clients connect directly to the servers. If an agent exits, its servers keep serving the slots
//! that they have.

mod attempts;
mod commands;
mod connection;
mod desired;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod handover;
mod load;
mod pause;
mod problems;
mod server;
mod stalls;
mod survey;
mod witness;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use slotmesh_map::identity::Uid;
use tokio::runtime::{Builder, Handle};
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::metrics::Metrics;
use crate::other_cells;
use crate::shared::SharedHandle;

use connection::ValkeyConnector;
use server::ServerTask;

/// Starts to configure the servers, if the owners are Valkey or Redis servers.
pub(crate) fn start(config: &Config, shared: &SharedHandle, metrics: &Metrics) {
    if config.valkey {
        let access = Arc::new(ValkeyConnector::from_config(config));
        tokio::spawn(supervise_server_tasks(
            access,
            shared.clone(),
            metrics.clone(),
        ));
    }
}

/// Starts a separate thread with a runtime of its own.
async fn spawn_runtime(thread_name: &str) -> std::io::Result<Handle> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let run = move || match Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            if sender.send(Ok(runtime.handle().clone())).is_ok() {
                runtime.block_on(std::future::pending::<()>());
            }
        }
        Err(error) => drop(sender.send(Err(error))),
    };
    std::thread::Builder::new()
        .name(thread_name.into())
        .spawn(run)?;
    receiver.await.map_err(std::io::Error::other)?
}

/// Runs a task for each server that the map lists on this node.
async fn supervise_server_tasks(
    access: Arc<ValkeyConnector>,
    shared: SharedHandle,
    metrics: Metrics,
) {
    // Parsing a reply about thousands of slots takes so long that it would delay heartbeats on the
    // main thread. The periodic statistics would likewise delay the polls that decide a failover.
    let runtime = spawn_runtime("valkey").await.unwrap_or_else(|error| {
        tracing::warn!(%error, "no thread for the Valkey servers: they share that of the mesh; \
            raise the pod's limit of processes");
        Handle::current()
    });
    let load_runtime = spawn_runtime("valkey-load").await.unwrap_or_else(|error| {
        tracing::warn!(%error, "no thread for Valkey's statistics: they can delay a failover; \
            raise the pod's limit of processes");
        runtime.clone()
    });
    let mut status = shared.subscribe_to_status();
    let mut servers: BTreeMap<(Uid, SocketAddr), AbortOnDropHandle<()>> = BTreeMap::new();
    let mut need = None;
    loop {
        let _ = status.borrow_and_update();
        if let Some(snapshot) = shared
            .snapshot()
            .filter(|snapshot| !snapshot.freshness.is_stale())
        {
            let here: Vec<_> = snapshot
                .map
                .member(snapshot.me.uid)
                .into_iter()
                .flat_map(|member| &member.owners)
                .map(|owner| (owner.uid, owner.address))
                .collect();
            // A node with servers needs the maps of all cells: their servers form one Valkey
            // cluster, and slots move between any two of them.
            need = (!here.is_empty())
                .then(|| need.unwrap_or_else(|| other_cells::start_following(&shared)));
            servers.retain(|server, _| here.contains(server));
            shared
                .valkey_servers
                .retain(|owner| here.iter().any(|(uid, _)| *uid == owner));
            for (pod, address) in here {
                servers.entry((pod, address)).or_insert_with(|| {
                    let server = ServerTask::new(
                        pod,
                        address,
                        access.clone(),
                        shared.clone(),
                        metrics.clone(),
                        load_runtime.clone(),
                    );
                    AbortOnDropHandle::new(runtime.spawn(server.run()))
                });
            }
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}
