//! The interface between the pure protocol and the driver that does the I/O.
//!
//! ```text
//!   driver ── Input, now ──▶ Machine ── Output ──▶ driver
//!      ▲                                              │
//!      └────────────── next_deadline() ◀──────────────┘
//! ```
//!
//! The agent's `member::MemberMachine` and the operator's `operator::OperatorMachine` are machines;
//! the same driver runs both.

use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_map::identity::{Epoch, MemberId, PublicKey, Uid};
use slotmesh_map::slot::SlotSet;

use crate::convergence::Convergence;
use crate::load::LoadReport;
use crate::owners::ProbeResult;
use crate::owners::provisional::TokenReports;
use crate::time::Instant;

/// The ID of a connection. The driver assigns it, and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// The identity of a peer, proved by its certificate, which the cluster's CA signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerIdentity {
    /// The operator.
    Operator,
    /// An agent. It is a member only if the map lists it.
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
    /// The peer closed it because its process ends ([`CloseReason::GoingAway`]).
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
    /// A newer connection of the same peer replaced it.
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
        /// The connection's ID.
        connection: ConnectionId,
        /// The peer's identity.
        peer: PeerIdentity,
        /// The peer's address.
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
        /// The connection's ID.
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
    /// A message began to arrive on a stream, but the driver stopped reading it.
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
    /// A message was dropped because a send queue is full.
    SendDropped {
        /// On which connection.
        connection: ConnectionId,
    },
    /// All of this agent's current probe results about owners, the most important first.
    Owners(Vec<ProbeResult>),
    /// All that this agent has to report about the tokens of provisional owners.
    Tokens(TokenReports),
    /// This agent has probed the pods beside a late subject ([`Event::BeatLate`]), and none has
    /// answered.
    OwnersSilent {
        /// UID of the subject.
        uid: Uid,
    },
    /// What this agent knows about the load of slots.
    Load(LoadReport),
    /// The owners on this agent's node have stopped acting for slots that a newer map assigns to
    /// others.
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

/// Something that a machine asks the driver to do.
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
    /// Something that the driver may want to know, log or react to.
    Event(Event),
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// A newer map was applied.
    MapApplied {
        /// Its epoch.
        epoch: Epoch,
    },
    /// The current statements lead to a verdict.
    Verdict {
        /// Epoch of the current map.
        epoch: Epoch,
        /// All members that the statements find failed, sorted.
        failed: Vec<MemberId>,
        /// The shortest time for which this machine had not heard a failed member; `None` if it
        /// observes none of them.
        silent_for: Option<Duration>,
    },
    /// The statements no longer find any member failed.
    VerdictWithdrawn {
        /// Epoch of the current map.
        epoch: Epoch,
    },
    /// More deaths are being reported than the verdict names: it will probably grow, so it is
    /// better to wait before acting on it.
    VerdictAwaited {
        /// Epoch of the current map.
        epoch: Epoch,
    },
    /// The beat of a subject is late, and pods on its node own slots. If the node has died, an
    /// early probe of those pods lets the operator act sooner ([`Input::OwnersSilent`]).
    BeatLate {
        /// UID of the subject.
        uid: Uid,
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
    /// The current map does not list this process: it must join again, with a new key.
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
    /// A peer has a newer map than the operator recorded.
    NewerMapSeen {
        /// Its era and epoch.
        version: (u32, Epoch),
    },
    /// There are two different maps of one epoch: an alarm. From now on no map is accepted.
    MapConflict {
        /// The epoch.
        epoch: Epoch,
    },
    /// The final convergence of a published map: all members applied it, or it is the newest map
    /// and the operator has asked them after [`crate::limits::CONVERGENCE_WAIT`].
    Converged(Convergence),
    /// The operator announced the address at which it answers joins.
    JoinAddress {
        /// The address.
        address: SocketAddr,
    },
    /// This process became locally unhealthy (it hears no other member, or its timers are late) and
    /// so reports no others; or it recovered.
    LocallyUnhealthy {
        /// Whether it is locally unhealthy now.
        on: bool,
    },
    /// Something from a peer was refused.
    Refused {
        /// Why: a stable category.
        cause: &'static str,
    },
    /// The permits of the owners on this member changed: in their expiry, or in their slots.
    LeasesChanged,
    /// A member's probe results about owners changed, or its reports of tokens did.
    OwnersJudged {
        /// The member.
        by: MemberId,
    },
    /// The operator confirms pods that this member has reported as absent.
    OwnersExist {
        /// Their UIDs.
        owners: Vec<Uid>,
    },
}

/// A state machine that a driver runs.
pub trait Machine {
    /// Handles an input.
    fn handle(&mut self, now: Instant, input: Input);

    /// The next output; the driver polls until there is none.
    fn poll_output(&mut self) -> Option<Output>;

    /// When [`Input::Timer`] is due.
    fn next_deadline(&self) -> Option<Instant>;

    /// How long a handshake in either direction may take.
    fn handshake_timeout(&self) -> Duration;
}
