//! Scenarios for the gate, each from the point of view of one server's agent.

mod copies;

use std::assert_matches;

use slotmesh_map::map::{ServerId, ValkeyDataFolder, ValkeyDataFolders};
use slotmesh_map::slot::SlotSet;

use super::*;
use crate::fixture::{
    FIRST_SHARD_SLOTS, HOLD_SECONDS, Servers, address, id, instant_at_second, pod_name,
    primary_node, uid,
};
use crate::{
    DiskWaitStatus, KeyLoss, PollDecision, PollFailure, ReplacedServerCause, ReplicationLink,
    ServerInfo,
};

/// Longer than a server waits for slots from a living one before it wants to claim them.
const A_WHILE: u64 = 25;

fn outcome(
    decision: &PollDecision,
    is_meant: fn(&ClusterCommand) -> bool,
) -> Option<Result<KeySafetyReason, WaitReason>> {
    let permitted = decision
        .permits
        .iter()
        .find(|permit| is_meant(permit.command()));
    let refused = decision
        .waiting_commands
        .iter()
        .find(|(command, _)| is_meant(command));
    permitted
        .map(|permit| Ok(permit.key_safety_reason()))
        .or(refused.map(|(_, wait)| Err(wait.clone())))
}

fn claim(servers: &mut Servers, me: u8, seconds: u64) -> Result<KeySafetyReason, WaitReason> {
    let decision = servers.poll_for_seconds(me, seconds);
    outcome(&decision, |command| {
        matches!(command, ClusterCommand::Claim(_))
    })
    .unwrap()
}

/// The replica that the agent of `me` chooses to take over, and the proof that permits it.
fn takeover(servers: &mut Servers, me: u8, seconds: u64) -> Option<(SocketAddr, KeySafetyReason)> {
    let permits = servers.poll_for_seconds(me, seconds).permits;
    permits.iter().find_map(|permit| match permit.command() {
        ClusterCommand::TakeOver { replica, .. } => Some((*replica, permit.key_safety_reason())),
        _ => None,
    })
}

fn meeting(servers: &mut Servers, me: u8) -> Result<KeySafetyReason, WaitReason> {
    outcome(&servers.poll_for_seconds(me, 1), |command| {
        matches!(command, ClusterCommand::Meet(_))
    })
    .unwrap()
}

fn forgetting(servers: &mut Servers, me: u8) -> Option<Result<KeySafetyReason, WaitReason>> {
    outcome(&servers.poll_for_seconds(me, A_WHILE), |command| {
        matches!(command, ClusterCommand::Forget(_))
    })
}

fn is_wait_for_disk(outcome: &Result<KeySafetyReason, WaitReason>) -> bool {
    matches!(outcome, Err(WaitReason::KeysOnAbsentDisk { .. }))
}

/// Two primaries with disks, of which the map gives all slots to 4.
fn shrinking() -> Servers {
    let mut servers = Servers::new()
        .without_replicas()
        .with_disks()
        .after_initial_polls();
    servers.dissolve_first_shard_in_map();
    servers
}

/// The same under a new GossipCluster, whose map has never listed 1 and knows of no disk.
fn reinstalled() -> Servers {
    let mut servers = shrinking();
    (servers.map_has_disks, servers.server_mut(1).listed) = (false, None);
    servers.folders.known.clear();
    servers.followers.clear();
    servers
}

/// 1 has died, and the map has promoted 2.
fn failed_over(mut servers: Servers) -> Servers {
    servers.kill(1);
    servers.promote_replica_in_map(2);
    servers
}

#[test]
fn a_living_server_keeps_its_slots_until_it_has_migrated_them() {
    let mut servers = shrinking();
    assert_eq!(
        claim(&mut servers, 4, 5000),
        Err(WaitReason::ServersConverging)
    );
    servers.server_mut(1).answers = false;
    assert_eq!(
        claim(&mut servers, 4, 5000),
        Err(WaitReason::NoAnswerFrom(address(1)))
    );
}

#[test]
fn a_server_that_cannot_migrate_gives_slots_away_only_while_it_is_empty() {
    let mut servers = shrinking();
    for number in [1, 4] {
        servers.server_mut(number).info.supports_migration = false;
    }
    assert_eq!(
        claim(&mut servers, 4, A_WHILE),
        Err(WaitReason::ServersConverging)
    );
    let decision = servers.poll_for_seconds(1, 1);
    assert!(decision.findings.cannot_migrate_keys);
    assert_matches!(
        decision.waiting_commands[..],
        [(_, WaitReason::CannotMigrate(_))]
    );
    servers.server_mut(1).info.key_count = 0;
    assert_eq!(
        claim(&mut servers, 4, 2),
        Ok(KeySafetyReason::EmptyOwner(address(1)))
    );
}

#[test]
fn no_keys_migrate_to_a_server_that_has_just_started() {
    let mut servers = shrinking();
    for (seconds, expected) in [
        (2, Err(WaitReason::ServersConverging)),
        (3, Ok(KeySafetyReason::Migrated)),
    ] {
        servers.server_mut(4).info.uptime = Duration::from_secs(seconds);
        let is_migration = |command: &ClusterCommand| matches!(command, ClusterCommand::Migrate(_));
        assert_eq!(
            outcome(&servers.poll_for_seconds(1, 1), is_migration),
            Some(expected)
        );
    }
}

#[test]
fn keys_in_a_second_database_keep_a_move_from_beginning() {
    let mut servers = shrinking();
    let migration = |servers: &mut Servers| {
        outcome(&servers.poll_for_seconds(1, 1), |command| {
            matches!(command, ClusterCommand::Migrate(_))
        })
    };
    assert_eq!(migration(&mut servers), Some(Ok(KeySafetyReason::Migrated)));
    servers.server_mut(1).info.nonzero_database_with_keys = Some(1);
    assert_matches!(
        migration(&mut servers),
        Some(Err(WaitReason::CannotMigrate(_)))
    );
}

#[test]
fn after_a_reinstall_the_servers_own_records_make_slots_wait_for_the_hold_time() {
    let mut servers = reinstalled();
    (
        servers.server_mut(1).answers,
        servers.server_mut(1).node.is_up,
    ) = (false, false);
    let until = Some(instant_at_second(
        servers.second + 1 + u64::from(HOLD_SECONDS),
    ));
    let server = Some((id(1), Some(address(1))));
    let waits = Err(WaitReason::KeysOnAbsentDisk {
        pod: None,
        server,
        until,
    });
    assert_eq!(claim(&mut servers, 4, HOLD_SECONDS.into()), waits);
    assert_eq!(
        claim(&mut servers, 4, 2),
        Ok(KeySafetyReason::GivenUp(KeyLossCause::HoldOver))
    );
}

