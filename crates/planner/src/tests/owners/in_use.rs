//! Slots in use stay with their living pods.

use slotmesh_map::slot::slot_of_key;
use slotmesh_map::slot_use::is_reserved_for_moves;

use super::*;

const USE: KeepSlotsInUsePolicy = KeepSlotsInUsePolicy {
    idle_after: Duration::from_secs(20),
    max_wait: Duration::from_secs(100),
    routers_assign_keys: false,
};

fn keys(count: usize) -> SlotSet {
    (0..count)
        .map(|n| slot_of_key(format!("visitor-{}", n * 7919).as_bytes()))
        .map(|slot| (slot.number(), slot.number()))
        .collect()
}

impl Cell {
    /// A cluster at rest in which so many keys are in use.
    fn in_use(pods: u8, live_keys: usize) -> Self {
        let mut cell = Self::new(pods);
        let mut policy = Policy::default();
        policy.balancing.keep_slots_in_use = Some(USE);
        cell.set_policy(policy);
        cell.run();
        cell.router = Some(keys(live_keys));
        cell.run();
        cell
    }

    fn scale_out(&mut self, pods: std::ops::RangeInclusive<u8>) {
        self.pods()
            .extend(pods.map(|n| (uid(n), pod(n, n % 4 + 1))));
    }

    /// Plans until the routers are asked to park, and returns that poll unanswered.
    fn until_parking(&mut self) -> SlotUsePoll {
        while !self.planner.is_parking_due() {
            assert!(self.run_for(100).iter().all(|map| map.moves == 0));
            assert!(self.now < 1_000_000, "nothing is parked");
        }
        self.planner.begin_slot_use_poll(at(self.now)).unwrap()
    }

    fn idle_owners(&self) -> Vec<Uid> {
        self.planner.map().unwrap().idle_owners.clone()
    }

    /// The slots in use of each pod that has some.
    fn used(&self) -> BTreeMap<String, SlotSet> {
        let in_use = self.router.clone().unwrap();
        self.slots()
            .into_iter()
            .map(|(name, slots)| (name, slots.intersection(&in_use)))
            .filter(|(_, slots)| !slots.is_empty())
            .collect()
    }

    fn ranges(&self) -> usize {
        self.slots()
            .values()
            .map(|slots| slots.ranges().count())
            .sum()
    }

    fn is_even(&self) -> bool {
        let slot_counts = self.slot_counts();
        slot_counts.iter().max().unwrap() - slot_counts.iter().min().unwrap() <= 1
    }
}

#[test]
fn new_pods_get_their_share_from_idle_slots_at_once() {
    let mut cell = Cell::in_use(3, 300);
    let used = cell.used();
    cell.scale_out(104..=105);
    cell.run_for(1000);
    assert!(cell.is_even());
    assert_eq!(cell.used(), used);
    assert!(cell.run().is_empty() && cell.report().waiting_slots.is_empty());
}

#[test]
fn the_rest_of_the_share_follows_in_batches_as_slots_fall_idle() {
    let mut cell = Cell::in_use(3, 0);
    let mut in_use = SlotSet::full();
    cell.router = Some(in_use.clone());
    cell.run();
    cell.scale_out(104..=104);
    cell.run();
    let waiting = cell.report().waiting_slots;
    assert_eq!(waiting.iter().map(|wait| wait.slots).sum::<u16>(), 4096);
    assert!(
        waiting
            .iter()
            .all(|wait| (wait.cause, wait.until) == (PendingMoveCause::Rebalance, None))
    );
    let mut maps = 0;
    for _ in 0..100 {
        in_use.take_lowest(200);
        cell.router = Some(in_use.clone());
        maps += cell.run_for(1000).len();
        assert!(cell.slots()["rooms-104"].intersection(&in_use).is_empty());
    }
    assert!((4..=16).contains(&maps), "{maps} maps");
    assert!(cell.is_even() && cell.report().waiting_slots.is_empty());
}

