//! Keeps the measurements in `docs/benchmarks.json`, and draws `docs/plots/*.svg`.
//!
//! ```text
//!   target/report/mesh.json, series/*   what this clone measured
//!            │ the newer of each row
//!            ▼
//!   docs/benchmarks.json, plots/*.json  what is known, committed ──▶ plots/*.svg
//! ```
//!
//! A complete run takes hours, and the live rows need a machine without other work. So the parts
//! are measured at different times, and their results are committed. The same results give the same
//! bytes.

mod draw;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use slotmesh_report::series::Series;
use slotmesh_report::{Report, clone_folder, folder};

/// The table with new measurements.
const TABLE: &str = "mesh";
/// The table with all results, stored beside the page.
pub const RECORD: &str = "benchmarks";

/// A plot of the page.
#[derive(Clone, Copy, Debug)]
struct Plot {
    /// Name of its series and of its image.
    name: &'static str,
    /// The command that writes its series.
    command: &'static str,
    /// Whether the x axis is logarithmic.
    log_x: bool,
}

const PLOTS: [Plot; 4] = [
    Plot {
        name: "detection-cdf",
        command: "make mesh-sim ARGS=\"bench --only P1p\"",
        log_x: true,
    },
    Plot {
        name: "detection-by-n",
        command: "make mesh-sim ARGS=\"bench --only P1p\"",
        log_x: true,
    },
    Plot {
        name: "traffic-by-n",
        command: "make mesh-sim ARGS=\"bench --only P5\"",
        log_x: true,
    },
    Plot {
        name: "lifeguard-grid",
        command: "make mesh-sim ARGS=\"bench --only P2g\"",
        log_x: true,
    },
];

/// The folders for input and output.
#[derive(Debug)]
pub struct Folders {
    report: PathBuf,
    docs: PathBuf,
}

impl Folders {
    /// The given folders, or those of this clone.
    pub fn new(report: Option<PathBuf>, docs: Option<PathBuf>) -> Self {
        Self {
            report: report.unwrap_or_else(folder),
            docs: docs.unwrap_or_else(|| clone_folder().join("docs")),
        }
    }
}

/// Writes table and plots, and prints which series are missing. Always returns true: a missed aim
/// is a result too.
///
/// Everything is read and drawn before anything is written.
pub fn plots(folders: &Folders) -> Result<bool> {
    let mut table = Report::read_in(&folders.docs, RECORD)?;
    for row in table.merge_newer(Report::read_in(&folders.report, TABLE)?) {
        println!("not kept: {} (a whole run's row is kept)", row.case);
    }
    ensure!(
        !table.rows.is_empty(),
        "{} has no rows: run `make bench-mesh` first, or a part of it",
        folders.report.join("mesh.json").display()
    );
    let (from, kept) = (folders.report.join("series"), folders.docs.join("plots"));
    let mut drawn = Vec::new();
    for plot in PLOTS {
        let measured = Series::read(&from, plot.name)?;
        let series = match measured {
            None => Series::read(&kept, plot.name)?,
            measured => measured,
        };
        let Some(series) = series else {
            println!("no series {}: `{}` writes it", plot.name, plot.command);
            continue;
        };
        let picture =
            draw::svg(&series, plot.log_x).with_context(|| format!("plot {}", plot.name))?;
        drawn.push((plot, series, picture));
    }
    for (plot, series, picture) in &drawn {
        series.write(&kept, plot.name)?;
        write(&kept, &format!("{}.svg", plot.name), picture)?;
    }
    table.write_in(&folders.docs, RECORD)?;
    Ok(true)
}

fn write(folder: &Path, name: &str, text: &str) -> Result<()> {
    let path = folder.join(name);
    std::fs::create_dir_all(folder)
        .and_then(|()| std::fs::write(&path, text))
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("written to {}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests;
