//! The messages between members: datagrams for signs of life and renewals of leases, and frames
//! (one message on a stream) for state. Peers agree on the version of the format by ALPN
//! (`slotmesh/1`).
//!
//! Decoding accepts any bytes: it never panics, and allocates no more than a small multiple of the
//! message's length (a test measures it).
//!
//! ```text
//!   beat, 28 bytes:
//!   0      1       2        8              12          16       24         26          28
//!   ┌──────┬───────┬────────┬──────────────┬───────────┬────────┬──────────┬───────────┐
//!   │ 0x01 │ flags │ epoch  │ epoch less   │ sequence  │ digest │ timer    │ send      │
//!   │      │       │        │ incarnation  │           │        │ lag (ms) │ drops     │
//!   └──────┴───────┴────────┴──────────────┴───────────┴────────┴──────────┴───────────┘
//!   probe, answer: 0x02 or 0x03, nonce (4 bytes)          numbers are big-endian
//! ```

use serde::{Deserialize, Serialize};
use slotmesh_map::bounded;
use slotmesh_map::identity::{Epoch, MemberId, Uid};
use slotmesh_map::join_address::JoinAddress;
use slotmesh_map::limits::{EPOCH_MAX, FRAME_BYTES_MAX};
use slotmesh_map::slot::SlotSet;
use slotmesh_map::trust::TrustBundleDigest;
use thiserror::Error;

use crate::convergence::MapPropagationHistogram;
use crate::lease::LeaseRequest;
use crate::lease::voter::LeaseAnswer;
use crate::limits::{
    self, LOAD_REPORT_OWNERS_MAX, STATEMENT_SUMMARY_ENTRIES_MAX, STATEMENTS_PER_FRAME_MAX,
    TAGS_PER_STATEMENT_MAX,
};
use crate::load::LoadReport;
use crate::server_reports::{ServerMemory, ValkeyServerReport};
use crate::statement::{SignerTag, Statement, StatementSummaryEntry};

/// Why bytes from a peer are refused.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum WireError {
    /// The message is empty, or has an invalid length.
    #[error("a message of that length does not exist")]
    InvalidLength,
    /// The message's first byte names a kind of message that this release does not know.
    #[error("unknown kind of message")]
    UnknownKind,
    /// The kind of message is known, but its content cannot be decoded or is invalid.
    #[error("malformed message")]
    Malformed,
}

impl WireError {
    /// A stable name for the error, which is used as a metric label.
    #[must_use]
    pub fn metric_label(self) -> &'static str {
        match self {
            Self::InvalidLength => "WireLength",
            Self::UnknownKind => "WireKind",
            Self::Malformed => "WireMalformed",
        }
    }
}

/// A beat's flag: its sender doubts its own health, for example because its timers are late, and so
/// reports no other member.
pub const FLAG_LOCALLY_UNHEALTHY: u8 = 1;
/// A beat's flag: its sender has recently received a probe from the operator.
pub const FLAG_HEARS_OPERATOR: u8 = 2;
/// A beat's flag: its sender is shutting down, and has asked to be removed from the map.
pub const FLAG_LEAVING: u8 = 4;

/// A beat's flag: its sender can send packets, but has found that it receives hardly any.
pub const FLAG_CANNOT_RECEIVE: u8 = 8;

const KIND_BEAT: u8 = 1;
const KIND_PROBE: u8 = 2;
const KIND_PROBE_ANSWER: u8 = 3;
const KIND_LEASE_RENEWAL_REQUEST: u8 = 4;
const KIND_LEASE_RENEWED: u8 = 5;

/// The periodic sign of life of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Beat {
    /// A combination of the `FLAG_*` bits.
    pub flags: u8,
    /// Epoch of the map that the sender has applied. Only its low 48 bits are sent.
    pub epoch: Epoch,
    /// The epoch of the map that admitted the sender's process. It must be at most `epoch`, and
    /// less than 2^32 below it, because only the difference is sent, in 32 bits.
    pub incarnation: Epoch,
    /// A sequence number that grows by one with each beat. Every observer gets the same number.
    pub sequence: u32,
    /// A hash of the sender's stored statements, by which the receiver notices that their
    /// statements differ.
    pub statements_digest: u64,
    /// The longest delay of the sender's timers since its last beat, in milliseconds.
    pub timer_lag_ms: u16,
    /// Number of messages that the sender had to drop since it started.
    pub send_drops: u16,
}

