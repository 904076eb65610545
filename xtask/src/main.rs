//! The commands behind `make images`, `release`, `manifests` and `chart-docs`.

use std::process::ExitCode;

use clap::Parser;
use slotmesh_xtask::helm::Helm;
use slotmesh_xtask::{chart_docs, field_docs, manifests, release};

/// Builds the images, the release and the generated files of SlotMesh.
#[derive(Debug, Parser)]
#[command(name = "slotmesh-xtask", version)]
enum Command {
    /// Writes the table of values into each chart's README.
    ChartDocs,
    /// Writes deploy/install.yaml, deploy/monitoring/ and the sample of a store from the charts,
    /// and docs/fields.md from the CRDs.
    Manifests(Helm),
    /// Builds the images of agent and operator for this machine, as archives.
    Images,
    /// Builds the chart, images and binaries of a release.
    Release(Helm),
}

fn main() -> ExitCode {
    let done = match Command::parse() {
        Command::ChartDocs => chart_docs::write(),
        Command::Manifests(helm) => field_docs::write().and_then(|()| manifests::write(&helm)),
        Command::Images => release::images(),
        Command::Release(helm) => release::write(&helm),
    };
    if let Err(error) = done {
        eprintln!("slotmesh-xtask: {error:#}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
