//! The charts, and the Helm that renders and packages them.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::platform::run;

pub(crate) const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/slotmesh");
/// The chart of a Valkey store.
pub const STORE_CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/slotmesh-valkey");
pub(crate) const CHARTS: [&str; 2] = [CHART, STORE_CHART];
/// The name of the release in the generated manifests.
pub(crate) const RELEASE: &str = "slotmesh";

#[derive(Debug, Args)]
pub struct Helm {
    /// The program. Versions of Helm differ in what they print, so `make` passes the tested one.
    #[arg(long = "helm", value_name = "PATH", default_value = "helm")]
    program: PathBuf,
}

impl Helm {
    /// Returns what Helm printed.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<String> {
        run(Command::new(&self.program).args(arguments))
    }
}
