//! The SlotMesh router: an HTTP proxy that sends each request to the pod that owns its key.
//!
//! [`key`], [`headers`], [`framing`], [`maps`] and [`table`] decide, without I/O. [`follow`] gets
//! the maps from an agent and publishes them as [`routes`]. A request passes [`server`], [`proxy`]
//! and [`upstream`]; its response goes back through [`body`] or [`websocket`].

mod admin;
mod agent;
mod body;
mod config;
mod exchange;
mod follow;
mod framing;
mod grpc;
mod headers;
mod key;
mod limits;
mod load;
mod maps;
mod metrics;
mod proxy;
mod refusal;
mod router;
mod routes;
mod server;
mod shutdown;
mod sockets;
mod table;
mod upstream;
mod websocket;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{Config, LogFormat};
use crate::router::Router;

fn main() -> ExitCode {
    let config = Config::parse();
    let log = tracing_subscriber::fmt()
        .with_max_level(config.log_level)
        .with_writer(io::stderr);
    match config.log_format {
        LogFormat::Text => log.with_ansi(false).init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
    // One thread costs the least CPU a request. More traffic takes more replicas.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let outcome = runtime.and_then(|runtime| {
        let outcome = runtime.block_on(run(config));
        // A DNS query may still be waiting.
        runtime.shutdown_background();
        outcome
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the router stops");
            ExitCode::FAILURE
        }
    }
}

async fn run(mut config: Config) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    config.max_connections = sockets::make_room_for(config.max_connections)?;
    let clients = sockets::listen((config.pod_ip, config.port).into())?;
    let probes = sockets::listen((config.pod_ip, config.metrics_port).into())?;
    let (address, metrics) = (clients.local_addr()?, probes.local_addr()?);
    tracing::info!(%address, %metrics, key = %config.key, "the router listens");

    let router = Arc::new(Router::new(config).map_err(io::Error::other)?);
    tokio::spawn(follow::run(router.clone()));
    tokio::spawn(load::report(router.clone()));
    tokio::spawn(routes::close_idle_connections(router.routes.subscribe()));
    tokio::spawn(admin::serve(probes, router.clone()));
    tokio::spawn(server::serve(clients, router.clone()));

    terminate.recv().await;
    shutdown::drain(&router).await;
    Ok(())
}
