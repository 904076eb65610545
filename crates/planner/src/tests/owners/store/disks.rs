use std::assert_matches;

use slotmesh_map::map::{HOLD_TIME_DEFAULT, ServerId, ValkeyDataFolders};
use slotmesh_mesh::load::LoadReport;
use slotmesh_mesh::server_reports::{KeyEvictionState, ServerMemory, ValkeyServerReport};

use super::*;

fn three() -> Store {
    let store = Store::new(None, true, &[1, 2, 3]);
    assert_eq!(store.map().disks.len(), 3);
    store
}

#[test]
fn a_pod_that_returns_elsewhere_gets_its_own_slots_and_nothing_else_moves() {
    let mut store = three();
    let before = store.slots();
    store.delete(101);
    let maps = store.run(60);
    assert_eq!(outcomes(&maps), [("store-1", StoredKeysOutcome::Held)]);
    assert_eq!(store.map().slots_waiting_for_disks(), before["store-1"]);
    assert!(!store.cell.report().is_ready());
    store.add(201, 4);
    let maps = store.run(10);
    assert_eq!(outcomes(&maps), [("store-1", StoredKeysOutcome::Returned)]);
    assert_eq!(store.slots(), before);
    assert_eq!(
        store.map().disk_by_pod_name("store-1").unwrap().address,
        server(201, 4).address
    );
    assert_eq!(store.cell.report().awaited_disks, []);
}

#[test]
fn a_server_that_is_blocked_right_after_a_restart_takes_its_keys_along_in_a_drain() {
    let mut store = three();
    let slots = store.slots()["store-1"].clone();
    store.down.insert(uid(101));
    let pod = store.cell.pod(101);
    (pod.readiness, pod.has_been_ready) = (Readiness::Lost, false);
    store.run(5);
    store.down.clear();
    store.blocked.insert(uid(101));
    store.run(20);
    store.cell.pod(101).capacity = 0;
    store.run(20);
    store.blocked.clear();
    let pod = store.cell.pod(101);
    (pod.readiness, pod.has_been_ready) = (Readiness::Ready, true);
    store.run(20);
    assert!(!store.slots().contains_key("store-1"));
    let moves = store.map().moves_of_slots(&slots);
    let previous_owners: Vec<_> = moves
        .into_iter()
        .map(|moved| moved.previous_owner.map(|owner| owner.uid))
        .collect();
    assert_eq!(previous_owners, [Some(uid(101))]);
}

#[test]
fn all_pods_return_one_by_one_to_their_slots_and_shards() {
    for primaries in [None, Some(2)] {
        let mut store = Store::new(primaries, true, &[1, 3, 4, 2]);
        let before = store.slots();
        (100..104).for_each(|n| store.delete(n));
        store.take_over();
        store.syncs = false;
        let mut maps = store.run(5);
        for (n, node) in [(203, 2), (202, 4), (201, 3), (200, 1)] {
            store.add(n, node);
            maps.extend(store.run(20));
        }
        assert_eq!(store.slots(), before);
        let outcomes = outcomes(&maps);
        assert!(outcomes.iter().all(|(_, outcome)| matches!(
            outcome,
            StoredKeysOutcome::Held | StoredKeysOutcome::Returned
        )));
        assert!(primaries.is_none() || store.shards() == "0:2? 1:3?");
    }
}

#[test]
fn a_new_operator_keeps_the_deadline() {
    let mut store = three();
    store.down.insert(uid(101));
    store.run(300);
    let held = store.cell.report().awaited_disks;
    assert_eq!((held[0].pod.as_str(), held[0].slots), ("store-1", 5461));
    store.take_over();
    assert_eq!(store.run(299), []);
    assert_eq!(store.cell.report().awaited_disks, held);
    assert_eq!(
        outcomes(&store.run(4)),
        [("store-1", StoredKeysOutcome::Expired)]
    );
    assert_eq!(store.cell.slot_counts(), [8192, 0, 8192]);
}

#[test]
fn a_hold_time_of_zero_gives_up_at_once() {
    let mut store = three();
    store.delete(101);
    store.run(10);
    store.change_policy(|policy| policy.hold_time = Some(Duration::ZERO));
    assert_eq!(
        outcomes(&store.run(1)),
        [("store-1", StoredKeysOutcome::Expired)]
    );
    assert_eq!(
        (store.map().disks.len(), store.map().owned_slots().len()),
        (0, SLOT_COUNT)
    );
}

#[test]
fn only_persistent_servers_of_a_stateful_set_are_waited_for_by_default() {
    let mut store = three();
    store.cell.pod(100).workload = "Deployment/store".into();
    store.run(2);
    assert_eq!(store.map().disks.len(), 2);
    store.has_disks = false;
    store.run(2);
    assert_eq!(store.map().disks, []);
    store.change_policy(|policy| policy.hold_time = Some(Duration::from_secs(30)));
    store.run(2);
    assert_eq!(store.map().disks.len(), 3);
}

