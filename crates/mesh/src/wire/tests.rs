use proptest::prelude::*;
use slotmesh_map::fixture::{keypair, map};
use slotmesh_map::map::ServerId;

use super::*;
use crate::server_reports::{KeyLossCause, ReportedKeyLoss, ServerProblem};

fn statement() -> Statement {
    let map = map(2);
    let (a, b) = (map.members[0].id(), map.members[1].id());
    Statement::sign(&map, a, &[b], false, 7, &keypair(0))
}

/// One frame of each kind.
fn samples() -> [Frame; 20] {
    let signed = statement();
    let entry = StatementSummaryEntry::from_statement(&signed);
    [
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
        Frame::Statements(vec![signed; 2]),
        Frame::Summary(vec![entry; 3]),
        Frame::JoinAddress(join_address()),
        Frame::Applied {
            era: 0,
            epoch: 300,
            counts: MapPropagationHistogram::from_one_member(std::time::Duration::from_millis(4)),
        },
        Frame::Offer(vec![entry; 3]),
        Frame::Wants {
            reply: true,
            signers: vec![entry.signer; 3],
        },
        Frame::LoadRequest,
        Frame::Load(LoadReport {
            slots: vec![(300, 1000)],
            owners: vec![(map(2).cluster, 5)],
            problems: vec![(map(2).cluster, ServerProblem::Replica)],
            ..LoadReport::default()
        }),
        Frame::LeaseRequest(LeaseRequest {
            round: 5,
            version: (0, 300),
        }),
        Frame::LeaseAnswer {
            round: 5,
            answer: LeaseAnswer::OtherMap((0, 301)),
        },
        Frame::LeaseReturn {
            owner: map(2).members[0].id(),
            token: 300,
            slots: map(2).members[0].slots(),
        },
        servers(1, 1),
        Frame::TrustRequest,
        Frame::Trust(Some(TrustBundleDigest::from_roots_and_keys(&[b"ca"], &[]))),
        Frame::LoadAndMemory(
            LoadReport::default(),
            Vec::new(),
            vec![(Uid::NIL, ServerMemory::default())],
        ),
        Frame::OwnersExist(vec![(Uid::NIL, true)]),
    ]
}

/// A report about so many servers, each with so many losses.
fn servers(servers: usize, losses: usize) -> Frame {
    let loss = ReportedKeyLoss {
        at_unix_seconds: 1_790_000_412,
        slots: 5461,
        cause: KeyLossCause::FolderLost,
        took_old_copy: true,
    };
    let server = ValkeyServerReport {
        fixed_slots: None,
        id: ServerId(7),
        losses: vec![loss; losses],
    };
    Frame::LoadAndServers(
        LoadReport::default(),
        vec![(map(2).cluster, server); servers],
    )
}

#[test]
fn a_report_with_too_many_servers_or_losses_is_refused() {
    let decode = |frame: Frame| Frame::decode(&frame.encode()).map(drop);
    let (most, losses) = (
        limits::LOAD_REPORT_OWNERS_MAX,
        limits::REPORTED_KEY_LOSSES_MAX,
    );
    assert_eq!(decode(servers(most, losses)), Ok(()));
    assert_eq!(decode(servers(most + 1, 0)), Err(WireError::Malformed));
    assert_eq!(decode(servers(1, losses + 1)), Err(WireError::Malformed));
}

fn join_address() -> JoinAddress {
    let at = std::net::SocketAddr::from(([10, 0, 0, 7], 7401));
    JoinAddress::sign(map(2).cluster, 300, at, &keypair(0))
}

#[test]
fn golden_join_address() {
    let bytes = Frame::JoinAddress(join_address()).encode();
    let expected = [6, 0xac, 2, 0, 10, 0, 0, 7, 0xe9, 0x39];
    assert_eq!(bytes[..expected.len()], expected);
    assert_eq!(bytes.len(), expected.len() + 64, "and the signature");
}