#[test]
fn a_hold_without_end_is_ended_by_a_person() {
    let mut servers = shrinking();
    servers.folders.hold_seconds = ValkeyDataFolders::HOLD_SECONDS_UNLIMITED;
    servers.kill(1);
    let waits = claim(&mut servers, 4, 5000);
    assert_matches!(waits, Err(WaitReason::KeysOnAbsentDisk { pod: Some(pod), until: None, .. }) if pod == pod_name(1));
    (servers.folders.hold_seconds, servers.map_has_disks) = (0, false);
    assert_eq!(claim(&mut servers, 4, 1), Ok(KeySafetyReason::Cache));
}

#[test]
fn the_hold_time_begins_anew_after_the_server_that_would_take_the_slots_was_away() {
    let mut servers = shrinking();
    servers.kill(1);
    assert!(is_wait_for_disk(&claim(&mut servers, 4, 500)));
    servers.second += 10_000;
    assert!(is_wait_for_disk(&claim(&mut servers, 4, 500)));
    assert!(claim(&mut servers, 4, 110).is_ok());
}

#[test]
fn an_adopted_server_whose_agent_is_late_keeps_its_slots_in_a_cache_too() {
    for is_persistent in [true, false] {
        let mut servers = Servers::new();
        for number in [2, 3] {
            servers.make_empty_primary(number);
            (
                servers.map_entry_mut(number).replica_of,
                servers.map_entry_mut(number).is_ready_replica,
            ) = (None, false);
        }
        servers.dissolve_first_shard_in_map();
        servers.server_mut(4).info.is_persistent = is_persistent;
        servers.server_mut(1).listed = None;
        assert_eq!(
            claim(&mut servers, 4, 5000),
            Err(WaitReason::OwnerWithoutAgent(address(1)))
        );
    }
}

#[test]
fn a_cache_takes_the_slots_of_a_dead_server_in_its_first_poll() {
    let mut servers = Servers::new().without_replicas().after_initial_polls();
    servers.dissolve_first_shard_in_map();
    // The other servers have not noticed yet.
    (servers.server_mut(1).answers, servers.server_mut(1).listed) = (false, None);
    assert_eq!(claim(&mut servers, 4, 1), Ok(KeySafetyReason::Cache));
}

#[test]
fn a_pod_that_returns_with_another_folder_ends_the_wait_once_the_map_says_so() {
    let mut servers = Servers::new().without_replicas().with_disks();
    servers.remembered.push(ClusterNode {
        is_up: false,
        ..primary_node(1, FIRST_SHARD_SLOTS)
    });
    servers.make_empty_primary(1);
    servers.server_mut(1).node.id = id(9);
    assert!(is_wait_for_disk(&claim(&mut servers, 1, A_WHILE)));
    let folder = &mut servers.folders.known[0];
    (folder.server, folder.lost) = (ServerId(9), Some(ServerId(1)));
    assert_eq!(
        claim(&mut servers, 1, 2),
        Ok(KeySafetyReason::GivenUp(KeyLossCause::FolderLost))
    );
}

#[test]
fn blank_servers_form_a_cluster_unless_one_is_known_to_be_away() {
    let mut servers = Servers::new().without_replicas().with_disks();
    servers.make_empty_primary(1);
    servers.make_empty_primary(4);
    assert_eq!(claim(&mut servers, 4, 3), Ok(KeySafetyReason::NeverOwned));
    servers.kill(1);
    assert!(
        is_wait_for_disk(&claim(&mut servers, 4, 3)),
        "it has heard of 1, and not from it"
    );
    servers.server_mut(4).knows = Some(Vec::new());
    assert!(is_wait_for_disk(&claim(&mut servers, 4, 3)));
    servers.map_has_disks = false;
    assert_eq!(claim(&mut servers, 4, 2), Ok(KeySafetyReason::NeverOwned));
}

#[test]
fn a_server_that_has_missed_the_loss_of_slots_does_not_raise_its_epoch() {
    let mut servers = shrinking();
    servers.kill(1);
    servers.remembered.push(ClusterNode {
        config_epoch: 2,
        is_up: false,
        ..primary_node(9, "9000")
    });
    assert_eq!(
        claim(&mut servers, 4, 5000),
        Err(WaitReason::ServersConverging)
    );
}

#[test]
fn a_living_owner_outranks_a_later_one_when_that_is_given_up() {
    let mut servers = Servers::new().without_replicas().with_disks();
    servers.remembered.push(ClusterNode {
        config_epoch: 2,
        is_up: false,
        ..primary_node(9, "5")
    });
    let mut bump = |seconds| {
        outcome(&servers.poll_for_seconds(4, seconds), |command| {
            *command == ClusterCommand::BumpEpoch(address(1))
        })
    };
    assert!(is_wait_for_disk(&bump(A_WHILE).unwrap()));
    assert_eq!(
        bump(HOLD_SECONDS.into()),
        Some(Ok(KeySafetyReason::GivenUp(KeyLossCause::HoldOver)))
    );
}

#[test]
fn the_slots_of_a_dead_server_go_to_its_replica_also_if_the_map_passes_it_over() {
    let mut servers = Servers::new().after_initial_polls();
    servers.dissolve_first_shard_in_map();
    servers.kill(1);
    servers.kill(3);
    assert_eq!(
        claim(&mut servers, 4, 2),
        Err(WaitReason::ServersConverging)
    );
    assert_eq!(takeover(&mut servers, 4, 1).unwrap().0, address(2));
    servers.server_mut(2).answers = false;
    assert_eq!(
        claim(&mut servers, 4, 2),
        Err(WaitReason::NoAnswerFrom(address(2)))
    );
    // In its first sync it has nothing to lose.
    let replica = servers.server_mut(2);
    (replica.answers, replica.info.key_count, replica.info.link) = (true, 0, ReplicationLink::None);
    assert_eq!(
        claim(&mut servers, 4, 2),
        Ok(KeySafetyReason::GivenUp(KeyLossCause::NoCopy))
    );
}