fn on_claims(logs_writes: bool, saves: bool) -> Store {
    let mut store = Store::starting(None, logs_writes, &[1, 2, 3]);
    store.saves = saves;
    for pod in store.cell.pods().values_mut() {
        pod.has_volume_claim = true;
    }
    store.run(5);
    store
}

#[test]
fn slots_wait_without_end_for_a_server_that_saves_to_a_claim() {
    for (logs_writes, saves) in [(true, false), (false, true)] {
        let mut store = on_claims(logs_writes, saves);
        assert!(store.map().folders.as_ref().unwrap().are_on_volume_claims());
        store.delete(101);
        let maps = store.run(2 * HOLD_TIME_DEFAULT.as_secs());
        assert_eq!(outcomes(&maps), [("store-1", StoredKeysOutcome::Held)]);
        assert!(store.cell.report().is_hold_endless);
        store.change_policy(|policy| policy.hold_time = Some(Duration::from_secs(30)));
        assert_eq!(
            outcomes(&store.run(2)),
            [("store-1", StoredKeysOutcome::Expired)]
        );
    }
}

#[test]
fn a_snapshot_without_a_claim_is_no_disk_and_neither_is_a_claim_alone() {
    assert_eq!(on_claims(false, false).map().disks, []);
    let mut store = on_claims(false, true);
    store.cell.pod(100).has_volume_claim = false;
    store.cell.pod(101).workload = "Deployment/store".into();
    store.run(2);
    let names = Vec::from_iter(store.map().disks.iter().map(|disk| &disk.name));
    assert_eq!(names, ["store-2"]);
}

#[test]
fn the_entry_stays_after_a_planned_move() {
    let mut store = three();
    store.cell.pod(101).ending = true;
    assert_eq!(
        outcomes(&store.run(2)),
        [("store-1", StoredKeysOutcome::Moved)]
    );
    store.delete(101);
    store.run(290);
    assert_eq!(
        store.map().disk_by_pod_name("store-1").unwrap().address,
        server(101, 2).address
    );
    assert_eq!(outcomes(&store.run(20)), []);
    assert_eq!(store.map().disk_by_pod_name("store-1"), None);
}

#[test]
fn the_entry_stays_while_the_next_pod_is_pending() {
    let mut store = three();
    store.cell.pod(101).ending = true;
    store.run(2);
    store.delete(101);
    let selected = store.cell.inventory.selected.as_mut().unwrap();
    selected.pending.insert("store-1".into());
    store.run(700);
    assert!(store.map().disk_by_pod_name("store-1").is_some());
}

#[test]
fn slots_of_a_pod_without_a_grace_period_wait_for_its_disk() {
    for (grace_seconds, outcome) in [
        (0, StoredKeysOutcome::Held),
        (1, StoredKeysOutcome::Held),
        (30, StoredKeysOutcome::Moved),
    ] {
        let mut store = three();
        let ends_at = at(store.cell.now + grace_seconds * 1000);
        let pod = store.cell.pod(101);
        (pod.ending, pod.ends_at) = (true, Some(ends_at));
        let mut maps = store.run(1);
        store.delete(101);
        maps.extend(store.run(1));
        assert_eq!(outcomes(&maps), [("store-1", outcome)], "{grace_seconds} s");
    }
}

#[test]
fn slots_of_other_applications_stay_with_a_terminating_pod_and_wait_for_it() {
    let mut store = three();
    store.change_policy(|policy| {
        (policy.owners_are_valkey, policy.hold_time) = (false, Some(HOLD_TIME_DEFAULT))
    });
    let before = store.slots();
    store.cell.pod(101).ending = true;
    store.run(20);
    assert_eq!(store.slots(), before);
    store.delete(101);
    store.add(201, 2);
    store.run(5);
    assert_eq!(store.slots(), before);
}

#[test]
fn a_ready_replica_takes_over_without_a_wait() {
    let mut store = Store::new(Some(1), true, &[1, 3]);
    store.delete(100);
    assert_eq!(
        outcomes(&store.run(2)),
        [("store-0", StoredKeysOutcome::FailedOver("store-1".into()))]
    );
    store.add(200, 1);
    store.run(3);
    assert_eq!(store.shards(), "1:0");
}

#[test]
fn a_replica_that_restarted_takes_over_only_after_the_wait() {
    let mut store = Store::new(Some(2), true, &[1, 3, 4, 2]);
    let before = store.slots();
    store.syncs = false;
    store.down.extend([uid(100), uid(102)]);
    store.run(5);
    store.down.remove(&uid(102));
    assert_eq!(outcomes(&store.run(590)), []);
    let expected = StoredKeysOutcome::ExpiredToReplica("store-2".into());
    assert_eq!(outcomes(&store.run(10)), [("store-0", expected)]);
    assert_eq!(store.slots()["store-2"], before["store-0"]);
}