#[test]
fn the_first_byte_is_the_kind() {
    for (kind, frame) in samples().iter().enumerate() {
        assert_eq!(usize::from(frame.encode()[0]), kind);
        assert_eq!(Frame::decode(&frame.encode()).as_ref(), Ok(frame));
    }
    assert_eq!(samples().len(), usize::from(LAST_FRAME_KIND) + 1);
}

#[test]
fn golden_statement_frame() {
    let signed = statement();
    let bytes = Frame::Statements(vec![signed.clone()]).encode();
    let uid = |n: u8| [&[0, n][..], &[9; 14][..]].concat();
    let expected = [
        &[4, 1][..], // kind, one item
        &uid(0),
        &[100],                       // signer
        &[100, 7],                    // epoch, sequence
        &[0],                         // does not leave
        &[1, 0x9e, 0xeb, 0x0c, 0xa7], // one tag
        signed.signature.as_bytes(),
    ];
    assert_eq!(bytes, expected.concat());
}

#[test]
fn golden_datagrams() {
    let beat = Beat {
        flags: FLAG_LOCALLY_UNHEALTHY,
        epoch: 1_790_000_412,
        incarnation: 1_790_000_400,
        sequence: 258,
        statements_digest: 0x0102_0304_0506_0708,
        timer_lag_ms: 3,
        send_drops: 1,
    };
    let golden = [
        1, 1, 0, 0, 0x6a, 0xb1, 0x3d, 0x1c, 0, 0, 0, 12, 0, 0, 1, 2, 1, 2, 3, 4, 5, 6, 7, 8, 0, 3,
        0, 1,
    ];
    assert_eq!(Datagram::Beat(beat).encode(), golden);
    assert_eq!(golden.len(), limits::BEAT_BYTES_MAX);
    let mut admitted_before_all_epochs = golden;
    admitted_before_all_epochs[8] = 0xff;
    assert_eq!(
        Datagram::decode(&admitted_before_all_epochs),
        Err(WireError::Malformed)
    );
    assert_eq!(Datagram::Probe { nonce: 5 }.encode(), [2, 0, 0, 0, 5]);
    assert_eq!(Datagram::Answer { nonce: 5 }.encode(), [3, 0, 0, 0, 5]);
    let request = LeaseRequest {
        round: u64::MAX,
        version: (u32::MAX, slotmesh_map::limits::EPOCH_MAX),
    };
    let round = request.round;
    for datagram in [Datagram::Renewal(request), Datagram::Renewed { round }] {
        assert_eq!(Datagram::decode(&datagram.encode()), Ok(datagram));
    }
}

/// The tag of the first member of the fixture, as a signer.
const TAG_OF_SIGNER: &[u8] = &[0xd4, 0x30, 0x3e, 0x25, 0x50, 0x60];

