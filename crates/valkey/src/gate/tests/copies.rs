//! Scenarios in which keys could be left with only one copy, or with an outdated one.

use super::*;

/// The map makes 2 a primary with the replica 3, and gives it some slots of 1. 2 has detached.
fn with_new_primary() -> Servers {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.map_entry_mut(1).slots = "0-3999".parse().unwrap();
    let new = servers.map_entry_mut(2);
    (new.slots, new.replica_of) = ("4000-7999".parse().unwrap(), None);
    let replica = servers.map_entry_mut(3);
    (replica.replica_of, replica.is_ready_replica) = (Some(address(2)), false);
    servers.make_empty_primary(2);
    servers.server_mut(2).info.replication_id = 2;
    servers.remembered.push(ClusterNode {
        is_primary: false,
        replica_of: Some(id(1)),
        ..primary_node(9, "")
    });
    servers
}

fn migration(decision: &PollDecision) -> Option<Result<KeySafetyReason, WaitReason>> {
    outcome(decision, |command| {
        matches!(command, ClusterCommand::Migrate(_))
    })
}

#[test]
fn the_source_attaches_the_replica_of_a_new_primary_and_waits_for_its_sync() {
    let mut servers = with_new_primary();
    let waits = Some(Err(WaitReason::TargetReplicaNotInSync(pod_name(3))));
    let decision = servers.poll_for_seconds(1, 1);
    let attach = ClusterCommand::Attach {
        replica: address(3),
        primary: id(2),
    };
    assert_eq!(migration(&decision), waits);
    assert_eq!(
        Vec::from_iter(decision.permits.iter().map(CommandPermit::command)),
        [&attach]
    );

    let replica = servers.server_mut(3);
    (replica.node.replica_of, replica.info.link) = (Some(id(2)), ReplicationLink::None);
    let decision = servers.poll_for_seconds(1, 1);
    assert_eq!(
        (migration(&decision), decision.permits),
        (waits.clone(), vec![])
    );
    let replica = &mut servers.server_mut(3).info;
    (replica.link, replica.replication_id) = (ReplicationLink::Up, 2);
    assert_eq!(
        migration(&servers.poll_for_seconds(1, 1)),
        Some(Ok(KeySafetyReason::Migrated))
    );

    // Once the target takes writes, a link is no proof.
    servers.server_mut(2).node.slots = "4000".parse().unwrap();
    servers.server_mut(1).node.slots = "0-3999,4001-7999".parse().unwrap();
    assert_eq!(migration(&servers.poll_for_seconds(1, 1)), waits);
    servers.map_entry_mut(3).is_ready_replica = true;
    assert_eq!(
        migration(&servers.poll_for_seconds(1, 1)),
        Some(Ok(KeySafetyReason::Migrated))
    );
}

#[test]
fn a_migration_waits_only_for_a_replica_that_can_come_in_time() {
    type Change = fn(&mut Servers);
    let cases: [(&str, Change, bool); 5] = [
        (
            "it is to have none",
            |servers| servers.map_entry_mut(3).replica_of = Some(address(1)),
            false,
        ),
        (
            "the source terminates",
            |servers| {
                servers.kill(3);
                servers.map_entry_mut(1).slots = SlotSet::empty();
            },
            false,
        ),
        (
            "it stays with the source until that is empty",
            |servers| {
                let source = servers.map_entry_mut(1);
                (source.slots, source.replica_of) = (SlotSet::empty(), Some(address(4)));
            },
            false,
        ),
        ("it is down", |servers| servers.kill(3), true),
        (
            "its pod is being replaced",
            |servers| {
                servers.kill(3);
                (
                    servers.server_mut(3).listed,
                    servers.server_mut(3).node.replica_of,
                ) = (None, Some(id(2)));
                let disk = DiskWaitStatus {
                    is_awaited_replica: true,
                    ..DiskWaitStatus::default()
                };
                servers.away.insert(3, disk);
            },
            true,
        ),
    ];
    for (case, change, waits) in cases {
        let mut servers = with_new_primary();
        change(&mut servers);
        let expected = if waits {
            Err(WaitReason::TargetReplicaNotInSync(pod_name(3)))
        } else {
            Ok(KeySafetyReason::Migrated)
        };
        assert_eq!(
            migration(&servers.poll_for_seconds(1, 1)),
            Some(expected),
            "{case}"
        );
        if case == "its pod is being replaced" {
            assert_eq!(
                migration(&servers.poll_for_seconds(1, 301)),
                Some(Ok(KeySafetyReason::Migrated))
            );
        }
    }
}

#[test]
fn no_keys_go_to_a_restarted_server_whose_replica_may_still_take_over() {
    let mut servers = with_new_primary();
    servers.map_entry_mut(3).replica_of = Some(address(1));
    let replica = servers.server_mut(3);
    replica.node.replica_of = Some(id(2));
    replica.info.link = ReplicationLink::Lost(Duration::from_secs(5));
    servers.server_mut(2).info.uptime = Duration::from_secs(4);
    assert_eq!(
        migration(&servers.poll_for_seconds(1, 1)),
        Some(Err(WaitReason::ServersConverging))
    );

    servers.server_mut(2).info.uptime = Duration::from_secs(11);
    assert_eq!(
        migration(&servers.poll_for_seconds(1, 1)),
        Some(Ok(KeySafetyReason::Migrated))
    );
}

const LOG_BYTES: u64 = 5000;

