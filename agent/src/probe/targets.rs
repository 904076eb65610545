//! Which owners this agent probes: those on its own node, and those of members that may be dead and
//! whose deputy it is.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::map::{Member, Owner};
use slotmesh_mesh::member::Health;
use slotmesh_mesh::owners::indirect_probers;

use crate::snapshot::Snapshot;

/// Members for which one agent stands as deputy at once. More are dead together only when no slot
/// moves anyway.
const MEMBERS_MAX: usize = 8;

/// An owner to probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) owner: Uid,
    pub(super) address: SocketAddr,
    /// The member that it is listed on, unless that is this agent.
    pub(super) elsewhere: Option<Uid>,
    /// It could own slots, and holds none yet.
    pub(super) waits: bool,
}

impl Target {
    fn of(owner: &Owner, elsewhere: Option<Uid>) -> Self {
        Self {
            owner: owner.uid,
            address: owner.address,
            elsewhere,
            waits: owner.slots.is_empty() && owner.capacity > 0,
        }
    }

    pub(super) fn is_here(&self) -> bool {
        self.elsewhere.is_none()
    }
}

pub(super) fn targets(snapshot: &Snapshot) -> Vec<Target> {
    let map = snapshot.signed.map();
    let me = snapshot.me.uid;
    let doubtful: BTreeSet<Uid> = snapshot
        .health
        .iter()
        .filter(|member| member.health != Health::Alive)
        .map(|member| member.id.uid)
        .collect();
    let is_mine = |member: &&Member| {
        doubtful.contains(&member.uid)
            && indirect_probers(map, member.uid, |uid| doubtful.contains(&uid)).contains(&me)
    };
    // An agent is no pod of a selection.
    let pods = |member: &Member, elsewhere: Option<Uid>| -> Vec<Target> {
        let owners = member.owners.iter().filter(|owner| owner.uid != member.uid);
        owners.map(|owner| Target::of(owner, elsewhere)).collect()
    };
    let own = map
        .member(me)
        .map_or_else(Vec::new, |member| pods(member, None));
    let others = map.members.iter().filter(|member| member.uid != me);
    let others = others
        .filter(|member| !member.owners.is_empty())
        .filter(is_mine);
    let others = others.take(MEMBERS_MAX);
    own.into_iter()
        .chain(others.flat_map(|member| pods(member, Some(member.uid))))
        .collect()
}
