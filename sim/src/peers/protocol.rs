//! The interface between a protocol and the simulated world: inputs with the time go in, outputs
//! are returned as data.

use std::fmt::Debug;
use std::hash::Hash;

use slotmesh_mesh::time::Instant;
use slotmesh_sim::mesh::NodeId;

/// How a message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Way {
    /// UDP: the message is lost or arrives.
    Datagram,
    /// On a new stream: the message is sent again until it arrives.
    NewStream,
    /// The answer on a stream that the other side has opened.
    Stream,
}

/// An output of a member.
#[derive(Clone, Debug)]
pub enum Output<M> {
    /// The member sends a message.
    Send {
        /// The receiver.
        to: NodeId,
        /// How to send it.
        way: Way,
        /// Size of the payload.
        bytes: usize,
        /// The message.
        message: M,
    },
    /// The member declares another one dead.
    Dead(NodeId),
    /// The member finds another one alive that it had declared dead.
    Alive(NodeId),
}

/// One member.
pub trait Protocol: Debug {
    /// The type of its messages. Their hashes are part of a run's digest.
    type Message: Clone + Debug + Hash;

    /// It starts.
    fn start(&mut self, now: Instant, out: &mut Vec<Output<Self::Message>>);

    /// A message arrives.
    fn on_message(
        &mut self,
        now: Instant,
        from: NodeId,
        message: Self::Message,
        out: &mut Vec<Output<Self::Message>>,
    );

    /// The member's next deadline has passed, perhaps some time ago.
    fn on_timer(&mut self, now: Instant, out: &mut Vec<Output<Self::Message>>);

    /// The member's next deadline.
    fn next_deadline(&self) -> Option<Instant>;
}
