//! The picture of a run: its faults, and below them what clients and stores noticed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::checker::Violation;
use super::history::{History, Source};
use super::workloads::KEYS;

/// Every key is asked for at least twice in so many seconds.
const STEP_SECONDS: f64 = 3.0;
const LEFT: f64 = 170.0;
const WIDTH: f64 = 800.0;
const FAULT_ROW: f64 = 16.0;
const SOURCE_ROW: f64 = 46.0;
/// The height of all but the rows of faults and sources.
const MARGINS: f64 = 104.0;

/// Displays as SVG.
#[derive(Debug, Default)]
pub struct Timeline {
    seed: u64,
    begun: f64,
    steps: usize,
    faults: BTreeMap<&'static str, Vec<(f64, f64)>>,
    /// For each step, the keys that had an error or were not served.
    failing: BTreeMap<Source, Vec<usize>>,
    violations: Vec<f64>,
}

impl Timeline {
    pub fn new(seed: u64, begun: f64) -> Self {
        Self {
            seed,
            begun,
            ..Self::default()
        }
    }

    /// Adds a round that ends now.
    pub fn add(&mut self, history: &History, violations: &[Violation], now: f64) {
        for timed in &history.faults {
            let spans = self.faults.entry(timed.fault.name()).or_default();
            spans.push((timed.began - self.begun, timed.ended - self.begun));
        }
        let times = violations.iter().map(|violation| violation.at - self.begun);
        self.violations.extend(times);
        let step = |time: f64| ((time - self.begun) / STEP_SECONDS) as usize;
        let observed: BTreeSet<_> = history
            .operations
            .iter()
            .map(|operation| {
                (
                    operation.source,
                    step(operation.ended),
                    operation.key,
                    operation.outcome.is_ok(),
                )
            })
            .collect();
        for source in history.sources() {
            let failing = (self.steps..step(now)).map(|step| {
                let has = |key, is_ok| observed.contains(&(source, step, key, is_ok));
                (0..KEYS)
                    .filter(|key| has(*key, false) || !has(*key, true))
                    .count()
            });
            self.failing.entry(source).or_default().extend(failing);
        }
        self.steps = step(now);
    }
}

fn text(f: &mut fmt::Formatter<'_>, x: f64, y: f64, anchor: &str, text: &str) -> fmt::Result {
    writeln!(
        f,
        r#"<text x="{x:.0}" y="{y}" text-anchor="{anchor}">{text}</text>"#
    )
}

fn bar(
    f: &mut fmt::Formatter<'_>,
    [left, right, bottom, height]: [f64; 4],
    fill: &str,
) -> fmt::Result {
    let (top, width) = (bottom - height, (right - left).max(1.5));
    writeln!(
        f,
        r#"<rect x="{left:.1}" y="{top:.1}" width="{width:.1}" height="{height:.1}" fill="{fill}"/>"#
    )
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.steps.max(1) as f64 * STEP_SECONDS;
        let x = |time: f64| LEFT + WIDTH * time / seconds;
        let row = |f: &mut fmt::Formatter<'_>, name, bottom: f64, height: f64| {
            text(f, LEFT - 8.0, bottom - height / 2.0 + 4.0, "end", name)?;
            bar(f, [LEFT, LEFT + WIDTH, bottom, height], "#f2f2f2")
        };
        let rows = self.faults.len() as f64 * FAULT_ROW + self.failing.len() as f64 * SOURCE_ROW;
        let height = rows + MARGINS;
        writeln!(
            f,
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 1000 {height}" font-family="sans-serif" font-size="12">"#
        )?;
        bar(f, [0.0, 1000.0, height, height], "white")?;
        text(
            f,
            LEFT,
            18.0,
            "start",
            &format!("Faults of seed {}", self.seed),
        )?;
        let mut y = 22.0;
        for (name, spans) in &self.faults {
            y += FAULT_ROW;
            row(f, *name, y, FAULT_ROW - 4.0)?;
            for (began, ended) in spans {
                bar(f, [x(*began), x(*ended), y, FAULT_ROW - 4.0], "#0072b2")?;
            }
        }
        y += 26.0;
        let heading =
            format!("Keys with an error or without a response in {STEP_SECONDS} s, 0 to 100 %");
        text(f, LEFT, y, "start", &heading)?;
        for (source, steps) in &self.failing {
            y += SOURCE_ROW;
            let name = match source {
                Source::Router => "routed: requests",
                Source::Library => "library: requests",
                Source::Browser => "cookies: requests",
                Source::Affinity => "routed: writes of owners",
                Source::Exclusive => "Exclusive: work",
                Source::Valkey => "Valkey: requests",
                Source::Store => "with replicas: writes",
            };
            row(f, name, y, SOURCE_ROW - 6.0)?;
            for (step, keys) in steps.iter().enumerate().filter(|(_, keys)| **keys > 0) {
                let time = step as f64 * STEP_SECONDS;
                let height = (SOURCE_ROW - 6.0) * *keys as f64 / KEYS as f64;
                bar(f, [x(time), x(time + STEP_SECONDS), y, height], "#e69f00")?;
            }
        }
        y += 26.0;
        let name = format!("broken promises: {}", self.violations.len());
        row(f, &name, y, FAULT_ROW)?;
        for time in &self.violations {
            bar(f, [x(*time), x(*time), y, FAULT_ROW], "#c00000")?;
        }
        let minutes = (seconds / 60.0) as usize;
        for minute in (0..=minutes).step_by(minutes / 12 + 1) {
            text(
                f,
                x(minute as f64 * 60.0),
                y + 20.0,
                "middle",
                &format!("{minute} min"),
            )?;
        }
        writeln!(f, "</svg>")
    }
}
