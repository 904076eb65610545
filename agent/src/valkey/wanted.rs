//! What the table wants of one server, and what it says about the others, in whichever cell they
//! are.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::slot::SlotSet;

use crate::table::Table;
use crate::table::cell_map::union;

#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) address: SocketAddr,
    /// The slots that the server should own.
    pub(super) slots: SlotSet,
    /// Its slots that go to another cell. A server there may have claimed them already.
    pub(super) in_transit: SlotSet,
    /// The other healthy servers, with the slots that they should own.
    pub(super) peers: BTreeMap<SocketAddr, SlotSet>,
    /// The pods of all servers that a map lists, healthy or not.
    pub(super) listed: BTreeSet<IpAddr>,
    /// The map of another cell is on its way, so a server that is not listed may still be one of
    /// this cluster.
    pub(super) awaits_maps: bool,
}

impl Wanted {
    pub(super) fn of(table: &Table, me: Uid, address: SocketAddr) -> Self {
        let mut claims: BTreeMap<(Uid, bool), Vec<&SlotSet>> = BTreeMap::new();
        for claim in table.cells().flat_map(|cell| &cell.claims) {
            if let Some(owner) = &claim.owner {
                claims
                    .entry((owner.uid, claim.in_transit))
                    .or_default()
                    .push(&claim.slots);
            }
        }
        let slots = |uid, in_transit| {
            union(
                claims
                    .get(&(uid, in_transit))
                    .into_iter()
                    .flatten()
                    .copied(),
            )
        };
        let maps = || table.cells().map(|cell| &cell.map);
        // A cell without members has no agents that probe its servers or make them hand over their
        // keys.
        let has_members = |cell| {
            table
                .own()
                .other(cell)
                .is_none_or(|it| !it.entries.is_empty())
        };
        // The map of a cell that was just split is stale too, and those of its parts are on their
        // way.
        let awaits_maps = !table.has_heard_all();
        let peers = maps()
            .filter(|map| (awaits_maps || !map.stale) && has_members(&map.cell))
            .flat_map(|map| &map.owners)
            .filter(|owner| !owner.unhealthy && owner.address != address);
        Self {
            address,
            slots: slots(me, false),
            in_transit: slots(me, true),
            peers: peers.map(|it| (it.address, slots(it.uid, false))).collect(),
            listed: maps()
                .flat_map(|map| &map.owners)
                .map(|it| it.address.ip())
                .collect(),
            awaits_maps,
        }
    }

    pub(super) fn lists(&self, address: Option<SocketAddr>) -> bool {
        address.is_some_and(|address| self.listed.contains(&address.ip()))
    }
}
