//! The real planner and the agents' real provisional owners, with a Deployment whose pods come, go
//! and crash. All agents are healthy.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;
use rand_pcg::Pcg64Mcg;
use serde_json::{Value, json};
use slotmesh_map::identity::{Keypair, Uid};
use slotmesh_map::map::{Map, OwnerProbe};
use slotmesh_map::slot::SlotSet;
use slotmesh_mesh::owners::ProbeState;
use slotmesh_mesh::owners::provisional::{KnownFailures, ProvisionalOwners, ServedMap};
use slotmesh_mesh::time::Instant;
use slotmesh_planner::{
    DeselectedPod, Inventory, JoiningAgent, KeepSlotsInUsePolicy, ListedRecord, MeshObservation,
    Planner, PodFacts, Policy, Readiness, SelectedPod, SelectedPods, fixture,
};
use slotmesh_watch::reason::ReportedMoveReason;

use super::router::Router;
use super::seconds;

const NODES: u8 = 3;
const CLUSTER: Uid = Uid::from_bytes([0xc1; 16]);
const GRACE_PERIOD: Duration = seconds(30);
/// Slots leave a pod this long before its grace period ends.
const BEFORE_KILL: Duration = seconds(5);
/// A Deployment changes one pod in this time.
const ROLL_OUT_STEP: Duration = seconds(2);
/// Crashes are so far apart that no key is suspected of causing them.
const BETWEEN_CRASHES: Duration = seconds(35);

struct Pod {
    facts: SelectedPod,
    /// Its process runs from this time on.
    runs_from: Duration,
    crashed_at: Option<Duration>,
    terminates_since: Option<Duration>,
    has_had_slots: bool,
}

pub struct Cluster {
    pub replicas: usize,
    pub revision: u32,
    now: Duration,
    /// Also those that are gone, by their names.
    pods: BTreeMap<String, Pod>,
    /// The names of those that exist.
    listed: BTreeMap<Uid, String>,
    changed_at: Duration,
    planner: Planner,
    policy: Policy,
    provisional: ProvisionalOwners,
    shown: Option<(ServedMap, Value)>,
}

fn instant(time: Duration) -> Instant {
    Instant::ZERO + time
}

fn agent(node: u8) -> JoiningAgent {
    let address = |port| SocketAddr::from(([10, 0, 0, node], port));
    let (_, pod) = agent_pod(node);
    let key = Keypair::from_seed([node; 32]).public();
    JoiningAgent {
        client_address: address(7402),
        ..fixture::joining_agent(&pod, key, address(7400))
    }
}

fn agent_pod(node: u8) -> (Uid, PodFacts) {
    let uid = Uid::from_bytes([node + 1; 16]);
    let facts = PodFacts {
        daemon_set_uid: Some(CLUSTER),
        cluster_uid_label: Some(CLUSTER),
        ..fixture::agent_pod(uid, format!("agent-{node}"), format!("node-{node}"))
    };
    (uid, facts)
}

fn planner() -> Planner {
    Planner::new(fixture::settings(CLUSTER, "web", 1000))
}

impl Cluster {
    pub fn new(replicas: usize, idle_seconds: Option<u64>) -> Self {
        let mut cluster = Self {
            replicas,
            revision: 0,
            now: Duration::ZERO,
            pods: BTreeMap::new(),
            listed: BTreeMap::new(),
            changed_at: Duration::ZERO,
            planner: planner(),
            policy: Policy {
                has_router: true,
                ..Policy::default()
            },
            provisional: ProvisionalOwners::default(),
            shown: None,
        };
        cluster.set_idle_seconds(Duration::ZERO, idle_seconds);
        cluster.start_planner(Vec::new());
        for node in 0..NODES {
            cluster.planner.join(Instant::ZERO, agent(node));
        }
        cluster
    }

    pub fn set_idle_seconds(&mut self, now: Duration, idle_seconds: Option<u64>) {
        self.policy.balancing.keep_slots_in_use =
            idle_seconds.map(|idle_seconds| KeepSlotsInUsePolicy {
                idle_after: seconds(idle_seconds),
                max_wait: seconds(3600),
                routers_assign_keys: true,
            });
        self.planner.set_policy(instant(now), self.policy);
    }

    pub fn change_leader(&mut self, now: Duration) {
        self.now = now;
        let records = self
            .planner
            .maps()
            .cloned()
            .map(ListedRecord::Valid)
            .collect();
        self.start_planner(records);
    }

    fn start_planner(&mut self, records: Vec<ListedRecord>) {
        let now = instant(self.now);
        self.planner = planner();
        self.planner.set_policy(now, self.policy);
        self.planner.set_inventory(now, self.inventory());
        self.planner.set_records(now, records);
    }

