//! Runs scenarios in several worker processes, each with a test cluster of its own. Scenarios
//! mostly wait, so two workers take half of the time.
//!
//! ```text
//!   scenarios ──▶ queue: a byte a scenario ──▶ worker 1: a network and a control plane of its own
//!             ◀── results.1, results.2 ◀────── worker 2: the same
//! ```
//!
//! A worker takes the next scenario when it has run the last, and ends when the queue is empty. It
//! appends each result to a file, so that finished results count even if the worker breaks off.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use slotmesh_e2e::process::until_signal;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinHandle;

use crate::{SCENARIOS, Scenario};

/// First argument of a worker process; the second is the file for its results.
pub const WORKER: &str = "worker";
/// Number of workers when the user does not choose one.
pub const USUAL: u8 = 2;
/// Each worker has a control plane that needs some 600 MB.
pub const MOST: i64 = 8;
/// Longest wait for a worker after it was asked to end.
const END: Duration = Duration::from_secs(60);

/// The outcome of a scenario.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScenarioResult {
    pub scenario: String,
    pub outcome: Outcome,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Passed,
    Skipped,
    Failed(String),
}

/// The scenarios that no worker has taken yet, as a worker sees them.
pub struct Queue(File);

impl Queue {
    /// The queue on our standard input.
    pub fn ours() -> Result<Self> {
        let input = std::io::stdin().as_fd().try_clone_to_owned()?;
        Ok(Self(File::from(input)))
    }

    /// Takes one scenario. Reads without a buffer: a buffer would take scenarios away from the
    /// other workers.
    pub fn take(&mut self) -> Result<Option<Scenario>> {
        let mut place = [0];
        if self.0.read(&mut place).context("cannot read the queue")? == 0 {
            return Ok(None);
        }
        let scenario = SCENARIOS.get(usize::from(place[0]));
        let scenario = scenario.with_context(|| format!("there is no scenario {}", place[0]))?;
        Ok(Some(*scenario))
    }
}

/// Appends the outcome of a scenario to a worker's results.
pub fn write_result(file: &Path, scenario: &str, outcome: Outcome) -> Result<()> {
    let result = ScenarioResult {
        scenario: scenario.to_owned(),
        outcome,
    };
    let mut line = serde_json::to_vec(&result)?;
    line.push(b'\n');
    let mut file = File::options().create(true).append(true).open(file)?;
    file.write_all(&line).context("cannot write the result")
}

/// Runs these scenarios on that many workers. Returns whether all passed or were skipped with a
/// reason; None when a signal ended the run.
pub async fn run(scenarios: &[Scenario], count: usize) -> Result<Option<bool>> {
    let folder = tempfile::tempdir()?;
    let mut workers = start(scenarios, count, folder.path())?;
    let ended = futures::future::join_all(workers.iter_mut().map(Worker::ended));
    let Some(ended) = until_signal(async { Ok(ended.await) }).await? else {
        end(&mut workers).await;
        return Ok(None);
    };
    let mut results = Vec::new();
    for worker in &workers {
        // A worker whose test cluster did not start has written no results.
        let lines = std::fs::read_to_string(&worker.results).unwrap_or_default();
        for line in lines.lines() {
            results.push(serde_json::from_str(line)?);
        }
    }
    let mut all_ended = true;
    for (worker, ended) in workers.iter().zip(ended) {
        let status = ended?;
        if !status.success() {
            println!("{}ended with {status}", worker.prefix);
            all_ended = false;
        }
    }
    Ok(Some(sum_up(scenarios, &results) && all_ended))
}

/// Prints how many scenarios passed, and repeats the failures: after a long run people read the
/// last lines.
fn sum_up(scenarios: &[Scenario], results: &[ScenarioResult]) -> bool {
    let (mut passed, mut skipped, mut failed) = (0, 0, 0);
    let mut not_run = Vec::new();
    for (name, _, _) in scenarios {
        match results.iter().find(|it| it.scenario == *name) {
            Some(it) => match &it.outcome {
                Outcome::Passed => passed += 1,
                Outcome::Skipped => skipped += 1,
                Outcome::Failed(error) => {
                    failed += 1;
                    println!("scenario {name}: FAILED: {error}");
                }
            },
            None => not_run.push(*name),
        }
    }
    if !not_run.is_empty() {
        println!("not run: {}", not_run.join(", "));
    }
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    failed == 0 && not_run.is_empty()
}

/// A process that runs scenarios.
struct Worker {
    child: Child,
    results: PathBuf,
    prefix: String,
    /// They print the worker's output, also while the worker takes down its test cluster.
    printers: Vec<JoinHandle<()>>,
}

impl Worker {
    /// Waits until the worker has ended and all of its output is printed.
    async fn ended(&mut self) -> Result<ExitStatus> {
        let status = self.child.wait().await?;
        for printer in self.printers.drain(..) {
            printer.await?;
        }
        Ok(status)
    }
}

async fn print_lines(prefix: String, pipe: impl AsyncRead + Unpin) {
    let mut lines = BufReader::new(pipe).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        println!("{prefix}{line}");
    }
}

fn start(scenarios: &[Scenario], count: usize, folder: &Path) -> Result<Vec<Worker>> {
    let (queue, mut filled) = std::io::pipe()?;
    for (name, _, _) in scenarios {
        let place = SCENARIOS.iter().position(|(it, _, _)| it == name);
        let place = place.with_context(|| format!("{name} is not listed"))?;
        filled.write_all(&[u8::try_from(place)?])?;
    }
    let own = std::env::current_exe()?;
    let mut workers = Vec::new();
    for number in 1..=count {
        let results = folder.join(format!("results.{number}"));
        let mut child = Command::new(&own)
            // Started through the launcher, so that a worker cannot outlive this process.
            .args(["child", &std::process::id().to_string(), "-"])
            .arg(&own)
            .arg(WORKER)
            .arg(&results)
            .stdin(Stdio::from(queue.try_clone()?))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start a worker")?;
        let prefix = match count {
            1 => String::new(),
            _ => format!("{number}| "),
        };
        let output = child.stdout.take().context("no output")?;
        let errors = child.stderr.take().context("no errors")?;
        let printers = vec![
            tokio::spawn(print_lines(prefix.clone(), output)),
            tokio::spawn(print_lines(prefix.clone(), errors)),
        ];
        workers.push(Worker {
            child,
            results,
            prefix,
            printers,
        });
    }
    Ok(workers)
}

/// Asks workers to end, and waits until they have taken down their test clusters.
async fn end(workers: &mut [Worker]) {
    for worker in workers {
        let pid = worker.child.id().and_then(|pid| i32::try_from(pid).ok());
        if let Some(pid) = pid {
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        if tokio::time::timeout(END, worker.ended()).await.is_err() {
            println!("{}does not end, and is killed", worker.prefix);
            let _ = worker.child.kill().await;
        }
    }
}
