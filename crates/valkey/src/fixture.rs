//! Servers and a map for tests. Server `n` has the ID, the pod name and the address of that number.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use slotmesh_map::identity::Uid;
use slotmesh_map::map::{ServerId, ValkeyDataFolder, ValkeyDataFolders};
use slotmesh_map::slot::SlotSet;
use slotmesh_mesh::time::Instant;

use crate::{
    BlockingClientAction, ClusterNode, DesiredServerState, DiskWaitStatus, ListedServer,
    OwnServerConditions, OwnServerFindings, PollDecision, PollFailure, PollStep, ReplicationLink,
    ServerAnswer, ServerInfo, ServerQueryOutcome, ServerReconciler, Topology,
};

pub(crate) const FIRST_SHARD_SLOTS: &str = "0-7999";
pub(crate) const SECOND_SHARD_SLOTS: &str = "8000-16383";
pub(crate) const HOLD_SECONDS: u32 = 600;
pub(crate) const IDLE_SERVER_CONDITIONS: OwnServerConditions = OwnServerConditions {
    is_migrating: false,
    is_writable: true,
    may_change_role: true,
    has_restarted_empty: false,
    may_save_snapshots: false,
    is_cut_off: false,
};

pub(crate) fn id(number: u8) -> String {
    ServerId(number.into()).to_string()
}

pub(crate) fn pod_name(number: u8) -> String {
    format!("store-{number}")
}

pub(crate) fn uid(number: u8) -> Uid {
    Uid::from_bytes([number; 16])
}

pub(crate) fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 6379))
}

pub(crate) fn instant_at_second(second: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(second)
}

pub(crate) fn link_lost_seconds_ago(seconds: u64) -> ReplicationLink {
    ReplicationLink::Lost(Duration::from_secs(seconds))
}

pub(crate) fn primary_node(number: u8, slots: &str) -> ClusterNode {
    ClusterNode {
        id: id(number),
        address: Some(address(number)),
        bus_port: 16379,
        is_primary: true,
        replica_of: None,
        may_fail_over: false,
        is_in_handshake: false,
        is_up: true,
        pong_received_at_ms: 1,
        config_epoch: 1,
        slots: slots.parse().unwrap(),
    }
}

pub(crate) struct Server {
    pub(crate) node: ClusterNode,
    pub(crate) info: ServerInfo,
    /// How many of the server's keys are in the slots of another shard.
    pub(crate) stray_keys: u64,
    pub(crate) answers: bool,
    /// The server's entry in the map, or `None` if the map does not list it.
    pub(crate) listed: Option<ListedServer>,
    /// The numbers of the other servers that this one lists in `CLUSTER NODES`. `None` means all.
    pub(crate) knows: Option<Vec<u8>>,
    /// The server does not know the servers in `Servers::remembered`.
    pub(crate) is_new: bool,
}

/// A simulated Valkey cluster for tests: servers that agree about their topology, and the state
/// that each server's agent keeps.
pub(crate) struct Servers {
    all: BTreeMap<u8, Server>,
    /// Servers that are gone, but that the other servers still list in `CLUSTER NODES`.
    pub(crate) remembered: Vec<ClusterNode>,
    /// Whether the map lists a disk for the pod of each server in `folders`.
    pub(crate) map_has_disks: bool,
    /// The disks that the map lists for absent pods, by server number.
    pub(crate) away: BTreeMap<u8, DiskWaitStatus>,
    /// Servers that are not in cluster mode.
    pub(crate) standalone: BTreeMap<u8, ServerInfo>,
    /// Servers that are alive, but answer no queries.
    pub(crate) blocked: BTreeMap<u8, BlockingClientAction>,
    /// The numbers of the servers whose queries fail with a refused connection when they do not
    /// answer.
    pub(crate) refusing: Vec<u8>,
    pub(crate) activity: OwnServerConditions,
    pub(crate) folders: ValkeyDataFolders,
    pub(crate) followers: BTreeMap<u8, ServerReconciler>,
    pub(crate) second: u64,
}

impl Servers {
    /// Creates two shards. Server 1 has the slots 0-7999, and servers 2 and 3 are its replicas.
    /// Server 4 has the remaining slots. The map agrees with this.
    pub(crate) fn new() -> Self {
        let server = |(number, slots, primary): (u8, &str, Option<u8>)| {
            let server = Server {
                stray_keys: 0,
                node: ClusterNode {
                    is_primary: primary.is_none(),
                    replica_of: primary.map(id),
                    ..primary_node(number, slots)
                },
                info: ServerInfo {
                    uptime: Duration::from_secs(1000),
                    supports_migration: true,
                    replication_offset: 500,
                    key_count: 100,
                    link: primary.map_or(ReplicationLink::None, |_| ReplicationLink::Up),
                    ..ServerInfo::default()
                },
                answers: true,
                listed: Some(ListedServer {
                    uid: uid(number),
                    name: pod_name(number),
                    is_healthy: true,
                    slots: slots.parse().unwrap(),
                    replica_of: primary.map(address),
                    is_ready_replica: primary.is_some(),
                }),
                knows: None,
                is_new: false,
            };
            (number, server)
        };
        let all = [
            (1, FIRST_SHARD_SLOTS, None),
            (2, "", Some(1)),
            (3, "", Some(1)),
            (4, SECOND_SHARD_SLOTS, None),
        ];
        Self {
            all: all.map(server).into(),
            remembered: Vec::new(),
            map_has_disks: false,
            away: BTreeMap::new(),
            standalone: BTreeMap::new(),
            blocked: BTreeMap::new(),
            refusing: Vec::new(),
            activity: IDLE_SERVER_CONDITIONS,
            folders: ValkeyDataFolders {
                hold_seconds: HOLD_SECONDS,
                ..ValkeyDataFolders::default()
            },
            followers: BTreeMap::new(),
            second: 0,
        }
    }

