//! The table `nodes`: power cuts of three real nodes, each with a kubelet, containerd and
//! kube-proxy of its own.

mod services;

use anyhow::Result;
use slotmesh_report::Report;

use super::clean_clone;
use super::figures::{Aim, add_times};
use super::table::{Part, Table};
use crate::real_nodes;

const NODES: u8 = 3;

pub(super) const TABLE: Table = Table {
    name: "nodes",
    description: "Measures power cuts of real nodes (needs root)",
    parts: &[
        // Runs first, because the other parts leave the machine's network.
        clean_clone::DEMO,
        Part::new(
            "leader",
            "the node with the leading operator and an owner: until all agents name new owners",
            8,
            |report, rounds| Box::pin(leader(report, rounds)),
        )
        .rounds(10),
        Part::new(
            "services",
            "failed connections to a Service, with and without serviceFailover",
            10,
            |report, rounds| Box::pin(services::measure(report, rounds)),
        )
        .rounds(10),
    ],
};

async fn leader(report: &mut Report, rounds: u32) -> Result<()> {
    real_nodes::run(NODES, async |fixture| {
        fixture.install().await?;
        let mut times = Vec::new();
        for round in 1..=rounds {
            let (node, spread) = fixture.power_cut_of_leader().await?;
            let seconds = spread.verdict + spread.epoch_after;
            println!("  {round} of {rounds}, {node}: {seconds:.2} s");
            times.push(seconds);
            fixture.nodes.return_node(&node).await?;
            fixture.whole().await?;
        }
        let case = "power cut of the leading operator's node, until all agents name new owners";
        add_times(report, case, times, &[Aim::Slowest(3.0)]);
        Ok(())
    })
    .await
}