#[test]
fn slots_of_a_pod_that_crashes_again_and_again_are_not_divided() {
    let mut store = three();
    let before = store.slots();
    for _ in 0..5 {
        store.down.insert(uid(101));
        store.run(2);
        store.down.clear();
        store.run(2);
        assert_eq!(store.slots(), before);
    }
}

#[test]
fn a_server_that_is_ready_only_with_slots_does_not_hold_up_a_rollout() {
    let mut store = three();
    store.cell.pod(102).ending = true;
    store.run(2);
    store.delete(102);
    store.run(2);
    store.add(202, 3);
    let pod = store.cell.pod(202);
    (pod.revision, pod.readiness) = ("b".into(), Readiness::NotYet);
    store.run(5);
    assert_eq!(store.slots().len(), 3);
}

#[test]
fn the_hold_time_begins_when_the_first_pod_is_back() {
    let mut store = three();
    let before = store.slots();
    (100..103).for_each(|number| store.delete(number));
    store.run(700);
    assert_eq!(store.map().slots_waiting_for_disks(), SlotSet::full());
    assert!(
        store
            .cell
            .report()
            .awaited_disks
            .iter()
            .all(|held| held.until.is_none())
    );
    store.add(200, 1);
    store.run(5);
    store.take_over();
    assert_eq!(outcomes(&store.run(590)), []);
    store.add(201, 2);
    store.run(20);
    let after = store.slots();
    assert!(before["store-1"].difference(&after["store-1"]).is_empty());
    assert!(
        store.map().slots_waiting_for_disks().is_empty(),
        "the time of store-2 is over"
    );
}

#[test]
fn a_hold_without_end_keeps_slots_and_no_entry_of_a_pod_that_has_none() {
    let mut store = three();
    let endless = Duration::from_secs(ValkeyDataFolders::HOLD_SECONDS_UNLIMITED.into());
    store.change_policy(|policy| policy.hold_time = Some(endless));
    store.cell.pod(102).ending = true;
    store.run(3);
    store.delete(102);
    store.delete(101);
    store.run(700);
    let held = store.cell.report().awaited_disks;
    assert_matches!(&held[..], [held] if held.pod == "store-1" && held.until.is_none());
    assert_eq!(store.map().folders.as_ref().unwrap().hold_time(), None);
}

#[test]
fn servers_that_cannot_migrate_keep_their_slots_through_a_rollout() {
    let mut store = three();
    store.migrates = false;
    store.run(1);
    let before = store.slots();
    store.cell.pod(101).ending = true;
    store.run(20);
    assert_eq!(store.slots(), before);
    store.delete(101);
    store.add(201, 2);
    store.run(5);
    assert_eq!(store.slots(), before);
}

#[test]
fn the_map_says_when_a_pod_has_returned_with_another_server() {
    let mut store = three();
    let report = |store: &mut Store, pod: u8, server: u64| {
        let server = ValkeyServerReport {
            fixed_slots: None,
            id: ServerId(server),
            losses: Vec::new(),
        };
        let answer = LoadReport {
            servers: vec![(uid(pod), server)],
            ..LoadReport::default()
        };
        let now = at(store.cell.now);
        store.cell.planner.show(now, |observed| {
            observed.loads = Some([(uid(1), answer)].into())
        });
        store.run(2);
        let known = &store.map().folders.as_ref().unwrap().known;
        let folders = known
            .iter()
            .map(|folder| (folder.server.0, folder.lost.map(|id| id.0)));
        Vec::from_iter(folders)
    };
    assert_eq!(report(&mut store, 100, 7), [(7, None)]);
    assert_eq!(report(&mut store, 101, 8), [(7, None), (8, None)]);
    assert_eq!(
        report(&mut store, 100, 8),
        [(7, None), (8, None)],
        "an address was used again"
    );
    store.delete(100);
    store.add(200, 1);
    store.run(5);
    assert_eq!(report(&mut store, 200, 9), [(9, Some(7)), (8, None)]);
}

