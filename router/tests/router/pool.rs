//! Idle connections save work, and neither block a pod nor use up the router's files.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures::future::join_all;
use serde_json::Value;
use slotmesh_map::slot::SLOT_COUNT;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::rig::{Rig, map, owner, pod};
use crate::wire::{Wire, assert_has, soon};

/// The router closes a connection that is idle for this long.
const IDLE_MAX: Duration = Duration::from_millis(900);

#[derive(Default)]
struct Counts {
    accepted: AtomicUsize,
    open: AtomicUsize,
    open_max: AtomicUsize,
}

/// Serves one connection until the router closes it, and returns how long it was idle by then.
async fn serve(stream: TcpStream, delay: Duration) -> Duration {
    let mut wire = Wire(BufReader::new(stream));
    let mut idle_since = Instant::now();
    while !wire.head().await.is_empty() {
        sleep(delay).await;
        idle_since = Instant::now();
        wire.send("HTTP/1.1 204 No Content\n\n").await;
    }
    idle_since.elapsed()
}

async fn accept_all(listener: TcpListener, delay: Duration, counts: Arc<Counts>) {
    while let Ok((stream, _)) = listener.accept().await {
        counts.accepted.fetch_add(1, Relaxed);
        let open = counts.open.fetch_add(1, Relaxed) + 1;
        counts.open_max.fetch_max(open, Relaxed);
        let counts = counts.clone();
        tokio::spawn(async move {
            serve(stream, delay).await;
            counts.open.fetch_sub(1, Relaxed);
        });
    }
}

/// A map of so many pods, with equal shares.
async fn pods(count: usize, delay: Duration, counts: &Arc<Counts>) -> Value {
    let mut addresses = Vec::new();
    for _ in 0..count {
        let (listener, address) = pod().await;
        tokio::spawn(accept_all(listener, delay, counts.clone()));
        addresses.push(address);
    }
    let first_slot = |index: usize| index * usize::from(SLOT_COUNT) / count;
    let share = |(index, address): (usize, &SocketAddr)| {
        let slots = format!("{}-{}", first_slot(index), first_slot(index + 1) - 1);
        owner(*address, &slots)
    };
    let mut map = map(1, addresses[0]);
    map["owners"] = addresses.iter().enumerate().map(share).collect();
    map
}

async fn get(client: &mut Wire, key: usize) {
    let request = format!("GET /{key} HTTP/1.1\nhost: h\n\n");
    client.send(&request).await;
    assert_has(&client.head().await, &[" 204 "]);
}

#[tokio::test]
async fn busy_clients_keep_their_connections_to_fast_and_slow_pods() {
    const CLIENTS: usize = 16;
    const PODS: usize = 5;
    const REQUESTS: usize = 200;
    for delay in [Duration::ZERO, Duration::from_millis(20)] {
        let counts = Arc::default();
        let rig = Rig::start(pods(PODS, delay, &counts).await, "").await;
        join_all((0..CLIENTS).map(async |number| {
            let mut client = Wire::to(rig.address, "").await;
            for key in 0..REQUESTS {
                get(&mut client, number * REQUESTS + key).await;
            }
        }))
        .await;
        // Each pair needs one. The rest allows for the start, and for expiry on a slow machine.
        let accepted = counts.accepted.load(Relaxed);
        eprintln!("{accepted} connections with a delay of {delay:?}");
        assert!(accepted <= 4 * CLIENTS * PODS);
    }
}

#[tokio::test]
async fn a_server_with_one_worker_does_not_wait_for_idle_connections_to_expire() {
    const TURNS: usize = 40;
    let (listener, address) = pod().await;
    let rig = Rig::start(map(1, address), "").await;
    let mut clients = join_all([(); 4].map(|()| Wire::to(rig.address, ""))).await;
    let take_turns = async {
        for turn in 0..=TURNS {
            get(&mut clients[turn % 4], turn).await;
        }
    };
    let worker = async {
        let mut expired = 0;
        for _ in 0..TURNS {
            let (stream, _) = listener.accept().await.unwrap();
            expired += usize::from(serve(stream, Duration::ZERO).await >= IDLE_MAX);
        }
        let (last, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(last, Duration::ZERO));
        expired
    };
    let ((), expired) = soon(async { tokio::join!(take_turns, worker) }).await;
    // A stalled machine can let one expire.
    assert!(expired < TURNS / 4, "{expired}");
}

#[tokio::test]
async fn many_clients_of_many_pods_fit_into_few_files() {
    const CLIENTS: usize = 100;
    let counts = Arc::default();
    let map = pods(100, Duration::ZERO, &counts).await;
    let rig = Rig::start_with_files(map, 1024).await;
    join_all((0..CLIENTS).map(async |number| {
        let mut client = Wire::to(rig.address, "").await;
        for key in 0..40 {
            get(&mut client, number * 40 + key).await;
        }
    }))
    .await;
    // 64 idle ones and one for each client, which the pods may see closed a little later.
    let open_max = counts.open_max.load(Relaxed);
    assert!(open_max <= 64 + 3 * CLIENTS, "{open_max}");
}
