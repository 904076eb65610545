//! The messages of members as plain data, with their size in msgpack: a type, and a map of named
//! fields.

use slotmesh_sim::mesh::NodeId;

use super::config::UDP_BUFFER_SIZE;
use super::members::Life;

/// Bytes that each part of a packet needs in addition to its content.
pub const PART_OVERHEAD: usize = 2;
/// Bytes around all parts: type and count. (There is a checksum too, which memberlist does not
/// include in its limit.)
const PACKET_OVERHEAD: usize = 2;
const CHECKSUM: usize = 5;
/// Maximum size of all parts of a packet together.
pub const BUDGET: usize = UDP_BUFFER_SIZE - PACKET_OVERHEAD;

/// A packet, or one message on a stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Packet(pub Vec<Word>);

/// One message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Word {
    Ping {
        sequence: u32,
    },
    /// A request to ping another member.
    PingRequest {
        sequence: u32,
        target: NodeId,
    },
    Ack {
        sequence: u32,
    },
    /// A nack: the member that was asked is well itself, but the other did not answer.
    Nack {
        sequence: u32,
    },
    StreamPing {
        sequence: u32,
    },
    StreamAck {
        sequence: u32,
    },
    Suspect {
        node: NodeId,
        incarnation: u32,
        from: NodeId,
    },
    Alive {
        node: NodeId,
        incarnation: u32,
    },
    Dead {
        node: NodeId,
        incarnation: u32,
        from: NodeId,
    },
    /// Push-pull: the states of all members, as the sender knows them.
    State {
        is_answer: bool,
        states: Vec<(NodeId, u32, Life)>,
    },
}

/// The subject of a piece of news. A member's refutation about itself is stored separately from its
/// news about others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Member(NodeId),
    Defence,
}

impl Word {
    /// The size of the message.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Ping { .. } | Self::StreamPing { .. } => 75,
            Self::PingRequest { .. } => 105,
            Self::Ack { .. } | Self::StreamAck { .. } => 22,
            Self::Nack { .. } => 13,
            Self::Suspect { .. } | Self::Dead { .. } => 47,
            Self::Alive { .. } => 66,
            Self::State { states, .. } => 40 + 72 * states.len(),
        }
    }
}

/// Size of a packet with these messages.
pub fn packet_bytes(words: &[Word]) -> usize {
    let parts: usize = words.iter().map(Word::bytes).sum();
    let around = if words.len() > 1 {
        PACKET_OVERHEAD + PART_OVERHEAD * words.len()
    } else {
        0
    };
    CHECKSUM + around + parts
}
