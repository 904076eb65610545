//! Tells members whether the pods that they cannot reach still exist. This needs no new map, so it
//! continues while the cluster is paused.

use std::collections::BTreeMap;

use slotmesh_map::identity::Uid;
use slotmesh_map::map::Owner;

use super::OperatorMachine;
use crate::owners::owners_with_unresponsive_address;
use crate::wire::Frame;

impl OperatorMachine {
    /// Tells members whether the pods that they report as absent still exist, unless `exists`
    /// returns `None`. A confirmation expires, so call this each second. A member that is not
    /// connected yet gets its answer from a later call.
    pub fn tell_whether_absent_pods_exist(&mut self, exists: impl Fn(&Owner) -> Option<bool>) {
        let mut by_member: BTreeMap<Uid, Vec<(Uid, bool)>> = BTreeMap::new();
        for (member, owner) in owners_with_unresponsive_address(self.map(), &self.statements) {
            if let Some(exists) = exists(owner) {
                let answers = by_member.entry(member.uid).or_default();
                answers.push((owner.uid, exists));
            }
        }
        self.members_with_absent_pods = by_member.keys().copied().collect();
        for (member, owners) in by_member {
            if let Some(peer) = self.peers.get(&member) {
                self.send(peer.connection, &Frame::OwnersExist(owners));
            }
        }
    }
}
