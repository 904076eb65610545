//! Agents that have had newer maps than the record, as after a restore of etcd.

use super::*;

/// An agent asks to join, and says that it has had a map of that epoch.
fn join_after(planner: &mut Harness, n: u8, epoch: u64) {
    let last_map = LastMap {
        cell: planner.map().unwrap().cell.clone(),
        version: (0, epoch),
    };
    let candidate = Candidate {
        last_map: Some(last_map),
        ..candidate(n, 100 + n)
    };
    planner.join(at(2000), candidate);
}

#[test]
fn one_agent_that_is_ahead_is_not_admitted_and_freezes_nothing() {
    let mut planner = running(3);
    join_after(&mut planner, 1, 5000);
    join_after(&mut planner, 2, 1000);
    let proposal = step(&mut planner, 5000);
    let incarnation = |n| proposal.map.member(uid(n)).unwrap().incarnation;
    assert_eq!((incarnation(1), incarnation(2)), (1000, 1001));
    assert_eq!(causes(&planner), []);
}

#[test]
fn two_agents_that_are_ahead_freeze_the_cell_until_its_record_is_written_anew() {
    let mut planner = running(3);
    join_after(&mut planner, 1, 5000);
    join_after(&mut planner, 2, 5000);
    join_after(&mut planner, 3, u64::MAX);
    assert_eq!(planner.propose(at(5000)), Ok(None));
    assert_eq!(causes(&planner), [FrozenCause::EpochRegression]);

    planner.set_records(at(6000), Vec::new());
    let restored = step(&mut planner, 7000).map.epoch;
    assert!((5001..5100).contains(&restored), "{restored}");
    let map = step(&mut planner, 9000).map;
    let admitted = |n| map.member(uid(n)).unwrap().incarnation > restored;
    assert_eq!([1, 2, 3].map(admitted), [true, true, false]);
}
