use super::*;

#[test]
fn joins_are_batched_and_a_death_does_not_wait_for_them() {
    let mut planner = running(4);
    for n in 5..=8 {
        planner.join(at(2000 + u64::from(n - 5) * 250), candidate(n, n));
    }
    assert_eq!(
        planner.next_deadline(),
        Some(at(3050)),
        "300 ms after the last"
    );
    planner.verdict(at(2800), BTreeSet::from([id(&planner, 2)]));
    assert_eq!(planner.next_deadline(), Some(at(3050)), "no later");
    let proposal = step(&mut planner, 3050);
    assert_eq!((proposal.joined.len(), proposal.failed.len()), (4, 1));

    let mut planner = running(4);
    for n in 5..=12 {
        planner.join(at(2000 + u64::from(n - 5) * 250), candidate(n, n));
    }
    assert_eq!(planner.next_deadline(), Some(at(3500)), "not for ever");
    planner.verdict(at(3100), BTreeSet::from([id(&planner, 2)]));
    assert_eq!(
        planner.next_deadline(),
        Some(at(3400)),
        "nor for long with a death"
    );
}

/// At a tenth of the usual pace, a verdict waits ten times as long for others. A departure waits
/// only half an interval, because the leaving agent does not stay for long.
#[test]
fn slow_beats_delay_a_verdict_more_than_a_departure() {
    let mut planner = Harness::new(
        Settings {
            heartbeat_interval_ms: 2000,
            ..settings()
        },
        None,
        at(0),
    );
    for n in 1..=4 {
        planner.join(at(0), candidate(n, n));
    }
    let first = planner.propose(at(1000)).unwrap().unwrap();
    planner.recorded(&first, at(1000));
    planner.leave(at(2000), id(&planner, 1));
    assert_eq!(planner.next_deadline(), Some(at(3000)));
    step(&mut planner, 3000);
    die(&mut planner, 4000, [2]);
    assert_eq!(planner.next_deadline(), Some(at(7000)));
    planner.await_deaths(at(5000));
    assert_eq!(planner.next_deadline(), Some(at(15_000)));
}

/// A process that touches the record again and again does not delay the next map.
#[test]
fn reading_the_same_record_again_does_not_extend_the_batch() {
    let mut planner = running(4);
    planner.verdict(at(2000), BTreeSet::from([id(&planner, 2)]));
    let same = planner.map().cloned();
    for touched in [2100, 2200, 2299] {
        planner.reload(same.clone(), at(touched));
    }
    assert_eq!(planner.next_deadline(), Some(at(2300)));
    let proposal = planner.propose(at(2300)).unwrap().unwrap();
    // The write conflicted with another one: the operator tries again.
    planner.reload(same, at(2301));
    assert_eq!(planner.next_deadline(), Some(at(2601)));
    assert_eq!(step(&mut planner, 2601).map, proposal.map);
}

/// The mesh found three of ten members failed, and says that more are reported: one map covers all
/// of them.
#[test]
fn members_found_failed_wait_for_those_that_are_only_reported() {
    let mut planner = running(10);
    die(&mut planner, 2000, [1, 4, 6]);
    planner.await_deaths(at(2100));
    planner.verdict(at(2200), [1, 4].map(|n| id(&planner, n)).into());
    assert_eq!(
        planner.next_deadline(),
        Some(at(2300)),
        "the verdict is made"
    );
    die(&mut planner, 2200, [1, 4, 6]);
    planner.await_deaths(at(2250));
    assert_eq!(planner.propose(at(2400)), Ok(None));
    die(&mut planner, 2700, [1, 4, 6, 9]);
    assert_eq!(step(&mut planner, 2700).failed.len(), 4);
}

#[test]
fn a_single_death_waits_for_others_only_while_there_is_a_sign_of_them() {
    let mut planner = running(8);
    let dead = id(&planner, 2);
    planner.verdict(at(2000), [dead].into());
    assert_eq!(planner.next_deadline(), Some(at(2300)));
    planner.show(at(2010), |observed| observed.verdict_is_complete = true);
    assert_eq!(planner.next_deadline(), Some(at(2030)));
    planner.show(at(2020), |observed| observed.verdict_is_complete = false);
    assert_eq!(planner.next_deadline(), Some(at(2300)), "another report");
    planner.show(at(2030), |observed| observed.verdict_is_complete = true);
    die(&mut planner, 2040, [2, 3]);
    assert_eq!(planner.next_deadline(), Some(at(2300)), "a second death");
}
