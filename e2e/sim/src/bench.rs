//! Measures in simulations what SlotMesh promises.
//!
//! The scenarios of the parts are written in the code, because their sizes and seeds vary. Seeds
//! start at 1, so `mesh-sim bench --only PART` repeats a result bit by bit.

mod detection;
mod false_verdicts;
mod packet_loss;
mod traffic;

use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use slotmesh_map::limits;
use slotmesh_report::Report;
use slotmesh_report::origin::Origin;
use slotmesh_sim::mesh::scenario::{RunResult, Scenario, parse};

/// The name of the table, which also contains the rows that are measured live.
const TABLE: &str = "mesh";
/// The time that is recorded for an event that never happened.
const NEVER: Duration = Duration::from_secs(slotmesh_report::NEVER_SECONDS);
/// The network of all parts that do not name another one.
const NETWORK: &str = "network latency 200us jitter 100us loss 1%\n";

/// A benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// One of 10 to 5000 members crashes: until all survivors know
    Crash,
    /// All links lose 10 % or 30 % of their packets: healthy members removed
    Loss,
    /// The same among five members, at 10 %
    LossOfFive,
    /// Members are paused again and again: healthy members removed
    Stalls,
    /// 10 of 1000 members lose most packets: exactly those are removed
    BadLinks,
    /// 30 % of the members die simultaneously: exactly those are removed
    MassDeath,
    /// A map changes: its size, how fast it spreads, and how many copies are sent
    #[value(aliases = ["P4", "P4b", "P4z"])]
    Maps,
    /// Bytes that a member sends at rest
    Traffic,
    /// A node or a path loses 1 % or 5 % of its packets: until the operator names it
    PacketLoss,
}

/// The rows of one part, and how thoroughly it is measured.
struct Bench {
    table: Report,
    quick: bool,
    /// The maximum number of seeds, even if an aim asks for more.
    seeds_max: u64,
    /// Whether the part used fewer seeds than it asks for, because of that maximum.
    capped: bool,
}

/// Measures the selected parts, or all; returns whether no aim was missed.
pub fn bench(only: &[Part], quick: bool, seeds_max: Option<u64>) -> Result<bool> {
    let origin = Origin::here();
    let mut all_met = true;
    let parts = Part::value_variants().iter();
    for part in parts.filter(|part| only.is_empty() || only.contains(part)) {
        let mut bench = Bench::new(quick, seeds_max);
        match part {
            Part::Crash => detection::crash(&mut bench),
            Part::Loss => false_verdicts::loss(&mut bench),
            Part::LossOfFive => false_verdicts::loss_of_five(&mut bench),
            Part::Stalls => false_verdicts::stalls(&mut bench),
            Part::BadLinks => detection::bad_links(&mut bench),
            Part::MassDeath => detection::mass_death(&mut bench),
            Part::Maps => traffic::maps(&mut bench),
            Part::PacketLoss => packet_loss::packet_loss(&mut bench),
            Part::Traffic => traffic::at_rest(&mut bench),
        }?;
        let flags = bench.shortening_flags();
        let mut table = bench.table;
        if !flags.is_empty() {
            table.shorten(flags.trim());
        }
        let value = part.to_possible_value().unwrap_or_default();
        let name = value.get_name();
        let command = format!("make mesh-sim ARGS=\"bench --only {name}{flags}\"");
        table.stamp(&origin, &command);
        table.print();
        all_met &= table.all_met();
        println!("written to {}\n", table.merge_into_file(TABLE)?.display());
    }
    Ok(all_met)
}

impl Bench {
    fn new(quick: bool, seeds_max: Option<u64>) -> Self {
        Self {
            table: Report::default(),
            quick,
            seeds_max: seeds_max.unwrap_or(u64::MAX),
            capped: false,
        }
    }

    /// The number of seeds; fewer with `--quick`.
    fn seeds(&mut self, full: u64, quick: u64) -> u64 {
        let asked = if self.quick { quick } else { full };
        self.capped |= self.seeds_max < asked;
        asked.min(self.seeds_max)
    }

    /// The flags that made the part measure less than its aims ask for, each after a space.
    fn shortening_flags(&self) -> String {
        let quick = self.quick.then(|| " --quick".to_owned());
        let capped = self.capped.then(|| format!(" --seeds {}", self.seeds_max));
        quick.into_iter().chain(capped).collect()
    }

    /// The sizes that this build and `--quick` allow.
    fn sizes(&self, all: &[u16]) -> Vec<u16> {
        let most = if self.quick { 100 } else { limits::MEMBERS_MAX };
        let (sizes, left_out): (Vec<u16>, _) = all.iter().partition(|n| usize::from(**n) <= most);
        if !left_out.is_empty() {
            println!("  not measured: n = {left_out:?} (at most {most} here)");
        }
        sizes
    }
}

/// Runs a scenario with the seeds from 1 to `seeds`.
fn outcomes(text: &str, seeds: u64) -> Result<Vec<RunResult>> {
    let scenario = scenario(text)?;
    let outcomes = crate::sweep::outcomes(&scenario.title, &scenario, 1, seeds, None)?;
    // A row counts only violations of its own promise; this prints all others.
    crate::sweep::print_violations(&outcomes);
    Ok(outcomes)
}

fn scenario(text: &str) -> Result<Scenario> {
    parse(text).map_err(|error| anyhow!("a scenario of the benchmark: {error}"))
}

/// The seconds below which that percentage of the times lies; zero if there are no times.
fn percentile(times: &mut [Duration], percent: usize) -> f64 {
    times.sort();
    let index = (times.len() * percent / 100).min(times.len().saturating_sub(1));
    times.get(index).map_or(0.0, Duration::as_secs_f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_do_not_depend_on_the_order() {
        let mut times: Vec<Duration> = (1..=100).rev().map(Duration::from_secs).collect();
        assert!((percentile(&mut times, 50) - 51.0).abs() < 1e-9);
        assert!((percentile(&mut times, 99) - 100.0).abs() < 1e-9);
        assert!(percentile(&mut [], 50).abs() < 1e-9);
    }

    #[test]
    fn a_part_with_fewer_seeds_than_it_asks_for_is_shortened() {
        let mut bench = Bench::new(false, Some(30));
        assert_eq!(bench.seeds(30, 1), 30);
        assert_eq!(bench.shortening_flags(), "");
        assert_eq!(bench.seeds(100, 1), 30);
        assert_eq!(bench.shortening_flags(), " --seeds 30");
    }
}
