//! Load polls: in each round the operator asks every member for the load of its slots.
//!
//! The operator is connected only to a few contacts. So it dials the members one after another,
//! evenly over the round, sends the request, and disconnects after the answer. A member that does
//! not answer is skipped until the next round.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::identity::Uid;
use crate::limits;
use crate::load::LoadReport;
use crate::time::Instant;
use crate::wire::Frame;

use super::OperatorMachine;

/// The state of the load polls.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// Time between the starts of two rounds; `None` while polling is off.
    every: Option<Duration>,
    begun: Option<Instant>,
    members: usize,
    /// Members whose turn has not come.
    later: VecDeque<Uid>,
    /// Members whose answer is awaited, and since when.
    awaited: BTreeMap<Uid, Instant>,
    answers: BTreeMap<Uid, LoadReport>,
    /// The answers of the last whole round, until they are taken.
    done: Option<BTreeMap<Uid, LoadReport>>,
}

impl Rounds {
    /// Starts a round if one is due, and returns the members to ask now.
    fn advance(&mut self, now: Instant, members: impl FnOnce() -> Vec<Uid>) -> Vec<Uid> {
        let Some(every) = self.every else {
            return Vec::new();
        };
        let is_over = |begun| now.saturating_since(begun) >= every;
        if self.begun.is_none_or(is_over) {
            if self.begun.is_some() {
                self.done = Some(std::mem::take(&mut self.answers));
            }
            self.begun = Some(now);
            self.later = members().into();
            self.members = self.later.len();
            self.awaited.clear();
        }
        self.awaited
            .retain(|_, since| now.saturating_since(*since) < limits::LOAD_TIMEOUT);
        // Ask everybody early enough that the last members have time to answer.
        let asking = every.saturating_sub(limits::LOAD_TIMEOUT).max(every / 2);
        let passed = self.begun.map(|begun| now.saturating_since(begun));
        let passed = passed.unwrap_or_default().min(asking);
        let share = passed.as_micros() as usize * self.members / asking.as_micros().max(1) as usize;
        let due = (share + 1).saturating_sub(self.members - self.later.len());
        let room = limits::POLL_DIALS_MAX.saturating_sub(self.awaited.len());
        let called: Vec<Uid> = self
            .later
            .drain(..due.min(room).min(self.later.len()))
            .collect();
        self.awaited.extend(called.iter().map(|uid| (*uid, now)));
        called
    }

    /// Members to be connected to.
    pub(super) fn awaited(&self) -> impl Iterator<Item = Uid> {
        self.awaited.keys().copied()
    }
}

impl OperatorMachine {
    /// Polls all members for their load at this interval; `None` stops polling.
    pub fn ask_for_load(&mut self, every: Option<Duration>) {
        if self.loads.every != every {
            self.loads = Rounds {
                every,
                ..Rounds::default()
            };
        }
    }

    /// Takes the answers of the last complete round.
    pub fn take_loads(&mut self) -> Option<BTreeMap<Uid, LoadReport>> {
        self.loads.done.take()
    }

    pub(super) fn run_load_rounds(&mut self, now: Instant) {
        let map = self.signed.map();
        let members = || map.active().map(|member| member.uid).collect();
        for uid in self.loads.advance(now, members) {
            self.ask_load_of(uid);
        }
    }

    /// Asks a member if its answer is awaited; one that is not connected yet is asked when it is.
    pub(super) fn ask_load_of(&mut self, uid: Uid) {
        let connection = self.peers.get(&uid).map(|peer| peer.connection);
        if let Some(connection) = connection.filter(|_| self.loads.awaited.contains_key(&uid)) {
            self.send(connection, &Frame::LoadRequest);
        }
    }

    pub(super) fn on_load(&mut self, uid: Uid, report: LoadReport) {
        if self.loads.awaited.remove(&uid).is_none() {
            return self.refuse("LoadNotAsked");
        }
        self.loads.answers.insert(uid, report);
    }
}
