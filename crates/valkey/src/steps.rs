//! Proposes the commands that give a server the slots and the peers that the maps want.
//!
//! Each agent configures only the servers on its own node. A server claims the slots that the map
//! gives it, and loses slots through the claim of their new owner. So an unreachable server delays
//! no other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_map::slot::SlotSet;
use slotmesh_mesh::server_reports::ServerProblem;
use slotmesh_mesh::time::Instant;

use crate::command::{Claim, Command, SlotMigration};
use crate::desired::Desired;
use crate::roles::awaits_switchover;
use crate::survey::ServerAnswer;
use crate::topology::{Node, Topology};
use crate::turns;

/// Servers that are introduced in one poll. The others hear of them from each other.
const MEET_MAX: usize = 4;
/// Time after which the same server is introduced again.
const MEET_PAUSE: Duration = Duration::from_secs(1);
/// Time that a living server has to hand over the next slots with their keys, not counting the time
/// while keys flow. After it, a cache claims the slots without their keys.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a server keeps slots that have arrived although the map gives them to another.
/// Their sender probably has a newer map, and may end as soon as it has no slots.
const MAP_DELAY: Duration = Duration::from_secs(3);
/// Time after which a server is forgotten that is neither up nor in the map.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// What a server is doing, beyond what its report says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Activity {
    /// It sends or receives the keys of slots.
    pub is_migrating: bool,
    /// It takes writes. A server that has just started does not for two seconds.
    pub is_writable: bool,
    /// False during the pause after a change of role that has failed.
    pub may_change_role: bool,
    /// It has started without keys a short time ago, and has its slots from its `nodes.conf`.
    pub has_restarted_empty: bool,
    /// The pods have volume claims, and it saves snapshots or does not tell whether it does.
    pub may_save: bool,
    /// Its agent may be on the smaller side of a partition.
    pub is_cut_off: bool,
}

/// Plans the steps for one server, and remembers what it needs from one poll to the next.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepPlanner {
    /// Every peer has reported its slots to this server.
    has_heard_all_peers: bool,
    /// For each other server, its `heard_at` when it first appeared in this server's topology.
    first_heard: BTreeMap<String, u64>,
    wait: Option<Handover>,
    /// The server's slots at the last poll.
    had: Option<SlotSet>,
    /// Slots that have arrived against the map, and when the last of them did.
    unexpected: Option<(SlotSet, Instant)>,
    /// Servers that are neither up nor in the map.
    strangers: BTreeMap<String, Instant>,
    /// When servers that are still unknown were last introduced.
    introduced: BTreeMap<SocketAddr, Instant>,
    /// Servers that a map lists or has listed, for as long as this one knows them.
    once_listed: BTreeSet<String>,
}

/// The wait for slots from living servers.
#[derive(Clone, Debug)]
struct Handover {
    slots: SlotSet,
    polled_at: Instant,
    /// Time without a move since the last slots arrived.
    idle: Duration,
}

/// Another healthy server: its address, the slots that it should own, and what this server knows of
/// it.
type Peer<'a> = (SocketAddr, &'a SlotSet, Option<&'a Node>);

impl StepPlanner {
    /// The steps that are due, the most urgent first.
    pub(crate) fn steps(
        &mut self,
        now: Instant,
        desired: &Desired,
        own: &ServerAnswer,
        activity: Activity,
    ) -> Result<Vec<Command>, ServerProblem> {
        let observed = &own.topology;
        let ours = observed
            .others
            .iter()
            .filter(|node| self.is_ours(desired, node));
        self.once_listed = ours.map(|node| node.id.clone()).collect();
        if self.is_foreign(desired, observed) {
            if desired.awaits_maps {
                return Ok(Vec::new());
            }
            return Err(ServerProblem::OfAnotherCluster);
        }
        let peers = peers(desired, observed);
        let claim = self.claim(now, desired, own, &peers, activity);
        let mut steps = Vec::from_iter(claim.filter(|_| observed.me.is_primary));
        steps.extend(self.forget(now, desired, observed));
        let movable = self.movable(now, desired, observed);
        steps.extend(migrations(desired, observed, &movable, &peers));
        steps.extend(self.meet(now, desired, observed, &peers));
        Ok(steps)
    }

    pub(crate) fn once_listed(&self) -> &BTreeSet<String> {
        &self.once_listed
    }

    /// The servers whose slots this one waits for.
    pub(crate) fn sources(&self, observed: &Topology) -> Vec<SocketAddr> {
        let coming = self.wait.as_ref().map(|wait| &wait.slots);
        let others = observed.others.iter();
        let sources = others.filter(|node| coming.is_some_and(|slots| node.has_any_of(slots)));
        sources.filter_map(|node| node.address).collect()
    }

    /// Gives the sources all of [`HANDOVER_TIMEOUT`] again.
    pub(crate) fn restart_handover(&mut self) {
        self.wait = None;
    }