#[test]
fn the_freshest_replica_takes_over_and_among_equals_that_of_the_map() {
    let mut servers = failed_over(Servers::new().with_disks().after_initial_polls());
    assert_eq!(
        takeover(&mut servers, 2, 1),
        Some((address(2), KeySafetyReason::InSync))
    );
    servers.server_mut(3).info.replication_offset += 1;
    assert_eq!(
        takeover(&mut servers, 2, 1),
        Some((address(3), KeySafetyReason::InSync))
    );
    servers.server_mut(3).answers = false;
    assert_eq!(takeover(&mut servers, 2, 1), None, "it may be the freshest");
    servers.kill(3);
    assert_eq!(
        takeover(&mut servers, 2, 1),
        Some((address(2), KeySafetyReason::InSync))
    );
}

#[test]
fn nobody_takes_over_before_the_map_has_moved_the_slots_or_while_the_primary_lives() {
    let mut servers = Servers::new().after_initial_polls();
    servers.kill(1);
    assert_eq!(takeover(&mut servers, 2, 1), None);
    servers.promote_replica_in_map(2);
    servers.map_entry_mut(1).is_healthy = true;
    assert_eq!(
        takeover(&mut servers, 2, 1),
        None,
        "it is only cut off from here"
    );
    servers.map_entry_mut(1).is_healthy = false;
    assert!(takeover(&mut servers, 2, 1).is_some());
}

#[test]
fn a_replica_that_has_restarted_takes_over_only_when_its_primarys_disk_is_given_up() {
    let mut servers = failed_over(Servers::new().with_disks().after_initial_polls());
    servers.kill(3);
    servers.server_mut(2).info.link = ReplicationLink::None;
    assert_eq!(takeover(&mut servers, 2, 590), None);
    let given_up = KeySafetyReason::GivenUp(KeyLossCause::HoldOver);
    assert_eq!(takeover(&mut servers, 2, 20), Some((address(2), given_up)));
}

#[test]
fn a_replica_that_has_synced_from_a_stranger_at_its_primarys_address_does_not_replace_a_disk() {
    let mut servers = failed_over(Servers::new().with_disks().after_initial_polls());
    servers.kill(3);
    let replica = &mut servers.server_mut(2).info;
    (replica.link, replica.key_count, replica.replication_id) = (ReplicationLink::Up, 0, 77);
    assert_eq!(takeover(&mut servers, 2, 2), None);
}

#[test]
fn a_replica_with_old_records_takes_nothing_from_a_later_owner() {
    let mut servers = failed_over(Servers::new().after_initial_polls());
    let later = &mut servers.server_mut(4).node;
    (later.config_epoch, later.slots, later.is_up) = (2, "0".parse().unwrap(), false);
    assert_eq!(takeover(&mut servers, 2, 1), None);
}

#[test]
fn a_primary_that_has_restarted_unnoticed_does_not_wipe_a_replica_that_was_in_sync() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.server_mut(2).info.link = crate::fixture::link_lost_seconds_ago(2);
    assert_eq!(
        takeover(&mut servers, 2, 1),
        None,
        "only the link has broken"
    );
    servers.restart(1);
    assert_eq!(
        takeover(&mut servers, 2, 1).unwrap().1,
        KeySafetyReason::InSync
    );
}

/// The map still calls the replica ready, as it does while no operator runs.
#[test]
fn a_replica_that_has_hung_replaces_a_restarted_primary_only_if_that_is_empty() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.kill(3);
    servers.second += 30;
    servers.restart(1);
    assert_eq!(takeover(&mut servers, 2, 1), None);
    assert_eq!(
        servers.poll_for_seconds(2, 1).findings.replica_readiness,
        Some((uid(1), false))
    );
    servers.server_mut(1).info.key_count = 0;
    assert_eq!(
        takeover(&mut servers, 2, 1),
        Some((address(2), KeySafetyReason::NewerCopyStays))
    );
}

/// The primary has ended before an operator could record that the replica is no longer ready.
#[test]
fn a_replica_that_was_frozen_replaces_neither_a_restarted_primary_nor_a_disk() {
    let frozen = || {
        let mut servers = Servers::new().with_disks().after_initial_polls();
        servers.kill(3);
        servers.poll_for_seconds(2, 1);
        servers.freeze(2);
        servers
    };
    let mut servers = frozen();
    servers.restart(1);
    assert_eq!(takeover(&mut servers, 2, 1), None);
    assert_eq!(
        servers.poll_for_seconds(2, 1).findings.replica_readiness,
        Some((uid(1), false))
    );

    let mut servers = failed_over(frozen());
    assert_eq!(takeover(&mut servers, 2, 1), None);

    let is_ready = frozen().poll_for_seconds(2, 1).findings.replica_readiness;
    assert_eq!(is_ready, Some((uid(1), true)), "it has missed nothing");
}

#[test]
fn a_restarted_primary_keeps_its_log_if_that_is_newer_than_the_replica() {
    let takes_over_after = |silent_seconds, has_log| {
        let mut servers = Servers::new().with_disks().after_initial_polls();
        servers.kill(3);
        servers.server_mut(1).info.is_persistent = has_log;
        servers.poll_for_seconds(1, 1);
        servers.server_mut(2).answers = false;
        servers.poll_for_seconds(1, silent_seconds);
        servers.restart(1);
        // What the new process does without the replica says nothing about the log.
        servers.poll_for_seconds(1, 3);
        servers.server_mut(2).answers = true;
        takeover(&mut servers, 1, 1).is_some()
    };
    assert!(takes_over_after(1, true));
    assert!(!takes_over_after(3, true));
    assert!(takes_over_after(3, false), "a snapshot may be much older");
}

#[test]
fn an_agent_that_has_stalled_watches_again_before_it_prefers_a_replica_to_a_log() {
    for agent in [1, 2] {
        let takes_over_after = |watched_seconds, has_log| {
            let mut servers = Servers::new().with_disks().after_initial_polls();
            servers.kill(3);
            servers.server_mut(1).info.is_persistent = has_log;
            servers.poll_for_seconds(agent, 1);
            servers.stall_agent(agent, 3);
            servers.poll_for_seconds(agent, watched_seconds);
            servers.restart(1);
            takeover(&mut servers, agent, 1).is_some()
        };
        assert!(!takes_over_after(0, true));
        assert!(!takes_over_after(1, true));
        assert!(takes_over_after(2, true));
        assert!(takes_over_after(0, false), "a snapshot may be much older");
    }
}

