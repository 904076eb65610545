//! Parts that a program of the crate `sim` measures.

use anyhow::{Context, Result, ensure};
use slotmesh_report::Report;
use tokio::process::Command;

/// Runs that program, which prints its rows as JSON.
pub(super) async fn measure(report: &mut Report, name: &str) -> Result<()> {
    let program = std::env::current_exe()?.with_file_name(name);
    let output = Command::new(program).kill_on_drop(true).output().await;
    let output =
        output.with_context(|| format!("cannot run {name}: this table's make target builds it"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", errors.trim());
    *report = serde_json::from_slice(&output.stdout)?;
    Ok(())
}
