//! What people do to Valkey servers, as stories: with the gate all keys stay, and without it the
//! rule finds the loss.

use super::*;
use crate::cluster::operators::Handover;
use crate::cluster::servers::ServerFile;

/// Longer than the hold time of these clusters.
const NIGHT: Duration = Duration::from_secs(300);

fn store(pods: usize, primaries: Option<u16>, seed: u64) -> Setup {
    Setup {
        pods: Some(pods),
        store: Some(Store {
            is_valkey: true,
            has_disks: true,
            sets_hold: true,
        }),
        primaries,
        ..Setup::new(seed, pods)
    }
}

impl Cluster {
    /// Lets these incidents happen, each followed by so many seconds.
    fn go_through(&mut self, story: &[(Incident, u64)]) -> Result<(), Violation> {
        for (incident, seconds) in story {
            self.inflict(incident.clone());
            self.run_for(Duration::from_secs(*seconds))?;
        }
        self.settle()
    }

    /// The names of a replica and of its primary.
    fn pair(&self) -> [Vec<String>; 2] {
        let pair = self.records.maps.values().next().unwrap().replicas[0];
        [pair.uid, pair.primary].map(|pod| vec![self.kubernetes.name(pod).to_owned()])
    }
}

fn keeps_keys_only_with_the_gate(
    pods: usize,
    primaries: Option<u16>,
    story: impl Fn(&Cluster) -> Vec<(Incident, u64)>,
) {
    let mut broken = Vec::new();
    for seed in 1..=5 {
        let mut cluster = settled(store(pods, primaries, seed));
        let before = cluster.trace.counts.kept_keys;
        cluster.go_through(&story(&cluster)).unwrap();
        let counts = cluster.trace.counts;
        assert!(
            before > 20 && counts.kept_keys > before && counts.losses == 0,
            "{counts:?}"
        );

        let mut cluster = settled(store(pods, primaries, seed));
        cluster.setup.flaw = Some(Flaw::NoGate);
        let outcome = cluster.go_through(&story(&cluster));
        broken.extend(outcome.err().map(|violation| violation.rule));
    }
    assert!(broken.contains(&Rule::KeysAreKept), "{broken:?}");
}

fn late(pod: &str) -> Incident {
    Incident::LateVolumes(vec![pod.to_owned()])
}

fn on_time() -> Incident {
    Incident::LateVolumes(Vec::new())
}

#[test]
fn a_reinstall_with_a_late_volume() {
    keeps_keys_only_with_the_gate(2, None, |_| {
        let reinstall = Incident::Reinstall { with_pods: true };
        vec![(late("app-1"), 0), (reinstall, 40), (on_time(), 0)]
    });
}

#[test]
fn a_reinstall_while_slots_wait_for_the_disk_of_a_new_primary() {
    for seed in 1..=10 {
        let mut cluster = settled(store(2, Some(1), seed));
        let [replica, primary] = cluster.pair();
        let story = [
            (Incident::LateVolumes(primary.clone()), 0),
            (Incident::DeletePods(primary.clone()), 0),
            (Incident::Kill(primary.clone()), 40),
            (
                Incident::LateVolumes([primary, replica.clone()].concat()),
                0,
            ),
            (Incident::Kill(replica.clone()), 0),
            (Incident::DeletePods(replica.clone()), 10),
            (Incident::LateVolumes(replica), 0),
            (Incident::Scale(3), 0),
            (Incident::SetPrimaries(Some(2)), 0),
            (Incident::Reinstall { with_pods: true }, 40),
        ];
        for (incident, seconds) in story {
            cluster.inflict(incident);
            cluster.run_for(seconds * SECOND).unwrap();
        }
        assert_eq!(cluster.unserved(), 16384);
        cluster.go_through(&[(on_time(), 0)]).unwrap();
        assert_eq!(cluster.trace.counts.losses, 0);
    }
}

#[test]
fn an_adoption_with_a_late_agent() {
    keeps_keys_only_with_the_gate(3, None, |_| {
        vec![
            (Incident::LateAgents([0].into()), 0),
            (Incident::Reinstall { with_pods: false }, NIGHT.as_secs()),
            (Incident::LateAgents(Nodes::new()), 0),
        ]
    });
}