#[test]
fn a_replica_stays_ready_when_its_primary_dies_and_not_when_it_falls_behind() {
    let mut servers = Servers::new();
    let is_ready = |servers: &mut Servers, seconds| {
        servers
            .poll_for_seconds(2, seconds)
            .findings
            .replica_readiness
            .unwrap()
            .1
    };
    assert!(is_ready(&mut servers, 2));
    servers.server_mut(1).answers = false;
    assert!(is_ready(&mut servers, 600));
    (
        servers.server_mut(1).answers,
        servers.server_mut(1).info.replication_offset,
    ) = (true, 900);
    assert!(is_ready(&mut servers, 9));
    assert!(!is_ready(&mut servers, 3));
    servers.server_mut(2).info.replication_offset = 900;
    assert!(is_ready(&mut servers, 1));
}

#[test]
fn the_agent_of_a_primary_reports_a_replica_that_does_not_answer() {
    let mut servers = Servers::new();
    servers.server_mut(2).answers = false;
    assert_eq!(servers.poll_for_seconds(1, 9).findings.replicas_behind, []);
    assert_eq!(
        servers.poll_for_seconds(1, 2).findings.replicas_behind,
        [uid(2)]
    );
}

#[test]
fn a_replica_that_the_map_has_stopped_calling_ready_does_not_replace_a_disk() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.kill(1);
    servers.kill(3);
    servers.map_entry_mut(2).is_ready_replica = false;
    servers.poll_for_seconds(2, 1);
    servers.promote_replica_in_map(2);
    assert_eq!(takeover(&mut servers, 2, 1), None);
}

#[test]
fn a_switchover_waits_while_a_replica_and_another_primary_are_both_away() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.promote_replica_in_map(2);
    let switchover = |servers: &mut Servers| {
        outcome(&servers.poll_for_seconds(2, 1), |command| {
            matches!(command, ClusterCommand::SwitchOver { .. })
        })
    };
    servers.kill(3);
    assert_eq!(
        switchover(&mut servers),
        Some(Ok(KeySafetyReason::NewerCopyStays))
    );
    servers.kill(4);
    assert_eq!(
        switchover(&mut servers),
        Some(Err(WaitReason::ServersConverging))
    );
}

/// 1 has migrated some slots to 4, before or after 3 went down. Then 4 has gone down too. The map
/// gives 1 the slot of 2, which is a third primary.
fn owner_away(is_move_missed: bool) -> Servers {
    let mut servers = Servers::new().with_disks();
    for (number, slots, epoch) in [(1, "1-7999", 1), (2, "0", 2), (3, "", 3)] {
        servers.make_empty_primary(number);
        let listed = servers.map_entry_mut(number);
        (listed.slots, listed.replica_of) = (slots.parse().unwrap(), None);
        servers.server_mut(number).node = ClusterNode {
            config_epoch: epoch,
            ..primary_node(number, slots)
        };
    }
    servers = servers.after_initial_polls();
    if is_move_missed {
        servers.kill(3);
    }
    for (number, slots) in [(1, "1-6999"), (4, "7000-16383")] {
        servers.server_mut(number).node.slots = slots.parse().unwrap();
        servers.map_entry_mut(number).slots = slots.parse().unwrap();
    }
    for number in [1, 2] {
        servers.poll_for_seconds(number, 1);
    }
    servers.kill(3);
    servers.kill(4);
    servers.map_entry_mut(1).slots = "0-6999".parse().unwrap();
    servers.map_entry_mut(2).slots = SlotSet::empty();
    servers
}

#[test]
fn no_slots_migrate_to_a_server_that_an_absent_one_may_mistake_for_an_absent_owner() {
    let migration = |servers: &mut Servers| {
        outcome(&servers.poll_for_seconds(2, 1), |command| {
            matches!(command, ClusterCommand::Migrate(_))
        })
    };
    assert_eq!(
        migration(&mut owner_away(false)),
        Some(Ok(KeySafetyReason::Migrated))
    );
    let mut servers = owner_away(true);
    assert_eq!(
        migration(&mut servers),
        Some(Err(WaitReason::ServersConverging))
    );
    servers.map_entry_mut(4).is_healthy = true;
    (
        servers.server_mut(4).answers,
        servers.server_mut(4).node.is_up,
    ) = (true, true);
    assert_eq!(migration(&mut servers), Some(Ok(KeySafetyReason::Migrated)));
}

#[test]
fn a_server_that_may_be_mistaken_for_an_absent_owner_claims_only_when_that_is_given_up() {
    let [mut known, mut missed] = [false, true].map(|is_move_missed| {
        let mut servers = owner_away(is_move_missed);
        servers.kill(2);
        let folder = &mut servers.folders.known[1];
        (folder.lost, folder.server) = (Some(folder.server), ServerId(9));
        servers.remembered.push(primary_node(9, ""));
        servers
    });
    let lost = Ok(KeySafetyReason::GivenUp(KeyLossCause::FolderLost));
    assert_eq!(claim(&mut known, 1, A_WHILE), lost);
    let outcome = claim(&mut missed, 1, A_WHILE);
    assert_matches!(&outcome, Err(WaitReason::KeysOnAbsentDisk { pod, .. }) if *pod == Some(pod_name(4)));
    assert_eq!(claim(&mut missed, 1, HOLD_SECONDS.into()), lost);
}

#[test]
fn a_replica_drops_its_copy_only_while_its_primary_answers() {
    let mut servers = Servers::new().after_initial_polls();
    servers.map_entry_mut(1).slots = "0-3999".parse().unwrap();
    servers.map_entry_mut(2).slots = "4000-7999".parse().unwrap();
    servers.map_entry_mut(2).replica_of = None;
    let detach = |servers: &mut Servers| {
        outcome(&servers.poll_for_seconds(2, 1), |command| {
            *command == ClusterCommand::Detach
        })
    };
    assert_eq!(
        detach(&mut servers),
        Some(Ok(KeySafetyReason::NewerCopyStays))
    );
    servers.server_mut(1).answers = false;
    assert_eq!(
        detach(&mut servers),
        Some(Err(WaitReason::ServersConverging))
    );
    (
        servers.server_mut(2).info.key_count,
        servers.server_mut(2).info.link,
    ) = (0, ReplicationLink::None);
    assert_eq!(detach(&mut servers), Some(Ok(KeySafetyReason::NoKeys)));
}

