//! How a scenario is declared, selected and reported. The runners in `tests/scenarios`,
//! `tests/real_nodes` and `tests/control_plane` share this, and each provides its own fixture.

#[cfg(test)]
mod tests;

use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

/// An end-to-end test, with everything that decides when it runs. A name implies no property.
#[derive(Debug)]
pub struct Scenario<Fixture, Need: 'static> {
    pub name: &'static str,
    pub tier: Tier,
    /// Words that select this scenario together with others, whatever their tiers.
    pub groups: &'static [&'static str],
    /// The runner prepares each need, and skips the scenario if one is still missing.
    pub needs: &'static [Need],
    /// One line for `--list`.
    pub description: &'static str,
    pub run: for<'a> fn(&'a mut Fixture) -> LocalBoxFuture<'a, Result<()>>,
}

/// The make target that runs a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// `make test`: installation, failover, rebalancing, a split and the router. These scenarios
    /// need only what the demo needs.
    Core,
    /// `make test-rest`.
    Rest,
    /// `make test-long`: too slow for CI.
    Long,
    /// `make test-nodes`: on real nodes, and too slow for CI.
    LongOnNodes,
    /// `make test-upgrade`, which builds the earlier commit that these scenarios start from.
    Upgrade,
    /// Only a target that names the scenario or its group, such as `make test-changes`.
    ByName,
}

impl Tier {
    /// Whether a part of a name is not enough to select a scenario. This keeps a word such as
    /// `valkey` from starting an hour of tests.
    fn needs_whole_name(self) -> bool {
        matches!(self, Self::Long | Self::ByName)
    }
}

/// How a scenario ended.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Passed,
    Skipped,
    Failed(String),
}

/// Returns the scenarios that one of `words` selects, in the order of `all`. Without words, it
/// returns those of `default_tiers`.
///
/// The name of a group selects exactly that group. Any other word selects the names that contain
/// it, but a scenario of the tier `Long` or `ByName` needs its whole name.
///
/// # Errors
/// When a word selects nothing: otherwise a run with a misspelled name would pass.
pub fn select<'a, Fixture, Need>(
    all: impl IntoIterator<Item = &'a Scenario<Fixture, Need>>,
    words: &[String],
    default_tiers: &[Tier],
) -> Result<Vec<&'a Scenario<Fixture, Need>>> {
    let mut scenarios = Vec::from_iter(all);
    if words.is_empty() {
        scenarios.retain(|scenario| default_tiers.contains(&scenario.tier));
        return Ok(scenarios);
    }
    let groups = Vec::from_iter(scenarios.iter().flat_map(|scenario| scenario.groups));
    let selects = |word: &str, scenario: &Scenario<Fixture, Need>| {
        if groups.contains(&&word) {
            scenario.groups.contains(&word)
        } else if scenario.tier.needs_whole_name() {
            scenario.name == word
        } else {
            scenario.name.contains(word)
        }
    };
    for word in words {
        ensure!(
            scenarios.iter().any(|scenario| selects(word, scenario)),
            "`{word}` selects no scenario of this run; --list shows them, and a long one needs \
             its whole name"
        );
    }
    scenarios.retain(|scenario| words.iter().any(|word| selects(word, scenario)));
    Ok(scenarios)
}

/// Returns the needs of these scenarios, each only once.
#[must_use]
pub fn distinct_needs<Fixture, Need: Copy + PartialEq>(
    scenarios: &[&Scenario<Fixture, Need>],
) -> Vec<Need> {
    let mut distinct = Vec::new();
    for need in scenarios.iter().flat_map(|scenario| scenario.needs) {
        if !distinct.contains(need) {
            distinct.push(*need);
        }
    }
    distinct
}

impl<Fixture, Need> Scenario<Fixture, Need> {
    /// Prints this scenario's line of `--list`.
    pub fn print_description(&self) {
        let mark = match self.tier {
            Tier::Long | Tier::ByName => " (only by name)",
            Tier::LongOnNodes => " (long form)",
            Tier::Core | Tier::Rest | Tier::Upgrade => "",
        };
        println!("{:<20} {}{mark}", self.name, self.description);
    }
}

/// Reports that a scenario cannot run on this machine. In CI, that is a failure.
#[must_use]
pub fn report_skip(name: &str, reason: &str) -> Outcome {
    match crate::skip::skip(name, reason) {
        Ok(()) => Outcome::Skipped,
        Err(error) => Outcome::Failed(format!("{error:#}")),
    }
}

/// Runs a scenario, and prints its outcome and duration. `.ci/test` parses the line of a scenario
/// that has passed.
pub async fn run_and_report(name: &str, run: impl Future<Output = Result<()>>) -> Outcome {
    println!("scenario {name}");
    let (begun, waited_before) = (Instant::now(), time_waiting_for_cpu());
    // A scenario may panic, as tests do; the others still run.
    let result = AssertUnwindSafe(run)
        .catch_unwind()
        .await
        .unwrap_or_else(|_| bail!("it panicked; the reason is printed above"));
    let seconds = begun.elapsed().as_secs_f64();
    match result {
        Ok(()) => {
            println!("scenario {name}: ok ({seconds:.1} s)");
            Outcome::Passed
        }
        Err(error) => {
            println!("scenario {name}: FAILED after {seconds:.1} s: {error:#}");
            if let (Some(before), Some(after)) = (waited_before, time_waiting_for_cpu()) {
                let percent = 100.0 * after.saturating_sub(before).as_secs_f64() / seconds;
                println!("  the harness waited for a CPU for {percent:.0} % of that time");
            }
            Outcome::Failed(format!("{error:#}"))
        }
    }
}

/// How long this thread has been runnable without running. The thread plays the kubelets and the
/// clients, so their timeouts include this time.
fn time_waiting_for_cpu() -> Option<Duration> {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanoseconds = times.split(' ').nth(1)?.parse().ok()?;
    Some(Duration::from_nanos(nanoseconds))
}

/// Prints how many scenarios passed, and repeats the failures, because people read the last lines
/// of a long run. A scenario without an outcome has not run. Returns whether all scenarios passed
/// or were skipped.
#[must_use]
pub fn print_summary<'a>(outcomes: impl IntoIterator<Item = (&'a str, Option<Outcome>)>) -> bool {
    let (mut passed, mut skipped, mut failed) = (0, 0, 0);
    let mut not_run = Vec::new();
    for (name, outcome) in outcomes {
        match outcome {
            Some(Outcome::Passed) => passed += 1,
            Some(Outcome::Skipped) => skipped += 1,
            Some(Outcome::Failed(error)) => {
                failed += 1;
                println!("scenario {name}: FAILED: {error}");
            }
            None => not_run.push(name),
        }
    }
    if !not_run.is_empty() {
        println!("not run: {}", not_run.join(", "));
    }
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    failed == 0 && not_run.is_empty()
}
