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

use crate::convergence::MapConvergenceProgress;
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
    /// The peer has the operator's certificate.
    Operator,
    /// An agent. It is a member only if the map lists it.
    Agent {
        /// The pod UID in the agent's certificate, by which the map would list it.
        uid: Uid,
        /// Public key of the agent's process.
        key: PublicKey,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The peer closed the connection, for any reason other than the end of its process.
    ClosedByPeer,
    /// The peer closed the connection because its process ends ([`CloseReason::GoingAway`]).
    GoneAway,
    /// The peer's process does not know this connection (stateless reset).
    Reset,
    /// Nothing arrived on the connection for too long.
    TimedOut,
    /// This side closed the connection, or the transport failed.
    Local,
}

/// Why a connection is closed; the code is sent to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// This process is shutting down.
    GoingAway,
    /// This side's map does not list the peer as a member.
    NotInMap,
    /// A newer connection of the same peer replaced this one.
    Replaced,
    /// The peer broke the protocol.
    ProtocolError,
    /// This side has concluded that the peer has failed.
    Failed,
    /// This side has reached its limit of connections.
    Limit,
    /// The monitoring graph no longer has an edge between the two ends.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameAbortReason {
    /// The frame is longer than any valid message.
    TooLong,
    /// The frame takes longer to arrive than any message should.
    TooSlow,
}

impl FrameAbortReason {
    /// A stable name for the cause, which is used as a metric label.
    #[must_use]
    pub fn metric_label(self) -> &'static str {
        match self {
            Self::TooLong => "FrameTooLong",
            Self::TooSlow => "FrameTooSlow",
        }
    }
}

/// An event from the network, the timer or the agent, which the driver passes to a state machine.
#[derive(Clone, Debug)]
pub enum MachineInput {
    /// A connection is up in both directions.
    Connected {
        /// The ID by which later inputs and outputs refer to this connection.
        connection: ConnectionId,
        /// Who the peer is, according to its certificate.
        peer: PeerIdentity,
        /// The IP address and port at the other end of the connection.
        remote: SocketAddr,
        /// Whether this side opened the connection, rather than accepted it.
        dialed: bool,
    },
    /// A dial that [`MachineOutput::Dial`] asked for has failed.
    DialFailed { uid: Uid },
    /// A connection was closed by either side, or was lost.
    Disconnected {
        /// The ID that was announced in `Connected`. It is no longer valid.
        connection: ConnectionId,
        /// Which side ended the connection, or why it was lost.
        reason: DisconnectReason,
    },
    /// An unreliable message, such as a heartbeat or a probe, arrived from a peer.
    Datagram {
        connection: ConnectionId,
        /// The bytes as they were received, for `Datagram::decode`.
        bytes: Vec<u8>,
    },
    /// A whole message arrived on a stream.
    Frame {
        connection: ConnectionId,
        /// The whole content of the stream, for `Frame::decode`.
        bytes: Vec<u8>,
    },
    /// A message began to arrive on a stream, but the driver stopped reading it.
    FrameAborted {
        /// The connection that carried the stream.
        connection: ConnectionId,
        why: FrameAbortReason,
    },
    /// The port that [`MachineOutput::ProbePort`] tested has refused the packet, so no process uses
    /// it.
    PortRefused {
        /// UID of the peer whose port was probed.
        uid: Uid,
    },
    /// A message was dropped because a send queue is full.
    SendDropped {
        /// The connection whose queue is full.
        connection: ConnectionId,
    },
    /// All of this agent's current results from probing owners' pods, the most important first.
    /// They replace the earlier ones.
    OwnerProbeResults(Vec<ProbeResult>),
    /// The fencing tokens that this agent has given to provisional owners, as reports for the other
    /// agents to compare with. They replace all earlier ones.
    ProvisionalTokenReports(TokenReports),
    /// This agent has probed the pods on the node of a subject whose beat is late
    /// ([`MachineEvent::BeatLate`]), and none has answered.
    SubjectPodsSilent {
        /// The UID of the observed member whose pods do not answer.
        uid: Uid,
    },
    /// The current load of the slots on this agent's node. The machine stores it, and sends it when
    /// the operator next polls.
    SlotLoad(LoadReport),
    /// The owners on this agent's node have stopped acting for slots that a newer map assigns to
    /// others.
    OwnersStoppedActing {
        /// The fencing token under which the owners acted.
        token: Epoch,
        /// The slots for which the owners have stopped acting.
        slots: SlotSet,
    },
    /// The time that [`Machine::next_deadline`] returned has been reached.
    Timer,
    /// This process is about to end: the machine must announce that to the others.
    Leave,
}