#[test]
fn slots_that_come_into_use_again_before_their_batch_are_reported_as_waiting() {
    let mut cell = Cell::in_use(3, 0);
    let slot = cell.slots()["rooms-101"].clone().take_lowest(1);
    cell.router = Some(slot.clone());
    cell.run_for(2000);

    // The slot becomes idle 2 s into the pause that follows the drain's first batch.
    cell.router = Some(SlotSet::empty());
    cell.run_for(18_000);
    cell.pod(101).capacity = 0;
    cell.run_for(3500);
    // An edit of the spec causes a plan, which finds the slot idle.
    let mut policy = Policy::default();
    policy.balancing.keep_slots_in_use = Some(KeepSlotsInUsePolicy {
        max_wait: 2 * USE.max_wait,
        ..USE
    });
    cell.set_policy(policy);
    cell.run_for(500);
    assert_eq!(cell.slots()["rooms-101"], slot);
    assert!(cell.report().waiting_slots.is_empty());

    cell.router = Some(slot.clone());
    cell.run_for(5000);
    assert_eq!(cell.slots()["rooms-101"], slot);
    let waiting = cell.report().waiting_slots;
    assert_eq!(Vec::from_iter(waiting.iter().map(|wait| wait.slots)), [1]);
}

#[test]
fn a_key_that_began_after_the_last_poll_stays() {
    let mut cell = Cell::in_use(3, 0);
    cell.now = cell.planner.next_slot_use_poll().unwrap().as_micros() / 1000;
    cell.run_for(100);
    cell.router = Some(SlotSet::full());
    cell.pod(101).capacity = 0;
    assert!(cell.run().iter().all(|map| map.moves == 0));
}

#[test]
fn only_parked_slots_move_and_one_in_which_a_key_has_begun_is_called_off() {
    let mut cell = Cell::in_use(3, 0);
    cell.scale_out(104..=104);
    let poll = cell.until_parking();
    let mut parked = poll.parking.as_ref().unwrap().all_slots();
    assert_eq!(parked.len(), 4096);
    cell.router = Some(parked.take_lowest(1));
    cell.answer(&poll);
    cell.run_for(100);
    assert_eq!(cell.slots()["rooms-104"], parked);
    assert_eq!(
        cell.planner
            .take_narrowed_parking_request()
            .unwrap()
            .all_slots(),
        parked
    );
}

#[test]
fn no_write_begins_on_an_old_answer() {
    let mut cell = Cell::in_use(3, 0);
    cell.scale_out(104..=104);
    let poll = cell.until_parking();
    cell.answer(&poll);
    cell.now += 1300;
    assert!(cell.run_for(100).iter().all(|map| map.moves == 0));
    assert!(
        cell.planner
            .take_narrowed_parking_request()
            .unwrap()
            .slots
            .is_empty()
    );
    cell.run();
    assert!(cell.is_even());
}

#[test]
fn requests_are_not_parked_again_and_again_for_maps_that_are_refused() {
    let mut cell = Cell::in_use(3, 0);
    cell.scale_out(104..=104);
    let poll = cell.until_parking();
    cell.answer(&poll);
    cell.now += 100;
    assert_eq!(
        cell.planner.propose(at(cell.now)).unwrap().unwrap().moves,
        4096
    );
    let (recorded, failed_at) = (cell.planner.map().cloned(), cell.now);
    cell.planner.reload(recorded, at(cell.now));
    cell.until_parking();
    assert!(cell.now >= failed_at + 20_000);
}

#[test]
fn a_deadline_parks_the_slots_in_use_and_does_not_wait_for_a_poll_that_never_ends() {
    let mut cell = Cell::in_use(3, 300);
    let ends_at = cell.now + 30_000;
    (cell.pod(101).ending, cell.pod(101).ends_at) = (true, Some(at(ends_at)));
    cell.run();
    let parking = cell.until_parking().parking.unwrap();
    assert_eq!(parking.all_slots(), cell.used()["rooms-101"]);
    let next = cell.planner.next_deadline().unwrap();
    assert!(next < at(ends_at - 1000));
    let map = cell.planner.propose(next).unwrap().unwrap();
    assert_eq!(map.interrupted_slot_count, parking.all_slots().len());
}

#[test]
fn overdue_slots_stay_with_the_pod_that_an_unconfirmed_map_gave_them_to() {
    let mut cell = Cell::in_use(3, 300);
    let ends_at = cell.now + 30_000;
    (cell.pod(101).ending, cell.pod(101).ends_at) = (true, Some(at(ends_at)));
    cell.run();
    cell.until_parking();
    cell.now = ends_at - 1000;
    let unconfirmed = cell.planner.propose(at(cell.now)).unwrap().unwrap();
    cell.planner.reload(Some(unconfirmed.map), at(cell.now));
    cell.pod(102).capacity = 10;
    cell.update_planner();
    let next = cell.planner.propose(at(cell.now + 500)).unwrap().unwrap();
    assert_eq!(next.moves, 0);
}

