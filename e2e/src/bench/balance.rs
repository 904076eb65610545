//! The table `balance`: the planner in a simulated day of an autoscaler.

use super::simulated;
use super::table::{Part, Table};

pub(super) const TABLE: Table = Table {
    name: "balance",
    description: "Measures how the planner divides slots while a cluster grows and shrinks",
    parts: &[Part::new(
        "autoscaler",
        "a simulated day at 50, 500 and 5000 nodes: time of a plan, memory, writes, moves",
        3,
        |report, _| Box::pin(simulated::measure(report, "autoscaler-day")),
    )],
};
