//! The address at which the operator answers joins. A member keeps it, passes it on once when it is
//! new, and sends it to each peer that connects. The address is only a help, so a lost message is
//! not repeated.

use crate::join_address::JoinAddress;
use crate::machine::{ConnectionId, Event};
use crate::time::Instant;
use crate::wire::Frame;

use super::MemberMachine;
use super::peers::Kind;

impl MemberMachine {
    pub(super) fn on_join_address(&mut self, now: Instant, from: ConnectionId, told: JoinAddress) {
        if !told.is_newer_than(self.join_address.as_ref()) {
            // If an operator sends an older address than an earlier operator did, it has to learn
            // the newer one.
            let kind = self.peers.get(from).map(|peer| peer.kind);
            if kind == Some(Kind::Operator) && self.join_address != Some(told) {
                self.tell_join_address(from);
            }
            return;
        }
        if !told.is_signed(self.config.cluster, &self.config.map_keys) {
            self.refuse("BadJoinAddress");
            self.distrust(now, from, 1);
            return;
        }
        self.join_address = Some(told);
        self.check_in.on_new_operator(now);
        self.event(Event::JoinAddress {
            address: told.address(),
        });
        let mut targets = self.listeners(now);
        targets.remove(&from);
        for connection in targets {
            self.send(connection, &Frame::JoinAddress(told));
        }
    }

    pub(super) fn tell_join_address(&mut self, to: ConnectionId) {
        if let Some(told) = self.join_address {
            self.send(to, &Frame::JoinAddress(told));
        }
    }
}

#[cfg(test)]
mod tests;
