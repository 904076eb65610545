use super::Excuse::{NotOnDisk, NotReplicated, OtherReplica};
use super::*;
use crate::chaos::history::Role;
use crate::chaos::schedule::{SERVERS, Target};
use crate::chaos::workloads::Workload;

const PRIMARY: u8 = 1;
const REPLICA: u8 = 2;
const OTHER: u8 = 3;

fn server(node: u8) -> IpAddr {
    [10, 7, node, 5].into()
}

fn write(number: usize, at: f64, confirmed: bool) -> Write {
    Write {
        key: 0,
        number,
        server: server(PRIMARY),
        began: at,
        ended: at + 0.01,
        confirmed,
        found_key: true,
    }
}

/// A fault from second 100 to 120.
fn timed(fault: Fault) -> Timed {
    Timed {
        fault,
        began: 100.0,
        ended: 120.0,
        victim: None,
    }
}

fn kill(node: u8, at: f64) -> Timed {
    Timed {
        fault: Fault::Kill(SERVERS, 0),
        began: at,
        ended: at,
        victim: Some(server(node)),
    }
}

/// The replicas on these nodes were in sync at second 95.
fn history(replicas: &[u8], faults: &[Timed], writes: &[Write]) -> History {
    let role = |node: &u8| Role {
        at: 95.0,
        pod: format!("store-{node}"),
        address: server(*node),
        ready: true,
        synced_with: Some(server(PRIMARY)),
    };
    History {
        faults: faults.into(),
        roles: replicas.iter().map(role).collect(),
        writes: writes.into(),
        ..History::default()
    }
}

fn reading(began: f64, bitmap: u8) -> Reading {
    let bitmaps = vec![vec![bitmap]];
    Reading { began, bitmaps }
}

fn kinds(audit: &Audit) -> Vec<Kind> {
    audit
        .violations
        .iter()
        .map(|violation| violation.kind)
        .collect()
}

/// The excuse for the loss of one write; without one, the audit must object.
fn judged(replicas: &[u8], faults: &[Timed], at: f64, confirmed: bool) -> Option<Excuse> {
    let write = write(0, at, confirmed);
    let history = history(replicas, faults, std::slice::from_ref(&write));
    let excuse = excuse(&history, &write, confirmed).map(|(excuse, _)| excuse);
    let audit = Ledger::default().audit(&history, &reading(500.0, 0));
    match excuse {
        None => assert_eq!(kinds(&audit), [Kind::WriteLost]),
        Some(excuse) => {
            assert_eq!(kinds(&audit), []);
            assert!(
                audit
                    .excused
                    .concat()
                    .starts_with(&format!("{excuse:?}: 1 writes"))
            );
        }
    }
    excuse
}

#[test]
fn nothing_planned_and_no_fault_of_others_excuses_a_loss() {
    let agent = Timed {
        fault: Fault::Kill(Target::Agents(Workload::Store), 0),
        victim: Some([10, 7, PRIMARY, 6].into()),
        ..kill(PRIMARY, 100.0)
    };
    let eviction = Timed {
        fault: Fault::Evict(SERVERS, 0),
        ..kill(PRIMARY, 100.0)
    };
    let faults = [
        Fault::Drain(PRIMARY),
        Fault::RollOut(SERVERS),
        Fault::Scale(Workload::Store, 4),
        Fault::Primaries(Some(2)),
        Fault::OperatorsAway,
        Fault::ApiServerAway { hangs: true },
        Fault::PowerCut(vec![REPLICA, OTHER]),
        Fault::Partition(vec![OTHER]),
    ];
    let faults = [&faults.map(timed)[..], &[agent, eviction]].concat();
    assert_eq!(judged(&[REPLICA], &faults, 100.0, false), None);
}

#[test]
fn no_maintenance_that_leaves_the_volumes_excuses_a_loss() {
    for fault in [
        Fault::RemoveNode(PRIMARY),
        Fault::Reinstall,
        Fault::Adopt,
        Fault::ScaleToZero,
        Fault::LateVolume(0),
        Fault::LateAgent(0),
    ] {
        let faults = [Timed {
            victim: Some(server(PRIMARY)),
            ..timed(fault)
        }];
        assert_eq!(judged(&[REPLICA], &faults, 100.0, false), None);
    }
}

#[test]
fn a_deleted_volume_excuses_only_the_last_writes_that_no_replica_had() {
    let deleted = |node| {
        [Timed {
            fault: Fault::DeleteVolume(0),
            ..kill(node, 100.0)
        }]
    };
    let primary = deleted(PRIMARY);
    assert_eq!(
        judged(&[REPLICA], &primary, 99.0, false),
        Some(NotReplicated)
    );
    assert_eq!(judged(&[REPLICA], &primary, 99.0, true), None);
    assert_eq!(judged(&[REPLICA, OTHER], &primary, 99.0, true), None);
    assert_eq!(judged(&[REPLICA], &primary, 97.0, false), None);
    assert_eq!(judged(&[REPLICA], &deleted(REPLICA), 99.0, false), None);
}

