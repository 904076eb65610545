//! Measures in simulations what SlotMesh promises.
//!
//! Each row is a scenario, written here because sizes and seeds vary. The seeds of a row start at
//! 1, so `mesh-sim bench --only ROW` repeats it bit by bit.

mod edge_model;
mod lifeguard;
mod maps;
mod mass;
mod peers;
mod rows;
mod traffic;

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use slotmesh_mesh::limits;
use slotmesh_report::Report;
use slotmesh_report::origin::Origin;
use slotmesh_sim::mesh::scenario::{Outcome, Scenario, parse};

/// The file of the table, which also contains the rows that are measured live.
const NAME: &str = "mesh";
/// The value for something that never happened.
const NEVER: Duration = Duration::from_secs(slotmesh_report::NEVER_SECONDS);
/// The network of all rows that do not name another one.
const NETWORK: &str = "network latency 200us jitter 100us loss 1%\n";

/// What to measure, and how thoroughly.
struct Bench {
    table: Report,
    quick: bool,
    /// The maximum number of seeds, even if an aim asks for more.
    most_seeds: u64,
    /// Whether a row used fewer seeds than it asks for, because of that maximum.
    cut: bool,
}

type Measure = fn(&mut Bench) -> Result<()>;

/// A row that takes long has several parts, which are saved separately: `P3/out` is a part of `P3`.
const ROWS: [(&str, Measure); 17] = [
    ("P1", rows::crash),
    ("P1p", peers::crash),
    ("PM", peers::model),
    ("P2/model", rows::loss_model),
    ("P2/loss", rows::loss),
    ("P2s", rows::stalls),
    ("P2g", lifeguard::grid),
    ("P3/in", rows::rapid_in),
    ("P3/out", rows::rapid_out),
    ("P3/switch", rows::rapid_switch),
    ("P3m", mass::mass_death),
    ("P4", rows::map_change),
    ("P4b", maps::sizes),
    ("P4z", rows::zones),
    ("P5", traffic::at_rest),
    ("P6b", rows::joins),
    ("P10", rows::speed),
];

/// Measures the chosen rows, or all; returns whether no aim was missed.
pub fn bench(only: &[String], quick: bool, most_seeds: Option<u64>) -> Result<bool> {
    for name in only {
        if !ROWS.iter().any(|(row, _)| is_of(row, name)) {
            let all: Vec<&str> = ROWS.iter().map(|(row, _)| *row).collect();
            bail!("there is no row {name}; there are {}", all.join(", "));
        }
    }
    let origin = Origin::here();
    let mut met = true;
    for (name, measure) in ROWS {
        if !only.is_empty() && !only.iter().any(|asked| is_of(name, asked)) {
            continue;
        }
        let mut bench = Bench::new(quick, most_seeds);
        measure(&mut bench)?;
        let how = bench.how();
        let mut table = bench.table;
        if let Some(how) = &how {
            table.shorten(how);
        }
        table.stamp(&origin, &again(name, how.as_deref()));
        table.print();
        met &= table.all_met();
        keep(table)?;
    }
    Ok(met)
}

/// Whether a row is the chosen one, or a part of it.
fn is_of(row: &str, asked: &str) -> bool {
    let part = row.strip_prefix(asked);
    part.is_some_and(|part| part.is_empty() || part.starts_with('/'))
}

/// The command that measures a row again, in all sizes.
fn again(name: &str, how: Option<&str>) -> String {
    let how = how.map(|how| format!(" {how}")).unwrap_or_default();
    format!("make mesh-sim ARGS=\"bench --only {name}{how}\"")
}

/// Saves the measured rows at once, whatever happens to the rows after them.
fn keep(table: Report) -> Result<()> {
    let mut all = Report::read(NAME)?;
    for row in all.merge(table) {
        println!("not written: {} (a whole run's row is there)", row.case);
    }
    let path = all.write(NAME)?;
    println!("written to {}\n", path.display());
    Ok(())
}

impl Bench {
    fn new(quick: bool, most_seeds: Option<u64>) -> Self {
        Self {
            table: Report::default(),
            quick,
            most_seeds: most_seeds.unwrap_or(u64::MAX),
            cut: false,
        }
    }

    /// The number of seeds; fewer with `--quick`.
    fn seeds(&mut self, whole: u64, quick: u64) -> u64 {
        let asked = if self.quick { quick } else { whole };
        self.cut |= self.most_seeds < asked;
        asked.min(self.most_seeds)
    }

    /// The arguments that made it measure less than the aims ask for, if there were any.
    fn how(&self) -> Option<String> {
        let quick = self.quick.then(|| "--quick".to_owned());
        let cut = self.cut.then(|| format!("--seeds {}", self.most_seeds));
        let how: Vec<String> = quick.into_iter().chain(cut).collect();
        (!how.is_empty()).then(|| how.join(" "))
    }

    /// The sizes that this build and `--quick` allow.
    fn sizes(&self, all: &[u16]) -> Vec<u16> {
        let most = if self.quick { 100 } else { limits::MEMBERS_MAX };
        let fits = |size: &u16| usize::from(*size) <= most;
        let left_out: Vec<&u16> = all.iter().filter(|size| !fits(size)).collect();
        if !left_out.is_empty() {
            println!("  not measured: n = {left_out:?} (at most {most} here)");
        }
        all.iter().copied().filter(fits).collect()
    }

    fn outcomes(&self, text: &str, seeds: u64) -> Result<Vec<Outcome>> {
        let scenario = scenario(text)?;
        let outcomes = crate::sweep::outcomes(&scenario.title, &scenario, 1, seeds, None)?;
        // A row counts only violations of its own promise; this prints all others.
        crate::sweep::say_broken(&outcomes);
        Ok(outcomes)
    }
}

fn scenario(text: &str) -> Result<Scenario> {
    parse(text).map_err(|error| anyhow!("a scenario of the benchmark: {error}"))
}

fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// The value below which that percentage lies; zero if there are no values.
fn percentile(sorted: &[Duration], percent: usize) -> f64 {
    let index = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(index).copied().map(seconds).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_the_sorted() {
        let times: Vec<Duration> = (1..=100).map(Duration::from_secs).collect();
        assert!((percentile(&times, 50) - 51.0).abs() < 1e-9);
        assert!((percentile(&times, 99) - 100.0).abs() < 1e-9);
        assert!(percentile(&[], 50).abs() < 1e-9);
    }

    #[test]
    fn a_row_names_how_it_was_measured() {
        assert_eq!(again("P1", None), r#"make mesh-sim ARGS="bench --only P1""#);
        assert!(again("P1", Some("--quick")).ends_with(r#"--only P1 --quick""#));
    }

    #[test]
    fn a_row_with_fewer_seeds_than_it_asks_for_says_so() {
        let mut bench = Bench::new(false, Some(30));
        assert_eq!((bench.seeds(30, 1), bench.how()), (30, None));
        assert_eq!(bench.seeds(100, 1), 30);
        assert_eq!(bench.how().as_deref(), Some("--seeds 30"));
    }

    #[test]
    fn a_row_can_be_chosen_whole_or_in_part() {
        let asked = |name: &str| ROWS.iter().filter(|(row, _)| is_of(row, name)).count();
        assert_eq!(asked("P3"), 3);
        assert_eq!(asked("P3/out"), 1);
        assert_eq!(asked("P3m"), 1);
        assert_eq!(asked("P10"), 1);
        assert_eq!(asked("P"), 0);
    }

    #[test]
    fn unknown_rows_are_refused() {
        assert!(bench(&["P99".to_owned()], true, None).is_err());
    }
}