    /// Returns the name and the slots of the pod, if one has crashed.
    pub fn crash_pod(&mut self, now: Duration, rng: &mut Pcg64Mcg) -> Option<(String, SlotSet)> {
        let mut crashes = self.pods.values().filter_map(|pod| pod.crashed_at);
        if crashes.any(|at| now < at + BETWEEN_CRASHES) {
            return None;
        }
        let (shown, _) = self.shown.as_ref()?;
        let owner = shown
            .map
            .owners()
            .map(|(_, owner)| owner)
            .filter(|owner| !owner.slots.is_empty())
            .choose(rng)?;
        let pod = self.pods.get_mut(&owner.name)?;
        pod.crashed_at = Some(now);
        pod.runs_from = now + Duration::from_millis(rng.random_range(200..10_000));
        Some((owner.name.clone(), owner.slots.clone()))
    }

    pub fn is_running(&self, name: &str) -> bool {
        let is_listed = self.listed.values().any(|listed| listed == name);
        is_listed && self.now >= self.pods[name].runs_from
    }

    pub fn is_down_with_slots(&self, name: &str) -> bool {
        let mut owners = self.shown.iter().flat_map(|(shown, _)| shown.map.owners());
        !self.is_running(name)
            && owners.any(|(_, owner)| owner.name == name && !owner.slots.is_empty())
    }

    pub fn has_failed_since(&self, name: &str, since: Duration) -> bool {
        self.pods[name].crashed_at.is_some_and(|at| at >= since)
    }

    pub fn is_past_deadline(&self, name: &str, now: Duration) -> bool {
        let since = self.pods[name].terminates_since;
        let waits = self.policy.balancing.keep_slots_in_use.is_some();
        since.is_some_and(|since| !waits || now + BEFORE_KILL >= since + GRACE_PERIOD)
    }

    /// A pod that has been well since that time, and has never had a slot.
    pub fn pod_without_slots(&self, since: Duration) -> Option<&str> {
        let waits = |pod: &Pod| {
            !pod.has_had_slots && pod.runs_from < since && pod.terminates_since.is_none()
        };
        let found = self.pods.iter().find(|(_, pod)| waits(pod));
        found.map(|(name, _)| name.as_str())
    }

    /// The map as agents give it to routers.
    pub fn shown(&self) -> Option<&Value> {
        self.shown.as_ref().map(|(_, json)| json)
    }

    pub fn describe(&self) -> String {
        let shares = self
            .shown
            .iter()
            .flat_map(|(shown, _)| shown.map.owners())
            .map(|(_, owner)| {
                let draining = if owner.is_draining() { " draining" } else { "" };
                format!("{}: {}{draining}", owner.name, owner.slots.len())
            });
        format!("map {:?}", Vec::from_iter(shares))
    }

    /// Returns whether agents show another map.
    pub fn step(
        &mut self,
        now: Duration,
        routers: &mut BTreeMap<Uid, Router>,
        rng: &mut Pcg64Mcg,
    ) -> bool {
        self.now = now;
        self.run_deployment(rng);
        let at = instant(now);
        self.planner.set_inventory(at, self.inventory());
        for (uid, _) in self.planner.deselected_pods() {
            self.planner
                .set_deselected_pod(at, uid, DeselectedPod::Gone);
        }
        let recorded = self.planner.maps().next().cloned();
        if let Some(map) = recorded {
            let observation = MeshObservation {
                version: map.era_and_epoch(),
                verdict_is_complete: true,
                probe_states: self.probes(&map),
                reachable: true,
                ..MeshObservation::default()
            };
            self.planner.on_mesh_observed(at, &map.cell, observation);
        }
        self.poll(routers);
        let writes = self.planner.plan(at).unwrap();
        if let Some(call_off) = self.planner.take_narrowed_parking_request() {
            for router in routers.values_mut() {
                router.park(now, &call_off);
            }
        }
        for write in writes {
            self.planner.on_record_written(at, &write);
        }
        self.show()
    }

    fn poll(&mut self, routers: &mut BTreeMap<Uid, Router>) {
        let Some(poll) = self.planner.begin_slot_use_poll(instant(self.now)) else {
            return;
        };
        let answers = routers.iter_mut().map(|(uid, router)| {
            if let Some(parking) = &poll.parking {
                router.park(self.now, parking);
            }
            (*uid, router.answer(self.now, &poll.request_for(*uid)))
        });
        self.planner
            .end_slot_use_poll(instant(self.now), &poll, answers.collect());
    }