#[test]
fn a_terminating_pod_that_nobody_relieves_may_end_while_its_slots_are_idle() {
    let mut cell = Cell::in_use(2, 1);
    let busy = if cell.used().contains_key("rooms-101") {
        101
    } else {
        102
    };
    (cell.pod(101).ending, cell.pod(102).ending) = (true, true);
    cell.run();
    assert_eq!(cell.idle_owners(), [uid(203 - busy)]);
    cell.router = Some(SlotSet::empty());
    cell.run_for(22_000);
    assert_eq!(cell.idle_owners(), [uid(101), uid(102)]);
    assert_eq!(
        cell.slot_counts(),
        [8192, 8192],
        "it may sleep for minutes yet"
    );
    cell.router = None;
    cell.run_for(2000);
    assert_eq!(cell.idle_owners(), []);
}

#[test]
fn a_pod_that_leaves_the_selector_keeps_slots_in_use_until_its_deadline() {
    let exists = |ends_at| DeselectedPod::Exists {
        ready: true,
        ends_at,
    };
    let mut cell = Cell::in_use(3, 300);
    let used = cell.used()["rooms-101"].clone();
    cell.pods().remove(&uid(101));
    cell.deselected.insert(uid(101), exists(None));
    cell.run();
    assert_eq!(
        cell.report().waiting_slots[0].cause,
        PendingMoveCause::Drained
    );
    cell.take_over();
    cell.run_for(30_000);
    assert_eq!(cell.slots()["rooms-101"], used);

    let ends_at = Duration::from_millis(cell.now + 15_000);
    cell.planner
        .set_wall_clock(at(cell.now), Duration::from_millis(cell.now));
    cell.deselected.insert(uid(101), exists(Some(ends_at)));
    assert!(cell.run_for(9500).is_empty());
    assert_eq!(cell.run_for(1000)[0].interrupted_slot_count, used.len());
    cell.run();
    assert!(!cell.slots().contains_key("rooms-101"));
    assert_eq!(cell.planner.deselected_pods(), []);
}

#[test]
fn a_terminating_pod_keeps_slots_in_use_until_they_are_idle() {
    let mut cell = Cell::in_use(3, 300);
    let used = cell.used()["rooms-101"].clone();
    cell.pod(101).ending = true;
    cell.run_for(300);
    assert_eq!(cell.slots()["rooms-101"], used);
    let map = cell.planner.map().unwrap();
    assert!(
        map.owners()
            .any(|(_, owner)| owner.uid == uid(101) && owner.is_draining())
    );
    let [waiting] = cell.report().waiting_slots.try_into().unwrap();
    assert_eq!(
        (waiting.slots, waiting.cause),
        (used.len(), PendingMoveCause::Terminating)
    );
    cell.router = Some(SlotSet::empty());
    assert!(cell.run_for(18_000).is_empty());
    let maps = cell.run_for(4000);
    assert_eq!(
        (
            maps.len(),
            maps[0].interrupted_slot_count,
            cell.slot_counts()[0]
        ),
        (1, 0, 0)
    );
    assert_eq!(cell.moves(), ["OwnersEnded rooms-101 5462"]);
}

#[test]
fn the_wait_ends_with_the_grace_period_or_the_longest_wait() {
    for (grace, waits) in [(Some(30), 25), (Some(600), 100), (None, 100)] {
        let mut cell = Cell::in_use(3, 300);
        let (used, began) = (cell.used()["rooms-101"].len(), cell.now);
        match grace {
            Some(seconds) => {
                cell.pod(101).ending = true;
                cell.pod(101).ends_at = Some(at(began + 1000 * seconds));
            }
            None => cell.pod(101).capacity = 0,
        }
        let maps = cell.run_for(1000 * waits - 500);
        assert!(maps.iter().all(|map| map.drained.is_empty()));
        assert_eq!(cell.slot_counts()[0], used);
        let until = cell.report().waiting_slots[0].until.unwrap();
        assert!(until >= at(cell.now) && until <= at(cell.now + 1000));
        let last = cell.run_for(1200).remove(0);
        assert_eq!(
            (last.interrupted_slot_count, cell.slot_counts()[0]),
            (used, 0)
        );
        assert_eq!(last.drained.len(), usize::from(grace.is_none()));
    }
}

