//! Decides for which nodes pods may be marked. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use slotmesh_planner::Policy;

/// Time between two probes of a node whose agent is dead.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// A node that is back is not marked again for this time, and for twice as long after each further
/// outage. A kubelet needs seconds to undo a mark, so a node that flaps would otherwise never get
/// traffic.
const BACKOFF: Duration = Duration::from_secs(30);
/// The longest back-off. When a node has been back for this time, its outages are forgotten.
const STABLE_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct Node {
    /// Its pods were marked in this outage. That happens once: if a kubelet undoes it, the kubelet
    /// is right.
    is_marked: bool,
    outages: u32,
    back_at: Instant,
    not_before: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Outages(BTreeMap<String, Node>);

impl Outages {
    /// The nodes to probe now. `suspects` are those of `total` nodes whose agents are dead.
    pub(super) fn due(
        &mut self,
        now: Instant,
        suspects: &BTreeSet<String>,
        total: usize,
        policy: &Policy,
    ) -> Vec<String> {
        self.0.retain(|name, node| {
            if !suspects.contains(name) && std::mem::take(&mut node.is_marked) {
                let backoff = BACKOFF.saturating_mul(2_u32.saturating_pow(node.outages));
                (node.back_at, node.not_before) = (now, now + backoff.min(STABLE_AFTER));
                node.outages += 1;
            }
            node.is_marked || now < node.back_at + STABLE_AFTER
        });
        let percent = usize::from(policy.balancing.max_unhealthy_percent);
        if policy.paused || suspects.len() * 100 > total * percent {
            return Vec::new();
        }
        let mut due = Vec::new();
        for name in suspects {
            let new = Node {
                is_marked: false,
                outages: 0,
                back_at: now,
                not_before: now,
            };
            let node = self.0.entry(name.clone()).or_insert(new);
            if !node.is_marked && now >= node.not_before {
                node.not_before = now + PROBE_PAUSE;
                due.push(name.clone());
            }
        }
        due
    }

    pub(super) fn marked(&mut self, nodes: &BTreeSet<String>) {
        for (name, node) in &mut self.0 {
            node.is_marked |= nodes.contains(name);
        }
    }
}