    /// Starts a new pod before it ends an old one. A terminating pod exits when it has no slots.
    fn run_deployment(&mut self, rng: &mut Pcg64Mcg) {
        let now = self.now;
        let recorded = self.planner.maps().next();
        self.listed.retain(|uid, name| {
            let has_slots = recorded
                .into_iter()
                .flat_map(|map| map.owners())
                .any(|(_, owner)| owner.uid == *uid && !owner.slots.is_empty());
            let pod = self.pods.get_mut(name).unwrap();
            pod.has_had_slots |= has_slots;
            pod.terminates_since
                .is_none_or(|since| has_slots && now < since + GRACE_PERIOD)
        });
        if now < self.changed_at + ROLL_OUT_STEP && !self.pods.is_empty() {
            return;
        }
        let revision = self.revision.to_string();
        let staying = self.pods.values_mut();
        let mut staying = Vec::from_iter(staying.filter(|pod| pod.terminates_since.is_none()));
        staying.sort_by_key(|pod| pod.facts.revision == revision);
        let is_rolling = staying.iter().any(|pod| pod.facts.revision != revision);
        if staying.len() > self.replicas {
            let pod = &mut staying[0];
            pod.terminates_since = Some(now);
            pod.facts.ending = true;
            pod.facts.ending_since = Some(instant(now));
            pod.facts.ends_at = Some(instant(now + GRACE_PERIOD));
        } else if staying.len() < self.replicas || is_rolling {
            self.start_pod(rng);
        } else {
            return;
        }
        self.changed_at = now;
    }

    fn start_pod(&mut self, rng: &mut Pcg64Mcg) {
        let number = u8::try_from(self.pods.len()).unwrap();
        let facts = SelectedPod {
            name: format!("web-{number}"),
            node: format!("node-{}", number % NODES),
            address: SocketAddr::from(([10, 1, 0, number], 8080)),
            capacity: 100,
            readiness: Readiness::Ready,
            readiness_is_probed: false,
            running_since: None,
            has_been_ready: false,
            last_crashed_run_started_at: None,
            ending: false,
            ending_since: None,
            ends_at: None,
            has_volume_claim: false,
            workload: "Deployment/web".into(),
            revision: self.revision.to_string(),
        };
        self.listed
            .insert(Uid::from_bytes(rng.random()), facts.name.clone());
        let pod = Pod {
            facts,
            runs_from: self.now,
            crashed_at: None,
            terminates_since: None,
            has_had_slots: false,
        };
        self.pods.insert(pod.facts.name.clone(), pod);
    }

    fn inventory(&self) -> Arc<Inventory> {
        let pods = self
            .listed
            .iter()
            .map(|(uid, name)| (*uid, self.pods[name].facts.clone()));
        Arc::new(Inventory {
            desired_members: NODES.into(),
            pods: (0..NODES).map(agent_pod).collect(),
            daemon_set_uid: Some(CLUSTER),
            selected: Some(SelectedPods {
                probe: Some(OwnerProbe {
                    http: None,
                    period_ms: 500,
                    failure_threshold: 3,
                }),
                pods: pods.collect(),
                ..SelectedPods::default()
            }),
            ..Inventory::default()
        })
    }

    /// Agents report where a pod is not as the map has it.
    fn probes(&self, map: &Map) -> BTreeMap<Uid, ProbeState> {
        map.owners()
            .filter_map(|(_, owner)| {
                if self.is_running(&owner.name) {
                    (!map.has_slots_or_is_ready_replica(owner))
                        .then_some((owner.uid, ProbeState::Answers))
                } else {
                    Some((owner.uid, ProbeState::Refuses))
                }
            })
            .collect()
    }

    fn show(&mut self) -> bool {
        let Some(recorded) = self.planner.maps().next() else {
            return false;
        };
        let findings = KnownFailures {
            probe_states: self.probes(recorded),
            ..KnownFailures::default()
        };
        let shown = self
            .provisional
            .update(instant(self.now), recorded, &findings);
        let is_same = |(before, _): &(ServedMap, Value)| Arc::ptr_eq(&before.map, &shown.map);
        if self.shown.as_ref().is_some_and(is_same) {
            return false;
        }
        let map = &shown.map;
        let owners = map.owners().map(|(_, owner)| {
            json!({
                "name": owner.name, "uid": owner.uid.to_string(), "address": owner.address,
                "slots": owner.slots.to_string(), "capacity": owner.capacity,
                "draining": owner.is_draining(),
            })
        });
        let tokens = map
            .ownership
            .iter()
            .flat_map(|owners| owners.tokens.iter())
            .map(|(token, slots)| json!({"token": token, "slots": slots.to_string()}));
        let moves = map.moves.iter().map(|moved| {
            let previous = moved.previous_owner.as_ref();
            json!({
                "slots": moved.slots.to_string(),
                "reason": ReportedMoveReason::Known(moved.reason),
                "previousOwner": previous.map(|owner| json!({"address": owner.address})),
            })
        });
        let json = json!({
            "cluster": "web", "cell": "a", "era": map.era, "epoch": map.epoch, "stale": false,
            "provisional": shown.revision > 0, "members": [],
            "owners": Vec::from_iter(owners), "tokens": Vec::from_iter(tokens),
            "moves": Vec::from_iter(moves),
        });
        self.shown = Some((shown, json));
        true
    }
}