#[test]
fn slots_of_a_pod_that_no_longer_works_move_at_once_even_while_use_is_unknown() {
    let faults: [fn(&mut Cell); 4] = [
        |cell| cell.states.extend([(uid(101), ProbeState::Refuses)]),
        |cell| cell.states.extend([(uid(101), ProbeState::Silent)]),
        |cell| die(&mut cell.planner, cell.now, [1]),
        |cell| drop(cell.pods().remove(&uid(101))),
    ];
    for (fault, ending) in faults
        .iter()
        .flat_map(|fault| [(fault, false), (fault, true)])
    {
        let mut cell = Cell::in_use(4, 300);
        cell.pod(101).ending = ending;
        cell.router = None;
        cell.run();
        fault(&mut cell);
        cell.run_for(400);
        assert!(cell.slots().get("rooms-101").is_none_or(SlotSet::is_empty));
        assert_eq!(cell.report().served_slots(), 16384);
    }
}

#[test]
fn a_terminating_pod_keeps_its_slots_when_its_agent_dies_and_the_operator_changes() {
    let mut cell = Cell::in_use(4, 300);
    let used = cell.used();
    cell.pod(102).ending = true;
    cell.run();
    die(&mut cell.planner, cell.now, [2]);
    cell.states.insert(uid(102), ProbeState::Answers);
    cell.run();
    cell.take_over();
    cell.states.clear();
    cell.run_for(1000);
    cell.states.insert(uid(102), ProbeState::Answers);
    cell.run_for(30_000);
    assert_eq!(cell.used(), used);
}

#[test]
fn a_new_leader_without_the_merged_use_moves_no_slot_of_a_living_pod_for_the_idle_time() {
    let mut cell = Cell::in_use(3, 300);
    cell.take_over();
    cell.scale_out(104..=104);
    let expected = UnknownSlotUse {
        cause: UnknownSlotUseCause::NewLeader,
        until: at(cell.now) + USE.idle_after,
    };
    assert!(cell.run_for(19_000).iter().all(|map| map.moves == 0));
    assert_eq!(cell.report().unknown_slot_use, Some(expected));
    cell.run_for(3000);
    assert!(cell.is_even() && cell.report().unknown_slot_use.is_none());
}

#[test]
fn new_pods_get_reserved_slots_while_the_use_is_unknown_and_keep_those_for_their_visitors() {
    let mut cell = Cell::in_use(3, 300);
    let mut policy = cell.policy;
    policy.balancing.keep_slots_in_use = Some(KeepSlotsInUsePolicy {
        routers_assign_keys: true,
        ..USE
    });
    cell.set_policy(policy);
    cell.take_over();
    cell.run_for(2000);
    let used = cell.used();
    let mut handed_out = BTreeMap::new();
    for number in 104..=108 {
        cell.scale_out(number..=number);
        cell.run_for(2000);
        let name = format!("rooms-{number}");
        let slots = cell.slots()[&name].clone();
        assert!(!slots.is_empty() && slots.len() <= 4 && slots.iter().all(is_reserved_for_moves));
        handed_out.insert(name, slots);
    }
    assert_eq!(cell.used(), used);

    // Their visitors pause, and the next leader again finds no router that has heard of them.
    let visited = SlotSet::from_iter(handed_out.values());
    cell.router = Some(keys(300).union(&visited));
    cell.run_for(30_000);
    assert!(cell.is_even());
    cell.router = Some(SlotSet::empty());
    for number in 109..=150 {
        cell.take_over();
        cell.scale_out(number..=number);
        cell.run_for(3000);
    }
    for (name, slots) in handed_out {
        assert!(slots.difference(&cell.slots()[&name]).is_empty(), "{name}");
    }
}

#[test]
fn a_router_whose_node_is_dead_holds_no_scale_out_back() {
    let mut cell = Cell::in_use(3, 300);
    let used = cell.used();
    cell.router = None;
    cell.scale_out(105..=105);
    assert!(cell.run_for(2000).iter().all(|map| map.moves == 0));
    die(&mut cell.planner, cell.now, [4]);
    cell.run();
    assert!(cell.is_even());
    cell.router = Some(keys(300));
    assert_eq!(cell.used(), used);
}

