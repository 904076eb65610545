//! Members of a crowd fail one after another; measured is when each survivor finds the victim
//! failed.
//!
//! ```text
//!   settled, at rest ─▶ SIGSTOP or kill -9 ─▶ every survivor's own verdict ─▶ healed ─▶ settled ...
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::crowd::{Crowd, Kind, Line, Said};
use super::machine::Load;
use crate::bench::figures::{count, largest, median, sorted};
use slotmesh_report::Report;

/// Step from one victim to the next: it has no common factor with the size of any crowd here, so
/// every member gets its turn.
const STRIDE: usize = 37;

/// How a member falls silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGSTOP: its sockets stay bound and unread.
    Stop,
    /// kill -9: its address still answers, because its ports refuse.
    Kill,
}

/// How it comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heal {
    /// SIGCONT.
    Continue,
    /// A new process.
    Restart,
}

/// What to do to a crowd.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) fault: Fault,
    pub(super) heal: Heal,
    pub(super) trials: u32,
    /// Members that may be victims.
    pub(super) victims: Range<usize>,
    /// Time at rest before a trial.
    pub(super) rest: Duration,
    /// Longest time until every survivor finds a victim failed.
    pub(super) deadline: Duration,
}

/// The outcome. Times are in seconds from the fault, one per trial.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    pub(super) first: Vec<f64>,
    pub(super) middle: Vec<f64>,
    pub(super) last: Vec<f64>,
    /// Pairs of a member and a healthy member that it found failed, counted once per trial.
    pub(super) false_verdicts: u32,
    /// Share of both cores that any process used, in percent.
    pub(super) busy_percent: f64,
}

/// Which member may be found failed at the moment, and which verdicts were false.
#[derive(Debug)]
pub(super) struct Judge {
    victim: Option<usize>,
    wrong: BTreeSet<(usize, usize)>,
}

impl Judge {
    /// Only the victim, if there is one, may be found failed.
    pub(super) fn of(victim: Option<usize>) -> Self {
        Self {
            victim,
            wrong: BTreeSet::new(),
        }
    }

    pub(super) fn hear(&mut self, heard: &[(usize, Line)]) {
        for (speaker, line) in heard {
            if let Said::Failed(whom) = &line.said {
                let wrong = whom.iter().filter(|subject| Some(**subject) != self.victim);
                self.wrong.extend(wrong.map(|subject| (*speaker, *subject)));
            }
        }
    }

    /// Pairs of a member and a healthy member that it found failed.
    pub(super) fn false_verdicts(&self) -> u32 {
        u32::try_from(self.wrong.len()).unwrap_or(u32::MAX)
    }
}

/// Runs the trials.
///
/// # Errors
/// When a survivor never finds a victim failed, or a crowd does not settle again.
pub(super) async fn run<K: Kind>(crowd: &mut Crowd<K>, plan: &Plan) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    // While a crowd forms, members may find each other failed; such verdicts do not count.
    crowd.settle(plan.rest).await?;
    let load = Load::now()?;
    for trial in 0..plan.trials {
        let victim = victim(plan, trial)?;
        let mut judge = Judge::of(Some(victim));
        let mut times = one(crowd, plan, victim, &mut judge).await?;
        match plan.heal {
            Heal::Continue => crowd.signal(victim, Signal::SIGCONT)?,
            Heal::Restart => crowd.restart(victim).await?,
        }
        judge.hear(&crowd.settle(plan.rest).await?);
        times = sorted(times);
        let (first, last) = (times.first(), times.last());
        let (first, last) = (first.context("nobody")?, last.context("nobody")?);
        println!(
            "  {} {trial}: first {first:.3} s, last of {} survivors {last:.3} s, {} false verdicts",
            K::NAME,
            times.len(),
            judge.false_verdicts()
        );
        outcome.first.push(*first);
        outcome.middle.push(median(&times));
        outcome.last.push(*last);
        outcome.false_verdicts += judge.false_verdicts();
    }
    outcome.busy_percent = load.busy_percent_until(&Load::now()?);
    Ok(outcome)
}