/// An unreliable message: a sign of life, or the renewal of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Datagram {
    /// The heartbeat that a member sends to each of its observers in every interval.
    Beat(Beat),
    /// Asks the receiver for an immediate answer, which shows that it is alive.
    Probe {
        /// A number that the answer repeats.
        nonce: u32,
    },
    /// The reply to a `Probe`, which shows that the sender is alive.
    Answer {
        /// The nonce of the `Probe` to which this is the reply.
        nonce: u32,
    },
    /// The same request as [`Frame::LeaseRequest`], in a form that costs less but can get lost.
    Renewal(LeaseRequest),
    /// A voter's reply to a `Renewal`: it has extended the lease on all requested slots.
    Renewed {
        /// The `round` of the renewal that is answered, which matches this reply to its request.
        round: u64,
    },
}

impl Datagram {
    /// Encodes the datagram as one byte for its kind, followed by its fields in big-endian order.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(limits::BEAT_BYTES_MAX);
        match self {
            Self::Beat(beat) => {
                bytes.extend([KIND_BEAT, beat.flags]);
                bytes.extend(beat.epoch.to_be_bytes().iter().skip(2));
                let age = beat.epoch.saturating_sub(beat.incarnation);
                bytes.extend(u32::try_from(age).unwrap_or(u32::MAX).to_be_bytes());
                bytes.extend(beat.sequence.to_be_bytes());
                bytes.extend(beat.statements_digest.to_be_bytes());
                bytes.extend(beat.timer_lag_ms.to_be_bytes());
                bytes.extend(beat.send_drops.to_be_bytes());
            }
            Self::Probe { nonce } => {
                bytes.push(KIND_PROBE);
                bytes.extend(nonce.to_be_bytes());
            }
            Self::Answer { nonce } => {
                bytes.push(KIND_PROBE_ANSWER);
                bytes.extend(nonce.to_be_bytes());
            }
            Self::Renewal(LeaseRequest { round, version }) => {
                bytes.push(KIND_LEASE_RENEWAL_REQUEST);
                bytes.extend(round.to_be_bytes());
                bytes.extend(version.0.to_be_bytes());
                bytes.extend(version.1.to_be_bytes().iter().skip(2));
            }
            Self::Renewed { round } => {
                bytes.push(KIND_LEASE_RENEWED);
                bytes.extend(round.to_be_bytes());
            }
        }
        bytes
    }

    /// Decodes a datagram from the untrusted bytes that a peer sent.
    ///
    /// # Errors
    /// When the bytes are not a valid datagram.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (kind, mut rest) = bytes.split_first().ok_or(WireError::InvalidLength)?;
        let datagram = match *kind {
            KIND_BEAT => {
                let flags = take_big_endian_number::<1>(&mut rest)? as u8;
                let epoch: Epoch = take_big_endian_number::<6>(&mut rest)?;
                let age = take_big_endian_number::<4>(&mut rest)?;
                Self::Beat(Beat {
                    flags,
                    epoch,
                    incarnation: epoch.checked_sub(age).ok_or(WireError::Malformed)?,
                    sequence: take_big_endian_number::<4>(&mut rest)? as u32,
                    statements_digest: take_big_endian_number::<8>(&mut rest)?,
                    timer_lag_ms: take_big_endian_number::<2>(&mut rest)? as u16,
                    send_drops: take_big_endian_number::<2>(&mut rest)? as u16,
                })
            }
            KIND_PROBE => Self::Probe {
                nonce: take_big_endian_number::<4>(&mut rest)? as u32,
            },
            KIND_PROBE_ANSWER => Self::Answer {
                nonce: take_big_endian_number::<4>(&mut rest)? as u32,
            },
            KIND_LEASE_RENEWAL_REQUEST => Self::Renewal(LeaseRequest {
                round: take_big_endian_number::<8>(&mut rest)?,
                version: (
                    take_big_endian_number::<4>(&mut rest)? as u32,
                    take_big_endian_number::<6>(&mut rest)?,
                ),
            }),
            KIND_LEASE_RENEWED => Self::Renewed {
                round: take_big_endian_number::<8>(&mut rest)?,
            },
            _ => return Err(WireError::UnknownKind),
        };
        if rest.is_empty() {
            Ok(datagram)
        } else {
            Err(WireError::InvalidLength)
        }
    }
}

