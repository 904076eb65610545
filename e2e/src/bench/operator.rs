//! The table `operator`: many new clusters, and what the operator costs.

mod clusters;
mod idle;
mod placement;

use super::table::{Part, Table};
pub(super) use idle::at_rest;

pub(super) const TABLE: Table = Table {
    name: "operator",
    description: "Measures the operator on Kubernetes",
    parts: &[
        Part::new(
            "clusters",
            "200 clusters are created, and pods of another one are deleted meanwhile",
            2,
            |report, _| Box::pin(clusters::measure(report)),
        ),
        Part::new(
            "idle",
            "memory, CPU and API writes at rest, with 1 cluster of 8 and with 20 clusters of 3",
            4,
            |report, _| Box::pin(idle::measure(report)),
        ),
        Part::new(
            "large",
            "as idle, with one cell of 300 members and heartbeats of 2 s",
            6,
            |report, _| Box::pin(idle::measure_large(report)),
        ),
        Part::new(
            "services",
            "agents beside 40 workloads of 10 pods on 200 nodes, and writes at rest",
            6,
            |report, _| {
                let case = placement::Case {
                    workloads: 40,
                    pods: 10,
                    nodes: 200,
                    agents_max: 480,
                };
                Box::pin(placement::measure(report, case))
            },
        ),
        Part::new(
            "sparse",
            "the same for one workload of 3 pods on 2,000 nodes",
            5,
            |report, _| {
                let case = placement::Case {
                    workloads: 1,
                    pods: 3,
                    nodes: 2000,
                    agents_max: 5,
                };
                Box::pin(placement::measure(report, case))
            },
        ),
    ],
};