#[test]
fn golden_frames() {
    let hello = Frame::Hello {
        era: 1,
        epoch: 300,
        sha256: [9; 8],
    };
    assert_eq!(hello.encode(), [0, 1, 0xac, 2, 9, 9, 9, 9, 9, 9, 9, 9]);
    let map = |age_us| Frame::Map {
        age_us,
        bytes: vec![7],
    };
    assert_eq!(map(5).encode(), [1, 5, 1, 7]);
    assert_eq!(map(300).encode(), [1, 0xac, 2, 1, 7]);
    let difference = Frame::MapDifference {
        age_us: 5,
        bytes: vec![7],
    };
    assert_eq!(difference.encode(), [2, 5, 1, 7]);
    let applied = [
        7, 0, 0xac, 2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!(
        samples()[7].encode(),
        applied,
        "a bucket each, the third holds one"
    );
    assert_eq!(Frame::MapRequest.encode(), [3]);
    assert_eq!(Frame::Statements(vec![]).encode(), [4, 0]);
    let entry = StatementSummaryEntry {
        sequence: 300,
        ..StatementSummaryEntry::from_statement(&statement())
    };
    let line = [TAG_OF_SIGNER, &[0xac, 2][..]].concat();
    for (kind, frame) in [
        (5, Frame::Summary(vec![entry])),
        (8, Frame::Offer(vec![entry])),
    ] {
        assert_eq!(frame.encode(), [&[kind, 1][..], &line].concat());
    }
    let wants = Frame::Wants {
        reply: false,
        signers: vec![entry.signer],
    };
    assert_eq!(wants.encode(), [&[9, 0, 1][..], TAG_OF_SIGNER].concat());
}

#[test]
fn frames_round_trip() {
    let entry = StatementSummaryEntry::from_statement(&statement());
    for frame in [
        Frame::Hello {
            era: 0,
            epoch: u64::MAX,
            sha256: [1; 8],
        },
        Frame::Map {
            age_us: u64::MAX,
            bytes: vec![1; 1000],
        },
        Frame::Statements(vec![statement(); 3]),
        Frame::Summary(vec![entry; 5]),
    ] {
        assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
    }
}

#[test]
fn messages_beyond_a_limit_are_refused() {
    let many = Frame::Statements(vec![statement(); limits::STATEMENTS_PER_FRAME_MAX + 1]);
    assert_eq!(Frame::decode(&many.encode()), Err(WireError::Malformed));
    let entry = StatementSummaryEntry::from_statement(&statement());
    let entries = vec![entry; limits::STATEMENT_SUMMARY_ENTRIES_MAX + 1];
    let wants = Frame::Wants {
        reply: true,
        signers: vec![entry.signer; limits::STATEMENTS_PER_FRAME_MAX + 1],
    };
    for many in [
        Frame::Summary(entries.clone()),
        Frame::Offer(entries),
        wants,
    ] {
        assert_eq!(Frame::decode(&many.encode()), Err(WireError::Malformed));
    }
    assert_eq!(
        Frame::decode(&vec![1; slotmesh_map::limits::FRAME_BYTES_MAX + 1]),
        Err(WireError::InvalidLength)
    );
    assert_eq!(
        Frame::decode(&[LAST_FRAME_KIND + 1]),
        Err(WireError::UnknownKind)
    );
    assert_eq!(Frame::decode(&[3, 0]), Err(WireError::InvalidLength));
    assert_eq!(
        Frame::decode(&[4, 0xff, 0xff, 0xff, 0xff, 0x0f]),
        Err(WireError::Malformed)
    );
    assert_eq!(
        Datagram::decode(&[2, 0, 0, 0, 5, 0]),
        Err(WireError::InvalidLength)
    );
    assert_eq!(Datagram::decode(&[0]), Err(WireError::UnknownKind));
    assert_eq!(Datagram::decode(&[]), Err(WireError::InvalidLength));
}

proptest! {
    #[test]
    fn any_bytes_decode_or_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        if let Ok(datagram) = Datagram::decode(&bytes) {
            prop_assert_eq!(datagram.encode(), bytes.clone());
        }
        if let Ok(frame) = Frame::decode(&bytes) {
            prop_assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
        }
    }

    #[test]
    fn beats_round_trip(
        flags: u8,
        epoch in 0..=slotmesh_map::limits::EPOCH_MAX,
        age: u32,
        sequence: u32,
        digest: u64,
        timer_lag_ms: u16,
        send_drops: u16,
    ) {
        let incarnation = epoch.saturating_sub(age.into());
        let beat = Beat { flags, epoch, incarnation, sequence, statements_digest: digest, timer_lag_ms, send_drops };
        prop_assert_eq!(Datagram::decode(&Datagram::Beat(beat).encode()), Ok(Datagram::Beat(beat)));
    }

    #[test]
    fn damaged_frames_decode_or_are_refused(
        kind in 0..10_usize,
        flips in prop::collection::vec((0_usize..1000, any::<u8>()), 1..4),
        cut in 0_usize..1000,
    ) {
        let mut bytes = samples()[kind].encode();
        let length = bytes.len();
        for (position, value) in flips {
            bytes[position % length] = value;
        }
        bytes.truncate(length - cut % length);
        if let Ok(frame) = Frame::decode(&bytes) {
            prop_assert_eq!(Frame::decode(&frame.encode()), Ok(frame));
        }
    }
}
