//! The table `balance`: the planner in a simulated day of an autoscaler.

use anyhow::{Context, Result, ensure};
use slotmesh_report::Report;
use tokio::process::Command;

use super::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "balance",
    description: "Measures how the planner divides slots while a cluster grows and shrinks",
    parts: &[Part::new(
        "autoscaler",
        "a simulated day at 50, 500 and 5000 nodes: time of a plan, memory, writes, moves",
        3,
        |report, _| Box::pin(autoscaler(report)),
    )],
};

/// The crate `sim` measures the day, in a separate program that counts its own allocations.
async fn autoscaler(report: &mut Report) -> Result<()> {
    let program = std::env::current_exe()?.with_file_name("autoscaler-day");
    let output = Command::new(program).kill_on_drop(true).output().await;
    let output = output.context("cannot run autoscaler-day: `make bench-balance` builds it")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", errors.trim());
    *report = serde_json::from_slice(&output.stdout)?;
    Ok(())
}
