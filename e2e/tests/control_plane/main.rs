//! However a run of the harness ends, it leaves nothing behind on the machine. Arguments
//! select scenarios; without arguments all run.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic
)]

mod ends;
mod networks;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use slotmesh_e2e::cluster::assets::Assets;
use slotmesh_e2e::cluster::control_plane::ControlPlane;
use slotmesh_e2e::host::network;
use slotmesh_e2e::host::process::{self, until_signal};
use slotmesh_e2e::host::run_folder::RunFolder;

const DEADLINE: Duration = Duration::from_secs(180);

fn main() -> ExitCode {
    process::launch_if_asked().expect("the program starts");
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // Must happen before there is a second thread.
    let form = arguments
        .first()
        .filter(|word| *word == networks::NETWORK)
        .map(|_| network::enter());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    if arguments.first().is_some_and(|word| word == ends::PANIC) {
        return runtime.block_on(ends::panicking_run());
    }
    if let Some(form) = form {
        return runtime.block_on(networks::network_run(form));
    }
    let words: Vec<String> = arguments
        .into_iter()
        .filter(|word| !word.starts_with('-'))
        .collect();
    match runtime.block_on(until_signal(run_all(&words))) {
        Ok(Some(())) => ExitCode::SUCCESS,
        Ok(None) => ExitCode::FAILURE,
        Err(error) => {
            println!("FAILED: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run_all(words: &[String]) -> Result<()> {
    let run = Arc::new(RunFolder::create()?);
    kept(&run, play_on(&run, words).await)?;
    // The control plane has ended, so nothing of it may be left.
    ends::leaves_nothing(run)
}

/// After a failure, keeps the logs that the error message refers to.
fn kept<T>(run: &RunFolder, result: Result<T>) -> Result<T> {
    if result.is_err() {
        match run.keep_logs() {
            Ok(kept) => println!("logs: {}", kept.display()),
            // Only printed: the failure of the run itself matters more.
            Err(error) => println!("{error:#}"),
        }
    }
    result
}

async fn play_on(run: &Arc<RunFolder>, words: &[String]) -> Result<()> {
    let assets = Assets::any_supported(|line| println!("{line}")).await?;
    let is_selected = |scenario: &str| {
        words.is_empty() || words.iter().any(|word| scenario.contains(word.as_str()))
    };

    let begun = Instant::now();
    let plane = ControlPlane::start(assets.clone(), run).await?;
    println!("control plane ready after {:.1} s", seconds(begun));
    macro_rules! scenario {
        ($name:literal, $result:expr) => {
            if is_selected($name) {
                let begun = Instant::now();
                $result.await.context($name)?;
                println!("scenario {}: ok ({:.1} s)", $name, seconds(begun));
            }
        };
    }
    ends::stop(plane, run.path()).await.context("stop")?;
    println!("scenario stop: ok");
    scenario!("network_killed", networks::killed());

    scenario!("no_such_address", ends::no_such_address(&assets));
    scenario!("up_interrupted", ends::up_ends_with(&assets, "INT"));
    scenario!("up_terminated", ends::up_ends_with(&assets, "TERM"));
    scenario!("up_killed", ends::up_killed(&assets));
    scenario!("panic", ends::panic(&assets));
    Ok(())
}

fn seconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}