#[test]
fn two_clusters_with_the_same_slots_and_keys_are_not_joined_even_by_a_blank_server() {
    let mut servers = Servers::new().with_disks();
    for number in 1..=4 {
        servers.server_mut(number).knows = Some(Vec::new());
    }
    servers.make_empty_primary(2);
    servers.make_empty_primary(3);
    assert_eq!(meeting(&mut servers, 1), Ok(KeySafetyReason::NoKeys));
    servers.server_mut(4).node.slots = "7000-9000".parse().unwrap();
    assert_eq!(
        meeting(&mut servers, 1),
        Err(WaitReason::ConflictingCluster(address(4)))
    );
    assert_eq!(meeting(&mut servers, 2), Err(WaitReason::ServersConverging));
    // One server has taken slots from the other, with a permit from this gate.
    servers.server_mut(4).knows = Some(vec![1]);
    servers.server_mut(1).knows = Some(Vec::new());
    let permits = servers.poll_for_seconds(1, 1).permits;
    assert!(
        permits
            .iter()
            .any(|permit| *permit.command() == ClusterCommand::Meet(address(4)))
    );
}

#[test]
fn a_server_without_its_identity_is_not_met_while_it_loads_its_keys() {
    let mut servers = Servers::new().without_replicas().with_disks();
    servers.make_empty_primary(4);
    (servers.server_mut(1).knows, servers.server_mut(4).knows) =
        (Some(Vec::new()), Some(Vec::new()));
    servers.server_mut(4).info.is_loading = true;
    for me in [1, 4] {
        assert_eq!(
            meeting(&mut servers, me),
            Err(WaitReason::ServersConverging)
        );
    }
    servers.server_mut(4).info.is_loading = false;
    assert_eq!(meeting(&mut servers, 1), Ok(KeySafetyReason::NoKeys));
}

#[test]
fn a_server_with_a_disk_is_forgotten_only_when_its_pod_has_another_one() {
    let mut servers = Servers::new().with_disks();
    servers.remembered.push(ClusterNode {
        is_up: false,
        ..primary_node(9, "")
    });
    assert_eq!(
        forgetting(&mut servers, 1),
        Some(Err(WaitReason::ServersConverging))
    );
    servers.folders.known[1].lost = Some(ServerId(9));
    assert_eq!(
        forgetting(&mut servers, 1),
        Some(Ok(KeySafetyReason::NoKeys))
    );
}

#[test]
fn a_hold_time_of_zero_gives_keys_up_and_forgets_no_server_that_may_return() {
    let mut servers = Servers::new().with_disks();
    servers.folders.hold_seconds = 0;
    servers.remembered.push(ClusterNode {
        is_up: false,
        ..primary_node(9, "")
    });
    assert_eq!(
        forgetting(&mut servers, 4),
        Some(Err(WaitReason::ServersConverging))
    );
    let mut servers = failed_over(servers);
    servers.server_mut(2).info.link = ReplicationLink::None;
    servers.kill(3);
    let given_up = KeySafetyReason::GivenUp(KeyLossCause::HoldOver);
    assert_eq!(takeover(&mut servers, 2, 1), Some((address(2), given_up)));
}

#[test]
fn a_server_that_has_lost_only_its_identity_is_met_once_its_former_one_is_forgotten() {
    let mut servers = Servers::new().without_replicas().with_disks();
    servers.remembered.push(ClusterNode {
        is_up: false,
        address: None,
        config_epoch: 5,
        ..primary_node(1, FIRST_SHARD_SLOTS)
    });
    servers.server_mut(1).node.id = id(9);
    servers.server_mut(1).is_new = true;
    (servers.server_mut(1).knows, servers.server_mut(4).knows) =
        (Some(Vec::new()), Some(Vec::new()));
    assert_eq!(
        meeting(&mut servers, 4),
        Err(WaitReason::ConflictingCluster(address(1)))
    );
    assert!(is_wait_for_disk(&forgetting(&mut servers, 4).unwrap()));
    let folder = &mut servers.folders.known[0];
    (folder.server, folder.lost) = (ServerId(9), Some(ServerId(1)));
    let lost = KeySafetyReason::GivenUp(KeyLossCause::FolderLost);
    assert_eq!(forgetting(&mut servers, 4), Some(Ok(lost)));
    servers.remembered.clear();
    assert_eq!(meeting(&mut servers, 4), Ok(KeySafetyReason::NoKeys));
}

#[test]
fn a_replica_that_has_restarted_too_replaces_a_restarted_primary_only_if_that_is_empty() {
    let mut servers = Servers::new().with_disks();
    servers.restart(1);
    servers.kill(3);
    let replica = &mut servers.server_mut(2).info;
    (replica.link, replica.uptime) = (ReplicationLink::None, Duration::from_secs(1));
    assert_eq!(takeover(&mut servers, 2, 1), None);
    servers.server_mut(1).info.key_count = 0;
    let proof = KeySafetyReason::NewerCopyStays;
    assert_eq!(takeover(&mut servers, 2, 1), Some((address(2), proof)));
}

#[test]
fn a_primary_that_restarts_empty_without_any_other_copy_reports_the_loss() {
    let mut servers = Servers::new().after_initial_polls();
    servers.server_mut(4).info.key_count = 0;
    assert_eq!(
        servers.poll_for_seconds(4, 1).key_loss,
        None,
        "clients have deleted the keys"
    );
    servers.server_mut(4).info.key_count = 5;
    servers.poll_for_seconds(4, 1);
    servers.restart(4);
    servers.server_mut(4).info.key_count = 0;
    let slots = SlotSet::full().len() - 8000;
    let loss = KeyLoss {
        slot_count: slots,
        cause: KeyLossCause::NoCopy,
        has_outdated_copy_taken_over: false,
    };
    assert_eq!(servers.poll_for_seconds(4, 1).key_loss, Some(loss));
    assert_eq!(servers.poll_for_seconds(4, 1).key_loss, None);
}

#[test]
fn a_server_that_shows_no_life_is_frozen_if_another_copy_of_its_keys_exists() {
    for (number, failure, expected) in [
        (1, PollFailure::Silent, true),
        (2, PollFailure::Silent, true),
        (4, PollFailure::Silent, false),
        (1, PollFailure::Refused, false),
        (1, PollFailure::Blocked, false),
    ] {
        let mut servers = Servers::new();
        servers.poll_for_seconds(number, 1);
        let frozen = [0; 5].map(|_| servers.fail_one_poll(number, failure).is_frozen);
        assert_eq!(frozen, [false, false, false, false, expected], "{number}");
    }
}

