//! Datagrams and frames of the mesh, and the messages of a join. Each input is read as all of them.

#![cfg_attr(fuzzing, no_main)]
#![allow(clippy::unwrap_used)] // A check fails by a panic.

use std::fmt::Debug;
use std::time::Duration;

use slotmesh_fuzz::{CONSTANT, MULTIPLE, within_memory};
use slotmesh_map::fixture::{keypair, map, member, uid};
use slotmesh_map::join::{JoinRequest, JoinResponse};
use slotmesh_map::join_address::JoinAddress;
use slotmesh_map::map::ServerId;
use slotmesh_map::trust::TrustBundleDigest;
use slotmesh_mesh::convergence::MapPropagationHistogram;
use slotmesh_mesh::lease::LeaseRequest;
use slotmesh_mesh::lease::voter::LeaseAnswer;
use slotmesh_mesh::load::LoadReport;
use slotmesh_mesh::server_reports::{
    KeyLossCause, ReportedKeyLoss, ServerProblem, ValkeyServerReport,
};
use slotmesh_mesh::statement::{Statement, StatementSummaryEntry};
use slotmesh_mesh::wire::{Beat, Datagram, Frame};

slotmesh_fuzz::target!(check, seeds);

fn check(input: &[u8]) {
    // Unlike the other messages, a datagram has only one encoding.
    if let Ok(datagram) = within_memory(0, || Datagram::decode(input)) {
        assert_eq!(datagram.encode(), input);
    }
    round_trip(input, Frame::decode, Frame::encode);
    round_trip(input, JoinRequest::decode, JoinRequest::encode);
    round_trip(input, JoinResponse::decode, JoinResponse::encode);
}

fn round_trip<Message: Debug + PartialEq, Error: Debug>(
    input: &[u8],
    decode: fn(&[u8]) -> Result<Message, Error>,
    encode: fn(&Message) -> Vec<u8>,
) {
    let Ok(message) = within_memory(MULTIPLE * input.len() + CONSTANT, || decode(input)) else {
        return;
    };
    assert_eq!(decode(&encode(&message)).unwrap(), message);
    assert!(decode(&[input, &[0]].concat()).is_err());
    assert!(decode(input.split_last().unwrap().1).is_err());
}

const REQUEST: LeaseRequest = LeaseRequest {
    round: 5,
    version: (0, 300),
};

fn seeds() -> Vec<Vec<u8>> {
    let datagrams = [
        Datagram::Beat(Beat::default()),
        Datagram::Probe { nonce: 5 },
        Datagram::Answer { nonce: 5 },
        Datagram::Renewal(REQUEST),
        Datagram::Renewed { round: 5 },
    ];
    let request = JoinRequest {
        cluster: uid(0),
        pod_uid: uid(1),
        token: "t".repeat(40),
        csr_der: vec![1; 30],
    };
    let responses = [
        JoinResponse::Certificate {
            chain_der: vec![vec![3; 40]; 2],
        },
        JoinResponse::Map(vec![0; 10]),
        JoinResponse::Retry {
            after_ms: 200,
            reason: "pod has no address yet".into(),
        },
        JoinResponse::Refused {
            category: "WrongPod".into(),
            message: "no".into(),
        },
        JoinResponse::NotLeader {
            leader: "[fd00::7]:7401".parse().ok(),
        },
    ];
    let mut seeds = vec![request.encode()];
    seeds.extend(responses.iter().map(JoinResponse::encode));
    seeds.extend(datagrams.iter().map(Datagram::encode));
    seeds.extend(frames().iter().map(Frame::encode));
    seeds
}

/// One frame of each kind.
fn frames() -> Vec<Frame> {
    let (signer, subject) = (member(0, "0-8191"), member(1, ""));
    let statement = Statement::sign(&map(2), signer.id(), &[subject.id()], false, 7, &keypair(0));
    let entry = StatementSummaryEntry::from_statement(&statement);
    let load = LoadReport {
        slots: vec![(300, 1000)],
        owners: vec![(uid(0), 5)],
        problems: vec![(uid(0), ServerProblem::MoveFailed("no room".into()))],
        ..LoadReport::default()
    };
    let server = ValkeyServerReport {
        id: ServerId(7),
        losses: vec![ReportedKeyLoss {
            at_unix_seconds: 1_790_000_412,
            slots: 5461,
            cause: KeyLossCause::FolderLost,
            took_old_copy: true,
        }],
        fixed_slots: Some(signer.slots()),
    };
    vec![
        Frame::Hello {
            era: 1,
            epoch: 1_790_000_412,
            sha256: [9; 8],
        },
        Frame::Map {
            age_us: 900,
            bytes: vec![7; 50],
        },
        Frame::MapDifference {
            age_us: 0,
            bytes: vec![8; 50],
        },
        Frame::MapRequest,
        Frame::Statements(vec![statement; 20]),
        Frame::Summary(vec![entry; 3]),
        Frame::JoinAddress(JoinAddress::sign(uid(0), 300, signer.address, &keypair(0))),
        Frame::Applied {
            era: 0,
            epoch: 300,
            counts: MapPropagationHistogram::from_one_member(Duration::from_millis(4)),
        },
        Frame::Offer(vec![entry; 3]),
        Frame::Wants {
            reply: true,
            signers: vec![entry.signer; 3],
        },
        Frame::LoadRequest,
        Frame::Load(load.clone()),
        Frame::LeaseRequest(REQUEST),
        Frame::LeaseAnswer {
            round: 5,
            answer: LeaseAnswer::Granted {
                slots: signer.slots(),
                others_free_in: Some(Duration::from_secs(2)),
            },
        },
        Frame::LeaseReturn {
            owner: signer.id(),
            token: 300,
            slots: signer.slots(),
        },
        Frame::LoadAndMemory(load.clone(), Vec::new(), vec![(uid(0), Default::default())]),
        Frame::LoadAndServers(load, vec![(uid(0), server)]),
        Frame::OwnersExist(vec![(uid(0), true)]),
        Frame::TrustRequest,
        Frame::Trust(Some(TrustBundleDigest::from_roots_and_keys(&[b"ca"], &[]))),
    ]
}