/// Removes the next `N` bytes, and returns them as a big-endian number.
fn take_big_endian_number<const N: usize>(bytes: &mut &[u8]) -> Result<u64, WireError> {
    let (number, rest) = bytes
        .split_first_chunk::<N>()
        .ok_or(WireError::InvalidLength)?;
    *bytes = rest;
    Ok(number
        .iter()
        .fold(0, |value, byte| (value << 8) | u64::from(*byte)))
}

/// A message that is sent reliably, on a QUIC stream of its own. Variants are encoded by their
/// position, so their order must not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The first frame on each connection: the map that the sender has applied.
    Hello {
        /// Era of the sender's map.
        era: u32,
        /// Epoch of the sender's map.
        epoch: Epoch,
        /// The first 8 bytes of the map's SHA-256.
        sha256: [u8; 8],
    },
    /// A signed map in full, for a peer that cannot use a `MapDifference`.
    Map {
        /// Time since the map was published, as far as the sender knows it
        /// ([`crate::convergence`]).
        age_us: u64,
        /// The map, as encoded by [`slotmesh_map::signed::SignedMap::encode`].
        bytes: Vec<u8>,
    },
    /// A newer map, encoded as its difference to an older map that the receiver has.
    MapDifference {
        /// Time since the newer map was published, as far as the sender knows it.
        age_us: u64,
        /// The difference, as encoded by [`slotmesh_map::signed::SignedMap::difference_from`].
        bytes: Vec<u8>,
    },
    /// Asks the receiver to send its current map in full, rather than as a difference.
    MapRequest,
    /// Signed statements that the receiver may lack. They are forwarded by gossip, or sent on
    /// request.
    Statements(
        #[serde(deserialize_with = "bounded::deserialize_list::<_, _, STATEMENTS_PER_FRAME_MAX>")]
        Vec<Statement>,
    ),
    /// A list of all statements that the sender has. The receiver sends those that the sender
    /// lacks, and answers with [`Frame::Wants`].
    Summary(
        #[serde(
            deserialize_with = "bounded::deserialize_list::<_, _, STATEMENT_SUMMARY_ENTRIES_MAX>"
        )]
        Vec<StatementSummaryEntry>,
    ),
    /// The address at which the operator answers joins.
    JoinAddress(JoinAddress),
    /// How many members have applied a map; sent to the peer from which the sender got the map.
    Applied {
        /// Era of the applied map.
        era: u32,
        /// Epoch of the applied map.
        epoch: Epoch,
        /// A histogram of how long the map took to reach the sender, and the members that reported
        /// to the sender.
        counts: MapPropagationHistogram,
    },
    /// An offer of statements, which is no longer sent. The variant remains because variants are
    /// numbered by position.
    Offer(
        #[serde(
            deserialize_with = "bounded::deserialize_list::<_, _, STATEMENT_SUMMARY_ENTRIES_MAX>"
        )]
        Vec<StatementSummaryEntry>,
    ),
    /// Asks for the newest statements of these signers.
    Wants {
        /// Whether this frame is the first reply to a `Frame::Summary` of the receiver.
        reply: bool,
        /// The signers whose statements are requested.
        #[serde(deserialize_with = "bounded::deserialize_list::<_, _, STATEMENTS_PER_FRAME_MAX>")]
        signers: Vec<SignerTag>,
    },
    /// The operator polls a member for its `LoadReport`.
    LoadRequest,
    /// The load of slots, as applications reported it to the sender.
    Load(LoadReport),
    /// Asks a voter for the slots that the map gives to the sender ([`crate::lease`]).
    LeaseRequest(LeaseRequest),
    /// A voter's reply to a request for a lease.
    LeaseAnswer {
        /// The `round` of the request that is answered. Round 0 is an unrequested notice that slots
        /// have been released.
        round: u64,
        /// The slots that the voter grants, or why it grants none.
        answer: LeaseAnswer,
    },
    /// The sender has stopped acting for slots, and releases their leases.
    LeaseReturn {
        /// The sender, which a newer map may no longer list.
        owner: MemberId,
        /// The fencing token under which the sender acted.
        token: Epoch,
        /// The slots whose leases are released.
        slots: SlotSet,
    },
    /// [`Frame::Load`] with [`LoadReport::servers`], from wire version 5.
    LoadAndServers(
        LoadReport,
        #[serde(deserialize_with = "bounded::deserialize_list::<_, _, LOAD_REPORT_OWNERS_MAX>")]
        Vec<(Uid, ValkeyServerReport)>,
    ),
    /// During a rotation of secrets, the operator asks which keys the member trusts. This frame
    /// exists from wire version 5.
    TrustRequest,
    /// The reply to `TrustRequest`: a digest of the keys that the member trusts. It is `None` until
    /// the member's map, and the operator's join address and statement that the member holds, are
    /// all signed by the first key in its `map_signing_keys`.
    Trust(Option<TrustBundleDigest>),
    /// [`Frame::LoadAndServers`] with [`LoadReport::memory`], from wire version 6.
    LoadAndMemory(
        LoadReport,
        #[serde(deserialize_with = "bounded::deserialize_list::<_, _, LOAD_REPORT_OWNERS_MAX>")]
        Vec<(Uid, ValkeyServerReport)>,
        #[serde(deserialize_with = "bounded::deserialize_list::<_, _, LOAD_REPORT_OWNERS_MAX>")]
        Vec<(Uid, ServerMemory)>,
    ),
    /// Whether Kubernetes still lists each of these pods at its address. The operator sends this
    /// frame only to a member that has reported the pods as absent, and which therefore knows the
    /// frame. So the frame needs no new wire version.
    OwnersExist(
        #[serde(deserialize_with = "bounded::deserialize_list::<_, _, TAGS_PER_STATEMENT_MAX>")]
        Vec<(Uid, bool)>,
    ),
}

