//! A real PostgreSQL for the notes.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use crate::host::process::{Process, Program};
use crate::host::run_folder::RunFolder;
use crate::wait;
use crate::workloads::routed::DEADLINE;

const POSTGRES: &str = include_str!("../../../../clients/node/test/postgres.sh");

/// Whether PostgreSQL is installed.
#[must_use]
pub fn has_postgres() -> bool {
    let output = std::process::Command::new("sh")
        .args(["-c", POSTGRES])
        .output();
    output.is_ok_and(|output| output.status.success())
}

/// PostgreSQL on a Unix socket, which the pods of all process nodes reach.
#[derive(Debug)]
pub(crate) struct Database {
    process: Process,
    /// Not in the run's folder, which another user than root may not be allowed to enter.
    folder: TempDir,
}

impl Database {
    pub(crate) async fn start(run: &RunFolder, name: &str) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut arguments = Vec::from(["-c", POSTGRES, "postgres"].map(Into::into));
        arguments.push(folder.path().into());
        let program = Program {
            name: format!("postgres-{name}"),
            binary: "sh".into(),
            arguments,
            environment: Vec::new(),
            namespace: None,
        };
        let mut process = Process::start(&program, run)?;
        wait::until("PostgreSQL to start", DEADLINE, async || {
            let status = std::fs::read_to_string(folder.path().join("data/postmaster.pid"));
            let is_ready =
                status.is_ok_and(|status| status.lines().any(|line| line.trim() == "ready"));
            Ok((is_ready || process.has_ended()).then_some(()))
        })
        .await?;
        if process.has_ended() {
            bail!("{}", std::fs::read_to_string(process.log())?);
        }
        Ok(Self { process, folder })
    }

    pub(crate) fn url(&self) -> String {
        let folder = self.folder.path().display();
        format!("postgresql://postgres@/postgres?host={folder}")
    }

    /// Makes all queries of the notes wait for that time.
    pub(crate) async fn lock(&self, time: Duration) -> Result<()> {
        let sql = format!(
            "BEGIN; LOCK notes; SELECT pg_sleep({}); COMMIT",
            time.as_secs_f64()
        );
        let mut psql = Command::new("psql");
        let output = psql
            .args([&self.url(), "--command", &sql])
            .kill_on_drop(true)
            .output()
            .await?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// A server that is killed leaves its shared memory behind.
    pub(crate) async fn stop(mut self) -> Result<()> {
        self.process.signal(Signal::SIGQUIT);
        timeout(DEADLINE, self.process.wait()).await?.map(drop)
    }
}