/// 1 crashes after its only replica 2 has missed a write for so many polls.
fn crashed_ahead(polls: u64, changes: u64) -> Servers {
    let mut servers = Servers::new().with_disks();
    servers.server_mut(1).info.append_only_base_bytes = Some(0);
    servers.kill(3);
    servers.server_mut(1).info.append_only_file_bytes = Some(LOG_BYTES - 100);
    servers.poll_for_seconds(2, 2);
    let info = &mut servers.server_mut(1).info;
    (
        info.replication_offset,
        info.changes_since_save,
        info.append_only_file_bytes,
    ) = (600, changes, Some(LOG_BYTES));
    servers.poll_for_seconds(2, polls);
    servers.refusing.push(1);
    let mut servers = failed_over(servers);
    servers.map_entry_mut(3).is_ready_replica = false;
    servers
}

fn restart(servers: &mut Servers, log_bytes: u64) {
    servers.restart(1);
    let primary = servers.server_mut(1);
    (primary.answers, primary.info.append_only_file_bytes) = (true, Some(log_bytes));
}

#[test]
fn only_a_replica_that_is_behind_on_a_living_node_waits_for_a_restart() {
    let takes_over = Some((address(2), KeySafetyReason::InSync));
    assert_eq!(
        takeover(&mut crashed_ahead(1, 1), 2, 1),
        takes_over,
        "the last second"
    );
    assert_eq!(
        takeover(&mut crashed_ahead(3, 0), 2, 1),
        takes_over,
        "only a ping"
    );
    let mut servers = crashed_ahead(3, 1);
    servers.refusing.clear();
    assert_eq!(takeover(&mut servers, 2, 1), takes_over, "the node is lost");

    let mut servers = crashed_ahead(3, 1);
    assert_eq!(takeover(&mut servers, 2, 1), None);
    servers.refusing.clear();
    assert_eq!(takeover(&mut servers, 2, 6), None);
    assert_eq!(takeover(&mut servers, 2, 1), takes_over);
}

#[test]
fn an_agent_that_has_just_stalled_waits_for_a_restart_but_only_once() {
    let crashed_after = |watched_seconds, log_bytes| {
        let mut servers = Servers::new().with_disks();
        servers.kill(3);
        servers.server_mut(1).info.append_only_file_bytes = log_bytes;
        servers.poll_for_seconds(2, 2);
        servers.stall_agent(2, 6);
        servers.poll_for_seconds(2, watched_seconds);
        servers.refusing.push(1);
        failed_over(servers)
    };
    let takes_over = Some((address(2), KeySafetyReason::InSync));
    assert_eq!(
        takeover(&mut crashed_after(0, None), 2, 1),
        takes_over,
        "no log"
    );
    assert_eq!(
        takeover(&mut crashed_after(2, Some(LOG_BYTES)), 2, 1),
        takes_over,
        "watched again"
    );

    let mut servers = crashed_after(0, Some(LOG_BYTES));
    assert_eq!(takeover(&mut servers, 2, 1), None);
    servers.stall_agent(2, 5);
    assert_eq!(takeover(&mut servers, 2, 1), None);
    assert_eq!(takeover(&mut servers, 2, 1), takes_over);
}

#[test]
fn a_restarted_primary_stays_only_if_its_log_has_all_that_the_replica_has() {
    for (log_bytes, stays) in [(LOG_BYTES, true), (LOG_BYTES - 1, false)] {
        let mut servers = crashed_ahead(2, 1);
        restart(&mut servers, 0);
        servers.server_mut(1).info.is_loading = true;
        assert_eq!(takeover(&mut servers, 2, 2), None);
        let info = &mut servers.server_mut(1).info;
        (info.is_loading, info.append_only_file_bytes) = (false, Some(log_bytes));
        assert_eq!(takeover(&mut servers, 2, 1).is_none(), stays);
        // Rewriting the append-only file changes nothing.
        servers.server_mut(1).info.append_only_file_bytes = Some(10);
        assert_eq!(takeover(&mut servers, 2, 1).is_none(), stays);
    }
}

#[test]
fn the_base_file_that_a_first_restart_adds_to_the_size_proves_no_write() {
    const BASE_BYTES: u64 = 89;
    for (log_bytes, stays) in [(LOG_BYTES, true), (LOG_BYTES - 1, false)] {
        let mut servers = crashed_ahead(2, 1);
        restart(&mut servers, BASE_BYTES + log_bytes);
        servers.server_mut(1).info.append_only_base_bytes = Some(BASE_BYTES);
        assert_eq!(takeover(&mut servers, 2, 1).is_none(), stays);
    }
}

#[test]
fn a_takeover_that_loses_more_than_a_second_is_reported_once() {
    for (polls, is_reported) in [(1, false), (3, true)] {
        let mut servers = crashed_ahead(polls, 1);
        servers.server_mut(1).node.slots = SlotSet::empty();
        let successor = servers.server_mut(2);
        successor.node = primary_node(2, FIRST_SHARD_SLOTS);
        (
            successor.info.replication_id,
            successor.info.previous_replication_id_and_end,
        ) = (7, Some((0, 501)));
        let loss = servers.poll_for_seconds(2, 1).key_loss;
        assert_eq!(
            loss.is_some_and(|loss| loss.has_outdated_copy_taken_over),
            is_reported
        );
        assert_eq!(servers.poll_for_seconds(2, 1).key_loss, None);
    }
}

#[test]
fn a_primary_stops_only_if_both_it_and_its_agent_are_cut_off() {
    for (is_cut_off, hears_replica, expected) in [
        (true, false, Some(ReplacedServerCause::BehindPartition)),
        (true, true, None),
        (false, false, None),
    ] {
        let mut servers = Servers::new().after_initial_polls();
        servers.activity.is_cut_off = is_cut_off;
        let replica = servers.server_mut(2);
        (replica.answers, replica.node.is_up) = (false, hears_replica);
        assert_eq!(servers.poll_for_seconds(1, 1).replacement, expected);
    }
}