#[test]
fn the_map_follows_servers_that_cannot_migrate_if_their_slots_are_as_even() {
    for (served, is_adopted) in [
        (["10923-16383", "0-5460", "5461-10922"], true),
        (["10000-16383", "0-5460", "5461-9999"], false),
        (["0-5460", "0-5460", "5461-10922"], false),
    ] {
        let mut store = three();
        let before = store.slots();
        let served: [SlotSet; 3] = served.map(|slots| slots.parse().unwrap());
        let servers = (100..).zip(served.clone()).map(|(pod, slots)| {
            let (id, fixed_slots) = (ServerId(pod.into()), Some(slots));
            (
                uid(pod),
                ValkeyServerReport {
                    id,
                    fixed_slots,
                    ..ValkeyServerReport::default()
                },
            )
        });
        let answer = LoadReport {
            servers: servers.collect(),
            ..LoadReport::default()
        };
        let now = at(store.cell.now);
        store.cell.planner.show(now, |observed| {
            observed.loads = Some([(uid(1), answer)].into())
        });
        assert_eq!(outcomes(&store.run(2)), []);
        assert_eq!(store.run(60), [], "it stays so");
        let expected = if is_adopted {
            served.to_vec()
        } else {
            before.into_values().collect()
        };
        assert_eq!(Vec::from_iter(store.slots().into_values()), expected);
    }
}

#[test]
fn a_replica_is_expected_back_unless_its_shard_has_gone_on_without_its_pod() {
    type Change = fn(&mut Store);
    let is_pending: Change = |store| {
        let selected = store.cell.inventory.selected.as_mut().unwrap();
        selected.pending.insert("store-1".into());
    };
    let cases: [(&str, Change, bool); 3] = [
        ("scaled away", |_| {}, false),
        ("its next pod is pending", is_pending, true),
        ("its primary is away too", |store| store.delete(100), true),
    ];
    for (case, change, expected) in cases {
        let mut store = Store::new(Some(1), true, &[1, 3]);
        store.run(30);
        let is_expected = |store: &Store| {
            let disk = store.map().disk_by_pod_name("store-1");
            disk.is_some_and(|disk| disk.replica_of.is_some())
        };
        store.delete(101);
        change(&mut store);
        store.run(5);
        assert!(is_expected(&store), "{case}");
        store.run(10);
        assert_eq!(is_expected(&store), expected, "{case}");
        store.run(HOLD_TIME_DEFAULT.as_secs());
        assert_eq!(is_expected(&store), expected, "{case}");
    }
}

#[test]
fn a_pod_that_returns_keeps_its_slots_if_others_would_evict_keys_for_them() {
    for (eviction, free, first_polled, primaries, keeps) in [
        (KeyEvictionState::WhenFull, 60, 100, 3, false),
        (KeyEvictionState::WhenFull, 40, 100, 3, true),
        (KeyEvictionState::Ongoing, 0, 102, 3, true),
        (KeyEvictionState::Ongoing, 0, 100, 2, false),
        (KeyEvictionState::Never, 40, 100, 3, false),
    ] {
        let mut store = Store::new(Some(3), true, &[1, 2, 3]);
        let memory = ServerMemory {
            used: 100,
            free,
            eviction,
            ..ServerMemory::default()
        };
        let report = LoadReport {
            memory: (first_polled..103)
                .map(|n| (uid(n), memory.clone()))
                .collect(),
            ..LoadReport::default()
        };
        store.cell.planner.show(at(store.cell.now), |observed| {
            observed.loads = Some([(uid(1), report)].into())
        });
        store.cell.pod(102).ending = true;
        store.change_policy(|policy| policy.primaries = Some(primaries));
        store.run(5);
        assert_eq!(
            store.slots().contains_key("store-2"),
            keeps,
            "{memory:?}, {primaries}"
        );
    }
}

#[test]
fn a_store_with_as_many_disks_as_primaries_lacks_no_replica() {
    assert!(
        !Store::new(Some(2), false, &[1, 2])
            .replication()
            .relies_on_disks
    );
    let mut store = Store::new(Some(2), true, &[1, 2]);
    assert!(store.replication().relies_on_disks);
    store
        .cell
        .inventory
        .selected
        .as_mut()
        .unwrap()
        .pending
        .insert("store-2".into());
    store.run(1);
    assert!(!store.replication().relies_on_disks);
}

#[test]
fn the_first_slots_wait_for_every_server_with_a_disk() {
    let ways_out: [fn(&mut Store); 4] = [
        |store| store.cell.pod(101).node = "node-2".into(),
        |store| store.delete(101),
        |store| store.change_policy(|policy| policy.hold_time = Some(Duration::ZERO)),
        |store| drop(store.run(HOLD_TIME_DEFAULT.as_secs())),
    ];
    for way_out in ways_out {
        // Node 9 has no agent.
        let mut store = Store::starting(Some(1), true, &[1, 9]);
        store.run(100);
        store.take_over();
        store.run(20);
        assert_eq!(store.slots().len(), 0);
        assert_eq!(
            store.cell.report().awaited_servers.unwrap().pods,
            ["store-1"]
        );
        way_out(&mut store);
        store.run(5);
        assert_eq!(store.slots().len(), 1);
        assert_eq!(store.cell.report().awaited_servers, None);
    }
    assert_eq!(Store::new(Some(1), false, &[1, 9]).slots().len(), 1);
}
