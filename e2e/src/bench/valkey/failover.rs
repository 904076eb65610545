//! What the stock clients notice when Valkey itself replaces a dead primary by its replica.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use slotmesh_mesh::slot::slot_of_key;
use slotmesh_report::Report;

use super::DEADLINE;
use crate::bench::figures::add_times;
use crate::process::{Process, Program};
use crate::run_folder::RunFolder;
use crate::stock_clients::{self, StockClient, Writers};
use crate::valkey::programs;
use crate::wait;

/// Values of `cluster-node-timeout`: the default, and about the lowest that is commonly advised.
const TIMEOUTS_MS: [u32; 2] = [15_000, 2000];
const ROUNDS: u32 = 2;
const PRIMARIES: u16 = 3;
const FIRST_PORT: u16 = 7100;
const KEY: &str = "key-1";

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    let clients = stock_clients::prepare().await?;
    let programs = programs::valkey().await?;
    let run = RunFolder::create()?;
    for timeout in TIMEOUTS_MS {
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            times.extend(round(&clients, &programs, timeout, &run).await?);
        }
        let case = format!("Valkey alone, cluster-node-timeout {timeout}, until clients can write");
        add_times(report, &case, times, &[]);
    }
    Ok(())
}

async fn round(
    clients: &[&'static StockClient],
    programs: &Path,
    timeout: u32,
    run: &RunFolder,
) -> Result<Vec<f64>> {
    let ports = FIRST_PORT..FIRST_PORT + 2 * PRIMARIES;
    let servers = ports
        .clone()
        .map(|port| server(programs, port, timeout, run));
    let mut servers = servers.collect::<Result<Vec<_>>>()?;
    let seeds: Vec<String> = ports
        .clone()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    let mut create = vec!["--cluster", "create"];
    create.extend(seeds.iter().map(String::as_str));
    create.extend(["--cluster-replicas", "1", "--cluster-yes"]);
    wait::until("the cluster to be made", DEADLINE, async || {
        let text = cli(programs, &create).await?;
        ensure!(text.contains("All 16384 slots covered"), "{text}");
        Ok(Some(()))
    })
    .await?;
    let primary = wait::until("each primary to have a replica", DEADLINE, async || {
        let port = FIRST_PORT.to_string();
        let nodes = cli(programs, &["-p", &port, "cluster", "nodes"]).await?;
        // A replica that has not copied its primary yet never takes over.
        let mut ready = 0;
        for port in ports.clone() {
            let port = port.to_string();
            let about = cli(programs, &["-p", &port, "info", "replication"]).await?;
            ready += usize::from(about.contains("master_link_status:up"));
        }
        ensure!(
            ready == usize::from(PRIMARIES),
            "{ready} replicas are ready"
        );
        let slot = slot_of_key(KEY.as_bytes()).number();
        let owner = nodes.lines().find(|line| holds(line, slot));
        let address = owner.and_then(|line| line.split(['@', ' ']).nth(1));
        Ok(seeds.iter().position(|seed| Some(seed.as_str()) == address))
    })
    .await?;
    let writers = Writers::start(clients, &seeds, KEY, run).await?;
    servers
        .get_mut(primary)
        .context("no such server")?
        .kill()
        .await;
    let outages = writers.outages(Instant::now()).await?;
    drop(writers);
    for server in &mut servers {
        server.kill().await;
    }
    Ok(outages.into_iter().map(|outage| outage.seconds).collect())
}

fn server(programs: &Path, port: u16, timeout: u32, run: &RunFolder) -> Result<Process> {
    let folder = run.path().join(format!("valkey-{port}"));
    // An earlier round may have left its files.
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir_all(&folder)?;
    let settings = format!(
        "--port {port} --bind 127.0.0.1 --save  --cluster-enabled yes --cluster-node-timeout \
         {timeout} --dir"
    );
    let mut arguments: Vec<_> = settings.split(' ').map(Into::into).collect();
    arguments.push(folder.into());
    let program = Program {
        name: format!("valkey-{port}"),
        binary: programs.join("valkey-server"),
        arguments,
        environment: Vec::new(),
        namespace: None,
    };
    Process::start(&program, run)
}

/// Whether a line of `CLUSTER NODES` lists the slot.
fn holds(line: &str, slot: u16) -> bool {
    line.split(' ').skip(8).any(|run| {
        let (first, last) = run.split_once('-').unwrap_or((run, run));
        let run = first.parse().ok().zip(last.parse().ok());
        run.is_some_and(|(first, last): (u16, u16)| (first..=last).contains(&slot))
    })
}

async fn cli(programs: &Path, arguments: &[&str]) -> Result<String> {
    let output = tokio::process::Command::new(programs.join("valkey-cli"))
        .args(arguments)
        .output()
        .await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    Ok(format!(
        "{}{errors}",
        String::from_utf8_lossy(&output.stdout)
    ))
}
