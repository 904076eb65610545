//! Whether, and how fast, the mesh finds faulty members.

use std::time::Duration;

use anyhow::Result;
use slotmesh_sim::mesh::scenario::RunResult;

use super::{Bench, NETWORK, NEVER, outcomes, percentile};

/// Number of maps after which all members that died at once must be removed.
const MAPS_MAX: usize = 3;

pub(super) fn crash(bench: &mut Bench) -> Result<()> {
    for n in bench.sizes(&[10, 100, 250, 1000, 5000]) {
        let seeds = match n {
            10 | 100 => bench.seeds(100, 10),
            250 | 1000 => bench.seeds(20, 2),
            _ => bench.seeds(3, 1),
        };
        let case = format!("one of {n} crashes");
        let text = format!("title {case}\nnodes {n}\n{NETWORK}run 3s\nat 0s crash some 1\n");
        let mut times: Vec<Duration> = outcomes(&text, seeds)?.iter().map(all_agreed).collect();
        for (percent, aim) in [(50, 0.8), (99, 1.2)] {
            let seconds = percentile(&mut times, percent);
            let case = format!("{case}, until all know: p{percent}");
            bench.table.at_most(case, seconds, "s", aim);
            bench.table.note(format!("{seeds} seeds"));
        }
    }
    Ok(())
}

/// The time at which the last survivor agreed.
fn all_agreed(outcome: &RunResult) -> Duration {
    let all = outcome.agreed_after.len() == outcome.survivors;
    let last = outcome.agreed_after.last().filter(|_| all);
    last.copied().unwrap_or(NEVER)
}

/// The three faults of the Rapid paper. Each takes half an hour on two cores.
pub(super) fn bad_links(bench: &mut Bench) -> Result<()> {
    let n = if bench.quick { 100 } else { 1000 };
    let seeds = bench.seeds(100, 1);
    for (what, fault) in [
        ("lose 80 % inbound", "lose-in 80%"),
        ("lose 80 % outbound", "lose-out 80%"),
        ("are deaf 20 s in 40", "for 20s every 40s times 15 deaf"),
    ] {
        let case = format!("1 % of {n} {what}");
        let text = format!(
            "title {case}\nnodes {n}\n{NETWORK}admission off\nrun 10m\nat 0s {fault} some 1%\n\
             hold exactly faulty removed within 5s\n"
        );
        let outcomes = outcomes(&text, seeds)?;
        let failed = outcomes
            .iter()
            .filter(|outcome| !outcome.broken.is_empty())
            .count();
        let case = format!("{case}: runs that did not remove exactly those within 5 s");
        bench.table.at_most(case, failed as f64, "", 0.0);
        bench.table.note(format!("{seeds} seeds of 10 min"));
    }
    Ok(())
}

pub(super) fn mass_death(bench: &mut Bench) -> Result<()> {
    for n in bench.sizes(&[10, 30, 100, 1000]) {
        // A run of 1000 takes most of a minute.
        let seeds = bench.seeds(if n > 100 { 20 } else { 100 }, 10);
        let case = format!("30 % of {n} die");
        let text = format!("title {case}\nnodes {n}\n{NETWORK}run 8s\nat 0s crash some 30%\n");
        let outcomes = outcomes(&text, seeds)?;
        let is_late = |outcome: &&RunResult| {
            let is_gone = |node| outcome.removals.iter().any(|(gone, _)| gone == node);
            !outcome.faulty.iter().all(is_gone) || outcome.changes > MAPS_MAX
        };
        let late = outcomes.iter().filter(is_late).count();
        let name = format!("{case}: runs with dead members left, or over {MAPS_MAX} maps");
        bench.table.at_most(name, late as f64, "", 0.0);
        let wrong = outcomes
            .iter()
            .filter(|outcome| outcome.healthy_removed > 0)
            .count();
        let percent = 100.0 * wrong as f64 / seeds as f64;
        let name = format!("{case}: runs that removed a healthy member");
        bench.table.at_most(name, percent, "%", 1.0);
        bench.table.note(format!("{seeds} seeds"));
    }
    Ok(())
}
