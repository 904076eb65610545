//! The operator waits for something while its keys change, or another one takes over.

use super::*;
use crate::cluster::operators::Handover;

/// Both changes keep the rule, and an operator that ignores the status breaks it in each.
fn outlasts_changes(setup: Setup, begin_wait: fn(&mut Cluster)) {
    let new_leader = Incident::Handover {
        after_writes: 0,
        how: Handover::Dies(Duration::ZERO),
    };
    for change in [Incident::RotateKeys, new_leader] {
        for flaw in [None, Some(Flaw::IgnoresStatus)] {
            let mut cluster = settled(Setup { flaw, ..setup });
            cluster.run_for(MINUTE).unwrap();
            begin_wait(&mut cluster);
            cluster.inflict(change.clone());
            let broken = cluster
                .run_for(MINUTE)
                .err()
                .map(|violation| violation.rule);
            assert_eq!(broken, flaw.map(|_| Rule::NothingIsForgotten), "{change:?}");
            assert!(cluster.trace.counts.changes_in_waits > 0);
        }
    }
}

fn one_cell() -> Setup {
    Setup {
        pods: Some(6),
        ..Setup::new(1, 6)
    }
}

#[test]
fn slots_stay_in_quarantine() {
    outlasts_changes(one_cell(), |cluster| {
        cluster.inflict(Incident::Poison(Slot::new(5000)));
        cluster.time_until(|cluster| !cluster.report().quarantines.is_empty());
        cluster.run_for(SECOND).unwrap();
    });
}

#[test]
fn a_drained_pod_keeps_its_deadline() {
    let setup = Setup {
        routed: true,
        keeps_slots: true,
        ..one_cell()
    };
    outlasts_changes(setup, |cluster| {
        let pods = cluster.pods_on(&[0, 1].into(), false);
        cluster.inflict(Incident::Drain(pods, true));
        cluster.run_for(5 * SECOND).unwrap();
    });
}
