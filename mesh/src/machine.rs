//! The interface between the pure protocol and the shell that does the I/O.
//!
//! ```text
//!   shell ── Input, now ──▶ Machine ── Output ──▶ shell
//!     ▲                                             │
//!     └───────────── next_deadline() ◀──────────────┘
//! ```
//!
//! The agent's `member::MemberMachine` and the operator's `operator::OperatorMachine` are machines;
//! one driver carries both out.

use std::net::SocketAddr;
use std::time::Duration;

use crate::convergence::Convergence;
use crate::identity::{Epoch, MemberId, PublicKey, Uid};
use crate::load::LoadReport;
use crate::owners::ProbeResult;
use crate::slot::SlotSet;
use crate::time::Instant;

/// A connection, with a name that the shell gives it and never uses again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// The identity of a peer, proved by its certificate, which the cluster's CA signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// The operator.
    Operator,
    /// An agent. Only the map tells whether it is a member.
    Agent {
        /// UID of its pod.
        uid: Uid,
        /// Key of its process.
        key: PublicKey,
    },
}

/// How a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// The peer closed it.
    ClosedByPeer,
    /// The same, and the peer is no longer a member ([`CloseReason::GoingAway`]).
    GoneAway,
    /// The peer's process does not know this connection (stateless reset).
    Reset,
    /// Nothing was heard for too long.
    TimedOut,
    /// This side closed it, or the transport failed.
    Local,
}

/// Why a connection is closed; the code is sent to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// This process ends.
    GoingAway,
    /// The peer is not in the map.
    NotInMap,
    /// A newer connection of the same peer took its place.
    Replaced,
    /// The peer broke the protocol.
    ProtocolError,
    /// The peer was found failed.
    Failed,
    /// Too many connections.
    Limit,
    /// The graph no longer has an edge between the two.
    NotNeeded,
}

impl CloseReason {
    /// QUIC application error code. No reason has the code 0: quinn sends that by itself when a
    /// connection is dropped, and it must not look like a reason that the peer gave.
    #[must_use]
    pub const fn code(self) -> u32 {
        match self {
            Self::GoingAway => 7,
            Self::NotInMap => 1,
            Self::Replaced => 2,
            Self::ProtocolError => 3,
            Self::Failed => 4,
            Self::Limit => 5,
            Self::NotNeeded => 6,
        }
    }
}

/// Why the rest of a message is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unread {
    /// It is longer than any message.
    TooLong,
    /// It takes longer than any message should.
    TooSlow,
}

impl Unread {
    /// Stable category: metric label.
    #[must_use]
    pub fn category(self) -> &'static str {
        match self {
            Self::TooLong => "FrameTooLong",
            Self::TooSlow => "FrameTooSlow",
        }
    }
}

/// An input of a machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A connection is up in both directions.
    Connected {
        /// Its name.
        connection: ConnectionId,
        /// Who the peer is.
        peer: PeerIdentity,
        /// Where the peer is.
        remote: SocketAddr,
        /// Whether this side dialed.
        dialed: bool,
    },
    /// A dial that [`Output::Dial`] asked for has failed.
    DialFailed {
        /// UID of the peer that was dialed.
        uid: Uid,
    },
    /// A connection ended.
    Disconnected {
        /// Its name.
        connection: ConnectionId,
        /// How.
        reason: Disconnect,
    },
    /// A datagram arrived.
    Datagram {
        /// On which connection.
        connection: ConnectionId,
        /// Its bytes.
        bytes: Vec<u8>,
    },
    /// A whole message arrived on a stream.
    Frame {
        /// On which connection.
        connection: ConnectionId,
        /// Its bytes.
        bytes: Vec<u8>,
    },
    /// A message began to arrive on a stream, but the shell stopped reading it.
    Unread {
        /// On which connection.
        connection: ConnectionId,
        /// Why.
        why: Unread,
    },
    /// Answer to [`Output::ProbePort`]: no process uses the port.
    PortRefused {
        /// UID of the peer that used it.
        uid: Uid,
    },
    /// Something could not be sent: a queue is full.
    SendDropped {
        /// On which connection.
        connection: ConnectionId,
    },
    /// What this agent knows about owners, complete, the most important first.
    Owners(Vec<ProbeResult>),
    /// What this agent knows about the load of slots.
    Load(LoadReport),
    /// The owners on this agent's node act no longer for slots that a newer map gives to others.
    LeasesStopped {
        /// The token with which they acted.
        token: Epoch,
        /// The slots.
        slots: SlotSet,
    },
    /// Time has passed: [`Machine::next_deadline`] has come.
    Timer,
    /// This process is about to end: the machine must announce that to the others.
    Leave,
}

