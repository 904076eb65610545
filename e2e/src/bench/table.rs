//! A table of benchmarks: its parts, the command line that is derived from them, and the runner.

use std::time::Instant;

use anyhow::{Result, bail};
use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Command};
use futures::future::LocalBoxFuture;
use jiff::Timestamp;
use slotmesh_report::Report;
use slotmesh_report::origin::Origin;

/// Measures a part. The number is the part's [`Size`]: its rounds or minutes. Rows that were added
/// before an error are kept.
type Measure = fn(&mut Report, u32) -> LocalBoxFuture<'_, Result<()>>;
/// Downloads or builds what a part needs.
type Prepare = fn() -> LocalBoxFuture<'static, Result<()>>;

/// What one `make bench-NAME` measures.
#[derive(Clone, Copy, Debug)]
pub(super) struct Table {
    /// Names the subcommand, the `make` target and the file in `target/report/`.
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    /// The parts, in the order in which they run.
    pub(super) parts: &'static [Part],
}

/// One benchmark.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) name: &'static str,
    description: &'static str,
    /// How long it takes on 2 cores, for the help.
    takes_minutes: u32,
    measure: Measure,
    size: Size,
    prepare: Option<Prepare>,
    on_request: bool,
}

/// How much a full run of a part measures. A flag can change it.
#[derive(Clone, Copy, Debug)]
enum Size {
    Fixed,
    Rounds(u32),
    Minutes(u32),
}

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Run this part only; may be given several times.
    #[arg(long, value_name = "PART", conflicts_with = "all")]
    only: Vec<String>,
    /// Run every part, also those that run only on request.
    #[arg(long)]
    all: bool,
    /// Rounds of each part that has rounds.
    #[arg(long, visible_aliases = ["kills", "trials"])]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: Option<u32>,
    /// Length of each part that watches for some minutes.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    minutes: Option<u32>,
}

impl Part {
    pub(super) const fn new(
        name: &'static str,
        description: &'static str,
        takes_minutes: u32,
        measure: Measure,
    ) -> Self {
        Self {
            name,
            description,
            takes_minutes,
            measure,
            size: Size::Fixed,
            prepare: None,
            on_request: false,
        }
    }

    /// The part takes `--rounds`, with this default.
    pub(super) const fn rounds(mut self, default: u32) -> Self {
        self.size = Size::Rounds(default);
        self
    }

    /// The part takes `--minutes`, with this default.
    pub(super) const fn minutes(mut self, default: u32) -> Self {
        self.size = Size::Minutes(default);
        self
    }

    /// Runs `prepare` before any part is measured: once a part has entered a network namespace, the
    /// process can no longer download anything.
    pub(super) const fn prepare(mut self, prepare: Prepare) -> Self {
        self.prepare = Some(prepare);
        self
    }

    /// The part runs only with `--all`, or when `--only` names it.
    pub(super) const fn on_request(mut self) -> Self {
        self.on_request = true;
        self
    }

    fn help(&self) -> PossibleValue {
        let detail = match self.size {
            _ if self.on_request => ", only on request".to_owned(),
            Size::Fixed => String::new(),
            Size::Rounds(rounds) => format!(" with --rounds {rounds}"),
            Size::Minutes(minutes) => format!(" with --minutes {minutes}"),
        };
        let help = format!("{} ({} min{detail})", self.description, self.takes_minutes);
        PossibleValue::new(self.name).help(help)
    }

    async fn run(&self, options: &Options, report: &mut Report) -> Result<()> {
        let (asked, default, unit) = match self.size {
            Size::Fixed => (None, 0, ""),
            Size::Rounds(default) => (options.rounds, default, "rounds"),
            Size::Minutes(default) => (options.minutes, default, "min"),
        };
        let size = asked.unwrap_or(default);
        let outcome = (self.measure)(report, size).await;
        if outcome.is_err() {
            report.shorten("ended by an error");
        } else if size < default {
            report.shorten(&format!("{size} {unit} instead of {default}"));
        }
        outcome
    }
}

impl Table {
    pub(super) fn command(&self) -> Command {
        let name = self.name;
        let notes = format!(
            "Times are for 2 cores; nothing else should run on the machine meanwhile.\n\
             Rows are written to target/report/{name}.json after each part, beside those of \
             earlier runs.\n\
             A run with fewer rounds or minutes can miss an aim but not meet it, and replaces no \
             row of a full run.\n\
             Exit code 1 when a part failed or missed an aim.\n\n  \
             make bench-{name} ARGS=\"--only PART\""
        );
        let parts = PossibleValuesParser::new(self.parts.iter().map(Part::help));
        let sizes = || self.parts.iter().map(|part| part.size);
        let has_rounds = sizes().any(|size| matches!(size, Size::Rounds(_)));
        let has_minutes = sizes().any(|size| matches!(size, Size::Minutes(_)));
        Options::augment_args(Command::new(name))
            .about(self.description)
            .after_help(notes)
            .mut_arg("only", |flag| flag.value_parser(parts))
            .mut_arg("rounds", |flag| flag.hide(!has_rounds))
            .mut_arg("minutes", |flag| flag.hide(!has_minutes))
    }

    pub(super) fn selected(&self, options: &Options) -> impl Iterator<Item = &'static Part> {
        self.parts.iter().filter(|part| {
            let by_default = options.only.is_empty() && !part.on_request;
            by_default || options.all || options.only.iter().any(|name| name == part.name)
        })
    }

    /// Runs the selected parts; returns whether they met all their aims.
    pub(super) async fn run(&self, options: &Options) -> Result<bool> {
        let begun = Timestamp::now();
        let origin = Origin::here();
        // Reads the file first, so that an unreadable one is found now and not after an hour.
        Report::read(self.name)?;
        let mut parts = Vec::new();
        for part in self.selected(options) {
            let prepared = match part.prepare {
                Some(prepare) => prepare().await,
                None => Ok(()),
            };
            parts.push((part, prepared));
        }
        let (mut all_met, mut failed) = (true, Vec::new());
        for (part, prepared) in parts {
            let name = part.name;
            println!("part {name}");
            let clock = Instant::now();
            let mut report = Report::default();
            let outcome = match prepared {
                Ok(()) => part.run(options, &mut report).await,
                error => error,
            };
            let command = format!("make bench-{} ARGS=\"--only {name}\"", self.name);
            report.stamp(&origin, &command);
            all_met &= report.all_met();
            report.merge_into_file(self.name)?;
            let minutes = clock.elapsed().as_secs_f64() / 60.0;
            match outcome {
                Ok(()) => println!("part {name}: done in {minutes:.1} min"),
                Err(error) => {
                    eprintln!("part {name}: FAILED after {minutes:.1} min: {error:#}");
                    failed.push(name);
                }
            }
        }
        println!();
        Report::read(self.name)?.print_since(begun);
        println!("written to {}", slotmesh_report::path(self.name).display());
        if !failed.is_empty() {
            bail!("these parts FAILED, see above: {}", failed.join(", "));
        }
        Ok(all_met)
    }
}