#[test]
fn a_replica_that_hung_while_its_primary_wrote_and_restarted() {
    keeps_keys_only_with_the_gate(2, Some(1), |cluster| {
        let [replica, primary] = cluster.pair();
        // Without an operator the map goes on calling the replica ready.
        let how = Handover::Dies(NIGHT);
        vec![
            (
                Incident::Handover {
                    after_writes: 0,
                    how,
                },
                1,
            ),
            (
                Incident::SetDefect(replica.clone(), Some(Defect::Frozen)),
                35,
            ),
            (Incident::Kill(primary), 12),
            (Incident::SetDefect(replica, None), NIGHT.as_secs()),
        ]
    });
}

#[test]
fn a_server_that_missed_a_migration_returns_while_the_new_owner_is_down() {
    let pods = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let down = |names| Incident::SetDefect(pods(names), Some(Defect::CannotStart));
    let up = |names| Incident::SetDefect(pods(names), None);
    let (unaware, former, owner) = (&["app-0"], &["app-1"], &["app-2"]);
    for seed in 1..=10 {
        let mut setup = store(7, None, seed);
        setup.store = setup.store.map(|store| Store {
            sets_hold: false,
            ..store
        });
        let mut cluster = settled(setup);
        let story = [
            (down(unaware), 10),
            (Incident::Drain(pods(former), true), 40),
            (down(owner), 10),
            (Incident::Drain(pods(former), false), 40),
            (up(unaware), 20),
            (down(former), 0),
            (Incident::Kill(pods(unaware)), 20),
            (up(owner), 40),
            (up(former), 0),
        ];
        cluster.go_through(&story).unwrap();
        assert_eq!(cluster.trace.counts.losses, 0);
    }
}

#[test]
fn a_night_at_zero_replicas_does_not_use_up_the_hold_time() {
    let mut cluster = settled(store(2, None, 1));
    let before = cluster.trace.counts.kept_keys;
    let story = [
        (Incident::Scale(0), NIGHT.as_secs()),
        (late("app-0"), 0),
        (Incident::Scale(2), 30),
        (on_time(), 0),
    ];
    cluster.go_through(&story).unwrap();
    let counts = cluster.trace.counts;
    assert!(
        counts.kept_keys > before && counts.losses + counts.expiries == 0,
        "{counts:?}"
    );
}

#[test]
fn a_frozen_primary_is_replaced_while_it_is_frozen() {
    let mut cluster = settled(store(2, Some(1), 1));
    let [_, primary] = cluster.pair();
    cluster.inflict(Incident::SetDefect(primary, Some(Defect::Frozen)));
    let replaced_after = cluster.time_until(|cluster| cluster.trace.counts.takeovers > 0);
    assert!(replaced_after < 10 * SECOND, "{replaced_after:?}");
}

#[test]
fn an_empty_volume_ends_the_wait_and_counts_as_a_loss() {
    let mut setup = store(2, None, 1);
    setup.store = setup.store.map(|store| Store {
        sets_hold: false,
        ..store
    });
    let mut cluster = settled(setup);
    cluster.inflict(Incident::DeleteVolumes(vec!["app-1".to_owned()]));
    let given_up_after = cluster.time_until(|cluster| cluster.trace.counts.losses > 0);
    assert!(given_up_after < MINUTE, "{given_up_after:?}");
    cluster.settle().unwrap();
}

#[test]
fn random_lives_of_valkey_keep_all_rules() {
    // In the first, a primary in quarantine loses its readiness. In the second, the best copy is
    // that of a replica which the map does not call healthy. In the third, a server gets a new ID
    // while its cell splits. In the fourth, a script blocks a server right after its restart. In
    // the others, keys are to migrate while a replica is away or about to take over.
    let stores = [
        1_048_504, 1_002_994, 1_063_124, 1_018_059, 1_010_809, 1_047_312, 1_060_456,
    ]
    .into_iter()
    .chain(401..)
    .map(Setup::random)
    .filter(Setup::has_servers);
    let all: Counts = stores
        .take(207)
        .map(|setup| {
            let life = live(setup, false);
            assert_eq!(
                life.violation, None,
                "again: mesh-sim life --seed {}",
                setup.seed
            );
            life.counts
        })
        .sum();
    assert!(
        all.pauses >= 10 && all.takeovers >= 20 && all.losses >= 20 && all.kept_keys >= 10_000,
        "{all:?}"
    );
    assert!(
        all.torn_replicas > 0 && all.waits_for_blocks >= 50,
        "{all:?}"
    );
}