#[test]
fn slots_in_use_that_must_move_are_spread_by_capacity() {
    let mut cell = Cell::in_use(3, 90);
    for (new, old) in [(104, 101), (105, 102), (106, 103)] {
        cell.scale_out(new..=new);
        cell.pod(new).capacity = if new == 105 { 300 } else { 100 };
        cell.run_for(2000);
        let ends_at = Some(at(cell.now + 25_000));
        (cell.pod(old).ending, cell.pod(old).ends_at) = (true, ends_at);
    }
    cell.run_for(40_000);
    let counts = Vec::from_iter(cell.used().values().map(SlotSet::len));
    assert_eq!(counts, [18, 54, 18]);
    assert_eq!(cell.slot_counts()[3..], [3277, 9830, 3277]);
}

#[test]
fn a_router_that_never_answers_stops_balancing_for_the_longest_wait() {
    let mut cell = Cell::in_use(3, 300);
    cell.router = None;
    cell.scale_out(104..=104);
    assert!(cell.run_for(98_000).iter().all(|map| map.moves == 0));
    cell.run_for(4000);
    assert!(cell.is_even());
}

#[test]
fn a_rollout_does_not_keep_new_pods_from_idle_slots() {
    let mut cell = Cell::in_use(3, 300);
    cell.scale_out(104..=104);
    cell.pod(104).revision = "b".into();
    cell.run_for(1000);
    assert_eq!(cell.slot_counts(), [4096; 4]);
}

#[test]
fn ranges_join_again_when_their_users_have_gone() {
    let mut cell = Cell::in_use(3, 8000);
    cell.scale_out(104..=105);
    cell.run();
    assert!(cell.ranges() > 2000, "{}", cell.ranges());
    cell.router = Some(keys(50));
    let used = cell.used();
    let maps = cell.run_for(1_800_000);
    assert!(maps.iter().all(|map| map.moves <= 2048));
    assert!(cell.ranges() < 540, "{}", cell.ranges());
    assert!(cell.is_even() && cell.run_for(600_000).is_empty());
    assert_eq!(cell.used(), used);
}

/// Prints the table of docs/sessions.md, with `--nocapture`.
#[test]
fn the_manual_says_how_many_keys_leave_room_for_new_pods() {
    let manual = include_str!("../../../../../docs/sessions.md");
    let mut missing = Vec::new();
    for live_keys in [300, 2000, 10_000, 15_000, 20_000, 30_000, 50_000, 100_000] {
        let mut cell = Cell::in_use(3, live_keys);
        let used = cell.used();
        cell.scale_out(104..=105);
        cell.run();
        assert_eq!(cell.used(), used);
        let percent = |part: u16, whole: u32| (200 * u32::from(part) + whole) / (2 * whole);
        let row = format!(
            "| {live_keys} | {} % | {} % | {} |",
            percent(keys(live_keys).len(), 16384),
            percent(cell.slot_counts()[3..].iter().sum(), 16384 * 2 / 5),
            cell.ranges()
        );
        println!("{row}");
        missing.extend((!manual.replace(',', "").contains(&row)).then_some(row));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_deadline_of_a_drained_pod_outlasts_a_paused_leader_and_follows_the_spec() {
    let mut cell = Cell::in_use(4, 100);
    cell.pod(101).capacity = 0;
    cell.run();
    let deadline = |cell: &Cell| {
        cell.report()
            .waiting_slots
            .into_iter()
            .find(|wait| wait.pod == "rooms-101")?
            .until
    };
    let first = deadline(&cell).unwrap();
    for paused in [true, false] {
        let waiting_slots = cell.report().waiting_slots;
        cell.policy.paused = paused;
        cell.take_over();
        cell.planner.restore_former_leader_state(FormerLeaderState {
            waiting_slots,
            ..FormerLeaderState::default()
        });
        cell.run();
        assert_eq!(deadline(&cell), Some(first), "paused: {paused}");
    }
    let mut policy = cell.policy;
    policy.balancing.keep_slots_in_use = Some(KeepSlotsInUsePolicy {
        max_wait: 2 * USE.max_wait,
        ..USE
    });
    cell.set_policy(policy);
    cell.run();
    assert_eq!(deadline(&cell), Some(first + USE.max_wait));
}