#[test]
fn a_block_is_reported_until_the_readiness_probe_can_have_passed_again() {
    let mut servers = Servers::new().after_initial_polls();
    assert!(
        servers
            .fail_one_poll(1, PollFailure::Blocked)
            .is_blocked_by_client
    );
    assert!(
        servers
            .poll_for_seconds(1, 20)
            .findings
            .is_blocked_by_client
    );
    assert!(
        !servers
            .poll_for_seconds(1, 20)
            .findings
            .is_blocked_by_client
    );
    servers.server_mut(1).info.client_pause_remaining = Some(Duration::from_secs(60));
    assert!(servers.poll_for_seconds(1, 1).findings.is_blocked_by_client);
    assert!(
        !servers
            .fail_one_poll(1, PollFailure::Silent)
            .is_blocked_by_client
    );
}

#[test]
fn no_replica_takes_over_from_a_busy_primary_even_if_the_map_calls_it_dead() {
    let mut servers = failed_over(Servers::new().after_initial_polls());
    servers.blocked.insert(1, BlockingClientAction::Script);
    assert_eq!(takeover(&mut servers, 2, 3), None);
    servers.blocked.clear();
    assert_eq!(
        takeover(&mut servers, 2, 1),
        Some((address(2), KeySafetyReason::InSync))
    );
}

#[test]
fn a_switchover_waits_for_a_pause_of_either_server() {
    let switchover = |servers: &mut Servers| {
        let is_meant =
            |command: &ClusterCommand| matches!(command, ClusterCommand::SwitchOver { .. });
        outcome(&servers.poll_for_seconds(2, 1), is_meant).unwrap()
    };
    for paused in [1, 2] {
        let mut servers = Servers::new().after_initial_polls();
        servers.promote_replica_in_map(2);
        servers.server_mut(paused).info.client_pause_remaining = Some(Duration::from_secs(60));
        let wait = WaitReason::BlockedByClient(address(paused), BlockingClientAction::Pause);
        assert_eq!(switchover(&mut servers), Err(wait));
        servers.server_mut(paused).info.client_pause_remaining = Some(Duration::ZERO);
        assert_eq!(
            switchover(&mut servers),
            Ok(KeySafetyReason::NewerCopyStays)
        );
    }
}

#[test]
fn a_cache_waits_for_a_paused_source_and_then_gives_it_the_whole_time_to_migrate() {
    let mut servers = Servers::new().without_replicas().after_initial_polls();
    servers.dissolve_first_shard_in_map();
    servers.server_mut(1).info.client_pause_remaining = Some(Duration::from_secs(600));
    assert_matches!(
        servers.poll_for_seconds(1, 1).waiting_commands[..],
        [(ClusterCommand::Migrate(_), WaitReason::BlockedByClient(..))]
    );
    assert!(servers.poll_for_seconds(4, 10 * A_WHILE).permits.is_empty());
    servers.server_mut(1).info.client_pause_remaining = None;
    assert!(servers.poll_for_seconds(4, 15).permits.is_empty());
    assert_eq!(claim(&mut servers, 4, 10), Ok(KeySafetyReason::Cache));
}

/// 2 has taken over from 1, and 1 has synced partially.
fn demote(servers: &mut Servers) {
    servers.promote_replica_in_map(2);
    servers.map_entry_mut(1).is_ready_replica = false;
    servers.server_mut(2).node = primary_node(2, FIRST_SHARD_SLOTS);
    servers.server_mut(2).info.link = ReplicationLink::None;
    for number in [1, 3] {
        let replica = servers.server_mut(number);
        (replica.node.is_primary, replica.node.replica_of) = (false, Some(id(2)));
        replica.node.slots = SlotSet::empty();
        (
            replica.info.link,
            replica.info.previous_replication_id_and_end,
        ) = (ReplicationLink::Up, Some((7, 500)));
    }
}

#[test]
fn a_primary_that_was_replaced_while_it_did_not_answer_syncs_in_full() {
    for (case, has_missed_a_poll, is_agent_new, expected) in [
        ("a switchover", false, false, false),
        ("a script", true, false, true),
        ("a new agent", false, true, true),
    ] {
        let mut servers = Servers::new().after_initial_polls();
        if has_missed_a_poll {
            servers.fail_one_poll(1, PollFailure::Blocked);
        }
        if is_agent_new {
            servers.followers.clear();
        }
        demote(&mut servers);
        let decision = servers.poll_for_seconds(1, 3);
        let detach = outcome(&decision, |command| *command == ClusterCommand::Detach);
        assert_eq!(
            detach,
            expected.then_some(Ok(KeySafetyReason::NewerCopyStays)),
            "{case}"
        );
        assert_eq!(
            decision.findings.replica_readiness,
            Some((uid(2), !expected)),
            "{case}"
        );
        assert!(
            servers.poll_for_seconds(3, 3).permits.is_empty(),
            "{case}: its sibling"
        );

        servers.server_mut(1).info.previous_replication_id_and_end = None;
        assert_eq!(
            servers.poll_for_seconds(1, 3).findings.replica_readiness,
            Some((uid(2), true))
        );
    }
}

#[test]
fn a_former_primary_keeps_its_keys_while_its_successor_does_not_answer() {
    let mut servers = Servers::new().after_initial_polls();
    servers.fail_one_poll(1, PollFailure::Silent);
    demote(&mut servers);
    servers.server_mut(2).answers = false;
    let detach = outcome(&servers.poll_for_seconds(1, 3), |command| {
        *command == ClusterCommand::Detach
    });
    assert_eq!(detach, Some(Err(WaitReason::ServersConverging)));
}

#[test]
fn a_server_at_an_unlisted_address_is_a_twin_only_if_the_original_answers_too() {
    for (run_id, does_original_answer, expected) in
        [(1, true, true), (1, false, false), (0, true, false)]
    {
        let mut servers = Servers::new().with_disks().after_initial_polls();
        // The others have heard the ID of 4 from the address of 9.
        servers.server_mut(4).node.address = Some(address(9));
        servers.server_mut(4).answers = does_original_answer;
        servers.add_unlisted_duplicate(4, 9).info.run_id = run_id;
        let decision = servers.poll_for_seconds(1, 1);
        assert_eq!(
            decision.duplicate_server_address,
            expected.then_some(address(9))
        );
        assert!(
            decision.listed_primary_ips.is_empty(),
            "{:?}",
            decision.listed_primary_ips
        );
    }
    let primaries = Servers::new().poll_for_seconds(2, 1).listed_primary_ips;
    assert_eq!(primaries, [address(1).ip(), address(4).ip()]);
}

