use std::time::Duration;

use slotmesh_mesh::map::{OwnerSettings, Ownership, Transfer};

use super::*;
use crate::tests::fixture;

/// The map of the fixture as members of wire version 2 get it.
fn map(epoch: u64) -> Arc<Map> {
    let mut map = fixture::map(epoch);
    let tokens = Tokens::following(&map, &map);
    let settings = OwnerSettings::default();
    map.ownership = Some(Ownership { settings, tokens });
    Arc::new(map)
}

fn nobody() -> BTreeMap<Uid, OwnerState> {
    BTreeMap::new()
}

#[test]
fn a_provisional_owner_takes_over_after_a_second_and_until_the_next_map() {
    let (map, start) = (map(7), Instant::now());
    let dead = map.members[1].id();
    let at = |milliseconds| start + Duration::from_millis(milliseconds);
    let mut provisional_owners = ProvisionalOwners::default();
    let seen = provisional_owners.update(start, &map, &[dead].into(), &nobody());
    assert!(Arc::ptr_eq(&seen.map, &map));
    assert_eq!(
        (seen.revision, provisional_owners.due()),
        (0, Some(at(1000)))
    );
    let seen = provisional_owners.update(at(1000), &map, &[dead].into(), &nobody());
    assert_eq!((seen.revision, provisional_owners.due()), (1, None));
    assert_eq!(seen.map.members[0].slots().len(), 16_000);
    assert!(seen.map.members[1].slots().is_empty());
    let tokens = &seen.map.ownership.as_ref().unwrap().tokens;
    let tokens: Vec<(u64, u16)> = tokens
        .iter()
        .map(|(token, slots)| (token, slots.len()))
        .collect();
    assert_eq!(tokens, [(7, 8000), (8, 8000)]);
    let again = provisional_owners.update(at(1500), &map, &[dead].into(), &nobody());
    assert!(Arc::ptr_eq(&again.map, &seen.map));
    let next = self::map(9);
    let seen = provisional_owners.update(at(1600), &next, &BTreeSet::new(), &nobody());
    assert!(Arc::ptr_eq(&seen.map, &next));
    assert_eq!(seen.revision, 0);
}

#[test]
fn a_withdrawn_verdict_ends_provisional_ownership() {
    let (map, start) = (map(7), Instant::now());
    let dead = map.members[1].id();
    let mut provisional_owners = ProvisionalOwners::default();
    provisional_owners.update(start, &map, &[dead].into(), &nobody());
    let late = start + Duration::from_secs(1);
    provisional_owners.update(late, &map, &[dead].into(), &nobody());
    let seen = provisional_owners.update(late, &map, &BTreeSet::new(), &nobody());
    assert_eq!(seen.revision, 2, "watchers get a line");
    assert_eq!(seen.map.members, map.members);
    let tokens = &seen.map.ownership.as_ref().unwrap().tokens;
    let tokens: Vec<(u64, u16)> = tokens
        .iter()
        .map(|(token, slots)| (token, slots.len()))
        .collect();
    assert_eq!(
        tokens,
        [(7, 8000), (9, 8000)],
        "higher than that of the provisional owner"
    );
}