    /// The server's slots, but for those that wait for [`MAP_DELAY`].
    fn movable(&mut self, now: Instant, desired: &Desired, observed: &Topology) -> SlotSet {
        let has = &observed.me.slots;
        let had = self.had.replace(has.clone());
        let arrived = had.map(|had| has.difference(&had).difference(&desired.slots));
        self.unexpected.take_if(|(_, at)| now >= *at + MAP_DELAY);
        if let Some(arrived) = arrived.filter(|slots| !slots.is_empty()) {
            let (slots, at) = self.unexpected.get_or_insert((SlotSet::empty(), now));
            (*slots, *at) = (slots.union(&arrived), now);
        }
        let unexpected = self.unexpected.as_ref();
        unexpected.map_or_else(|| has.clone(), |(slots, _)| has.difference(slots))
    }

    fn is_ours(&self, desired: &Desired, node: &Node) -> bool {
        (node.is_up && !node.is_new && desired.lists(node.address))
            || self.once_listed.contains(&node.id)
    }

    /// Whether a server belongs to another cache. Addresses of pods are used again, and a map can
    /// be late.
    fn is_foreign(&self, desired: &Desired, observed: &Topology) -> bool {
        let living = || observed.others.iter().filter(|node| node.is_up);
        living().any(|node| !node.slots.is_empty())
            && !living().any(|node| self.is_ours(desired, node))
    }

    /// Whether a server that was to be introduced is one of this cluster, and still unknown.
    pub(crate) fn should_meet(
        &self,
        desired: &Desired,
        observed: &Topology,
        other: &ServerAnswer,
    ) -> bool {
        let theirs = &other.topology;
        let mut living = observed.others.iter().filter(|node| node.is_up);
        let is_known = living.any(|node| node.id == theirs.me.id);
        // A foreign cache with a single server has no peers by which to recognize it, only that it
        // has all slots. But two servers of this cache can each have had all slots while the other
        // was cut off, and must meet again.
        let is_alone =
            observed.me.slots == SlotSet::full() && !observed.others.iter().any(|node| node.is_up);
        let share = desired.peers.get(&other.address);
        let is_foreign_single_server = theirs.me.slots == SlotSet::full()
            && share.is_some_and(|share| *share != theirs.me.slots)
            && !is_alone;
        let is_foreign = is_foreign_single_server || self.is_foreign(desired, theirs);
        !is_known && (observed.is_related_to(theirs) || !is_foreign)
    }