#[test]
fn a_server_that_returns_empty_reports_the_loss_also_to_an_agent_that_has_never_seen_it() {
    let mut servers = Servers::new().without_replicas().with_disks();
    servers.activity.has_restarted_empty = true;
    let loss = servers.poll_for_seconds(1, 1).key_loss.unwrap();
    assert_eq!(
        (loss.slot_count, loss.cause),
        (8000, KeyLossCause::FolderLost)
    );
    // A first replica gives it another replication ID.
    servers.server_mut(1).info.replication_id += 1;
    assert_eq!(servers.poll_for_seconds(1, 1).key_loss, None);
}

#[test]
fn a_replica_drops_the_copy_of_a_stranger_and_nobody_promotes_it() {
    for (history, is_known) in [(77, true), (78, false)] {
        let mut servers = failed_over(Servers::new().with_disks());
        servers.kill(3);
        servers.folders.hold_seconds = 0;
        servers.map_entry_mut(4).slots = SlotSet::full();
        let replica = &mut servers.server_mut(2).info;
        (replica.link, replica.replication_id) = (ReplicationLink::Up, 77);
        replica.sync_source = Some(address(1).ip());
        let stranger = ServerInfo {
            replication_id: history,
            ..ServerInfo::default()
        };
        servers.standalone.insert(1, stranger);
        assert_eq!(takeover(&mut servers, 4, A_WHILE).is_none(), is_known);
        let detach = outcome(&servers.poll_for_seconds(2, 1), |command| {
            *command == ClusterCommand::Detach
        });
        assert_eq!(detach == Some(Ok(KeySafetyReason::ForeignCopy)), is_known);
    }
}

#[test]
fn a_replica_that_has_just_changed_its_shard_is_the_last_to_take_over() {
    let mut servers = failed_over(Servers::new());
    (
        servers.map_entry_mut(3).is_ready_replica,
        servers.server_mut(3).info.key_count,
    ) = (false, 5);
    let moved = &mut servers.server_mut(2).info;
    (moved.link, moved.is_unsynced_after_shard_change) = (ReplicationLink::None, true);
    assert_eq!(takeover(&mut servers, 2, 2).unwrap().0, address(3));
}

#[test]
fn keys_of_another_shard_do_not_make_a_restarted_replica_the_best() {
    for (stray_keys, best) in [(0, 2), (20, 3)] {
        let mut servers = failed_over(Servers::new());
        for (number, keys) in [(2, 50), (3, 42)] {
            let info = &mut servers.server_mut(number).info;
            (info.link, info.key_count) = (ReplicationLink::None, keys);
        }
        servers.server_mut(2).stray_keys = stray_keys;
        assert_eq!(takeover(&mut servers, 2, 2).unwrap().0, address(best));
    }
}

#[test]
fn a_lost_folder_waits_for_a_silent_replica_only_while_the_map_expects_that() {
    for is_of_replica in [true, false] {
        let mut servers = Servers::new().with_disks().after_initial_polls();
        for number in 1..=3 {
            servers.kill(number);
        }
        servers.dissolve_first_shard_in_map();
        let folder = &mut servers.folders.known[0];
        (folder.server, folder.lost) = (ServerId(9), Some(ServerId(1)));
        servers.remembered.push(ClusterNode {
            is_up: false,
            ..primary_node(9, "")
        });
        for number in [2, 3] {
            servers.server_mut(number).listed = None;
            let disk = DiskWaitStatus {
                is_awaited_replica: is_of_replica,
                ..DiskWaitStatus::default()
            };
            servers.away.insert(number, disk);
        }
        let outcome = claim(&mut servers, 4, A_WHILE);
        let is_given_up = outcome == Ok(KeySafetyReason::GivenUp(KeyLossCause::FolderLost));
        assert_eq!(is_wait_for_disk(&outcome), is_of_replica);
        assert_eq!(is_given_up, !is_of_replica);
    }
}

#[test]
fn a_server_is_replaced_while_a_later_one_that_it_does_not_hear_serves_its_slots() {
    for (known, epoch, expected) in [
        (vec![], 0, Some(ReplacedServerCause::WithNewId)),
        (vec![3], 1, Some(ReplacedServerCause::ByServer)),
        // It is of another cluster, or has the later epoch, or is about to hear of that.
        (vec![], 1, None),
        (vec![3], 3, None),
        (vec![3, 4], 1, None),
    ] {
        let mut servers = Servers::new().with_disks();
        servers.dissolve_first_shard_in_map();
        let successor = servers.server_mut(4);
        (successor.node.slots, successor.node.config_epoch) = (SlotSet::full(), 2);
        successor.knows = Some(vec![2, 3]);
        (
            servers.server_mut(1).knows,
            servers.server_mut(1).node.config_epoch,
        ) = (Some(known.clone()), epoch);
        assert_eq!(
            servers.poll_for_seconds(1, 1).replacement,
            expected,
            "{known:?} {epoch}"
        );
    }
}

#[test]
fn a_server_is_replaced_while_its_slots_wait_for_its_replica_and_not_for_the_target_of_a_move() {
    for (away, kept, expected) in [
        (2, "", Some(ReplacedServerCause::ByDisk)),
        (2, "0", None),
        (4, "", None),
    ] {
        let mut servers = Servers::new().with_disks();
        servers.kill(away);
        servers.map_entry_mut(1).slots = kept.parse().unwrap();
        let disk = DiskWaitStatus {
            held_slots: "1-7999".parse().unwrap(),
            is_awaited_replica: false,
        };
        servers.away.insert(away, disk);
        assert_eq!(
            servers.poll_for_seconds(1, 1).replacement,
            expected,
            "{away} {kept}"
        );
    }
}

#[test]
fn a_server_that_is_cut_off_is_replaced_while_the_maps_successor_is_in_a_script() {
    for (is_cut_off, is_blocked, expected) in [
        (true, true, Some(ReplacedServerCause::ByServer)),
        // The successor is still a replica, or the server will hear when it is not.
        (true, false, None),
        (false, true, None),
    ] {
        let mut servers = Servers::new().with_disks();
        servers.map_entry_mut(2).slots = std::mem::take(&mut servers.map_entry_mut(1).slots);
        if is_cut_off {
            servers.server_mut(2).node.is_up = false;
        }
        if is_blocked {
            servers.blocked.insert(2, BlockingClientAction::Script);
        }
        let replaced = servers.poll_for_seconds(1, 1).replacement;
        assert_eq!(replaced, expected, "{is_cut_off} {is_blocked}");
    }
}

