//! Random faults on real nodes, under four workloads. `e2e/chaos/README.md` describes a run.
//!
//! ```text
//!   schedule ─▶ faults ─▶ nodes, pods ─▶ pod, observers ─▶ history ─▶ checker, timeline
//! ```

pub mod changes;
mod checker;
mod faults;
mod history;
mod logs;
mod observers;
pub mod peers;
pub mod pod;
mod schedule;
mod timeline;
mod workloads;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::observe::measure;
use crate::real_nodes::{self, Fixture};
use crate::workloads::jobs::boot_seconds;
use crate::workloads::valkey;
use checker::{Audit, Ledger, Recovery, Violation};
use history::History;
use observers::Observers;
use schedule::Schedule;
use timeline::Timeline;
use workloads::Workload;

const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// One cause usually breaks a promise for many keys.
const VIOLATIONS_SHOWN: usize = 12;

/// What to run.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// No round begins after so many minutes; the setup does not count.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..=1440))]
    minutes: u16,
    /// Decides which faults come when; by default the time of day.
    #[arg(long)]
    seed: Option<u64>,
    /// Run this workload only; may be given several times. `store` alone needs four nodes.
    #[arg(long, value_name = "WORKLOAD")]
    only: Vec<Workload>,
    /// Run the agents only beside the pods, which may go to all nine nodes.
    #[arg(long)]
    beside_pods: bool,
    /// Continue after a failed round, if the workloads have recovered.
    #[arg(long)]
    keep_going: bool,
    /// Gets a folder for the seed, with the timeline and the logs of failed rounds.
    #[arg(long, default_value = "target/chaos")]
    output: PathBuf,
}

impl Options {
    fn workloads(&self) -> Vec<Workload> {
        let is_selected =
            |workload: &Workload| self.only.is_empty() || self.only.contains(workload);
        Workload::ALL.into_iter().filter(is_selected).collect()
    }
}

/// Returns whether every promise was kept.
///
/// # Errors
/// When the workloads do not start, or a fault cannot be injected.
pub async fn run(options: &Options) -> Result<bool> {
    let seed = options.seed.unwrap_or(measure::unix_seconds() as u64);
    println!("chaos: seed {seed}, {} minutes", options.minutes);
    valkey::programs::packaged_valkey()
        .await
        .context("Valkey")?;
    let nodes = workloads::node_count(&options.workloads(), options.beside_pods);
    real_nodes::run(nodes, async |fixture| rounds(fixture, options, seed).await).await
}

async fn rounds(fixture: &mut Fixture, options: &Options, seed: u64) -> Result<bool> {
    let output = options.output.join(format!("seed-{seed}"));
    std::fs::create_dir_all(&output)
        .with_context(|| format!("cannot make {}", output.display()))?;
    let workloads = options.workloads();
    let store = workloads::install(&fixture.test_cluster, &workloads, options.beside_pods).await?;
    let mut observers = Observers::start(&fixture.test_cluster, &workloads, &store)?;
    let mut history = History {
        workloads: workloads.clone(),
        ..History::default()
    };
    let (_, start) = recover(fixture, &mut observers, &mut history).await?;
    if let Some(reason) = start.pending() {
        bail!("the workloads did not start: {reason}");
    }

    let begun = boot_seconds();
    let mut timeline = Timeline::new(seed, begun);
    let mut schedule = Schedule::new(seed, &workloads, options.beside_pods)?;
    let mut ledger = workloads.contains(&Workload::Store).then(Ledger::default);
    let mut excused = std::fs::File::create(output.join("excused.txt"))?;
    let (mut round, mut failed) = (0, 0);
    while boot_seconds() < begun + f64::from(options.minutes) * 60.0 {
        round += 1;
        println!("round {round}");
        history.forget_before(boot_seconds() - checker::QUIET_SECONDS);
        if let Some(ledger) = &ledger {
            history
                .writes
                .retain(|write| write.ended >= ledger.judged_until);
        }
        history.faults = faults::inject(fixture, &observers, schedule.round()).await?;
        let (mut violations, recovery) = recover(fixture, &mut observers, &mut history).await?;
        violations.extend(checker::safety(&history));
        if let Some(ledger) = &mut ledger {
            let audit = audit(&mut observers, &mut history, ledger).await?;
            for line in &audit.excused {
                println!("  excused: {line}");
                writeln!(excused, "round {round}: {line}")?;
            }
            violations.extend(audit.violations);
            println!("  so far {}", ledger.tally);
        }
        timeline.add(&history, &violations, boot_seconds());
        std::fs::write(output.join("timeline.svg"), timeline.to_string())?;
        println!("  {recovery}; {history}");
        if violations.is_empty() {
            continue;
        }
        failed += 1;
        for violation in violations.iter().take(VIOLATIONS_SHOWN) {
            println!("  BROKEN: {violation}");
        }
        let folder = output.join(format!("round-{round}"));
        logs::keep(&fixture.test_cluster, &history, &violations, &folder).await?;
        println!("  {} in all; see {}", violations.len(), folder.display());
        if !options.keep_going || recovery.pending().is_some() {
            break;
        }
    }
    if let Some(ledger) = ledger {
        println!("store: {}", ledger.tally);
    }
    println!(
        "chaos: seed {seed}, {:.1} minutes, {failed} of {round} rounds failed; {}",
        (boot_seconds() - begun) / 60.0,
        output.join("timeline.svg").display()
    );
    Ok(failed == 0)
}

/// Reads the keys of the workload `store`, and judges its writes.
async fn audit(
    observers: &mut Observers,
    history: &mut History,
    ledger: &mut Ledger,
) -> Result<Audit> {
    let reading = match observers.read_store().await {
        Ok(reading) => reading,
        Err(error) => return Ok(Audit::unread(boot_seconds(), format!("{error:#}"))),
    };
    // A write is reported only when its WAIT has ended.
    tokio::time::sleep(2 * CHECK_PERIOD).await;
    observers.collect(history)?;
    Ok(ledger.audit(history, &reading))
}

/// Waits until the workloads have recovered from the faults that have just ended, or their time for
/// that is over.
async fn recover(
    fixture: &Fixture,
    observers: &mut Observers,
    history: &mut History,
) -> Result<(Vec<Violation>, Recovery)> {
    let mut recovery = Recovery::since(boot_seconds());
    loop {
        tokio::time::sleep(CHECK_PERIOD).await;
        // The API server may not be back yet. Then the next turn tries again.
        let _ = workloads::scale_up_to_awaited_disks(&fixture.test_cluster.plane).await;
        observers.collect(history)?;
        if let Some(violations) = recovery.check(history, boot_seconds()) {
            return Ok((violations, recovery));
        }
    }
}
