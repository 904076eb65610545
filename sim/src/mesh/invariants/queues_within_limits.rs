//! Nothing that peers can fill grows beyond its limit.
//!
//! A member serves a thousand others with 20 MiB of memory. Whatever they send, in whatever order,
//! its queues and maps stay within the limits in `limits.rs`.

use crate::mesh::NodeId;
use slotmesh_mesh::limits;
use slotmesh_mesh::member::QueueSizes;

/// The largest loads so far.
#[derive(Debug, Default)]
pub struct QueuesWithinLimits {
    largest: Option<QueueSizes>,
}

impl QueuesWithinLimits {
    /// The largest loads so far.
    #[must_use]
    pub fn largest(&self) -> Option<QueueSizes> {
        self.largest
    }

    /// The loads of a member after an input, before its outputs are taken.
    ///
    /// # Errors
    /// Names the first that is beyond its limit.
    pub fn observe(&mut self, node: NodeId, loads: &QueueSizes) -> Result<(), String> {
        let largest = self.largest.get_or_insert(*loads);
        let connections_max =
            limits::CONNECTIONS_MAX + limits::OPERATORS_MAX + limits::UNLISTED_MAX;
        let all = [
            (
                "connections",
                &mut largest.connections,
                loads.connections,
                connections_max,
            ),
            (
                "unlisted",
                &mut largest.unlisted,
                loads.unlisted,
                limits::UNLISTED_MAX,
            ),
            (
                "departed processes",
                &mut largest.departed,
                loads.departed,
                limits::DEPARTED_PEERS_MAX,
            ),
            (
                "evidence",
                &mut largest.statements,
                loads.statements,
                limits::STATEMENTS_MAX,
            ),
            (
                "outputs",
                &mut largest.outputs,
                loads.outputs,
                limits::OUTPUTS_MAX,
            ),
            (
                "edges",
                &mut largest.edges,
                loads.edges,
                limits::CONNECTIONS_MAX,
            ),
            (
                "offers",
                &mut largest.offers,
                loads.offers,
                limits::CONNECTIONS_MAX,
            ),
        ];
        let mut beyond = None;
        for (what, largest, load, limit) in all {
            *largest = load.max(*largest);
            if load > limit && beyond.is_none() {
                beyond = Some(format!("{node} holds {load} {what}; the limit is {limit}"));
            }
        }
        beyond.map_or(Ok(()), Err)
    }
}
