//! The application in the pods. It answers each request with its name, and with how often it has
//! been asked for that path.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use slotmesh_client::Client;
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;

use crate::workloads::routed::PORT;

/// Several times as many as a benchmark opens on all pods together.
const ROOMS_MAX: usize = 1_000_000;
const LEASE_WAIT: Duration = Duration::from_secs(14);

/// This pod's identity.
#[derive(Debug, clap::Args)]
pub struct Options {
    #[arg(long, env = "POD_NAME")]
    pod: String,
    #[arg(long, env = "POD_IP")]
    address: IpAddr,
    /// Count only under a lease, for Exclusive mode. Otherwise the pod knows nothing of SlotMesh.
    #[arg(long)]
    leases: bool,
}

struct Pod {
    name: String,
    counts: Mutex<HashMap<String, u64>>,
}

/// Serves until the process is ended.
///
/// # Errors
/// When the port cannot be used.
pub async fn run(options: &Options) -> Result<()> {
    let start = || Client::start(slotmesh_client::Options::default()).map(Arc::new);
    let mesh = options.leases.then(start).transpose()?;
    let pod = Arc::new(Pod {
        name: options.pod.clone(),
        counts: Mutex::default(),
    });
    let listener = TcpListener::bind((options.address, PORT)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let (pod, mesh) = (pod.clone(), mesh.clone());
        let service = service_fn(move |request: Request<_>| {
            answer(pod.clone(), mesh.clone(), request.uri().path().to_owned())
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn answer(
    pod: Arc<Pod>,
    mesh: Option<Arc<Client>>,
    room: String,
) -> Result<Response<String>> {
    let (status, text) = match mesh {
        None => pod.count(&room),
        Some(mesh) => spawn_blocking(move || pod.count_under_lease(&mesh, &room)).await?,
    };
    Ok(Response::builder().status(status).body(text)?)
}

impl Pod {
    fn count(&self, room: &str) -> (StatusCode, String) {
        let mut counts = self.counts.lock();
        if counts.len() >= ROOMS_MAX {
            return (
                StatusCode::INSUFFICIENT_STORAGE,
                format!("{ROOMS_MAX} rooms"),
            );
        }
        let count = counts.entry(room.to_owned()).or_default();
        *count += 1;
        (StatusCode::OK, format!("{} {count}", self.name))
    }

    fn count_under_lease(&self, mesh: &Client, room: &str) -> (StatusCode, String) {
        match mesh.wait_for_lease(room, Duration::ZERO, LEASE_WAIT) {
            Ok(_lease) => self.count(room),
            Err(reason) => (StatusCode::CONFLICT, reason.to_string()),
        }
    }
}