/// Something that a machine asks the shell to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Connect to that peer; it must prove exactly this UID and key.
    Dial {
        /// UID of its pod.
        uid: Uid,
        /// Where it was last known to be.
        address: SocketAddr,
        /// Key of its process.
        key: PublicKey,
    },
    /// Close a connection.
    Close {
        /// Which.
        connection: ConnectionId,
        /// Why.
        reason: CloseReason,
    },
    /// Send a datagram; a newer one may replace it while it waits.
    Datagram {
        /// On which connection.
        connection: ConnectionId,
        /// Its bytes.
        bytes: Vec<u8>,
    },
    /// Send one byte from a separate socket, and report when the port refuses it
    /// ([`Input::PortRefused`]). That is only a hint: it can be forged, or filtered.
    ProbePort {
        /// UID of the pod.
        uid: Uid,
        /// Where it was last known to be.
        address: SocketAddr,
    },
    /// Send a message on a stream of its own.
    Frame {
        /// On which connection.
        connection: ConnectionId,
        /// Its bytes.
        bytes: Vec<u8>,
    },
    /// Something that the shell may want to know, log or react to.
    Event(Event),
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A newer map is in force.
    MapApplied {
        /// Its epoch.
        epoch: Epoch,
    },
    /// The evidence in force leads to a verdict.
    Verdict {
        /// Epoch of the map in force.
        epoch: Epoch,
        /// All members that the evidence finds failed, sorted.
        failed: Vec<MemberId>,
        /// How long this machine had not heard the one of them that it heard last, if it watches
        /// any.
        silent_for: Option<Duration>,
    },
    /// The evidence no longer finds any member failed.
    VerdictWithdrawn {
        /// Epoch of the map in force.
        epoch: Epoch,
    },
    /// More deaths are being reported than the verdict names: it will probably grow, so it is
    /// better to wait before acting on it.
    VerdictAwaited {
        /// Epoch of the map in force.
        epoch: Epoch,
    },
    /// An observer reports a subject.
    Suspected {
        /// The observer.
        observer: MemberId,
        /// The subject.
        subject: MemberId,
    },
    /// An observer hears a subject again.
    Cleared {
        /// The observer.
        observer: MemberId,
        /// The subject.
        subject: MemberId,
    },
    /// A member says that it leaves.
    Leaving {
        /// The member.
        member: MemberId,
    },
    /// The map in force does not list this process: it must join again, with a new key.
    Evicted {
        /// Epoch of that map.
        epoch: Epoch,
    },
    /// The cell was split or merged: this process now belongs to another one.
    CellChanged {
        /// Name of the cell that it left.
        from: String,
        /// Name of its new cell.
        to: String,
    },
    /// A peer holds a newer map than the operator recorded.
    NewerMapSeen {
        /// Its era and epoch.
        version: (u32, Epoch),
    },
    /// There are two different maps of one epoch: an alarm. From now on no map is accepted.
    MapConflict {
        /// The epoch.
        epoch: Epoch,
    },
    /// The result for a map that the operator published: all members applied it, or it is the
    /// newest one and the waiting time is over.
    Converged(Convergence),
    /// The operator announced the address at which it answers joins.
    JoinAddress {
        /// The address.
        address: SocketAddr,
    },
    /// This process doubts itself (it hears no other member, or is late), and therefore reports
    /// none; or that is over.
    LocallyUnhealthy {
        /// Whether it doubts itself now.
        on: bool,
    },
    /// Something from a peer was refused.
    Refused {
        /// Why: a stable category.
        cause: &'static str,
    },
    /// The owners on this member may act for longer, or for other slots.
    LeasesChanged,
    /// A member says something new about owners.
    OwnersJudged {
        /// The member.
        by: MemberId,
    },
}

/// A state machine that the shell drives.
pub trait Machine {
    /// Handles an input.
    fn handle(&mut self, now: Instant, input: Input);

    /// The next thing to do; the shell asks until there is none.
    fn poll_output(&mut self) -> Option<Output>;

    /// When [`Input::Timer`] is due.
    fn next_deadline(&self) -> Option<Instant>;
}
