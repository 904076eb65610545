//! The events that describe a recorded map: one for each kind of change.

use slotmesh_mesh::identity::Epoch;
use slotmesh_planner::Changes;

use crate::interface::CellEvent;

pub(super) fn of(changes: &Changes, epoch: Epoch) -> Vec<CellEvent> {
    let mut events = Vec::new();
    // The two are equal, because the checker refuses a plan that moves more than it has to.
    let (moves, minimum_moves) = (changes.moves.into(), changes.moves.into());
    type List<'a> = (&'a Vec<String>, fn(Vec<String>, u64) -> CellEvent);
    let lists: [List<'_>; 7] = [
        (&changes.joined, |names, epoch| CellEvent::MembersJoined {
            names,
            epoch,
        }),
        (&changes.recovered, |names, epoch| {
            CellEvent::MembersRecovered { names, epoch }
        }),
        (&changes.left, |names, epoch| CellEvent::MembersLeft {
            names,
            epoch,
        }),
        (&changes.failed, |names, epoch| CellEvent::MembersFailed {
            names,
            epoch,
        }),
        (&changes.presumed, |names, epoch| {
            CellEvent::MembersPresumedDead { names, epoch }
        }),
        (&changes.overdue, |names, epoch| {
            CellEvent::MembersNotReplaced { names, epoch }
        }),
        (&changes.drained, |names, epoch| CellEvent::OwnersDrained {
            names,
            epoch,
        }),
    ];
    for (names, event) in lists {
        if !names.is_empty() {
            events.push(event(names.clone(), epoch));
        }
    }
    let dead = changes.dead();
    let pods = [&changes.owners_failed, &changes.owners_ended].map(Vec::as_slice);
    let from = match pods.concat() {
        pods if pods.is_empty() => {
            let agents = [&dead, &changes.left, &changes.dropped];
            agents.map(Vec::as_slice).concat()
        }
        pods => pods,
    };
    if changes.failed_over > 0 {
        let slots = changes.failed_over.into();
        events.push(CellEvent::SlotsFailedOver {
            slots,
            from,
            moves,
            minimum_moves,
            epoch,
        });
    } else if let Some(gain) = changes.load_gain {
        events.push(CellEvent::LoadEvenedOut { moves, gain, epoch });
    } else if moves > 0 {
        events.push(CellEvent::RebalanceCompleted {
            moves,
            minimum_moves,
            epoch,
        });
    }
    let (inherited, changed_node) = (changes.inherited, changes.changed_node);
    if inherited > 0 {
        events.push(CellEvent::SlotsHandedOver {
            slots: inherited.into(),
            changed_node: changed_node.into(),
            from: changes.inherited_from.clone(),
            epoch,
        });
    }
    events
}
