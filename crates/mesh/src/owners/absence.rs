//! What agents report about pods whose address no longer responds on their own node.

use std::collections::{BTreeMap, BTreeSet};

use slotmesh_map::identity::Uid;
use slotmesh_map::map::{Map, Member, Owner};

use super::{ProbeResult, speakers};
use crate::statement::StatementStore;

/// The owners that their agents ask the operator to confirm.
#[must_use]
pub fn absent_owners<'a>(
    map: &'a Map,
    statements: &StatementStore,
) -> Vec<(&'a Member, &'a Owner)> {
    reported(
        map,
        statements,
        &[ProbeResult::Absent, ProbeResult::Vanished],
    )
}

/// The owners whose addresses must not be used. An agent's report outlasts its death, until a map
/// records that.
#[must_use]
pub fn vanished_owners(map: &Map, statements: &StatementStore) -> BTreeSet<Uid> {
    reported(map, statements, &[ProbeResult::Vanished])
        .into_iter()
        .map(|(_, owner)| owner.uid)
        .collect()
}

fn reported<'a>(
    map: &'a Map,
    statements: &StatementStore,
    results: &[fn(Uid) -> ProbeResult],
) -> Vec<(&'a Member, &'a Owner)> {
    let speakers: BTreeMap<Uid, _> = speakers(statements).into_iter().collect();
    map.owners()
        .filter(|(member, owner)| {
            speakers.get(&member.uid).is_some_and(|tags| {
                !member.failed && results.iter().any(|result| result(owner.uid).is_in(tags))
            })
        })
        .collect()
}
