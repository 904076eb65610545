//! Which processes on this node may act for slots, where at most one may act for each.
//!
//! The mesh lends slots to this agent for a time. The agent grants them on to the process that acts
//! for their owner, its *holder*, and until the same time at most. It grants a slot to another
//! process, or gives it back to the mesh, only when the holder has said that it stopped, or its
//! time is over.
//!
//! The name of a holder is its secret: whoever knows it can end its leases. So it is in no answer
//! and no log.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use slotmesh_mesh::identity::{Epoch, Uid};
use slotmesh_mesh::lease::Terms;
use slotmesh_mesh::lease::owner::Permit;
use slotmesh_mesh::map::Owner;
use slotmesh_mesh::slot::SlotSet;
use slotmesh_mesh::time::Instant;
use tokio::sync::{Notify, watch};

/// A holder has to stop so much earlier than this agent.
const MARGIN: Duration = Duration::from_millis(20);

/// What this agent may act for, and whom it has granted it to.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    table: Mutex<Table>,
    /// Changes when holders may get something else than before.
    news: watch::Sender<()>,
    stopped: Notify,
}

#[derive(Debug, Default)]
struct Table {
    permits: Vec<Permit>,
    /// By their number. One of an owner is present; others were displaced, and stay until their
    /// grants are over.
    holders: BTreeMap<u64, Holder>,
    last_number: u64,
}

/// A process that acts for an owner.
#[derive(Debug)]
struct Holder {
    owner: Uid,
    name: String,
    address: Option<IpAddr>,
    /// It has asked from the owner's own address. Behind address translation nobody does.
    is_owner: bool,
    is_displaced: bool,
    /// Its watches. While there are some, it stays the holder even without grants.
    watches: usize,
    granted: Vec<Permit>,
    /// It has acknowledged a line, so it is a client that always does.
    acknowledges: bool,
    unacknowledged: Option<Unacknowledged>,
}

/// What follows if a holder does not acknowledge a line.
#[derive(Clone, Copy, Debug)]
struct Unacknowledged {
    /// Each further renewal would only make the next owner wait longer.
    renewals_end: Instant,
    /// By then the lease of that line is over.
    silent_from: Instant,
}

/// A request that speaks for a holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub(crate) name: &'a str,
    /// Without one, the name alone counts.
    pub(crate) address: Option<IpAddr>,
}

impl Holder {
    fn is(&self, caller: Caller<'_>) -> bool {
        self.name == caller.name && caller.address.is_none_or(|it| Some(it) == self.address)
    }

    /// A frozen process keeps its watch open. One that has closed it is left to the probes.
    fn is_silent(&self, now: Instant) -> bool {
        let is_overdue = self.unacknowledged.is_some_and(|it| now >= it.silent_from);
        is_overdue && self.watches > 0 && !self.is_displaced
    }
}

impl Table {
    /// Forgets what is over.
    fn forget(&mut self, now: Instant) {
        self.holders.retain(|_, holder| {
            holder.granted.retain(|grant| grant.until > now);
            (holder.watches > 0 && !holder.is_displaced) || !holder.granted.is_empty()
        });
    }

    /// The slots for which somebody else than that holder may act.
    fn granted_to_others(&self, holder: Option<u64>) -> SlotSet {
        let others = self.holders.iter().filter(|(it, _)| Some(**it) != holder);
        let grants = others.flat_map(|(_, holder)| &holder.granted);
        grants.fold(SlotSet::empty(), |all, grant| all.union(&grant.slots))
    }

    /// The number of the holder that the caller is from now on, or the address of another one that
    /// stays.
    fn admit(
        &mut self,
        now: Instant,
        owner: &Owner,
        caller: Caller<'_>,
    ) -> Result<u64, Option<IpAddr>> {
        let is_owner = caller.address == Some(owner.address.ip());
        let mut holders = self.holders.iter_mut();
        if let Some((number, present)) =
            holders.find(|(_, it)| it.owner == owner.uid && !it.is_displaced)
        {
            if present.name == caller.name {
                present.watches += 1;
                present.is_owner |= is_owner;
                present.unacknowledged = None;
                return Ok(*number);
            }
            let gives_way = match is_owner == present.is_owner {
                true => present.is_silent(now),
                false => is_owner,
            };
            if !gives_way {
                return Err(present.address);
            }
            present.is_displaced = true;
        }
        let holder = Holder {
            owner: owner.uid,
            name: caller.name.to_owned(),
            address: caller.address,
            is_owner,
            is_displaced: false,
            watches: 1,
            granted: Vec::new(),
            acknowledges: false,
            unacknowledged: None,
        };
        self.last_number += 1;
        self.holders.insert(self.last_number, holder);
        Ok(self.last_number)
    }
}

/// A process that watches what it may act for. Dropping it ends the watch, and not yet what was
/// granted.
#[derive(Debug)]
pub(crate) struct Acting {
    leases: Arc<Leases>,
    holder: u64,
    terms: Terms,
    news: watch::Receiver<()>,
}

impl Leases {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes what the mesh has lent, and what of it a newer map gives to others. Returns what can
    /// be given back, because nobody here acts for it any more.
    pub(crate) fn take(
        &self,
        now: Instant,
        permits: Vec<Permit>,
        ending: Vec<Permit>,
    ) -> Vec<Permit> {
        let mut table = self.table();
        table.forget(now);
        let granted = table.granted_to_others(None);
        let free = ending.iter().map(|permit| Permit {
            slots: permit.slots.difference(&granted),
            ..permit.clone()
        });
        let free = free.filter(|permit| !permit.slots.is_empty()).collect();
        let left = permits.into_iter().map(|mut permit| {
            for ending in ending.iter().filter(|it| it.token == permit.token) {
                permit.slots.remove(&ending.slots);
            }
            permit
        });
        let left: Vec<Permit> = left.filter(|permit| !permit.slots.is_empty()).collect();
        if left != table.permits {
            table.permits = left;
            self.news.send_replace(());
        }
        free
    }