fn victim(plan: &Plan, trial: u32) -> Result<usize> {
    let step = usize::try_from(trial)? * STRIDE;
    let place = step.checked_rem(plan.victims.len()).context("no victims")?;
    Ok(plan.victims.start + place)
}

/// Causes one fault; returns when each survivor found the victim failed.
async fn one<K: Kind>(
    crowd: &mut Crowd<K>,
    plan: &Plan,
    victim: usize,
    judge: &mut Judge,
) -> Result<Vec<f64>> {
    judge.hear(&crowd.listen()?);
    let (at, begun) = (unix_seconds(), Instant::now());
    let signal = match plan.fault {
        Fault::Stop => Signal::SIGSTOP,
        Fault::Kill => Signal::SIGKILL,
    };
    crowd.signal(victim, signal)?;
    let survivors = crowd.len().saturating_sub(1);
    let mut known: BTreeMap<usize, f64> = BTreeMap::new();
    while known.len() < survivors {
        let heard = crowd.look().await?;
        judge.hear(&heard);
        crowd.ensure_running(Some(victim))?;
        for (speaker, line) in heard {
            let names = matches!(&line.said, Said::Failed(whom) if whom.contains(&victim));
            if names && speaker != victim && line.at >= at {
                known.entry(speaker).or_insert(line.at - at);
            }
        }
        if begun.elapsed() > plan.deadline {
            bail!(
                "{} of {survivors} survivors do not hold {} {victim} for failed after {} s",
                survivors - known.len(),
                K::NAME,
                plan.deadline.as_secs()
            );
        }
    }
    Ok(known.into_values().collect())
}

fn unix_seconds() -> f64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_secs_f64()
}

impl Outcome {
    /// Adds the rows: the last survivor with its aim if there is one, the median and the first one,
    /// and false verdicts.
    pub(super) fn add_to(&self, report: &mut Report, case: &str, aim: Option<f64>, note: &str) {
        let last = sorted(self.last.clone());
        let name = format!("{case}: last survivor, median");
        match aim {
            Some(aim) => report.at_most(name, median(&last), "s", aim),
            None => report.plain(name, median(&last), "s"),
        }
        report.note(format!(
            "{} trials, {:.3} to {:.3} s; both cores {:.0} % busy meanwhile{}{note}",
            last.len(),
            last.first().copied().unwrap_or_default(),
            largest(&last),
            self.busy_percent,
            if note.is_empty() { "" } else { "; " },
        ));
        report.samples(self.last.clone());
        for (what, figures) in [("middle", &self.middle), ("first", &self.first)] {
            let name = format!("{case}: {what} survivor, median");
            report.plain(name, median(&sorted(figures.clone())), "s");
            report.samples(figures.clone());
        }
        report.plain(
            format!("{case}: false verdicts"),
            count(self.false_verdicts),
            "",
        );
        report.note("pairs of a member and a healthy one that it held for failed, over all trials");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(speaker: usize, whom: &[usize]) -> (usize, Line) {
        let said = Said::Failed(whom.to_vec());
        (speaker, Line { at: 1.0, said })
    }

    #[test]
    fn a_healthy_member_found_failed_counts_once_per_observer() {
        let mut judge = Judge::of(Some(3));
        judge.hear(&[failed(1, &[3]), failed(1, &[3, 4]), failed(1, &[4])]);
        judge.hear(&[failed(2, &[4]), failed(3, &[1])]);
        assert_eq!(judge.false_verdicts(), 3);
        let mut judge = Judge::of(None);
        judge.hear(&[failed(1, &[3])]);
        assert_eq!(judge.false_verdicts(), 1);
    }

    #[test]
    fn every_member_gets_its_turn() {
        for size in [25, 30, 50, 100] {
            let plan = Plan {
                fault: Fault::Stop,
                heal: Heal::Continue,
                trials: size,
                victims: 0..usize::try_from(size).unwrap(),
                rest: Duration::ZERO,
                deadline: Duration::ZERO,
            };
            let victims: BTreeSet<usize> = (0..size)
                .map(|trial| victim(&plan, trial).unwrap())
                .collect();
            assert_eq!(victims.len(), plan.victims.len());
        }
    }
}
