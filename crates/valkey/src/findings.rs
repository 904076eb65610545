//! What the operator has to know about a server in order to plan.

use slotmesh_map::identity::Uid;
use slotmesh_map::map::Map;
use slotmesh_mesh::owners::ProbeResult;

use crate::desired::Desired;
use crate::survey::ServerAnswer;
use crate::sync::Replicas;

/// What one poll has shown about a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Findings {
    /// Whether it logs every write to its disk, if that is known.
    pub is_persistent: Option<bool>,
    /// See [`Activity::may_save`](crate::Activity::may_save).
    pub may_save: bool,
    /// It cannot migrate keys.
    pub cannot_migrate: bool,
    /// Its primary in the map, and whether it could take over from that one.
    pub is_ready: Option<(Uid, bool)>,
    /// Its replicas in the map that are not in sync with it.
    pub replicas_behind: Vec<Uid>,
    /// It accepts connections and does not answer, and another copy of its keys exists.
    pub is_frozen: bool,
    /// A client's script or pause blocks it, or did so a moment ago.
    pub is_blocked: bool,
}

impl Findings {
    pub(crate) fn of(desired: &Desired, own: &ServerAnswer, replicas: &Replicas) -> Self {
        let (info, observed) = (&own.info, &own.topology);
        let primary = desired.server(desired.primary()).map(|primary| primary.uid);
        let behind = desired.replicas().filter(|(address, _)| {
            // A server that has ended may be remembered under the same address.
            let known = observed.replicas_of(&observed.me);
            let mut there = known
                .filter(|node| node.address == Some(*address))
                .peekable();
            there.peek().is_some() && there.all(|node| replicas.is_behind(node))
        });
        Self {
            // A replica turns its log off while it loads a sync.
            is_persistent: (!info.is_loading && !info.is_syncing).then_some(info.is_persistent),
            cannot_migrate: info.cannot_migrate().is_some() || info.has_unprepared_module,
            // A newer map may have stopped calling it ready, and that must reach the agent first.
            is_ready: primary
                .zip(replicas.is_ready(desired, own))
                .filter(|(_, is_ready)| !(*is_ready && desired.is_stale)),
            replicas_behind: behind.map(|(_, replica)| replica.uid).collect(),
            ..Self::default()
        }
    }

    /// What the agent's statement says about the server in that pod. A statement has little room,
    /// so what the recorded map says already is left out.
    #[must_use]
    pub fn results(&self, map: &Map, pod: Uid) -> Vec<ProbeResult> {
        let mut results = Vec::new();
        if let Some((listed, (primary, ready))) = map.replica(pod).zip(self.is_ready)
            && listed.primary == primary
            && listed.ready != ready
        {
            results.push(ProbeResult::Synced {
                replica: pod,
                primary,
                ready,
            });
        }
        // This one stays, or the replica's own agent could make it ready again.
        results.extend(
            self.replicas_behind
                .iter()
                .map(|replica| ProbeResult::Synced {
                    replica: *replica,
                    primary: pod,
                    ready: false,
                }),
        );
        results.extend(self.is_blocked.then_some(ProbeResult::Blocked(pod)));
        let Some((_, owner)) = map.owners().find(|(_, owner)| owner.uid == pod) else {
            return results;
        };
        let has_disk = map.disk(&owner.name).is_some();
        if self.is_persistent == Some(!has_disk) {
            results.push(ProbeResult::Persistent(!has_disk, pod));
        }
        if self.may_save {
            results.push(ProbeResult::MaySave(pod));
        }
        if self.cannot_migrate && has_disk {
            results.push(ProbeResult::CannotMigrate(pod));
        }
        results
    }
}