#[test]
fn random_lives_without_the_gate_lose_keys() {
    let stores = (1..)
        .map(Setup::random)
        .filter(|setup| setup.has_servers() && !setup.real_mesh);
    let flaw = Some(Flaw::NoGate);
    let losses = stores
        .take(240)
        .filter_map(|setup| live(Setup { flaw, ..setup }, false).violation)
        .filter(|violation| violation.rule == Rule::KeysAreKept);
    assert!(losses.count() >= 30);
}

/// The story keeps all rules, and breaks this one if agents have the flaw.
fn needs(flaw: Flaw, rule: Rule, story: impl Fn(&Cluster) -> Vec<(Incident, u64)>) -> Counts {
    let outcome = |flaw| {
        let mut cluster = settled(store(2, Some(1), 1));
        cluster.setup.flaw = flaw;
        let outcome = cluster.go_through(&story(&cluster));
        outcome.map(|()| cluster.trace.counts)
    };
    assert_eq!(outcome(Some(flaw)).unwrap_err().rule, rule);
    outcome(None).unwrap()
}

#[test]
fn a_replaced_primary_returns_without_its_nodes_conf() {
    let counts = needs(Flaw::NoPause, Rule::ReplacedTakeNoWrites, |cluster| {
        let [_, primary] = cluster.pair();
        vec![
            (Incident::LateVolumes(primary.clone()), 0),
            (Incident::RemoveFile(primary, ServerFile::NodesConf), 10),
            (on_time(), 30),
        ]
    });
    assert!(counts.decisions == 1 && counts.losses == 0, "{counts:?}");
}

#[test]
fn a_replaced_primary_returns_while_its_successor_is_away() {
    let counts = needs(Flaw::NoPause, Rule::ReplacedTakeNoWrites, |cluster| {
        let [replica, primary] = cluster.pair();
        vec![
            (
                Incident::LateVolumes([replica.clone(), primary.clone()].concat()),
                0,
            ),
            (Incident::Kill(primary), 10),
            (Incident::Kill(replica.clone()), 2),
            (Incident::LateVolumes(replica), 25),
            (on_time(), 30),
        ]
    });
    assert_eq!(counts.losses, 0);
}

#[test]
fn a_single_primary_that_is_cut_off_stops_taking_writes() {
    let counts = needs(Flaw::NoPause, Rule::ReplacedTakeNoWrites, |cluster| {
        let primary = cluster.records.maps.values().next().unwrap().replicas[0].primary;
        let node = Nodes::from([cluster.kubernetes.pods[&primary].node]);
        vec![
            (Incident::SetLink(node.clone(), Link::Cut), 200),
            (Incident::SetLink(node, Link::Up), 30),
        ]
    });
    assert!(counts.takeovers == 1 && counts.pauses == 1, "{counts:?}");
}

/// The replica stalls under writes, and wakes up when its primary has crashed.
fn stall_and_crash(cluster: &Cluster, late: Vec<String>) -> [(Incident, u64); 5] {
    let [replica, primary] = cluster.pair();
    [
        (
            Incident::SetDefect(replica.clone(), Some(Defect::Paused)),
            4,
        ),
        (Incident::LateVolumes(late), 0),
        (Incident::Kill(primary), 0),
        (Incident::SetDefect(replica, None), 20),
        (on_time(), 30),
    ]
}

#[test]
fn a_replica_that_is_behind_waits_for_the_restart_of_its_primary() {
    for seed in 1..=5 {
        let mut cluster = settled(store(2, Some(1), seed));
        cluster
            .go_through(&stall_and_crash(&cluster, Vec::new()))
            .unwrap();
        assert_eq!(cluster.trace.counts.losses, 0);
    }
}

