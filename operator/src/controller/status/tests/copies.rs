//! The status of clusters with replicas and disks.

use jiff::Timestamp;
use serde_json::json;
use slotmesh_mesh::load::ServerProblem;
use slotmesh_planner::FailureDomain::{self, Node, Zone};
use slotmesh_planner::{GroupReport, ReplicaReport, Replication, ReplicationBlocked};

use crate::interface::Hold;

use super::*;

/// Whether a replica is ready, and what it shares with its primary.
type Replica = (bool, Option<FailureDomain>);

const SOUND: Replica = (true, None);

/// Two groups: a sound one, and one whose primary `db-1` has these replicas.
fn replicated(replicas: &[Replica]) -> CellStatus {
    let group = |primary: &str, replicas: &[Replica]| {
        let replicas = replicas.iter().map(|&(ready, shares)| ReplicaReport {
            name: format!("{primary}r"),
            ready,
            shares,
        });
        GroupReport {
            primary: primary.to_owned(),
            slots: 8192,
            replicas: replicas.collect(),
            hands_over_by: None,
        }
    };
    let mut cell = cell();
    cell.copies.replication = Some(Replication {
        wanted: 2,
        groups: vec![group("db-0", &[SOUND]), group("db-1", replicas)],
        ..Replication::default()
    });
    cell
}

fn said(status: &GossipClusterStatus, kind: &str) -> String {
    let condition = condition_of(status, kind).unwrap();
    format!("{}: {}", condition.reason, condition.message)
}

#[test]
fn missing_and_bad_pairs_are_named() {
    for (replicas, reason, words, without_replica) in [
        (&[SOUND][..], "AsExpected", "", 0),
        (&[(false, Some(Node)), SOUND], "AsExpected", "", 0),
        (
            &[],
            "ReplicaMissing",
            "replica of db-1, which takes 4",
            8192,
        ),
        (
            &[(false, None)],
            "ReplicaMissing",
            "not ready: db-1r of db-1;",
            8192,
        ),
        (
            &[(true, Some(Node))],
            "ReplicaOnSameNode",
            "both: db-1r of db-1;",
            0,
        ),
        (
            &[(true, Some(Zone))],
            "ReplicaInSameZone",
            "both: db-1r of db-1;",
            0,
        ),
    ] {
        let status = status_of(Some(&replicated(replicas)), None, &Rollout::default());
        let degraded = said(&status, "Degraded");
        assert!(
            degraded.starts_with(reason) && degraded.contains(words),
            "{degraded}"
        );
        assert!(said(&status, "Ready").starts_with("AllSlotsServed"));
        let replication = status.replication.unwrap();
        assert_eq!(replication.slots_without_replica, without_replica);
    }
}

#[test]
fn several_cells_stall_a_cluster_only_if_its_spec_keeps_them_apart() {
    let mut cell = cell();
    cell.members = vec![cell.members[0].clone(); 9];
    cell.copies.replication = Some(Replication {
        blocked: Some(ReplicationBlocked::SeveralCells),
        ..Replication::default()
    });
    for (cells, reason) in [
        (json!({"maxMembers": 9}), "AsExpected"),
        (json!({"maxMembers": 8}), "SeveralCells"),
        (json!({"mode": "Disabled"}), "SeveralCells"),
    ] {
        let spec = serde_json::from_value(json!({"cells": cells})).unwrap();
        let (mut cluster, rollout) = (GossipCluster::new("db", spec), Rollout::default());
        // The next operator says the same until it has read the records.
        for cell in [Some(&cell), None] {
            let status = build(
                &cluster,
                &known(cell, None, &rollout),
                Timestamp::UNIX_EPOCH,
            );
            assert!(said(&status, "Stalled").starts_with(reason), "{cells}");
            assert!(said(&status, "Degraded").starts_with("ReplicaMissing"));
            assert_eq!(
                status.replication.as_ref().unwrap().slots_without_replica,
                16_384
            );
            cluster.status = Some(status);
        }
    }
}

#[test]
fn held_slots_are_not_served_also_when_no_pod_is_left() {
    for (phase, served_slots, words) in [
        (
            CellPhase::Serving,
            11_384,
            "on disk; the wait for db-1 ends at 1970-01-01T00:10:00Z",
        ),
        (CellPhase::NoOwners, 0, "and 11384 more have no live owner"),
    ] {
        let mut cell = CellStatus {
            phase,
            served_slots,
            ..cell()
        };
        cell.copies.held = vec![Hold {
            pod: "db-1".to_owned(),
            slots: 5000,
            until: Timestamp::from_second(600).ok(),
        }];
        let status = status_of(Some(&cell), None, &Rollout::default());
        let ready = said(&status, "Ready");
        assert!(summary(&status).starts_with("Ready=False/SlotsHeld"));
        assert!(
            ready.contains(words) && ready.contains("set it to 0"),
            "{ready}"
        );
        assert_eq!(status.held_slots.unwrap().pods[0].slots, 5000);
    }
}

#[test]
fn slots_that_a_server_does_not_take_without_their_keys_are_held_too() {
    let mut cell = cell();
    cell.server_problems = vec![("db-0".to_owned(), ServerProblem::AwaitsKeys("db-1".into()))];
    let status = status_of(Some(&cell), None, &Rollout::default());
    assert!(summary(&status).starts_with("Ready=False/SlotsHeld"));
    assert!(said(&status, "Ready").contains("db-1"));
}
