//! Publishes the snapshot. Readers take it without waiting; watchers wake only for the changes that
//! they watch for.

use std::sync::Arc;

use arc_swap::{ArcSwapOption, Guard};
use tokio::sync::{Notify, watch};

use super::{Snapshot, Version};
use crate::leases::Leases;
use crate::loads::LoadMeter;
use crate::table::Table;
use crate::table::cell_map::CellMap;
use crate::table::follow::Demand;
use crate::valkey::ServerStates;

/// The changes that wake watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// Version of the map.
    pub(crate) version: Option<Version>,
    /// Whether answers may be outdated.
    pub(crate) stale: bool,
    /// Whether this agent was told to end: it leaves the mesh, and clients should ask another
    /// agent.
    pub(crate) leaving: bool,
    /// Whether there will be no more changes.
    pub(crate) closing: bool,
}

/// The newest snapshot.
#[derive(Debug, Default)]
pub(crate) struct Published {
    snapshot: ArcSwapOption<Snapshot>,
    news: watch::Sender<News>,
    table: watch::Sender<Arc<Table>>,
    demand: Demand,
    readers: Notify,
    loads: LoadMeter,
    servers: ServerStates,
    leases: Arc<Leases>,
}

/// The form in which all parts of the agent share it.
pub(crate) type Shared = Arc<Published>;

impl Published {
    /// The snapshot, for a short look.
    pub(crate) fn load(&self) -> Guard<Option<Arc<Snapshot>>> {
        self.snapshot.load()
    }

    /// The snapshot, for a caller that keeps it.
    pub(crate) fn load_full(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.load_full()
    }

    pub(crate) fn store(&self, snapshot: Arc<Snapshot>) {
        let (version, stale) = (snapshot.version(), snapshot.freshness.is_stale());
        // Most snapshots differ only in the health of members.
        let is_same = self.load().as_ref().is_some_and(|before| {
            Arc::ptr_eq(&before.map, &snapshot.map)
                && before.freshness == snapshot.freshness
                && before.lost_owners == snapshot.lost_owners
        });
        if !is_same {
            self.change_table(|table| {
                table.set_own(CellMap::of(&snapshot));
                true
            });
        }
        self.snapshot.store(Some(snapshot));
        self.news.send_if_modified(|news| {
            let next = News {
                version: Some(version),
                stale,
                ..*news
            };
            std::mem::replace(news, next) != next
        });
    }

    /// Who owns each slot: of this cell always, of the others while they are followed.
    pub(crate) fn table(&self) -> Arc<Table> {
        self.table.borrow().clone()
    }

    pub(crate) fn tables(&self) -> watch::Receiver<Arc<Table>> {
        self.table.subscribe()
    }

    /// `change` returns whether readers are to be woken. Those that hold the table keep it as it
    /// was.
    pub(crate) fn change_table(&self, change: impl FnOnce(&mut Table) -> bool) {
        self.table
            .send_if_modified(|table| change(Arc::make_mut(table)));
    }

    /// Who needs the other cells.
    pub(crate) fn demand(&self) -> &Demand {
        &self.demand
    }

    /// Notes that this agent was told to end.
    pub(crate) fn leave(&self) {
        self.news.send_modify(|news| news.leaving = true);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.news.borrow().leaving
    }

    pub(crate) async fn is_told_to_leave(&self) {
        // `self` holds the sender, so the channel is open.
        let _ = self.subscribe().wait_for(|news| news.leaving).await;
    }

    /// What applications tell about the cost of slots.
    pub(crate) fn loads(&self) -> &LoadMeter {
        &self.loads
    }

    /// How well the Valkey servers of this node follow the map.
    pub(crate) fn servers(&self) -> &ServerStates {
        &self.servers
    }

    /// Which processes of this node may act for slots.
    pub(crate) fn leases(&self) -> &Arc<Leases> {
        &self.leases
    }

    /// Notes that a client asks.
    pub(crate) fn note_reader(&self) {
        self.readers.notify_one();
    }

    /// Returns when a client asks, or at once if one has asked since the last call.
    pub(crate) async fn reader(&self) {
        self.readers.notified().await;
    }

    /// Tells watchers that there will be no more changes.
    pub(crate) fn close(&self) {
        self.news.send_modify(|news| news.closing = true);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<News> {
        self.news.subscribe()
    }
}
