//! The table `nodes`: power cuts of real nodes, each with a kubelet, containerd and
//! kube-proxy of its own.

mod placement;
mod services;

use super::table::{Part, Table};

const NODES: u8 = 3;

pub(super) const TABLE: Table = Table {
    name: "nodes",
    description: "Measures power cuts of real nodes (needs root)",
    parts: &[Part::new(
        "services",
        "failed connections to a Service, with and without serviceFailover",
        10,
        |report, rounds| Box::pin(services::measure(report, rounds)),
    )
    .rounds(10),
    Part::new(
        "placement",
        "agents beside the pods and on all nodes: new pods, deaths, rollouts onto nodes without agents",
        20,
        |report, rounds| Box::pin(placement::measure(report, rounds)),
    )
    .rounds(5)],
};
