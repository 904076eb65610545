//! Runs `make demo` and `.ci/run` in a clean clone, first with empty and then with filled caches,
//! as a new user would.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use slotmesh_report::{Report, clone_folder};
use tokio::process::{Child, Command};

use super::fixture::with_run;
use super::resources::ended_children_seconds;
use super::table::Part;

pub(super) const DEMO: Part = Part::new(
    "demo",
    "`make demo` in a clean clone, with cold and warm caches",
    17,
    |report, _| Box::pin(measure(report, "make demo")),
)
.on_request();

pub(super) const CI: Part = Part::new(
    "ci",
    "`.ci/run` in a clean clone, with cold and warm caches",
    90,
    |report, _| Box::pin(measure(report, ".ci/run")),
)
.on_request();

/// Prefixes of variables that `make`, `cargo run` or the user of this program set, and that a new
/// user would not have.
const UNSET: [&str; 13] = [
    "MAKE",
    "MFLAGS",
    "ARGS",
    "KEEP",
    "CARGO_MAKEFLAGS",
    "CARGO_PKG_",
    "CARGO_MANIFEST_",
    "CARGO_BUILD_RUSTC_WRAPPER",
    "CARGO_INCREMENTAL",
    "RUSTFLAGS",
    "RUSTC_WRAPPER",
    "RUST_LOG",
    "KUBEBUILDER_ASSETS",
];

async fn measure(report: &mut Report, command: &str) -> Result<()> {
    with_run(async |run| {
        let mut git = Command::new("git");
        git.args(["clone", "--quiet", "--no-hardlinks"]);
        git.args([clone_folder(), run.path().join("clone")]);
        let status = git.status().await.context("cannot run git")?;
        ensure!(status.success(), "git clone failed");
        for caches in ["cold", "warm"] {
            let case = format!("clean clone, {command}, {caches}");
            let log = run.log_file(&format!("clone-{caches}"));
            println!("  {case}; follow it in {}", log.display());
            let (begun, cpu_before) = (Instant::now(), ended_children_seconds()?);
            execute(command, run.path(), &log).await?;
            report.plain(&case, begun.elapsed().as_secs_f64() / 60.0, "min");
            // Unlike the elapsed time, the CPU time hardly depends on the number of cores and on
            // other work on the machine.
            let cpu_minutes = (ended_children_seconds()? - cpu_before) / 60.0;
            report.plain(format!("{case}: CPU time"), cpu_minutes, "min");
        }
        Ok(())
    })
    .await
}

/// Runs the command in `folder/clone`, with a target folder and caches in `folder`.
async fn execute(command: &str, folder: &Path, log: &Path) -> Result<()> {
    let output = File::create(log)?;
    let mut shell = Command::new("sh");
    shell
        .args(["-c", command])
        .current_dir(folder.join("clone"))
        .env("CARGO_TARGET_DIR", folder.join("target"))
        .env("XDG_CACHE_HOME", folder.join("cache"))
        .env("GOCACHE", folder.join("cache/go-build"))
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .process_group(0);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if UNSET.iter().any(|prefix| text.starts_with(prefix)) {
            shell.env_remove(&name);
        }
    }
    let status = ProcessGroup(shell.spawn()?).0.wait().await?;
    ensure!(status.success(), "{command} failed with {status}");
    Ok(())
}

/// The leader of a process group. Dropping it terminates the group, unless the leader has ended.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|pid| i32::try_from(pid).ok()) {
            // SIGTERM lets a demo stop its own control plane.
            let _ = killpg(Pid::from_raw(leader), Signal::SIGTERM);
        }
    }
}
