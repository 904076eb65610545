//! A simulated day of an autoscaler. The crate `sim` measures it, in a program that counts its own
//! memory.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use slotmesh_report::Report;

pub(super) async fn measure(report: &mut Report) -> Result<()> {
    let program = std::env::current_exe()?.with_file_name("autoscaler-day");
    let missing = format!(
        "{} does not start: `make bench-balance` builds it",
        program.display()
    );
    let run = tokio::task::spawn_blocking(|| Command::new(program).output());
    let output = run.await?.context(missing)?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    report.merge(serde_json::from_slice(&output.stdout)?);
    Ok(())
}