    fn meet(
        &mut self,
        now: Instant,
        desired: &Desired,
        observed: &Topology,
        peers: &[Peer<'_>],
    ) -> Vec<Command> {
        // A server learns its own address from a server that meets it, and keeps it in its folder
        // when the pod gets another one. Clients need the right one, so it meets itself.
        let is_wrong =
            observed.me.address.map(|address| address.ip()) != Some(desired.address.ip());
        let me = is_wrong.then_some(desired.address);
        let unknown = peers.iter().filter(|(.., node)| node.is_none());
        let mut due: Vec<_> = me
            .into_iter()
            .chain(unknown.map(|(address, ..)| *address))
            .collect();
        self.introduced
            .retain(|address, _| desired.lists(Some(*address)));
        due.retain(|address| {
            self.introduced
                .get(address)
                .is_none_or(|at| now >= *at + MEET_PAUSE)
        });
        // Servers that cannot be met must not keep the others waiting.
        due.sort_by_key(|address| self.introduced.get(address));
        due.truncate(MEET_MAX);
        self.introduced
            .extend(due.iter().map(|address| (*address, now)));
        due.into_iter().map(Command::Meet).collect()
    }

    fn forget(&mut self, now: Instant, desired: &Desired, observed: &Topology) -> Vec<Command> {
        let is_stranger =
            |node: &&Node| !desired.lists(node.address) && !node.is_up && !node.is_new;
        let strangers: BTreeSet<&String> = observed
            .others
            .iter()
            .filter(is_stranger)
            .map(|node| &node.id)
            .collect();
        self.strangers.retain(|id, _| strangers.contains(id));
        let mut steps = Vec::new();
        for id in strangers {
            let since = *self.strangers.entry(id.clone()).or_insert(now);
            if now.saturating_since(since) >= FORGET_AFTER {
                steps.push(Command::Forget(id.clone()));
            }
        }
        steps
    }

    /// Updates `has_heard_all_peers`. A server learns a peer's slots from each message but the
    /// first, and a restarted server knows no peer.
    fn listen_to_peers(&mut self, observed: &Topology, peers: &[Peer<'_>]) {
        if !peers.is_empty() && observed.others.is_empty() {
            self.first_heard.clear();
            self.has_heard_all_peers = false;
        }
        if !self.has_heard_all_peers {
            let mut has_reported_slots = |node: &Node| {
                let first = self.first_heard.entry(node.id.clone());
                node.heard_at > *first.or_insert(node.heard_at)
            };
            let known = peers
                .iter()
                .map(|(.., node)| node.filter(|node| node.is_up && !node.is_new));
            // `count` visits every peer, so that the wait for all of them begins now.
            let silent = known.filter(|node| !node.is_some_and(&mut has_reported_slots));
            self.has_heard_all_peers = silent.count() == 0;
        }
    }

    fn claim(
        &mut self,
        now: Instant,
        desired: &Desired,
        own: &ServerAnswer,
        peers: &[Peer<'_>],
        activity: Activity,
    ) -> Option<Command> {
        let observed = &own.topology;
        // To claim a slot in transit back from its taker would delete the keys there.
        let unowned = desired.in_transit.difference(&observed.owned_by_others());
        let mut missing = desired.slots.union(&unowned).difference(&observed.me.slots);
        // While a map is missing, so are peers, and it proves nothing to have heard the others.
        if self.has_heard_all_peers || !desired.awaits_maps {
            self.listen_to_peers(observed, peers);
        }
        let coming = if self.has_heard_all_peers {
            let living = peers.iter().filter_map(|(.., node)| *node);
            let unlisted = observed
                .others
                .iter()
                .filter(|node| desired.awaits_maps && !desired.lists(node.address));
            let sources = living.chain(unlisted).filter(|node| node.is_up);
            SlotSet::from_iter(sources.map(|node| &node.slots)).intersection(&missing)
        } else {
            missing.clone()
        };
        let is_worth_waiting = own.info.migrates_keys
            || !activity.is_writable
            || turns::claims_second(desired, observed);
        let before = self.wait.take();
        if is_worth_waiting && !coming.is_empty() {
            let idle = match before
                .filter(|wait| wait.slots.intersection(&observed.me.slots).is_empty())
            {
                Some(wait) if activity.is_migrating => wait.idle,
                Some(wait) => wait.idle + now.saturating_since(wait.polled_at),
                None => Duration::ZERO,
            };
            if idle < HANDOVER_TIMEOUT {
                missing.remove(&coming);
            }
            self.wait = Some(Handover {
                slots: coming,
                polled_at: now,
                idle,
            });
        }
        let others = || {
            observed
                .others
                .iter()
                .filter(|node| node.is_primary && !node.is_new)
        };
        let source = others().find(|node| node.is_up).or_else(|| others().next());
        // A primary with a replica crashes on `SETSLOT` inside `MULTI`, and outside of it waits for
        // the replica.
        let source = source.filter(|_| !observed.has_replica());
        // A server refuses an import while it migrates keys.
        let source = source.filter(|_| !activity.is_migrating);
        // The server that raises its epoch first must own none of the slots, or it would win them
        // back.
        let uninvolved = others().filter(|node| node.is_up && !node.has_any_of(&missing));
        let mut uninvolved = uninvolved.filter_map(|node| node.address);
        let bump_first = uninvolved.find(|address| desired.peers.contains_key(address));
        (!missing.is_empty()).then(|| {
            Command::Claim(Claim {
                taken: missing.intersection(&observed.owned_by_others()),
                slots: missing,
                import_from: source.map(|node| node.id.clone()),
                bump_first: bump_first.filter(|_| source.is_none()),
            })
        })
    }
}

/// The other healthy servers, beginning after this one's address, so that each server is introduced
/// to different peers first.
fn peers<'a>(desired: &'a Desired, observed: &'a Topology) -> Vec<Peer<'a>> {
    // A server that was replaced, or is being met again, is listed twice. The entry that works
    // comes last and counts.
    let mut nodes: Vec<&Node> = observed.others.iter().collect();
    nodes.sort_by_key(|node| (node.is_up, !node.is_new));
    let nodes: BTreeMap<_, _> = nodes.into_iter().map(|node| (node.address, node)).collect();
    let peers = desired
        .peers
        .range(desired.address..)
        .chain(desired.peers.range(..desired.address));
    peers
        .map(|(address, slots)| (*address, slots, nodes.get(&Some(*address)).copied()))
        .collect()
}

/// Slots that the server has and should not have any more, each for the living server that should.
fn migrations(
    desired: &Desired,
    observed: &Topology,
    movable: &SlotSet,
    peers: &[Peer<'_>],
) -> Vec<Command> {
    let part = |(address, share, node): &Peer<'_>| {
        let slots = share.intersection(movable);
        // A move to a replica is accepted, and then fails.
        let can_receive = |node: &&Node| node.is_up && !node.is_new && node.is_primary;
        let target = node.filter(can_receive).filter(|_| !slots.is_empty())?;
        if awaits_switchover(desired, observed, target) {
            return None;
        }
        let others = observed.others.iter().filter(|node| node.id != target.id);
        let others = others.filter(|node| node.has_any_of(share));
        Some(Command::Migrate(SlotMigration {
            slots,
            target: target.id.clone(),
            address: *address,
            sources: 1 + others.count() as u64,
            yields_for: turns::yields_for(desired, observed, target),
        }))
    };
    peers.iter().filter_map(part).collect()
}

#[cfg(test)]
mod tests;
