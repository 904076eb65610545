use super::*;

fn uid(n: u8) -> Uid {
    Uid::from_bytes([n; 16])
}

fn target(owner: u8, elsewhere: Option<u8>, waits: bool) -> Target {
    Target {
        owner: uid(owner),
        address: ([10, 0, 0, owner], 8080).into(),
        elsewhere: elsewhere.map(uid),
        waits,
    }
}

fn note(records: &mut Records, outcomes: &[(u8, AttemptResult)]) {
    let outcomes = outcomes
        .iter()
        .map(|(owner, outcome)| (uid(*owner), *outcome));
    records.note(outcomes.collect(), 3);
}

#[test]
fn a_frozen_owner_is_silent_although_it_answers_and_also_without_slots() {
    let mut records = Records::default();
    let mut results_with = |waits, frozen: &[Uid]| {
        note(&mut records, &[(1, AttemptResult::Answered)]);
        records.note_frozen(&frozen.iter().copied().collect());
        records.results(&[target(1, None, waits)])
    };
    for waits in [false, true] {
        assert_eq!(
            results_with(waits, &[uid(1)]),
            [ProbeResult::Owner(ProbeState::Silent, uid(1))]
        );
    }
    assert_eq!(
        results_with(true, &[]),
        [ProbeResult::Owner(ProbeState::Answers, uid(1))]
    );
}

#[test]
fn a_busy_owner_stays_healthy_unless_it_has_never_answered() {
    let mut records = Records::default();
    note(&mut records, &[(1, AttemptResult::Answered)]);
    for _ in 0..10 {
        note(
            &mut records,
            &[(1, AttemptResult::Busy), (2, AttemptResult::Busy)],
        );
    }
    assert_eq!(
        records.results(&[target(1, None, false), target(2, None, false)]),
        [ProbeResult::Owner(ProbeState::Unheard, uid(2))]
    );
}

#[test]
fn an_owner_is_silent_after_three_misses_and_refuses_at_once() {
    let targets = [target(1, None, false), target(2, None, false)];
    let mut records = Records::default();
    assert!(
        records.results(&targets).is_empty(),
        "nobody was probed yet"
    );
    note(
        &mut records,
        &[(1, AttemptResult::Answered), (2, AttemptResult::Answered)],
    );
    assert!(records.results(&targets).is_empty());
    note(
        &mut records,
        &[(1, AttemptResult::Nothing), (2, AttemptResult::Refused)],
    );
    assert_eq!(
        records.results(&targets),
        [ProbeResult::Owner(ProbeState::Refuses, uid(2))]
    );
    note(
        &mut records,
        &[(1, AttemptResult::Nothing), (2, AttemptResult::Answered)],
    );
    note(&mut records, &[(1, AttemptResult::Nothing)]);
    assert_eq!(
        records.results(&targets),
        [ProbeResult::Owner(ProbeState::Silent, uid(1))]
    );
    note(&mut records, &[(1, AttemptResult::Answered)]);
    assert!(records.results(&targets).is_empty());
}

#[test]
fn an_owner_without_slots_is_reported_when_it_answers() {
    let targets = [target(1, None, true), target(2, None, true)];
    let mut records = Records::default();
    note(
        &mut records,
        &[(1, AttemptResult::Answered), (2, AttemptResult::Nothing)],
    );
    let expected = [
        ProbeResult::Owner(ProbeState::Answers, uid(1)),
        ProbeResult::Owner(ProbeState::Unheard, uid(2)),
    ];
    assert_eq!(records.results(&targets), expected);
}

#[test]
fn of_the_owners_on_another_node_only_exceptions_are_reported() {
    let targets = [
        target(1, Some(9), false),
        target(2, Some(9), false),
        target(3, Some(8), false),
    ];
    let mut records = Records::default();
    note(
        &mut records,
        &[
            (1, AttemptResult::Answered),
            (2, AttemptResult::Nothing),
            (3, AttemptResult::Nothing),
        ],
    );
    let expected = [
        ProbeResult::AllAnswer(uid(9)),
        ProbeResult::Owner(ProbeState::Silent, uid(2)),
    ];
    assert_eq!(
        records.results(&targets),
        expected,
        "nobody answers on node 8"
    );
}

#[test]
fn a_bad_answer_is_an_answer() {
    let mut records = Records::default();
    note(
        &mut records,
        &[
            (1, AttemptResult::Failed),
            (2, AttemptResult::Answered),
            (2, AttemptResult::Failed),
        ],
    );
    assert_eq!(
        records.results(&[target(1, None, true), target(2, None, false)]),
        [ProbeResult::Owner(ProbeState::Silent, uid(1))]
    );
}

#[test]
fn a_rejected_probe_neither_kills_an_owner_nor_revives_it() {
    use AttemptResult::{Answered, Nothing, Refused, Rejected};
    for (outcomes, state) in [
        (&[Answered, Rejected][..], ProbeState::Unheard),
        (
            &[Answered, Rejected, Nothing, Nothing, Nothing],
            ProbeState::Unheard,
        ),
        (&[Answered, Refused, Rejected], ProbeState::Refuses),
    ] {
        let mut records = Records::default();
        for outcome in outcomes {
            note(&mut records, &[(1, *outcome)]);
        }
        let results = records.results(&[target(1, None, false)]);
        assert_eq!(results, [ProbeResult::Owner(state, uid(1))], "{outcomes:?}");
    }
}