impl Frame {
    /// Encodes the frame with `postcard`. The result is the whole content of one stream.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Decodes a frame from the untrusted bytes of one stream, and checks the lengths of its lists.
    ///
    /// # Errors
    /// When the bytes are not a valid frame.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.is_empty() || bytes.len() > FRAME_BYTES_MAX {
            return Err(WireError::InvalidLength);
        }
        let (frame, rest) = postcard::take_from_bytes::<Self>(bytes).map_err(|_| {
            let known = bytes.first().is_some_and(|kind| *kind <= LAST_FRAME_KIND);
            if known {
                WireError::Malformed
            } else {
                WireError::UnknownKind
            }
        })?;
        // The lengths of all other lists were already checked during deserialization.
        let within_limits = match &frame {
            Self::Statements(statements) => {
                let names_few = |item: &Statement| item.reported.len() <= TAGS_PER_STATEMENT_MAX;
                statements.iter().all(names_few)
            }
            Self::LoadAndServers(_, servers) | Self::LoadAndMemory(_, servers, _) => {
                servers.iter().all(|(_, server)| {
                    let ranges = server.fixed_slots.iter().flat_map(|slots| slots.ranges());
                    ranges.count() <= limits::UNMIGRATABLE_SLOT_RANGES_MAX
                })
            }
            _ => true,
        };
        if rest.is_empty() && within_limits {
            Ok(frame)
        } else {
            Err(WireError::InvalidLength)
        }
    }
}

const LAST_FRAME_KIND: u8 = 19;
const _: () = assert!(1 + 1 + 6 + 4 + 4 + 8 + 2 + 2 <= limits::BEAT_BYTES_MAX);
const _: () = assert!(EPOCH_MAX < 1 << 48, "an epoch travels in six bytes");

#[cfg(test)]
mod tests;