    /// Makes a process the one that acts for an owner. It displaces a stranger if it has the
    /// owner's address, and its like if that is silent. What those were granted stands.
    ///
    /// # Errors
    /// Returns the address of the present one.
    pub(crate) fn act(
        self: &Arc<Self>,
        now: Instant,
        terms: Terms,
        owner: &Owner,
        caller: Caller<'_>,
    ) -> Result<Acting, Option<IpAddr>> {
        let mut table = self.table();
        table.forget(now);
        let holder = table.admit(now, owner, caller)?;
        self.news.send_replace(());
        Ok(Acting {
            leases: self.clone(),
            holder,
            terms,
            news: self.news.subscribe(),
        })
    }

    /// A process has taken a line, so it runs.
    pub(crate) fn acknowledged(&self, now: Instant, caller: Caller<'_>) {
        for holder in self.table().holders.values_mut().filter(|it| it.is(caller)) {
            holder.acknowledges = true;
            if holder
                .unacknowledged
                .take()
                .is_some_and(|it| now >= it.renewals_end)
            {
                self.news.send_replace(());
            }
        }
    }

    /// The owners whose holder has stopped acknowledging.
    pub(crate) fn silent(&self, now: Instant) -> BTreeSet<Uid> {
        let table = self.table();
        let silent = table.holders.values().filter(|it| it.is_silent(now));
        silent.map(|holder| holder.owner).collect()
    }

    /// A process has stopped acting for slots.
    pub(crate) fn stopped(&self, caller: Caller<'_>, token: Epoch, slots: &SlotSet) {
        let mut table = self.table();
        let holders = table.holders.values_mut();
        for holder in holders.filter(|holder| holder.is(caller)) {
            for grant in holder.granted.iter_mut().filter(|it| it.token == token) {
                grant.slots.remove(slots);
            }
            holder.granted.retain(|grant| !grant.slots.is_empty());
        }
        drop(table);
        self.stopped.notify_one();
        self.news.send_replace(());
    }

    /// A process will not act any more, for anything.
    pub(crate) fn ended(&self, caller: Caller<'_>) {
        self.table().holders.retain(|_, holder| !holder.is(caller));
        self.stopped.notify_one();
        self.news.send_replace(());
    }

    /// Returns when a process has stopped, or at once if one has since the last call.
    pub(crate) async fn is_stopped(&self) {
        self.stopped.notified().await;
    }
}

impl Acting {
    /// Grants the holder what it may act for now; `slots` are those that the map gives to its
    /// owner. `None` if it was displaced, or has said that it ended.
    pub(crate) fn grant(&self, now: Instant, slots: &SlotSet) -> Option<Vec<Permit>> {
        let mut table = self.leases.table();
        table.forget(now);
        let free = slots.difference(&table.granted_to_others(Some(self.holder)));
        let grants = table.permits.iter().map(|permit| Permit {
            slots: permit.slots.intersection(&free),
            until: permit.until - MARGIN,
            ..permit.clone()
        });
        let grants = grants.filter(|grant| !grant.slots.is_empty() && grant.until > now);
        let grants: Vec<Permit> = grants.collect();
        let holder = table
            .holders
            .get_mut(&self.holder)
            .filter(|it| !it.is_displaced)?;
        let taken_away = |old: &Permit| {
            let new = grants.iter().filter(|new| new.token == old.token);
            new.fold(old.slots.clone(), |left, new| left.difference(&new.slots))
        };
        if holder
            .unacknowledged
            .is_some_and(|it| now >= it.renewals_end)
        {
            let kept = holder.granted.iter().map(|old| Permit {
                slots: old.slots.difference(&taken_away(old)),
                ..old.clone()
            });
            return Some(kept.filter(|it| !it.slots.is_empty()).collect());
        }
        // What is not renewed was promised all the same, until its time is over or the holder says
        // that it stopped.
        for old in &mut holder.granted {
            old.slots = taken_away(old);
        }
        holder.granted.retain(|grant| !grant.slots.is_empty());
        holder.granted.extend(grants.iter().cloned());
        Some(grants)
    }

    /// A line goes to the holder.
    pub(crate) fn sent(&self, now: Instant) {
        let mut table = self.leases.table();
        if let Some(holder) = table
            .holders
            .get_mut(&self.holder)
            .filter(|it| it.acknowledges)
        {
            holder.unacknowledged.get_or_insert(Unacknowledged {
                // Two more lines, in case an acknowledgement got lost.
                renewals_end: now + self.terms.renewal() * 5 / 2,
                silent_from: now + self.terms.lease,
            });
        }
    }

    /// Whether the holder owes an acknowledgement. Then its watch has to stay open, or a frozen pod
    /// would seem healthy.
    pub(crate) fn is_awaited(&self) -> bool {
        let table = self.leases.table();
        table
            .holders
            .get(&self.holder)
            .is_some_and(|it| it.unacknowledged.is_some())
    }

    /// Returns when the holder may get something else.
    pub(crate) async fn changed(&mut self) {
        // The leases hold the sender, so the channel is open.
        let _ = self.news.changed().await;
    }
}

impl Drop for Acting {
    fn drop(&mut self) {
        let mut table = self.leases.table();
        if let Some(holder) = table.holders.get_mut(&self.holder) {
            holder.watches = holder.watches.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests;
