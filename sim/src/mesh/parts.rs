//! The simulator's network and schedule, for simulations of other protocols. These are compared
//! with SlotMesh, so they get the same delays, losses and cuts from the same seeds.
//!
//! Only the functions that such a simulation needs are public here.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;

use super::connection::{STREAM_WINDOW, resend_pause};
use super::flight::Flight;
use super::handshake::HANDSHAKE_PAUSE;
pub use super::network::packets_of;
use super::network::{Network, NetworkSettings, PACKET_PAYLOAD, Traffic};
use super::schedule::Schedule;
use super::{Fault, NodeId};
use slotmesh_mesh::limits;
use slotmesh_mesh::time::Instant;

/// Bytes around a UDP payload: IPv4 20, UDP 8.
pub const UDP_OVERHEAD: usize = 28;
/// A message that has not arrived after this time is given up.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The network between nodes 1 to n.
#[derive(Debug)]
pub struct Wire {
    network: Network,
}

impl Wire {
    /// A network between so many nodes; its randomness comes from the seed.
    #[must_use]
    pub fn new(settings: NetworkSettings, seed: u64, nodes: u16) -> Self {
        let network = Network::new(settings, seed, nodes);
        Self { network }
    }

    /// Sends a UDP datagram of so many bytes; returns when it arrives, if it does, and when its
    /// copy arrives, if there is one.
    pub fn datagram(
        &mut self,
        now: Instant,
        from: NodeId,
        to: NodeId,
        bytes: usize,
    ) -> (Option<Instant>, Option<Instant>) {
        self.network
            .carry_packet(now, from, to, bytes + UDP_OVERHEAD)
    }

    /// Opens a stream; returns when the answer of the other side's kernel is back, if neither
    /// packet was lost.
    pub fn handshake(&mut self, now: Instant, from: NodeId, to: NodeId) -> Option<Instant> {
        let there = self.network.passes(from, to);
        let back = self.network.passes(to, from);
        let takes = self.network.latency() + self.network.latency();
        (there && back).then_some(now + takes)
    }

    /// Sends packets of a stream; returns how many are still missing, and when the last of the
    /// others arrives.
    pub fn packets(
        &mut self,
        now: Instant,
        from: NodeId,
        to: NodeId,
        missing: usize,
    ) -> (usize, Instant) {
        self.network
            .carry_packets(now, from, to, PACKET_PAYLOAD, missing)
    }

    /// Connects as members do, with new attempts after lost packets; returns when the connection is
    /// open at the dialer.
    pub fn dial(&mut self, now: Instant, from: NodeId, to: NodeId) -> Option<Instant> {
        let (mut at, mut pause) = (now, HANDSHAKE_PAUSE);
        while at.saturating_since(now) < limits::HANDSHAKE_TIMEOUT {
            if let Some(up) = self.handshake(at, from, to) {
                return Some(up);
            }
            at = at + pause;
            pause *= 2;
        }
        None
    }

    /// Sends the first long message of a connection, in turns as members do (`flight.rs`); returns
    /// when all of it has arrived.
    pub fn first_message(
        &mut self,
        now: Instant,
        from: NodeId,
        to: NodeId,
        bytes: usize,
    ) -> Option<Instant> {
        let (mut at, mut there) = (now, now);
        let (mut missing, mut flight, mut attempts) = (packets_of(bytes), Flight::FIRST, 0);
        while at.saturating_since(now) < MESSAGE_TIMEOUT {
            let packets = missing
                .min(flight.packets())
                .min(STREAM_WINDOW / PACKET_PAYLOAD);
            let turn = self.network.carry_turn(at, from, to, bytes, packets);
            missing -= packets - turn.lost;
            there = there.max(turn.last);
            if missing == 0 {
                return Some(there);
            }
            flight = flight.after(turn);
            at = if turn.is_told() {
                turn.last + self.network.latency()
            } else {
                at + resend_pause(attempts)
            };
            // A sender that gets an acknowledgement starts again with the short pause.
            attempts = if turn.is_silent() { attempts + 1 } else { 0 };
        }
        None
    }

    /// Causes or ends a fault of a link or a line; false for a fault that does not concern the
    /// network.
    pub fn inflict(&mut self, fault: &Fault) -> bool {
        match fault {
            Fault::CutOneWay(from, to) => self.network.cut(*from, *to),
            Fault::Cut(a, b) => {
                self.network.cut(*a, *b);
                self.network.cut(*b, *a);
            }
            Fault::Partition(these) => self.network.cut_off(these),
            Fault::HealLinks => self.network.heal_all(),
            Fault::LineLoss(node, arriving, leaving) => {
                self.network.set_line_loss(*node, *arriving, *leaving);
            }
            _ => return false,
        }
        true
    }

    /// Traffic of a node's line.
    #[must_use]
    pub fn traffic(&self, node: NodeId) -> Traffic {
        self.network.traffic(node)
    }

    /// A separate random generator for one participant of the run.
    pub fn generator(&mut self) -> Pcg64Mcg {
        Pcg64Mcg::seed_from_u64(self.network.random())
    }
}

/// Chooses so many different nodes of 1 to n. The choice depends on the seed only, so that the same
/// nodes fail in all protocols that are compared.
#[must_use]
pub fn choose(seed: u64, nodes: u16, count: usize) -> BTreeSet<NodeId> {
    let mut rng = Pcg64Mcg::seed_from_u64(seed);
    let count = count.min(usize::from(nodes));
    let mut chosen = BTreeSet::new();
    while chosen.len() < count {
        chosen.insert(NodeId(rng.random_range(1..=nodes)));
    }
    chosen
}

/// Scheduled items in the order of time; items for the same instant stay in the order in which they
/// were added.
#[derive(Debug)]
pub struct Agenda<T> {
    schedule: Schedule<T>,
}

impl<T> Default for Agenda<T> {
    fn default() -> Self {
        let schedule = Schedule::new();
        Self { schedule }
    }
}

impl<T> Agenda<T> {
    /// Adds an item. If there is no room, it is dropped and counted ([`Self::refused`]).
    pub fn push(&mut self, at: Instant, what: T) {
        self.schedule.push(at, what);
    }

    /// Removes and returns the next item that is due until `end`.
    pub fn pop_until(&mut self, end: Instant) -> Option<(Instant, T)> {
        self.schedule.pop_until(end)
    }

    /// Number of dropped items: if it is not zero, the run proves nothing.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.schedule.refused()
    }
}

#[cfg(test)]
mod tests;