    /// Keeps only the primaries 1 and 4.
    pub(crate) fn without_replicas(mut self) -> Self {
        self.all.retain(|_, server| server.node.is_primary);
        self
    }

    pub(crate) fn with_disks(mut self) -> Self {
        self.map_has_disks = true;
        for (number, server) in &mut self.all {
            server.info.is_persistent = true;
            let (pod, server) = (pod_name(*number), ServerId((*number).into()));
            self.folders.known.push(ValkeyDataFolder {
                pod,
                server,
                lost: None,
            });
        }
        self
    }

    /// Lets each agent poll twice, so that the agents have seen all servers working.
    pub(crate) fn after_initial_polls(mut self) -> Self {
        for number in Vec::from_iter(self.all.keys().copied()) {
            self.poll_for_seconds(number, 2);
        }
        self
    }

    pub(crate) fn server_mut(&mut self, number: u8) -> &mut Server {
        self.all.get_mut(&number).unwrap()
    }

    pub(crate) fn map_entry_mut(&mut self, number: u8) -> &mut ListedServer {
        self.server_mut(number).listed.as_mut().unwrap()
    }

    /// Ends the server's process, and marks its pod as unhealthy in the map.
    pub(crate) fn kill(&mut self, number: u8) {
        self.map_entry_mut(number).is_healthy = false;
        let server = self.server_mut(number);
        (server.answers, server.node.is_up) = (false, false);
        self.break_links_to(number);
    }

    fn break_links_to(&mut self, number: u8) {
        let all = self.all.values_mut();
        for replica in all.filter(|server| server.node.replica_of == Some(id(number))) {
            replica.info.link = link_lost_seconds_ago(0);
        }
    }

    /// Restarts a primary with its data directory. The map does not change.
    pub(crate) fn restart(&mut self, number: u8) {
        let info = &mut self.server_mut(number).info;
        (info.uptime, info.replication_offset) = (Duration::from_secs(1), 0);
        info.replication_id += 1;
        self.break_links_to(number);
    }

    /// Changes the map so that server `number`, a replica of server 1, is the primary of that
    /// shard.
    pub(crate) fn promote_replica_in_map(&mut self, number: u8) {
        for member in 1..=3 {
            self.map_entry_mut(member).replica_of = Some(address(number));
        }
        self.map_entry_mut(1).slots = SlotSet::empty();
        let promoted = self.map_entry_mut(number);
        (promoted.slots, promoted.replica_of) = (FIRST_SHARD_SLOTS.parse().unwrap(), None);
        promoted.is_ready_replica = false;
    }

    /// Changes the map so that server 4 gets the slots and the replicas of server 1.
    pub(crate) fn dissolve_first_shard_in_map(&mut self) {
        self.map_entry_mut(1).slots = SlotSet::empty();
        self.map_entry_mut(4).slots = SlotSet::full();
        let listed = self
            .all
            .values_mut()
            .filter_map(|server| server.listed.as_mut());
        for replica in listed.filter(|listed| listed.replica_of.is_some()) {
            (replica.replica_of, replica.is_ready_replica) = (Some(address(4)), false);
        }
    }

    /// Adds server `number` as a copy of server `original`, with the same node ID and keys. The map
    /// does not list the copy.
    pub(crate) fn add_unlisted_duplicate(&mut self, original: u8, number: u8) -> &mut Server {
        let original = self.server_mut(original);
        let copy = Server {
            stray_keys: 0,
            node: original.node.clone(),
            info: original.info,
            answers: true,
            listed: None,
            knows: None,
            is_new: false,
        };
        self.all.entry(number).or_insert(copy)
    }

    /// Turns the server into a primary without slots or keys.
    pub(crate) fn make_empty_primary(&mut self, number: u8) {
        let server = self.server_mut(number);
        server.node = primary_node(number, "");
        (server.info.link, server.info.key_count) = (ReplicationLink::None, 0);
    }