#[test]
fn a_replica_that_is_behind_takes_over_from_a_late_primary_and_reports_the_loss() {
    let mut cluster = settled(store(2, Some(1), 1));
    let [_, primary] = cluster.pair();
    cluster
        .go_through(&stall_and_crash(&cluster, primary))
        .unwrap();
    let counts = cluster.trace.counts;
    assert!(counts.takeovers == 1 && counts.losses > 0, "{counts:?}");
}

#[test]
fn a_new_primary_has_a_replica_before_it_has_keys() {
    for (seed, pods) in (1..=6).zip([6, 8].into_iter().cycle()) {
        let mut cluster = settled(store(6, Some(2), seed));
        cluster.inflict(Incident::Scale(pods));
        cluster.inflict(Incident::SetPrimaries(Some(3)));
        cluster.time_until(|cluster| cluster.servers.replicas_in_sync().len() == 3);
        let replicas = cluster.servers.replicas_in_sync();
        assert!(!replicas.contains(&0), "seed {seed}: {replicas:?}");
        cluster.settle().unwrap();
    }
}

#[test]
fn a_replica_returns_before_its_primary_and_finds_a_stranger() {
    let counts = needs(Flaw::IgnoresStrangers, Rule::NoForeignKeys, |cluster| {
        let [replica, primary] = cluster.pair();
        let both = [replica, primary.clone()].concat();
        vec![
            (Incident::Strangers(true), 0),
            (Incident::LateVolumes(primary.clone()), 0),
            (Incident::Kill(both.clone()), 0),
            (Incident::DeletePods(both), 30),
            (Incident::DeleteVolumes(primary), 0),
            (on_time(), 30),
        ]
    });
    assert!(
        counts.foreign_copies == 1 && counts.losses > 0,
        "{counts:?}"
    );
}

#[test]
fn a_primary_that_a_user_blocks_keeps_its_slots_although_it_is_not_ready() {
    for defect in [Defect::Busy, Defect::Paused] {
        let counts = needs(Flaw::IgnoresBlocks, Rule::BlockedServersStay, |cluster| {
            let [_, primary] = cluster.pair();
            vec![
                (Incident::SetDefect(primary.clone(), Some(defect)), 60),
                (Incident::SetDefect(primary, None), 60),
            ]
        });
        assert_eq!(counts.failovers + counts.handovers, 0, "{defect:?}");
    }
}

#[test]
fn a_drain_waits_for_a_users_pause() {
    let counts = needs(Flaw::IgnoresBlocks, Rule::BlockedServersStay, |cluster| {
        let [_, primary] = cluster.pair();
        vec![
            (
                Incident::SetDefect(primary.clone(), Some(Defect::Paused)),
                1,
            ),
            (Incident::Drain(primary.clone(), true), 60),
            (Incident::SetDefect(primary.clone(), None), 30),
            (Incident::Drain(primary, false), 0),
        ]
    });
    assert!(counts.waits_for_blocks > 0, "{counts:?}");
}

#[test]
fn a_primary_that_is_replaced_in_a_script_syncs_in_full() {
    let (flaw, rule) = (Flaw::TrustsPartialSyncs, Rule::ReadyReplicasAreEqual);
    let counts = needs(flaw, rule, |cluster| {
        let [_, primary] = cluster.pair();
        vec![
            // The replica gets the last write before the script.
            (Incident::SetDefect(primary.clone(), Some(Defect::Busy)), 5),
            (
                Incident::SetDefect(primary.clone(), Some(Defect::Frozen)),
                20,
            ),
            (Incident::SetDefect(primary, None), 30),
        ]
    });
    assert!(counts.torn_replicas > 0 && counts.losses == 0, "{counts:?}");
}

#[test]
fn a_primary_without_its_log_waits_for_the_disk_of_its_best_replica() {
    assert_eq!(
        live(Setup::random(2126).beside_pods(), false).violation,
        None
    );
}

#[test]
fn a_server_that_took_over_behind_a_partition_is_replaced_by_its_siblings_disk() {
    assert_eq!(live(Setup::random(2085), false).violation, None);
}
