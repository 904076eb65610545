use std::collections::BTreeSet;

use serde_json::{Value, json};
use slotmesh_map::slot::SlotSet;

use super::*;
use crate::table::maps::WatchedMaps;
use crate::visitor::RememberedSlotOwner;

const NOW: u64 = 1_800_000_000;
const IDLE_SECONDS: u64 = 60;
const VISITORS: u32 = 3000;

/// Pods named by their indexes. All slots have the epoch as their token.
fn map(epoch: u64, shares: &[&str]) -> Value {
    let owners = shares.iter().enumerate().map(|(index, slots)| {
        let (name, address) = (index.to_string(), format!("10.0.0.{index}:80"));
        json!({"name": name, "uid": name, "address": address, "slots": slots})
    });
    json!({
        "cluster": "c", "cell": "a", "era": 0, "epoch": epoch, "stale": false,
        "members": [], "owners": Vec::from_iter(owners),
    })
}

pub fn four_pods() -> Value {
    map(5, &["0-4095", "4096-8191", "8192-12287", "12288-16383"])
}

/// Pod 1 has got all slots of pod 0.
fn after_loss() -> Value {
    map(6, &["", "0-8191", "8192-12287", "12288-16383"])
}

pub fn table(map: Value) -> RoutingTable {
    let mut maps = WatchedMaps::default();
    maps.insert(serde_json::from_value(map).unwrap()).unwrap();
    RoutingTable::from_maps(&maps)
}

fn view(table: &RoutingTable) -> VisitorPlacer<'_> {
    VisitorPlacer {
        table,
        idle_seconds: Some(IDLE_SECONDS),
    }
}

/// An active browser whom a router with that table has served in the slot.
fn visitor(id: u32, slot: Slot, table: &RoutingTable) -> VisitorCookie {
    let (assignment, pod) = table.get(slot).unwrap();
    VisitorCookie {
        id,
        slot,
        key_fingerprint: None,
        activity: VisitorLastActivity::SeenAt(NOW),
        has_opened_stream: false,
        cluster_era_hash: assignment.cluster_era_hash,
        session_owner: Some(RememberedSlotOwner {
            pod_fingerprint: pod.uid_fingerprint,
            token: assignment.token,
        }),
        suspected_pod: None,
        former_place: None,
        revision: 2.try_into().ok(),
        renewal: LastActivityAccuracy::Within { seconds: 6 },
        was_written_with_keep_slots_in_use: true,
    }
}

fn visitor_of_pod_0(id: u32) -> VisitorCookie {
    visitor(id, Slot::new(7).unwrap(), &table(four_pods()))
}

fn pod(table: &RoutingTable, slot: Slot) -> usize {
    table.get(slot).unwrap().0.pod_index
}