#[test]
fn no_token_falls_with_a_map_whose_operator_knows_of_no_death() {
    let (map, start) = (map(7), Instant::now());
    let (dead, owner) = (map.members[1].id(), &map.members[1].owners[0]);
    let late = start + Duration::from_secs(1);
    let token = |seen: &ShownMap| {
        tokens(&seen.map)
            .within(&owner.slots)
            .iter()
            .next()
            .unwrap()
            .0
    };
    let unaware = |epoch| {
        Arc::new(Map {
            epoch,
            ..Map::clone(&map)
        })
    };
    for joins_again in [false, true] {
        let mut provisional_owners = ProvisionalOwners::default();
        provisional_owners.update(start, &map, &[dead].into(), &nobody());
        provisional_owners.update(late, &map, &[dead].into(), &nobody());
        let seen = provisional_owners.update(late, &unaware(8), &[dead].into(), &nobody());
        assert_eq!(token(&seen), 8, "the provisional owner keeps its token");
        assert_eq!(outdated_tokens(&unaware(8), &seen.map), []);
        if joins_again {
            provisional_owners = ProvisionalOwners::after(Some(seen));
        }
        for epoch in [9, 10] {
            let seen =
                provisional_owners.update(late, &unaware(epoch), &BTreeSet::new(), &nobody());
            assert_eq!((token(&seen), &seen.map.members), (10, &map.members));
            let asked = outdated_tokens(&unaware(epoch), &seen.map);
            assert_eq!(asked, [ProbeResult::OutdatedToken(owner.uid, 7)]);
        }
        let renewed = self::map(26);
        let seen = provisional_owners.update(late, &renewed, &BTreeSet::new(), &nobody());
        assert!(Arc::ptr_eq(&seen.map, &renewed));
    }
}

#[test]
fn no_provisional_owner_for_pods_that_answer_or_under_an_earlier_wire_version() {
    let (map, start) = (map(7), Instant::now());
    let dead = map.members[1].id();
    let late = start + Duration::from_secs(1);
    let answers = BTreeMap::from([(dead.uid, OwnerState::Answers)]);
    let old = Arc::new(fixture::map(7));
    for (map, states) in [(&map, answers), (&old, nobody())] {
        let mut provisional_owners = ProvisionalOwners::default();
        provisional_owners.update(start, map, &[dead].into(), &states);
        let seen = provisional_owners.update(late, map, &[dead].into(), &states);
        assert_eq!((seen.revision, provisional_owners.due()), (0, None));
    }
}

#[test]
fn slots_in_transfer_keep_their_dead_owner_and_their_token() {
    let mut map = Map::clone(&map(7));
    let slots = map.members[1].slots().lowest(100);
    map.transfers = vec![Transfer {
        cell: "other".into(),
        owner: Uid::from_bytes([9; 16]),
        slots: slots.clone(),
    }];
    let next = with_provisional_owners(&map, &map, &[map.members[1].owners[0].uid].into(), 1);
    assert_eq!(next.members[1].slots(), slots);
    assert_eq!(next.members[0].slots().len(), 15_900);
    assert_eq!(
        next.ownership.unwrap().tokens.within(&slots),
        Tokens::new(vec![(7, slots)])
    );
}

#[test]
fn provisional_moves_name_no_dead_owner_and_the_way_back_names_the_provisional_one() {
    let mut map = Map::clone(&map(7));
    let [living, dead] = [0, 1].map(|n| map.members[n].clone());
    let moved = |slots: &str, reason, previous_owner| Move {
        slots: slots.parse().unwrap(),
        reason,
        previous_owner,
    };
    map.moves = vec![
        moved("0", MoveReason::Load, Some((&dead.owners[0]).into())),
        moved("8000", MoveReason::Load, Some((&living.owners[0]).into())),
    ];
    let (map, start) = (Arc::new(map), Instant::now());
    let late = start + Duration::from_secs(1);
    for (reason, failed, states) in [
        (MoveReason::MembersFailed, [dead.id()].into(), nobody()),
        (
            MoveReason::OwnersFailed,
            BTreeSet::new(),
            [(dead.uid, OwnerState::Refuses)].into(),
        ),
    ] {
        let mut provisional_owners = ProvisionalOwners::default();
        provisional_owners.update(start, &map, &failed, &states);
        let seen = provisional_owners.update(late, &map, &failed, &states);
        assert_eq!(
            seen.map.moves,
            [
                moved("8000-15999", reason, None),
                moved("0", MoveReason::Load, None)
            ]
        );
        let seen = provisional_owners.update(late, &map, &BTreeSet::new(), &nobody());
        let provisional = Some((&living.owners[0]).into());
        assert_eq!(
            seen.map.moves[0],
            moved("8000-15999", MoveReason::Rebalance, provisional)
        );
    }
}
