//! The `slotmesh-e2e` binary: the demo, the benchmarks, and a control plane to experiment with.

mod tools;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use clap::{Parser, Subcommand};
use slotmesh_e2e::cluster::assets::Assets;
use slotmesh_e2e::cluster::control_plane::ControlPlane;
use slotmesh_e2e::demo::{self, Demo};
use slotmesh_e2e::host::process::{self, until_signal};
use slotmesh_e2e::host::run_folder::{RunFolder, clean_leftovers};
use slotmesh_e2e::workloads::counters;
use tokio::runtime::Builder;
use tracing_subscriber::EnvFilter;

const DEMO_THREADS: usize = 4;

/// Printed below `--help`.
const HELP: &str = "\
The programs of Kubernetes are taken from KUBEBUILDER_ASSETS, from an earlier build, or from PATH.
Any supported version is taken, except by benchmarks and with SLOTMESH_KUBERNETES=pinned. What is
missing is built once with Go (some minutes) into XDG_CACHE_HOME/slotmesh, usually ~/.cache/slotmesh.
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
    /// The application that keeps a counter for each room, in pods of the demo and of benchmarks.
    #[command(hide = true)]
    CountersPod(counters::pod::Options),
    /// Starts a control plane and keeps it until Ctrl-C.
    Up,
    /// Finds or builds the binaries of Kubernetes.
    Assets {
        /// Print the path of this one, such as `helm`.
        #[arg(long, value_name = "NAME")]
        path: Option<String>,
    },
    /// Ends and removes what crashed runs left behind.
    Clean,
    #[command(flatten)]
    Tools(tools::Command),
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
    let runtime = runtime_for(&command).enable_all().build();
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

/// Network namespaces are entered by one thread, so most commands stay on it. The demo needs none.
/// A busy kernel gives each thread the same share, and one share is too little for all kubelets,
/// Services and clients. Workers live as long as their runtime, so children that they start do too.
fn runtime_for(command: &Command) -> Builder {
    if !matches!(command, Command::Demo { .. }) {
        return Builder::new_current_thread();
    }
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(DEMO_THREADS);
    builder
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
        Command::CountersPod(options) => counters::pod::run(&options).await.map(|()| true),
        Command::Up => {
            let run = RunFolder::create()?;
            let up = async {
                let assets = Assets::any_supported(|line| println!("{line}")).await?;
                ControlPlane::start(assets, &run).await
            };
            let started = until_signal(up).await;
            keep_logs_if(started.is_err(), &run);
            let Some(plane) = started? else {
                return Ok(false);
            };
            println!(
                "export KUBECONFIG=\"{}\"\nCtrl-C ends it.",
                plane.kubeconfig().display()
            );
            until_signal::<()>(std::future::pending()).await?;
            plane.stop().await;
            Ok(true)
        }
        Command::Assets { path } => {
            let built = until_signal(Assets::any_supported(|line| eprintln!("{line}"))).await?;
            if let (Some(assets), Some(name)) = (&built, path) {
                println!("{}", assets.path(&name)?.display());
            }
            Ok(built.is_some())
        }
        Command::Tools(command) => tools::run(command).await,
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
        let kept = async {
            result.compare_with_kubernetes().await;
            std::future::pending().await
        };
        until_signal::<()>(kept).await?;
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