    pub(crate) fn desired_state(&self, me: u8) -> DesiredServerState {
        let servers = self
            .all
            .iter()
            .filter_map(|(number, server)| Some((address(*number), server.listed.clone()?)));
        let servers = BTreeMap::from_iter(servers);
        let peers = servers
            .iter()
            .filter(|(other, pod)| **other != address(me) && pod.is_healthy);
        let disks = self.folders.known.iter().filter(|_| self.map_has_disks);
        let away = self.away.iter();
        DesiredServerState {
            address: address(me),
            slots: servers[&address(me)].slots.clone(),
            slots_in_transit: SlotSet::empty(),
            healthy_peer_slots: peers
                .map(|(address, pod)| (*address, pod.slots.clone()))
                .collect(),
            is_map_stale: false,
            awaits_other_cell_maps: false,
            disks: disks
                .map(|folder| (folder.pod.clone(), DiskWaitStatus::default()))
                .chain(away.map(|(number, disk)| (pod_name(*number), disk.clone())))
                .collect(),
            folders: Some(self.folders.clone()),
            listed_servers: servers,
        }
    }

    pub(crate) fn topology_seen_by(&self, me: u8) -> Topology {
        let knows = self.all[&me].knows.as_ref();
        let others = self
            .all
            .iter()
            .filter(|(number, _)| {
                **number != me && knows.is_none_or(|known| known.contains(number))
            })
            .map(|(_, server)| ClusterNode {
                pong_received_at_ms: self.second,
                ..server.node.clone()
            });
        let remembered = self.remembered.iter().filter(|_| !self.all[&me].is_new);
        Topology {
            me: self.all[&me].node.clone(),
            others: others.chain(remembered.cloned()).collect(),
        }
    }

    fn server_answer(&self, number: u8) -> ServerAnswer {
        let server = &self.all[&number];
        let keys_of_shard = server.info.key_count.saturating_sub(server.stray_keys);
        ServerAnswer {
            address: address(number),
            topology: self.topology_seen_by(number),
            info: server.info,
            key_count_in_primary_slots: if server.node.is_primary {
                0
            } else {
                keys_of_shard
            },
        }
    }

    /// Lets the polls of server `me` time out until its agent reports it as frozen.
    pub(crate) fn freeze(&mut self, me: u8) {
        while !self.fail_one_poll(me, PollFailure::Silent).is_frozen {}
    }

    /// Advances the clock by a second, and lets a poll of server `me` fail with `failure`.
    pub(crate) fn fail_one_poll(&mut self, me: u8, failure: PollFailure) -> OwnServerFindings {
        let desired = self.desired_state(me);
        self.second += 1;
        let follower = self.followers.entry(me).or_default();
        follower.record_failed_poll(instant_at_second(self.second), &desired, failure)
    }

    /// Polls server `me` once a second for `seconds`, and returns the last decision.
    pub(crate) fn poll_for_seconds(&mut self, me: u8, seconds: u64) -> PollDecision {
        let mut follower = self.followers.remove(&me).unwrap_or_default();
        let mut last = PollDecision::default();
        for _ in 0..seconds {
            self.second += 1;
            last = self.poll(me, &mut follower, &self.desired_state(me));
        }
        self.followers.insert(me, follower);
        last
    }

    /// The agent of `me` stands still for that long, and notices it.
    pub(crate) fn stall_agent(&mut self, me: u8, seconds: u64) {
        self.second += seconds;
        let follower = self.followers.entry(me).or_default();
        follower.record_agent_stall(instant_at_second(self.second));
    }

    pub(crate) fn poll(
        &self,
        me: u8,
        follower: &mut ServerReconciler,
        desired: &DesiredServerState,
    ) -> PollDecision {
        let now = instant_at_second(self.second);
        let mut poll = follower
            .begin_poll(now, desired, self.server_answer(me), self.activity)
            .unwrap();
        loop {
            match follower.advance_poll(now, desired, &mut poll) {
                PollStep::Done(decision) => break decision,
                PollStep::QueryServers(addresses) => {
                    let answering = self.all.iter().filter(|(number, server)| {
                        server.answers
                            && !self.blocked.contains_key(number)
                            && addresses.contains(&address(**number))
                    });
                    let reports = answering.map(|(number, _)| self.server_answer(*number));
                    let standalone = self.standalone.iter().map(|(number, info)| {
                        ServerQueryOutcome::Standalone(address(*number), *info)
                    });
                    let blocked = self
                        .blocked
                        .iter()
                        .map(|(number, block)| (address(*number), *block))
                        .filter(|(server, _)| addresses.contains(server))
                        .map(|(server, block)| ServerQueryOutcome::Blocked(server, block));
                    let replies = reports.map(ServerQueryOutcome::Answer).chain(standalone);
                    let refused = self
                        .refusing
                        .iter()
                        .filter(|number| !self.all[number].answers)
                        .map(|number| ServerQueryOutcome::Refused(address(*number)));
                    let replies = replies.chain(blocked).chain(refused).collect();
                    poll.survey.add_replies(addresses, replies);
                }
            }
        }
    }
}
