//! The `slotmesh-e2e` binary: the demo, the benchmarks, and a control plane to experiment with.

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use clap::{Parser, Subcommand};
use slotmesh_e2e::assets::Assets;
use slotmesh_e2e::bench::{self, Bench};
use slotmesh_e2e::chaos;
use slotmesh_e2e::chart_docs;
use slotmesh_e2e::control_plane::ControlPlane;
use slotmesh_e2e::counters;
use slotmesh_e2e::demo::{self, Demo};
use slotmesh_e2e::deploy;
use slotmesh_e2e::process::{self, until_signal};
use slotmesh_e2e::real_nodes::{self, console};
use slotmesh_e2e::release;
use slotmesh_e2e::run_folder::{RunFolder, clean_leftovers};
use tracing_subscriber::EnvFilter;

/// Printed below `--help`.
const HELP: &str = "\
The programs of Kubernetes are taken from KUBEBUILDER_ASSETS when their version fits, from an
earlier build, or from PATH. Otherwise they are built once with Go (some minutes) into
XDG_CACHE_HOME/slotmesh, usually ~/.cache/slotmesh.
Everything that is started lives in a folder of its own there, and ends with this program, also
after Ctrl-C. What a crash leaves behind is cleaned at the next start, or by `slotmesh-e2e clean`.

  slotmesh-e2e demo --keep        run the demo, then leave it running
  slotmesh-e2e up                 only the control plane: point kubectl at the KUBECONFIG it prints
  RUST_LOG=debug slotmesh-e2e up  the same, with more logs";

/// A real Kubernetes on this machine, without Docker: for the demo of SlotMesh, its tests, its
/// benchmarks, and experiments.
#[derive(Debug, Parser)]
#[command(name = "slotmesh-e2e", version, after_help = HELP)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs the demo: pods own the slots, then a process, an agent and a node die; exit code 1 when
    /// a promise is broken.
    Demo {
        /// Leave everything running at the end, and print how to point kubectl at it.
        #[arg(long)]
        keep: bool,
    },
    /// Measures what SlotMesh promises, part by part; exit code 1 when an aim is missed.
    Bench {
        #[command(subcommand)]
        what: Bench,
    },
    /// Injects random faults into real nodes under four workloads; exit code 1 when a promise is
    /// broken.
    Chaos(chaos::Options),
    /// The application that `chaos` runs in pods.
    #[command(hide = true)]
    ChaosPod(chaos::pod::Options),
    /// The application that keeps a counter for each room, in pods of the demo and of benchmarks.
    #[command(hide = true)]
    CountersPod(counters::pod::Options),
    /// Starts a control plane and keeps it until Ctrl-C.
    Up,
    /// Starts real nodes with SlotMesh of this build on them, and reads commands: off, cut, kill,
    /// ...
    #[command(after_help = console::HELP)]
    Nodes {
        /// How many.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=20))]
        count: u8,
        /// Install nothing.
        #[arg(long)]
        bare: bool,
    },
    /// Finds or builds the binaries of Kubernetes.
    Assets,
    /// Writes the table of values into the chart's README.
    ChartDocs,
    /// Writes deploy/install.yaml from the chart.
    Manifests,
    /// Builds the images of agent and operator for this machine, as archives.
    Images,
    /// Builds the chart, images and binaries of a release.
    Release,
    /// Ends and removes what crashed runs left behind.
    Clean,
}

fn main() -> ExitCode {
    if let Err(error) = process::launch_if_asked() {
        eprintln!("slotmesh-e2e: {error:#}");
        return ExitCode::from(127);
    }
    let command = Arguments::parse().command;
    let filter = EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| EnvFilter::new("warn,kube_client=off"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .init();
    // One thread only: the kernel kills the children of a thread when that thread ends.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let done = runtime
        .map_err(anyhow::Error::from)
        .and_then(|runtime| runtime.block_on(run(command)));
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("slotmesh-e2e: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<bool> {
    match command {
        Command::Demo { keep } => {
            let run = Arc::new(RunFolder::create()?);
            let all_met = match until_signal(demo::run(run.clone())).await {
                Ok(None) => return Ok(false),
                Ok(Some(result)) => finish_demo(result, keep).await,
                Err(error) => Err(error),
            };
            keep_logs_if(!matches!(all_met, Ok(true)), &run);
            all_met
        }
        Command::Bench { what } => Ok(until_signal(bench::run(&what)).await?.unwrap_or(false)),
        Command::Chaos(options) => Ok(until_signal(chaos::run(&options)).await?.unwrap_or(false)),
        Command::ChaosPod(options) => chaos::pod::run(&options).await.map(|()| true),
        Command::CountersPod(options) => counters::pod::run(&options).await.map(|()| true),
        Command::Up => {
            let run = RunFolder::create()?;
            let up = async {
                let assets = Assets::ensure(|line| println!("{line}")).await?;
                ControlPlane::start(assets, &run).await
            };
            let started = until_signal(up).await;
            keep_logs_if(started.is_err(), &run);
            let Some(plane) = started? else {
                return Ok(false);
            };
            println!(
                "export KUBECONFIG={}\nCtrl-C ends it.",
                plane.kubeconfig().display()
            );
            until_signal::<()>(std::future::pending()).await?;
            plane.stop().await;
            Ok(true)
        }
        Command::Nodes { count, bare } => {
            let nodes = real_nodes::run(count, async |fixture| {
                if !bare {
                    fixture.install().await?;
                }
                console::take_orders(fixture).await
            });
            Ok(until_signal(nodes).await?.is_none())
        }
        Command::Assets => {
            let built = until_signal(Assets::ensure(|line| println!("{line}"))).await?;
            Ok(built.is_some())
        }
        Command::ChartDocs => chart_docs::write().map(|()| true),
        Command::Manifests => {
            let written = async {
                let assets = Assets::ensure(|line| println!("{line}")).await?;
                slotmesh_e2e::field_docs::write()?;
                deploy::write(&assets).await
            };
            Ok(until_signal(written).await?.is_some())
        }
        Command::Images => release::images().map(|()| true),
        Command::Release => {
            let written = async {
                let assets = Assets::ensure(|line| println!("{line}")).await?;
                release::write(&assets).await
            };
            Ok(until_signal(written).await?.is_some())
        }
        Command::Clean => {
            let done = clean_leftovers()?;
            println!(
                "{}",
                if done.is_empty() {
                    "nothing was left behind".to_owned()
                } else {
                    done.join("\n")
                }
            );
            Ok(true)
        }
    }
}

/// Prints the end of the demo; returns whether every promise was kept.
async fn finish_demo(result: Demo, keep: bool) -> Result<bool> {
    if keep {
        println!("\n{}", result.how_to_look());
        until_signal::<()>(std::future::pending()).await?;
    }
    let all_met = result.all_met;
    result.end().await;
    Ok(all_met)
}

/// After a failure, moves the logs to the folder where they are kept.
fn keep_logs_if(failed: bool, run: &RunFolder) {
    if failed {
        run.keep_and_name_logs();
    }
}
