//! Whether packet loss or pauses make the mesh remove healthy members.

use anyhow::Result;

use super::{Bench, NETWORK, outcomes};

const LOSSY_MEMBERS: u32 = 30;
const LOSSY_MINUTES: u32 = 30;

pub(super) fn loss(bench: &mut Bench) -> Result<()> {
    // 1,600 runs of 30 members are 1,000 node-days, and 960 runs of five are 100. Removals at 30 %
    // are a documented limit, and have no aim.
    let runs = [
        (LOSSY_MEMBERS, 10, bench.seeds(1600, 8), true),
        (LOSSY_MEMBERS, 30, bench.seeds(2, 1), false),
    ];
    lossy(bench, &runs)
}

/// With the placement `BesidePods`, four observers judge a member instead of ten.
pub(super) fn loss_of_five(bench: &mut Bench) -> Result<()> {
    let runs = [(5, 10, bench.seeds(960, 8), true)];
    lossy(bench, &runs)
}

/// Each run has its members, the percentage of lost packets, its seeds, and whether it has an aim.
fn lossy(bench: &mut Bench, runs: &[(u32, u32, u64, bool)]) -> Result<()> {
    for &(members, percent, seeds, has_aim) in runs {
        let among = if members == LOSSY_MEMBERS {
            String::new()
        } else {
            format!(" among {members} members")
        };
        let case = format!("{percent} % loss each way{among}");
        let text = format!(
            "title {case}\nnodes {members}\nrun {LOSSY_MINUTES}m\n\
             network latency 200us jitter 100us loss {percent}%\n"
        );
        let outcomes = outcomes(&text, seeds)?;
        let removed: usize = outcomes.iter().map(|outcome| outcome.removals.len()).sum();
        let case = format!("{case}: healthy members removed");
        if has_aim {
            bench.table.at_most(case, removed as f64, "", 0.0);
        } else {
            bench.table.plain(case, removed as f64, "");
        }
        let days = seeds as f64 * f64::from(members * LOSSY_MINUTES) / (24.0 * 60.0);
        bench.table.note(format!("in {days:.1} node-days"));
    }
    Ok(())
}

pub(super) fn stalls(bench: &mut Bench) -> Result<()> {
    let seeds = bench.seeds(2, 1);
    let minutes = if bench.quick { 5 } else { 60 };
    let times = minutes * 30 - 1;
    let text = format!(
        "title short stalls\nnodes 100\n{NETWORK}run {minutes}m\n\
         at 0s for 500ms every 2s times {times} pause any 30%\n"
    );
    let short = outcomes(&text, seeds)?;
    let removed: usize = short.iter().map(|outcome| outcome.removals.len()).sum();
    let case = "30 % of 100 stall for 0.5 s every 2 s: members removed";
    bench.table.at_most(case, removed as f64, "", 0.0);
    bench.table.note(format!("{seeds} seeds of {minutes} min"));

    let seeds = bench.seeds(100, 5);
    let text = format!("title stalls\nnodes 100\n{NETWORK}run 20s\nat 0s for 3s pause some 10%\n");
    let long = outcomes(&text, seeds)?;
    let removed: usize = long.iter().map(|outcome| outcome.healthy_removed).sum();
    let case = "10 % of 100 stall for 3 s: other members removed";
    bench.table.at_most(case, removed as f64, "", 0.0);
    bench.table.note(format!("{seeds} seeds"));
    Ok(())
}