#[test]
fn a_replica_that_the_map_does_not_expect_is_forgotten_before_the_map_forgets_it() {
    for is_of_replica in [true, false] {
        let mut servers = Servers::new().with_disks();
        servers.kill(3);
        servers.server_mut(3).listed = None;
        let disk = DiskWaitStatus {
            is_awaited_replica: is_of_replica,
            ..DiskWaitStatus::default()
        };
        servers.away.insert(3, disk);
        assert_eq!(
            forgetting(&mut servers, 4),
            Some(Err(WaitReason::ServersConverging))
        );
        servers.poll_for_seconds(4, 150);
        assert_eq!(forgetting(&mut servers, 4).unwrap().is_err(), is_of_replica);
    }
}

#[test]
fn a_former_primary_is_forgotten_once_the_map_has_dropped_its_pod() {
    for (is_listed, are_all_served, is_forgotten) in [
        (false, true, true),
        (true, true, false),
        (false, false, false),
    ] {
        let mut servers = Servers::new().with_disks();
        servers.remembered.push(ClusterNode {
            is_up: false,
            ..primary_node(9, "")
        });
        if is_listed {
            servers.folders.known.push(ValkeyDataFolder {
                pod: pod_name(9),
                server: ServerId(9),
                lost: None,
            });
        }
        if !are_all_served {
            servers.server_mut(4).node.slots = "8000".parse().unwrap();
        }
        servers.poll_for_seconds(1, 270);
        assert_eq!(
            forgetting(&mut servers, 1),
            Some(Err(WaitReason::ServersConverging))
        );
        assert_eq!(forgetting(&mut servers, 1).unwrap().is_ok(), is_forgotten);
    }
}

#[test]
fn of_two_servers_that_have_both_lost_their_nodes_conf_the_map_says_which_is_replaced() {
    let mut servers = Servers::new().with_disks();
    for number in [1, 2] {
        let server = servers.server_mut(number);
        (server.node, server.knows) = (primary_node(number, FIRST_SHARD_SLOTS), Some(Vec::new()));
        server.node.config_epoch = 0;
    }
    assert_eq!(servers.poll_for_seconds(1, 1).replacement, None);
    assert_eq!(
        servers.poll_for_seconds(2, 1).replacement,
        Some(ReplacedServerCause::WithNewId)
    );
}

#[test]
fn a_replica_takes_over_before_it_syncs_from_a_blank_server_in_the_pod_of_its_primary() {
    for (keys, expected) in [
        (0, Some(KeySafetyReason::GivenUp(KeyLossCause::FolderLost))),
        (5, None),
    ] {
        let mut servers = Servers::new().with_disks();
        servers.make_empty_primary(3);
        servers.remembered.push(ClusterNode {
            address: None,
            is_up: false,
            ..primary_node(1, FIRST_SHARD_SLOTS)
        });
        servers.make_empty_primary(1);
        servers.map_entry_mut(1).slots = SlotSet::empty();
        let blank = servers.server_mut(1);
        (blank.node.id, blank.node.config_epoch, blank.info.key_count) = (id(9), 0, keys);
        (blank.knows, blank.is_new) = (Some(Vec::new()), true);
        let replica = servers.server_mut(2);
        (replica.info.link, replica.info.sync_source) =
            (ReplicationLink::None, Some(address(1).ip()));
        replica.knows = Some(vec![3, 4]);
        let proof = takeover(&mut servers, 2, 1).map(|(_, proof)| proof);
        assert_eq!(proof, expected);
    }
}

#[test]
fn a_primary_that_the_map_calls_healthy_lives_at_whichever_address_the_records_have() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    let primary = servers.server_mut(1);
    (primary.answers, primary.node.is_up) = (false, false);
    primary.node.address = Some(address(9));
    assert_eq!(takeover(&mut servers, 2, A_WHILE), None);
}

#[test]
fn a_stale_map_lets_no_agent_call_its_replica_ready() {
    let servers = Servers::new().after_initial_polls();
    let (mut follower, mut desired) = (servers.followers[&2].clone(), servers.desired_state(2));
    for (is_stale, expected) in [(false, Some((uid(1), true))), (true, None)] {
        desired.is_map_stale = is_stale;
        let decision = servers.poll(2, &mut follower, &desired);
        assert_eq!(decision.findings.replica_readiness, expected);
    }
}

#[test]
fn a_primary_that_has_restarted_empty_migrates_nothing_while_a_replica_has_its_keys() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.dissolve_first_shard_in_map();
    servers.restart(1);
    servers.server_mut(1).info.key_count = 0;
    // After a power failure, replication links still appear to be up for a minute.
    for replica in [2, 3] {
        servers.server_mut(replica).info.link = ReplicationLink::Up;
    }
    let is_meant = |command: &ClusterCommand| matches!(command, ClusterCommand::Migrate(_));
    assert_eq!(
        outcome(&servers.poll_for_seconds(1, 1), is_meant),
        Some(Err(WaitReason::ServersConverging))
    );
}

#[test]
fn an_empty_primary_migrates_nothing_while_its_replica_is_away_with_a_disk() {
    let mut servers = Servers::new().with_disks().after_initial_polls();
    servers.dissolve_first_shard_in_map();
    servers.kill(2);
    servers.kill(3);
    servers.restart(1);
    servers.server_mut(1).info.key_count = 0;
    let is_meant = |command: &ClusterCommand| matches!(command, ClusterCommand::Migrate(_));
    assert!(is_wait_for_disk(
        &outcome(&servers.poll_for_seconds(1, 1), is_meant).unwrap()
    ));
}

#[test]
fn the_slots_of_a_lost_folder_wait_for_a_successor_that_nobody_has_met() {
    let mut servers = shrinking();
    servers.kill(1);
    let folder = &mut servers.folders.known[0];
    (folder.server, folder.lost) = (ServerId(9), Some(ServerId(1)));
    assert!(is_wait_for_disk(&claim(&mut servers, 4, A_WHILE)));
    assert!(claim(&mut servers, 4, HOLD_SECONDS.into()).is_ok());
}

#[test]
fn the_hold_time_pauses_during_each_crash_of_the_server_that_would_take_the_slots() {
    let mut servers = shrinking();
    servers.kill(1);
    servers.poll_for_seconds(4, 500);
    for _ in 0..40 {
        servers.second += 5;
        servers.fail_one_poll(4, PollFailure::Silent);
        servers.poll_for_seconds(4, 2);
    }
    assert!(is_wait_for_disk(&claim(&mut servers, 4, A_WHILE)));
    assert!(claim(&mut servers, 4, 60).is_ok());
}