fn new_slot(view: &VisitorPlacer<'_>, visitor_cookie: &VisitorCookie) -> Slot {
    match view.place_returning_visitor(visitor_cookie, NOW) {
        VisitorPlacement::NewSlot(slot) => slot,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_shares(table: &RoutingTable, slots: impl Iterator<Item = Slot>, percents: [u32; 4]) {
    let mut counts = [0_u32; 4];
    slots.for_each(|slot| counts[pod(table, slot)] += 1);
    for (count, percent) in counts.into_iter().zip(percents) {
        let expected = VISITORS * percent / 100;
        assert!(count.abs_diff(expected) <= expected / 10, "{counts:?}");
    }
}

#[test]
fn the_visitors_of_one_lost_slot_are_spread_by_capacity() {
    let mut map = after_loss();
    map["owners"][3]["capacity"] = 200.into();
    let (table, crowd) = (table(map), visitor_of_pod_0(0));
    let slots = (0..VISITORS).map(|id| new_slot(&view(&table), &VisitorCookie { id, ..crowd }));
    assert_shares(&table, slots, [0, 25, 25, 50]);
}

#[test]
fn newcomers_are_spread_by_capacity_over_the_pods_that_stay() {
    let mut map = four_pods();
    map["owners"][0]["draining"] = true.into();
    map["owners"][1]["unhealthy"] = true.into();
    map["owners"][3]["capacity"] = 300.into();
    let table = table(map);
    // Loads in proportion to the capacities favour nobody.
    let load = |pod| Some(PodRequestLoad::Requests(if pod == 3 { 300 } else { 100 }));
    for view in [view(&table), by_default(&table)] {
        let slots = (0..VISITORS).map(|id| {
            view.place_new_visitor(PODS_SAMPLED_PER_NEW_VISITOR * id, load)
                .unwrap()
        });
        assert_shares(&table, slots, [0, 0, 25, 75]);
    }
}

#[test]
fn newcomers_prefer_an_empty_pod_unless_it_fails_or_is_out_of_reach() {
    let table = table(four_pods());
    let full = Some(PodRequestLoad::Requests(9));
    for (last, shares) in [
        (Some(PodRequestLoad::Requests(0)), 85..=95),
        (Some(PodRequestLoad::Failing), 0..=0),
        (None, 0..=0),
    ] {
        let load = |pod: usize| [full, full, full, last][pod];
        let slots = (0..VISITORS).map(|id| {
            view(&table)
                .place_new_visitor(PODS_SAMPLED_PER_NEW_VISITOR * id, load)
                .unwrap()
        });
        let got = slots.filter(|slot| pod(&table, *slot) == 3).count() as u32;
        assert!(shares.contains(&(100 * got / VISITORS)), "{last:?}: {got}");
    }
}

#[test]
fn routers_that_see_the_same_empty_pod_fill_it_slowly_and_no_further_than_the_others() {
    const PODS: usize = 32;
    let shares = Vec::from_iter((0..PODS).map(|pod| format!("{}-{}", 512 * pod, 512 * pod + 511)));
    let table = table(map(1, &Vec::from_iter(shares.iter().map(String::as_str))));
    let mut routers = [[20; PODS]; 5];
    routers.iter_mut().for_each(|loads| loads[0] = 0);
    for number in 0..1000 {
        let loads = &mut routers[number as usize % 5];
        let load = |pod: usize| Some(PodRequestLoad::Requests(loads[pod]));
        let slot = view(&table)
            .place_new_visitor(PODS_SAMPLED_PER_NEW_VISITOR * number, load)
            .unwrap();
        loads[pod(&table, slot)] += 1;
        let total = |pod: usize| routers.iter().map(|loads| loads[pod]).sum::<u32>();
        match number {
            199 => assert!((30..=60).contains(&total(0)), "{routers:?}"),
            999 => assert!((120..=135).contains(&total(0)), "{routers:?}"),
            _ => {}
        }
    }
}

#[test]
fn visitors_leave_most_slots_idle_only_where_slots_in_use_are_kept() {
    for (slots, idle_seconds, expected) in [
        ("0-99,200-4999", Some(60), 24..=32),
        ("5,10-24", Some(60), 1..=2),
        ("16383", Some(60), 1..=1),
        ("0-99,200-4999", None, 400..=500),
    ] {
        let table = table(map(1, &[slots]));
        let view = VisitorPlacer {
            idle_seconds,
            ..view(&table)
        };
        let used = (0..500)
            .map(|draw| {
                view.place_new_visitor(draw, |_| Some(PodRequestLoad::Requests(0)))
                    .unwrap()
            })
            .collect::<BTreeSet<_>>()
            .len();
        assert!(expected.contains(&used), "{used} of {slots}");
    }
}

#[test]
fn routers_agree_on_a_new_place_whatever_a_further_pod_gets() {
    let first = table(after_loss());
    let second = map(7, &["", "0-8191", "8192-12287", "12288-16382", "16383"]);
    let (second, crowd) = (table(second), visitor_of_pod_0(0));
    let mut agreed = 0;
    for id in 0..100 {
        let visitor_cookie = VisitorCookie { id, ..crowd };
        let slot = new_slot(&view(&second), &visitor_cookie);
        if pod(&second, slot) != 4 {
            assert_eq!(slot, new_slot(&view(&first), &visitor_cookie));
            agreed += 1;
        }
    }
    assert!(agreed > 60, "{agreed}");
}

#[test]
fn a_router_whose_map_lags_waits_and_places_nobody() {
    let lagging = table(four_pods());
    let with_new_pod = map(
        6,
        &["8-4095", "4096-8191", "8192-12287", "12288-16383", "0-7"],
    );
    for newer in [after_loss(), with_new_pod] {
        let mut visitor_cookie = visitor(1, Slot::new(7).unwrap(), &table(newer));
        assert_eq!(
            view(&lagging).place_returning_visitor(&visitor_cookie, NOW),
            VisitorPlacement::AwaitMap
        );
        visitor_cookie.activity = VisitorLastActivity::SeenAt(NOW - MAP_LAG_SECONDS_MAX - 1);
        assert_eq!(
            view(&lagging).place_returning_visitor(&visitor_cookie, NOW),
            VisitorPlacement::SameSlot
        );
    }
}

#[test]
fn a_visitor_keeps_the_slot_unless_the_pod_has_lost_it_for_good() {
    let with = |mut map: Value, field: &str, value: Value| {
        map[field] = value;
        map
    };
    let mut provisional = with(after_loss(), "provisional", true.into());
    provisional["tokens"] = json!([{"slots": "0-4095", "token": 7}]);
    for (case, map) in [
        ("a new token", with(four_pods(), "epoch", 9.into())),
        ("an older token", with(four_pods(), "epoch", 2.into())),
        ("a provisional owner", provisional),
        ("another cluster", with(after_loss(), "cluster", "d".into())),
        ("no owner", map(6, &["", "4096-8191"])),
    ] {
        let place = view(&table(map)).place_returning_visitor(&visitor_of_pod_0(1), NOW);
        assert_eq!(place, VisitorPlacement::SameSlot, "{case}");
    }
    let table = table(after_loss());
    let without_keeping = VisitorPlacer {
        idle_seconds: None,
        ..view(&table)
    };
    assert_eq!(
        without_keeping.place_returning_visitor(&visitor_of_pod_0(1), NOW),
        VisitorPlacement::SameSlot
    );
}

#[test]
fn nobody_is_placed_in_a_slot_that_may_go_back() {
    let mut map = after_loss();
    map["provisional"] = true.into();
    map["tokens"] = json!([{"slots": "0-4095", "token": 7}]);
    let table = table(map);
    for draw in 0..200 {
        let slot = view(&table)
            .place_new_visitor(draw, |_| Some(PodRequestLoad::Requests(0)))
            .unwrap();
        assert!(slot.number() > 4095);
    }
}

#[test]
fn only_an_idle_visitor_leaves_a_pod_that_drains() {
    let mut map = four_pods();
    map["owners"][0]["draining"] = true.into();
    let table = table(map);
    // A visitor cookie is up to `renewal_seconds` older than the last request.
    for (case, silence, renewal_seconds, has_opened_stream, leaves) in [
        ("idle", 66, Some(6), false, true),
        ("maybe active", 65, Some(6), false, false),
        (
            "renewed by a router with a longer idleSeconds",
            119,
            Some(60),
            false,
            false,
        ),
        ("never renewed", 9999, None, false, false),
        ("logged out", NOW, Some(6), false, true),
        ("stream", 9999, Some(6), true, false),
    ] {
        let visitor_cookie = VisitorCookie {
            activity: match silence {
                NOW => VisitorLastActivity::LoggedOut,
                _ => VisitorLastActivity::SeenAt(NOW - silence),
            },
            renewal: renewal_seconds.map_or(LastActivityAccuracy::NotYetObserved, |seconds| {
                LastActivityAccuracy::Within { seconds }
            }),
            has_opened_stream,
            ..visitor_of_pod_0(1)
        };
        let place = view(&table).place_returning_visitor(&visitor_cookie, NOW);
        let has_left = matches!(place, VisitorPlacement::NewSlot(slot) if pod(&table, slot) != 0);
        assert_eq!(has_left, leaves, "{case}");
    }
}

#[test]
fn idle_visitors_change_their_pod_only_to_give_new_pods_their_share() {
    let two_pods = table(map(1, &["0-8191", "8192-16383"]));
    let mut four = map(9, &["0-4095", "8192-12287", "4096-8191", "12288-16383"]);
    four["tokens"] = json!([{"slots": "0-4095,8192-12287", "token": 1}]);
    let (four, later) = (table(four), NOW + 1000);
    let slots = (0..VISITORS).map(|number| {
        let old_pod = number as usize % 2;
        let fingerprint = two_pods.pods[old_pod].uid_fingerprint;
        let id = view(&two_pods).find_visitor_id_that_hashes_to_pod(1000 * number, fingerprint);
        let visitor_cookie = visitor(id, Slot::new(8192 * old_pod as u16).unwrap(), &two_pods);
        assert_eq!(
            view(&two_pods).place_returning_visitor(&visitor_cookie, later),
            VisitorPlacement::SameSlot
        );
        match view(&four).place_returning_visitor(&visitor_cookie, later) {
            VisitorPlacement::NewSlot(slot) if pod(&four, slot) >= 2 => slot,
            VisitorPlacement::SameSlot => visitor_cookie.slot,
            other => panic!("{other:?}"),
        }
    });
    assert_shares(&four, slots, [25; 4]);
}

#[test]
fn a_client_that_has_not_shown_that_it_takes_renewals_follows_its_slot() {
    let visitor_cookie = VisitorCookie {
        renewal: LastActivityAccuracy::NotYetObserved,
        ..visitor_of_pod_0(1)
    };
    for map in [after_loss(), map(6, &["8-4095", "0-7,4096-16383"])] {
        assert_eq!(
            view(&table(map)).place_returning_visitor(&visitor_cookie, NOW),
            VisitorPlacement::SameSlot
        );
    }
}

#[test]
fn a_reserved_slot_is_handed_out_only_by_a_pod_that_has_no_other() {
    for (slots, is_handed_out) in [("0-16383", false), ("62-63,127", false), ("63,127", true)] {
        let table = table(map(1, &[slots]));
        let view = VisitorPlacer {
            idle_seconds: None,
            ..view(&table)
        };
        let mut slots = (0..300).map(|id| {
            view.place_new_visitor(id, |_| Some(PodRequestLoad::Requests(0)))
                .unwrap()
        });
        assert!(slots.all(|slot| is_reserved_for_moves(slot) == is_handed_out));
    }
}

#[test]
fn the_former_pod_is_named_while_it_lives_and_for_some_minutes() {
    let former = visitor_of_pod_0(1)
        .previous_placement_after_move(0, NOW)
        .unwrap();
    let address = "10.0.0.0:80".parse().ok();
    let mut planned = after_loss();
    planned["moves"] = json!([{"slots": "0-4095", "reason": "OwnersEnded", "previousOwner": {"address": address}}]);
    for (map, later, expected) in [
        (four_pods(), 0, address),
        (planned.clone(), 300, address),
        (planned, 301, None),
        (after_loss(), 0, None),
    ] {
        let previous = view(&table(map)).previous_owner(former, NOW + later);
        assert_eq!(previous, expected);
    }
}

#[test]
fn a_visitor_whose_slot_has_moved_stays_with_a_pod_that_has_others() {
    let table = table(map(6, &["8-4095", "0-7,4096-8191", "8192-16383"]));
    for id in 0..20 {
        assert_eq!(
            pod(&table, new_slot(&view(&table), &visitor_of_pod_0(id))),
            0
        );
    }
}

fn by_default(table: &RoutingTable) -> VisitorPlacer<'_> {
    VisitorPlacer {
        table,
        idle_seconds: None,
    }
}

fn key_with(tag: SlotSelectingTag) -> TaggedKey {
    TaggedKey::parse(&tag.prepend_to(b"id")).unwrap()
}

#[test]
fn cookie_and_tag_stay_with_a_pod_for_as_long_as_it_keeps_visitors() {
    let before = table(four_pods());
    let tag = by_default(&before)
        .tag_for_pod_and_slot(before.pods[0].uid_fingerprint, Slot::new(7).unwrap());
    let visitor_cookie = VisitorCookie {
        renewal: LastActivityAccuracy::NotYetObserved,
        was_written_with_keep_slots_in_use: false,
        ..visitor(1, tag.slot(), &before)
    };
    let moved = SlotSet::from_iter([tag.slot()]);
    let (rest, moved) = (before.pods[0].slots.difference(&moved), moved.to_string());
    let balanced = map(6, &[&rest.to_string(), &moved, "4096-16383"]);
    let with = |pointer: &str, field: &str, value: Value| {
        let mut map = balanced.clone();
        map.pointer_mut(pointer).unwrap()[field] = value;
        map
    };
    let mut provisional = with("", "provisional", true.into());
    provisional["tokens"] = json!([{"slots": moved, "token": 7}]);
    let mut all_provisional = provisional.clone();
    all_provisional["moves"] = json!([{"slots": rest.to_string(), "reason": "OwnersFailed"}]);
    // The pod by default, and with `keepSlotsInUse`.
    for (case, map, pods) in [
        ("balanced", balanced.clone(), [0, 0]),
        ("the slot's next owner has died", provisional, [0, 0]),
        ("its own slots are a dead pod's", all_provisional, [0, 0]),
        ("no owner", with("/owners/1", "slots", "".into()), [0, 0]),
        ("another era", with("", "era", 1.into()), [0, 0]),
        (
            "unhealthy",
            with("/owners/0", "unhealthy", true.into()),
            [0, 0],
        ),
        (
            "draining",
            with("/owners/0", "draining", true.into()),
            [1, 0],
        ),
        ("without slots", after_loss(), [1, 1]),
        ("replaced", with("/owners/0", "uid", "next".into()), [1, 1]),
    ] {
        let table = table(map);
        for (view, expected) in [by_default(&table), view(&table)].iter().zip(pods) {
            let by_cookie = match view.place_returning_visitor(&visitor_cookie, NOW) {
                VisitorPlacement::NewSlot(slot) => slot,
                _ => tag.slot(),
            };
            let by_tag = view
                .slot_for_tagged_key(key_with(tag))
                .unwrap_or(tag.slot());
            let found = [by_cookie, by_tag].map(|slot| pod(&table, slot));
            assert_eq!(found, [expected; 2], "{case}");
        }
    }
}

#[test]
fn a_plain_tag_names_no_pod() {
    let shares = Vec::from_iter((0..64).map(|pod| format!("{}-{}", 256 * pod, 256 * pod + 255)));
    let table = table(map(1, &Vec::from_iter(shares.iter().map(String::as_str))));
    for slot in (0..SLOT_COUNT).filter_map(Slot::new) {
        assert_eq!(
            by_default(&table)
                .slot_for_tagged_key(key_with(SlotSelectingTag::default_for_slot(slot))),
            None
        );
    }
}

/// Each of the first `old` pods has an equal range, and has given the end of it to further pods.
fn scaled_out(cluster: usize, old: usize, pods: usize) -> RoutingTable {
    let count = usize::from(SLOT_COUNT);
    let mut shares = vec![SlotSet::empty(); pods];
    for number in 0..count {
        let is_kept = (number * old % count) * pods < old * count;
        let pod = if is_kept {
            number * old / count
        } else {
            old + number % (pods - old)
        };
        shares[pod].insert(Slot::new(number as u16).unwrap());
    }
    let owners = shares.iter().enumerate().map(|(pod, slots)| {
        let (uid, slots) = (format!("{cluster}/{pod}"), slots.to_string());
        json!({"name": uid, "uid": uid, "address": "10.0.0.1:80", "slots": slots})
    });
    let mut map = map(1, &[]);
    map["owners"] = Vec::from_iter(owners).into();
    table(map)
}

/// `docs/cookies.md` has these figures.
#[test]
fn a_tag_is_seldom_taken_for_that_of_another_pod() {
    for (old, pods, clusters, moved_max_in_1000) in [
        (3, 5, 100, 0),
        (20, 40, 40, 1),
        (100, 200, 10, 5),
        (500, 1000, 1, 60),
    ] {
        let (mut ids, mut moved) = (0, 0);
        for cluster in 0..clusters {
            let (before, after) = (
                scaled_out(cluster, old, old),
                scaled_out(cluster, old, pods),
            );
            for (index, first) in before.pods.iter().enumerate() {
                for slot in first.slots.iter().take(TAGS_IN_USE_PER_POD_MAX) {
                    let tag = by_default(&before).tag_for_pod_and_slot(first.uid_fingerprint, slot);
                    assert_eq!(pod(&before, tag.slot()), index);
                    let slot = by_default(&after).slot_for_tagged_key(key_with(tag));
                    ids += 1;
                    moved += usize::from(pod(&after, slot.unwrap_or(tag.slot())) != index);
                }
            }
        }
        println!("{old} to {pods} pods: {moved} of {ids} ids move");
        assert!(
            1000 * moved <= moved_max_in_1000 * ids,
            "{old} pods: {moved} of {ids}"
        );
    }
}

/// Routers of 0.7.0 compute a score for every pod, and walk the ring step by step. During an
/// upgrade both releases must send a visitor to the same pod and slot.
#[test]
fn homes_and_slots_are_those_of_the_released_routers() {
    for pods in [3, 127, 129, 1000] {
        let share =
            |pod: usize| format!("{}-{}", pod * 16_384 / pods, (pod + 1) * 16_384 / pods - 1);
        let shares = Vec::from_iter((0..pods).map(share));
        let mut map = map(5, &Vec::from_iter(shares.iter().map(String::as_str)));
        for (index, owner) in map["owners"].as_array_mut().unwrap().iter_mut().enumerate() {
            owner["address"] = json!(format!("10.0.{}.{}:80", index / 250, index % 250));
            owner["capacity"] = json!([100, 100, 50, 300][index % 4]);
        }
        let table = table(map);
        let view = by_default(&table);
        for id in (0..300).map(|number| hash::splitmix64(number) as u32) {
            let score = |pod: &PodIndex| {
                let pod = &table.pods[*pod];
                let draw =
                    hash::splitmix64(u64::from(id) << 32 | u64::from(pod.uid_fingerprint)) >> 32;
                f64::from(pod.capacity) / -((draw as f64 + 0.5) / 2_f64.powi(32)).ln()
            };
            let home = (0..pods).max_by(|first, second| score(first).total_cmp(&score(second)));
            assert_eq!(view.hash_visitor_id_to_pod(id), home);
            let start = hash::splitmix64(u64::from(id % 16_384)) % 16_384;
            let slot = (0..16_384)
                .filter_map(|step| Slot::new(((start + step * 10_127) % 16_384) as u16))
                .find(|slot| {
                    !is_reserved_for_moves(*slot) && table.pods[home.unwrap()].slots.contains(*slot)
                });
            assert_eq!(view.choose_visitor_slot_on_pod(id, home.unwrap()), slot);
        }
    }
}
