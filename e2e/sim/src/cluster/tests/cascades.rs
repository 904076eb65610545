//! Pods that get sick from load. `make bench-balance ARGS="--only cascades"` plays more seeds.

use crate::cluster::cascades::{Balancer, Outcome, SCENARIOS, play};

const SEEDS: u32 = 20;

fn mean(name: &str, balancer: Balancer, of: fn(Outcome) -> f64) -> f64 {
    let scenario = SCENARIOS.iter().find(|found| found.name == name).unwrap();
    let outcomes = (1..=SEEDS).map(|seed| play(scenario, balancer, seed.into()).unwrap());
    outcomes.map(of).sum::<f64>() / f64::from(SEEDS)
}

fn served(name: &str, balancer: Balancer) -> f64 {
    mean(name, balancer, |outcome| outcome.served_percent)
}

#[test]
fn the_planner_serves_about_as_much_as_a_service() {
    for scenario in SCENARIOS
        .iter()
        .filter(|scenario| !scenario.are_slots_kept())
    {
        let [ours, service] =
            [Balancer::SlotMesh, Balancer::Service].map(|balancer| served(scenario.name, balancer));
        assert!(
            ours + 5.0 >= service,
            "{}: {ours} and {service}",
            scenario.name
        );
    }
}

#[test]
fn four_deadly_keys_leave_most_requests_served() {
    assert!(served("4 deadly keys, 12 pods", Balancer::SlotMesh) >= 90.0);
}

#[test]
fn a_surge_moves_fewer_slots_than_there_are() {
    let moved = |outcome: Outcome| outcome.moved_slots as f64;
    assert!(mean("a surge overloads all pods", Balancer::SlotMesh, moved) < 16384.0);
}

#[test]
fn a_bad_release_is_not_taken_for_a_deadly_key() {
    let seconds = |outcome: Outcome| outcome.quarantine_time.as_secs_f64();
    let name = "4 new pods crash in a loop beside 2 old ones";
    assert!(mean(name, Balancer::SlotMesh, seconds) <= 0.0);
}
