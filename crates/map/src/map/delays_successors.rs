//! Pods have died one after another, so a key may be what kills them. Then agents give the operator
//! its usual time before they name successors: only the operator can put slots in quarantine.

use serde::{Deserialize, Deserializer, Serialize};

use super::{Map, MapError, inconsistent};

/// The first wire version whose agents name the successors of a dead pod at once, by the planner's
/// rule.
const WIRE_VERSION_WITH_FIRST_SUCCESSORS: u16 = 5;

pub(crate) fn write(map: &Map) -> impl Serialize {
    map.delays_successors
}

pub(crate) fn read<'de, D: Deserializer<'de>>(from: D, _: &Map) -> Result<bool, D::Error> {
    bool::deserialize(from)
}

pub(super) fn validate(map: &Map) -> Result<(), MapError> {
    let is_known = map.protocol.wire_version >= WIRE_VERSION_WITH_FIRST_SUCCESSORS;
    if map.delays_successors && !(is_known && map.ownership.is_some()) {
        let what = "delayed successors need wire version 5, and tokens";
        return Err(inconsistent(what, &map.cell));
    }
    Ok(())
}
