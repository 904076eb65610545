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

/// A share of the members that was not reached has no time to observe. A map that not all members
/// applied is counted.
pub(super) fn observe(metrics: &Metrics, told: &MapConvergence) {
    let shares = [told.half, told.ninety_nine_percent, told.all];
    for (share, time) in Metrics::SHARES.iter().zip(shares) {
        if let Some(time) = time {
            let histogram = metrics.convergence_seconds.with_label_values(&[*share]);
            histogram.observe(time.as_secs_f64());
        }
    }
    if told.applied < told.members {
        metrics.maps_not_applied.inc();
    }
}

#[cfg(test)]
mod tests;
