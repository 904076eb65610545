//! A new connection for each POST uses up neither ports nor the node's conntrack table. The pod has
//! its own network namespace, because on loopback the kernel reuses ports in TIME_WAIT.

use std::collections::VecDeque;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::gettid;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::rig::{Rig, map, skip};
use crate::wire::{Wire, assert_has, soon};

const CLIENTS: usize = 8;
const POSTS_PER_CLIENT: usize = 500;
/// An eighth of what the POSTs would need if each blocked one.
const PORTS: &str = "40000 40499";

fn run(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status().unwrap();
    assert!(status.success(), "{script}");
}

/// Listens in a new namespace, which a veth pair joins to that of the calling thread.
fn listen_elsewhere() -> TcpListener {
    let router_thread = gettid();
    let listen = move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        run(&format!(
            "ip link add name pod type veth peer name router netns {router_thread}
             ip address add 10.0.0.2/24 dev pod; ip link set pod up"
        ));
        std::net::TcpListener::bind("10.0.0.2:80").unwrap()
    };
    let listener = std::thread::spawn(listen).join().unwrap();
    run("ip address add 10.0.0.1/24 dev router; ip link set router up");
    listener.set_nonblocking(true).unwrap();
    TcpListener::from_std(listener).unwrap()
}

/// What the pod does after its response.
#[derive(Clone, Copy, Debug)]
enum Pod {
    ClosesAfterTheRouter,
    ClosesFirst,
    NeverCloses,
}

async fn serve(listener: TcpListener, pod: Pod) {
    let mut unclosed = VecDeque::new();
    while let Ok((stream, _)) = listener.accept().await {
        let mut wire = Wire(BufReader::new(stream));
        wire.head().await;
        wire.0.read_exact(&mut [0; 4]).await.unwrap();
        if matches!(pod, Pod::ClosesFirst) {
            wire.ok("").await;
            continue;
        }
        wire.send("HTTP/1.1 200 OK\ncontent-length: 0\n\n").await;
        if matches!(pod, Pod::NeverCloses) {
            unclosed.push_front(wire);
            // Only to stay within the limit on open files.
            unclosed.truncate(500);
        } else {
            tokio::spawn(wire.rest());
        }
    }
}

/// The entries for the pod that stay longer than the 10 s after a reset.
fn lasting_conntrack_entries() -> usize {
    let table = std::fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap();
    let is_lasting = |line: &&str| line.contains(" dport=80 ") && !line.contains(" CLOSE ");
    table.lines().filter(is_lasting).count()
}

#[tokio::test]
#[ignore = "needs root, iproute2 and iptables; make test-all runs it"]
async fn posts_leave_no_port_and_no_conntrack_entry_in_time_wait() {
    for pod in [
        Pod::ClosesAfterTheRouter,
        Pod::ClosesFirst,
        Pod::NeverCloses,
    ] {
        // This thread runs all tasks of the test, and starts the router.
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
            return skip("ports and conntrack", &format!("it needs root: {error}"));
        }
        run("ip link set lo up; iptables -A OUTPUT -m conntrack --ctstate NEW -j ACCEPT");
        std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", PORTS).unwrap();
        let listener = listen_elsewhere();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, pod));
        let rig = Rig::start(map(1, address), "--wait-seconds=10").await;
        join_all((0..CLIENTS).map(async |_| {
            let mut client = Wire::to(rig.address, "").await;
            for _ in 0..POSTS_PER_CLIENT {
                let post = "POST /k HTTP/1.1\nhost: h\ncontent-length: 4\n\nform";
                client.send(post).await;
                assert_has(&client.head().await, &[" 200 "]);
            }
        }))
        .await;
        // The pod's kernel may delay its acknowledgment of the last FINs.
        soon(async {
            while lasting_conntrack_entries() > CLIENTS {
                sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
    }
}
