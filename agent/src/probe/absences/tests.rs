use super::*;

fn pod(n: u8) -> Uid {
    Uid::from_bytes([n; 16])
}

/// The agent beside pod 0, in a cell of so many pods.
struct Agent {
    absences: VanishedPodDetector,
    target: ProbeTarget,
    now: Instant,
    owners: usize,
    refusing: usize,
    silent: BTreeSet<Uid>,
}

impl Agent {
    fn new(owners: usize) -> Self {
        Self {
            absences: VanishedPodDetector::default(),
            target: ProbeTarget {
                owner: pod(0),
                address: ([10, 0, 0, 1], 8080).into(),
                remote_member: None,
                is_awaiting_first_slots: false,
            },
            now: Instant::now(),
            owners,
            refusing: 0,
            silent: BTreeSet::new(),
        }
    }

    /// Probes once a second, as the prober would, and returns the last results.
    fn probe(&mut self, seconds: u32, is_absent: bool) -> Vec<ProbeResult> {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let cell = CellProbeSummary {
                owner_count: self.owners,
                failed_owner_count: self.refusing + self.silent.len(),
                silent_owners: &self.silent,
            };
            self.absences.update_from_targets_and_cell_health(
                self.now,
                std::slice::from_ref(&self.target),
                &cell,
            );
            if !self.absences.has_vanished(self.now, pod(0)) {
                self.absences
                    .record_probe(self.now, &self.target, is_absent);
            }
        }
        self.absences.probe_results(self.now).collect()
    }
}

#[test]
fn a_response_revives_a_vanished_address_only_after_a_confirmation() {
    let mut agent = Agent::new(3);
    agent.refusing = 1;
    assert_eq!(agent.probe(2, true), [ProbeResult::Absent(pod(0))]);
    assert_eq!(agent.probe(1, true), [ProbeResult::Vanished(pod(0))]);
    assert_eq!(agent.probe(60, false), [ProbeResult::Vanished(pod(0))]);
    agent
        .absences
        .record_pod_existence(agent.now, &[(pod(0), true)]);
    assert_eq!(agent.probe(1, false), []);
}

#[test]
fn a_confirmed_pod_vanishes_when_the_confirmations_end() {
    let mut agent = Agent::new(3);
    agent.silent = [pod(0)].into();
    for _ in 0..20 {
        assert_eq!(agent.probe(1, true), [ProbeResult::Absent(pod(0))]);
        agent
            .absences
            .record_pod_existence(agent.now, &[(pod(0), true)]);
    }
    assert_eq!(agent.probe(5, true), [ProbeResult::Vanished(pod(0))]);
}

#[test]
fn a_short_absence_is_forgotten() {
    let mut agent = Agent::new(3);
    agent.silent = [pod(0)].into();
    agent.probe(2, true);
    assert_eq!(agent.probe(1, false), []);
}

#[test]
fn pods_that_fall_silent_together_have_not_vanished_even_if_the_others_follow_late() {
    for (owners, silent) in [(1, 1), (2, 2), (3, 2), (10, 6)] {
        let mut agent = Agent::new(owners);
        agent.silent = [pod(0)].into();
        agent.probe(4, true);
        agent.silent = (0..silent).map(pod).collect();
        let absent = [ProbeResult::Absent(pod(0))];
        assert_eq!(agent.probe(60, true), absent, "{silent} of {owners}");
        agent.silent = [pod(0)].into();
        assert_eq!(agent.probe(10, true), absent, "the policy ends later here");
    }
}

#[test]
fn pods_that_fall_silent_together_have_vanished_if_the_operator_says_that_they_are_deleted() {
    for (owners, silent) in [(1, 1), (3, 2)] {
        let mut agent = Agent::new(owners);
        agent.silent = (0..silent).map(pod).collect();
        assert_eq!(agent.probe(10, true), [ProbeResult::Absent(pod(0))]);
        agent
            .absences
            .record_pod_existence(agent.now, &[(pod(0), false)]);
        assert_eq!(agent.probe(60, false), [ProbeResult::Vanished(pod(0))]);
        agent
            .absences
            .record_pod_existence(agent.now, &[(pod(0), true)]);
        assert_eq!(agent.probe(10, true), [ProbeResult::Absent(pod(0))]);
    }
}

#[test]
fn the_last_of_several_deleted_pods_vanishes_too() {
    let mut agent = Agent::new(3);
    agent.silent = [pod(1), pod(2)].into();
    agent.probe(10, false);
    agent.silent.insert(pod(0));
    assert_eq!(agent.probe(3, true), [ProbeResult::Vanished(pod(0))]);
}

#[test]
fn a_new_address_in_the_map_is_probed() {
    let mut agent = Agent::new(3);
    agent.probe(3, true);
    agent.target.address = ([10, 0, 0, 2], 8080).into();
    assert_eq!(agent.probe(1, false), []);
}

#[test]
fn a_pod_on_another_node_never_vanishes() {
    let mut agent = Agent::new(3);
    agent.target.remote_member = Some(pod(9));
    assert_eq!(agent.probe(60, true), []);
}
