//! Passes on what the mesh reports about the spread of a map: to status, metrics and an event.

use slotmesh_mesh::convergence::Convergence;

use crate::interface::MapConvergence;
use crate::metrics::Metrics;

pub(super) fn summary(convergence: &Convergence) -> MapConvergence {
    MapConvergence {
        epoch: convergence.epoch,
        members: convergence.members,
        applied: convergence.applied(),
        half: convergence.reached(50),
        ninety_nine_percent: convergence.reached(99),
        all: convergence.reached(100),
    }
}

/// Adds the time in which each share of the members applied a map to its histogram, if that share
/// was reached, and counts the map if some members are behind.
pub(super) fn observe(metrics: &Metrics, convergence: &Convergence) {
    let spread = summary(convergence);
    let shares = [spread.half, spread.ninety_nine_percent, spread.all];
    for (share, time) in Metrics::SHARES.iter().zip(shares) {
        if let Some(time) = time {
            let histogram = metrics.convergence_seconds.with_label_values(&[*share]);
            histogram.observe(time.as_secs_f64());
        }
    }
    if !convergence.behind.is_empty() {
        metrics.maps_not_applied.inc();
    }
}

#[cfg(test)]
mod tests;