/// Something that a machine asks the driver to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineOutput {
    /// Connect to that peer; it must prove exactly this UID and key.
    Dial {
        /// UID of the peer's pod.
        uid: Uid,
        /// The peer's last known address.
        address: SocketAddr,
        /// Public key of the peer's process.
        key: PublicKey,
    },
    /// Close a connection, and tell the peer why.
    Close {
        /// The ID that the driver announced in `MachineInput::Connected`.
        connection: ConnectionId,
        /// The reason, whose code is sent to the peer.
        reason: CloseReason,
    },
    /// Send an unreliable message. While it is queued, the driver may drop it in favor of a newer
    /// one.
    Datagram {
        connection: ConnectionId,
        /// The payload of the QUIC datagram, from `Datagram::encode`.
        bytes: Vec<u8>,
    },
    /// Send one byte to a peer's port from a separate socket, and report if the port refuses it
    /// ([`MachineInput::PortRefused`]). A refusal is only a hint, because it can be forged or
    /// filtered.
    ProbePort {
        /// UID of the peer's pod.
        uid: Uid,
        /// The peer's last known address.
        address: SocketAddr,
    },
    /// Send a message reliably, on a QUIC stream of its own.
    Frame {
        connection: ConnectionId,
        /// The whole content of the stream, from `Frame::encode`.
        bytes: Vec<u8>,
    },
    /// Something that the driver may want to know, log or react to.
    Event(MachineEvent),
}

/// A change in a machine's state that the driver may log or react to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MachineEvent {
    /// The machine has switched to a newer map.
    MapApplied { epoch: Epoch },
    /// The members' reports show that some members have failed, and the set of these has changed.
    Verdict {
        /// The epoch of the map under which the verdict was reached.
        epoch: Epoch,
        /// All members that the statements find failed, sorted.
        failed: Vec<MemberId>,
        /// The shortest time for which this machine had not heard a failed member; `None` if it
        /// observes none of them.
        silent_for: Option<Duration>,
    },
    /// The members' reports no longer show any member as failed, so the last `Verdict` is void.
    VerdictWithdrawn {
        /// The epoch of the map under which the verdict was withdrawn.
        epoch: Epoch,
    },
    /// More members are being reported than the verdict has found failed so far. The verdict will
    /// probably grow, so it is better to wait before acting on it.
    VerdictAwaited {
        /// The epoch of the map under which the verdict is delayed.
        epoch: Epoch,
    },
    /// The beat of a subject is late, and pods on its node own slots. If the node has died, an
    /// early probe of those pods lets the operator act sooner
    /// ([`MachineInput::SubjectPodsSilent`]).
    BeatLate {
        /// The UID of the observed member whose heartbeat is late.
        uid: Uid,
    },
    /// An observer has begun to report a subject as failed.
    Suspected {
        observer: MemberId,
        subject: MemberId,
    },
    /// An observer hears a subject again, and has withdrawn its report.
    Cleared {
        observer: MemberId,
        subject: MemberId,
    },
    /// A member has announced that it is leaving.
    Leaving { member: MemberId },
    /// The current map does not list this process: it must join again, with a new key.
    Evicted {
        /// The epoch of the map that has evicted this process.
        epoch: Epoch,
    },
    /// The cell was split or merged: this process now belongs to another one.
    CellChanged { from: String, to: String },
    /// A member has a validly signed map that is newer than the newest one that this operator
    /// knows.
    NewerMapSeen { version: (u32, Epoch) },
    /// Two different signed maps have the same epoch, which should never happen. From now on no map
    /// is accepted.
    MapConflict { epoch: Epoch },
    /// The measurement of how fast a published map spread is complete. Either all members have
    /// applied the map, or it is the newest map and the operator has polled them after
    /// [`crate::limits::CONVERGENCE_REPORT_TIMEOUT`].
    Converged(MapConvergenceProgress),
    /// The operator has announced the address of its join endpoint, at which agents ask to be
    /// admitted.
    JoinAddress { address: SocketAddr },
    /// This process became locally unhealthy (it hears no other member, or its timers are late) and
    /// so reports no others; or it recovered.
    LocallyUnhealthy {
        /// True if the process has become unhealthy, and false if it has recovered.
        on: bool,
    },
    /// A message from a peer was refused.
    Refused {
        /// A stable name for the reason, which is used as a metric label.
        cause: &'static str,
    },
    /// In Exclusive mode, the leases of the owners on this member's node have changed: they cover
    /// other slots, or expire at another time.
    LeasesChanged,
    /// A member's statement has changed its probe results about owners, or its reports about the
    /// fencing tokens of provisional owners.
    OwnersJudged {
        /// The member whose statement changed.
        by: MemberId,
    },
    /// The operator says of each pod whether it still exists, after this member has reported that
    /// nothing responds at its address.
    OwnersExist { owners: Vec<(Uid, bool)> },
}

/// A protocol state machine without I/O. A driver passes it network and timer events, and carries
/// out the actions that it returns.
pub trait Machine {
    /// Advances the machine by one input. The resulting actions are fetched with `poll_output`.
    fn handle(&mut self, now: Instant, input: MachineInput);

    /// The next output; the driver polls until there is none.
    fn poll_output(&mut self) -> Option<MachineOutput>;

    /// When [`MachineInput::Timer`] is due.
    fn next_deadline(&self) -> Option<Instant>;

    /// How long a handshake in either direction may take.
    fn handshake_timeout(&self) -> Duration;
}
