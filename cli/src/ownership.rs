//! The owners of slots, according to the records of a cluster.

use slotmesh_api::{CellOwner, GossipCell};
use slotmesh_map::map::WIRE_VERSION_WITH_TRANSFERS;
use slotmesh_map::slot::{Slot, SlotSet};

use crate::failure::Failure;

/// An owner of slots, or one that waits for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub name: String,
    pub uid: String,
    /// Where it serves, `ip:port`.
    pub address: String,
    /// Weight; 0 drains it.
    pub capacity: u16,
    pub slots: SlotSet,
    pub node: String,
    pub zone: String,
    /// The agent of its node is listed as failed.
    pub agent_failed: bool,
}

/// One cell: its map as the operator recorded it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub name: String,
    pub epoch: i64,
    /// Its agents and its operator can move slots to other cells.
    pub can_transfer: bool,
    pub slots: SlotSet,
    /// Owners in the order of the record.
    pub owners: Vec<Owner>,
}

/// Reads the records in force of one cluster.
///
/// # Errors
/// If slots are written in a form that this version does not know.
pub fn read(records: &[GossipCell]) -> Result<Vec<Cell>, Failure> {
    records.iter().map(read_cell).collect()
}

fn name_of(record: &GossipCell) -> &str {
    record.metadata.name.as_deref().unwrap_or_default()
}

fn read_cell(record: &GossipCell) -> Result<Cell, Failure> {
    let slots = |text: &str| {
        text.parse::<SlotSet>().map_err(|error| {
            let name = name_of(record);
            Failure::new(format!("cannot read the GossipCell {name}: {error}"))
                .next("use the kubectl-slotmesh of the operator's version")
        })
    };
    let mut owners = Vec::new();
    for member in &record.spec.members {
        for owner in &member.owners {
            let CellOwner {
                name,
                uid,
                address,
                capacity,
                slots: held,
            } = owner.clone();
            owners.push(Owner {
                name,
                uid,
                address,
                capacity: u16::try_from(capacity).unwrap_or(0),
                slots: slots(&held)?,
                node: member.node.clone(),
                zone: member.zone.clone(),
                agent_failed: member.failed,
            });
        }
    }
    Ok(Cell {
        name: name_of(record).to_owned(),
        epoch: record.spec.epoch,
        can_transfer: record.spec.protocol.wire_version >= i32::from(WIRE_VERSION_WITH_TRANSFERS),
        slots: slots(&record.spec.slots)?,
        owners,
    })
}

/// The cell of a slot, and the slot's owner if it has one.
#[must_use]
pub fn locate(cells: &[Cell], slot: Slot) -> Option<(&Cell, Option<&Owner>)> {
    let cell = cells.iter().find(|cell| cell.slots.contains(slot))?;
    let owner = cell.owners.iter().find(|owner| owner.slots.contains(slot));
    Some((cell, owner))
}

#[cfg(test)]
mod tests;
