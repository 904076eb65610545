//! The table `operator`: changes of the leader, many new clusters, and what the operator costs.

mod clusters;
mod idle;
mod leader;

use super::clean_clone;
use super::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "operator",
    description: "Measures the operator on Kubernetes",
    parts: &[
        Part::new(
            "leader",
            "the leader is killed, or deleted, as an agent dies: until the death is recorded",
            3,
            |report, rounds| Box::pin(leader::measure(report, rounds)),
        )
        .rounds(5),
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
        clean_clone::CI,
    ],
};
