//! `slotmesh-e2e bench` measures on this machine, part by part, what SlotMesh promises.
//!
//! Each part has a test cluster of its own, so no part depends on what another one left behind. Its
//! rows are written to `target/report/<table>.json` as soon as it is done.

mod apps;
mod balance;
mod checkout;
mod cost;
mod figures;
mod fixture;
mod go;
mod kills;
mod load;
mod mesh;
mod moves;
mod nodes;
mod operator;
mod ownership;
mod promises;
mod quiet;
mod resources;
mod router;
mod table;
mod valkey;
mod writes;

use anyhow::Result;
use clap::Subcommand;

/// What can be measured.
#[derive(Debug, Subcommand)]
pub enum Bench {
    /// Measures every promise of the README, and prints the result beside the promise.
    #[command(after_help = promises::HELP)]
    Main(promises::Arguments),
    /// Measures what an application notices whose pods own the slots.
    #[command(after_help = apps::HELP)]
    Apps(apps::Arguments),
    /// Measures the router beside nginx and HAProxy.
    #[command(after_help = router::HELP)]
    Router(router::Arguments),
    /// Measures how slots are divided, by number and by load.
    #[command(after_help = balance::HELP)]
    Balance(balance::Arguments),
    /// Measures what clients of Valkey notice when servers and nodes are lost.
    #[command(after_help = valkey::HELP)]
    Valkey(valkey::Arguments),
    /// Measures how long nobody acts for a slot where at most one pod may.
    #[command(after_help = ownership::HELP)]
    Ownership(ownership::Arguments),
    /// Measures what SlotMesh promises on Kubernetes: operator, roll-outs, splits, floods.
    #[command(after_help = operator::HELP)]
    Operator(operator::Arguments),
    /// Compares the health mesh with memberlist and Redis's bus, live on this machine.
    #[command(after_help = mesh::HELP)]
    Mesh(mesh::Arguments),
    /// Measures what SlotMesh promises on real nodes: power cuts, roll-outs, the Service.
    #[command(after_help = nodes::HELP)]
    Nodes(nodes::Arguments),
}

/// Runs it; returns whether every part finished and met its aims.
///
/// # Errors
/// When the table cannot be read or written, or a part did not finish.
pub async fn run(bench: &Bench) -> Result<bool> {
    match bench {
        Bench::Main(arguments) => table::run(arguments).await,
        Bench::Apps(arguments) => table::run(arguments).await,
        Bench::Router(arguments) => table::run(arguments).await,
        Bench::Balance(arguments) => table::run(arguments).await,
        Bench::Valkey(arguments) => table::run(arguments).await,
        Bench::Ownership(arguments) => table::run(arguments).await,
        Bench::Operator(arguments) => table::run(arguments).await,
        Bench::Mesh(arguments) => table::run(arguments).await,
        Bench::Nodes(arguments) => table::run(arguments).await,
    }
}

/// "45 s" or "6 min".
fn duration(seconds: f64) -> String {
    if seconds < 99.5 {
        format!("{seconds:.0} s")
    } else {
        format!("{:.0} min", seconds / 60.0)
    }
}