#[test]
fn a_fault_of_the_primary_excuses_only_unconfirmed_writes_near_it() {
    let cut = [timed(Fault::Partition(vec![PRIMARY]))];
    for at in [99.0, 110.0, 129.0] {
        assert_eq!(judged(&[REPLICA], &cut, at, false), Some(NotReplicated));
        assert_eq!(judged(&[REPLICA], &cut, at, true), None);
        // Without a replica its slots have to wait for it.
        assert_eq!(judged(&[], &cut, at, false), None);
    }
    for at in [97.0, 111.0, 117.0, 131.0] {
        assert_eq!(judged(&[REPLICA], &cut, at, false), None);
    }
}

#[test]
fn a_primary_gathers_unreplicated_writes_while_its_replica_is_cut_off() {
    let faults = [timed(Fault::Partition(vec![REPLICA])), kill(PRIMARY, 110.0)];
    assert_eq!(
        judged(&[REPLICA], &faults, 101.0, false),
        Some(NotReplicated)
    );
    assert_eq!(judged(&[REPLICA], &faults, 96.0, false), None);
    assert_eq!(judged(&[REPLICA], &faults, 101.0, true), None);
}

#[test]
fn a_replica_may_take_over_on_the_named_side_of_a_partition_unless_it_is_alone() {
    let after = |nodes: &[u8], confirmed| {
        let cut = [timed(Fault::Partition(nodes.into()))];
        judged(&[REPLICA], &cut, 101.0, confirmed)
    };
    assert_eq!(after(&[REPLICA, OTHER], false), Some(NotReplicated));
    assert_eq!(after(&[REPLICA, OTHER], true), None);
    assert_eq!(after(&[REPLICA], false), None);
    assert_eq!(after(&[OTHER, 4], false), None);
}

#[test]
fn a_crash_of_all_copies_excuses_only_what_was_not_on_disk() {
    let both = [timed(Fault::PowerCut(vec![PRIMARY, REPLICA]))];
    assert_eq!(judged(&[REPLICA], &both, 99.0, true), Some(NotOnDisk));
    assert_eq!(judged(&[REPLICA], &both, 97.0, true), None);
    let one = [kill(PRIMARY, 100.0)];
    assert_eq!(judged(&[REPLICA], &one, 99.0, true), None);
    assert_eq!(judged(&[], &one, 99.0, false), Some(NotOnDisk));
    assert_eq!(judged(&[], &one, 97.0, false), None);
}

#[test]
fn a_second_replica_excuses_a_confirmed_write_only_if_the_first_is_hit_too() {
    let cut = |nodes: &[u8]| [timed(Fault::Partition(nodes.into()))];
    let (one, both) = (cut(&[PRIMARY]), cut(&[PRIMARY, REPLICA]));
    assert_eq!(
        judged(&[REPLICA, OTHER], &both, 99.0, true),
        Some(OtherReplica)
    );
    assert_eq!(judged(&[REPLICA, OTHER], &one, 99.0, true), None);
    assert_eq!(judged(&[REPLICA], &both, 99.0, true), None);
}

#[test]
fn a_confirmation_covers_the_writes_before_it() {
    let audit = |confirmed_at| {
        let writes = [write(0, 99.0, false), write(1, confirmed_at, true)];
        let history = history(&[REPLICA], &[kill(PRIMARY, 100.0)], &writes);
        Ledger::default().audit(&history, &reading(500.0, 0b0100_0000))
    };
    assert_eq!(kinds(&audit(99.5)), [Kind::WriteLost]);
    assert_eq!(kinds(&audit(98.5)), []);
}

#[test]
fn each_write_is_counted_once_and_looked_for_in_every_round() {
    let writes = [write(0, 10.0, true), write(1, 20.0, false)];
    let history = history(&[], &[kill(PRIMARY, 11.0)], &writes);
    let mut ledger = Ledger::default();
    let mut audit = |at, bitmap| kinds(&ledger.audit(&history, &reading(at, bitmap)));
    // The second write comes after the first reading.
    assert_eq!(audit(15.0, 0b1000_0000), []);
    assert_eq!(audit(25.0, 0b1100_0000), []);
    assert_eq!(audit(35.0, 0b0100_0000), [Kind::WriteLost]);
    assert_eq!(audit(45.0, 0b0100_0000), []);
    let tally = Tally {
        acknowledged: 2,
        confirmed: 1,
        lost: 1,
        excused: 0,
    };
    assert_eq!(ledger.tally, tally);
}

#[test]
fn no_fault_excuses_a_server_that_serves_a_key_without_having_it() {
    let blind = Write {
        found_key: false,
        ..write(0, 101.0, false)
    };
    let history = history(&[REPLICA], &[kill(PRIMARY, 100.0)], &[blind]);
    let audit = Ledger::default().audit(&history, &reading(500.0, 0xff));
    assert_eq!(kinds(&audit), [Kind::KeyMissing]);
}

#[test]
fn nothing_excuses_the_loss_of_what_a_primary_took_long_after_its_restart() {
    for cut_off in [PRIMARY, REPLICA] {
        let faults = [timed(Fault::Partition(vec![cut_off])), kill(PRIMARY, 110.0)];
        assert_eq!(judged(&[REPLICA], &faults, 140.0, false), None);
    }
}
