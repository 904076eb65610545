//! Scenarios with a few agents that mostly wait, so that further test clusters can run them beside
//! the busy ones. The long ones come first.

use slotmesh_e2e::chaos::changes::Workload;
use slotmesh_e2e::chaos::peers::Application;
use slotmesh_e2e::scenario::Tier::{ByName, Core, Long, Rest};
use slotmesh_e2e::workloads::caches::Software;

use super::{ALSO_LONG, CHANGES, Scenario, VALKEY_CHART, VALKEY_CURES, VALKEY_LATE, VERSIONS};
use crate::needs::Need::{
    Curl, Namespaces, Nginx, PacketLoss, Peer, Prometheus, Python, Valkey, Varnish, Wget,
};
use crate::valkey::store::copies::Stalled;
use crate::{
    agents_fail, agents_missing, all_pods_deleted, api_down, applied_again, backup_restored,
    beside_pods, changes, children, dead_owners, drain, groups, hand_edited, history, http_caches,
    install_uninstall, kept_map, keys_kept, keys_lost, kubectl_only, kubectl_plugin, leaders, load,
    namespace_gone, namespace_unread, nodes_lost, operator_restarted, other_release, pace,
    packet_loss, peers, pods_refused, pods_wait, preview_and_pause, rbac_taken, reconcile_killed,
    restored, router_overload, router_readiness, router_sessions, router_visitors, scale,
    sessions_evicted, sick_pods, store_restored, two_clusters, unreadable, upgrade, valkey,
};

#[rustfmt::skip]
pub const QUIET: &[Scenario] = &[
    Scenario {
        name: "changes_cookies", tier: ByName, groups: &[CHANGES], needs: &[Namespaces],
        description: "make test-changes: browsers with cookies, and keepSlotsInUse",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Cookies)),
    },
    Scenario {
        name: "changes_router", tier: ByName, groups: &[CHANGES], needs: &[Namespaces],
        description: "make test-changes: pods behind routers",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Router)),
    },
    Scenario {
        name: "changes_valkey_cache", tier: ByName, groups: &[CHANGES], needs: &[Namespaces, Valkey],
        description: "make test-changes: a Valkey cache",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Valkey)),
    },
    Scenario {
        name: "changes_exclusive", tier: ByName, groups: &[CHANGES], needs: &[Namespaces],
        description: "make test-changes: pods that work under leases",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Exclusive)),
    },
    Scenario {
        name: "changes_valkey_store", tier: ByName, groups: &[CHANGES], needs: &[Namespaces, Valkey],
        description: "make test-changes: Valkey with replicas and disks",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Store)),
    },
    Scenario {
        name: "changes_cells", tier: ByName, groups: &[CHANGES], needs: &[Namespaces],
        description: "make test-changes: pods behind routers, in two cells",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Routed)),
    },
    Scenario {
        name: "changes_library", tier: ByName, groups: &[CHANGES], needs: &[Namespaces],
        description: "make test-changes: pods that use the library",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Library)),
    },
    Scenario {
        name: "changes_beside_pods", tier: ByName, groups: &[CHANGES], needs: &[Namespaces],
        description: "make test-changes: pods behind routers, with agents only beside them",
        run: |cluster| Box::pin(changes::run(cluster, Workload::Beside)),
    },
    Scenario {
        name: "sick_pods", tier: Long, groups: &[], needs: &[Python, Prometheus],
        description: "Prometheus fires the alerts for a failing and a slow pod, and none in a healthy rollout",
        run: |cluster| Box::pin(sick_pods::run(cluster)),
    },
    Scenario {
        name: "history", tier: Rest, groups: &[], needs: &[Python],
        description: "each cause of a move once: kubectl slotmesh history explains a key, also under a new leader",
        run: |cluster| Box::pin(history::run(cluster)),
    },
    Scenario {
        name: "beside_pods", tier: Rest, groups: &[], needs: &[],
        description: "agents only beside the pods: switched on and off, rollouts, a full quota, a full node, the policy for labels",
        run: |cluster| Box::pin(beside_pods::run(cluster)),
    },
    Scenario {
        name: "agents_missing", tier: Rest, groups: &[], needs: &[],
        description: "a typo in the selector, and all agents end under a quota: no request fails, no slot moves",
        run: |cluster| Box::pin(agents_missing::all(cluster)),
    },
    Scenario {
        name: "spare_makes_room", tier: Long, groups: &[], needs: &[],
        description: "Exclusive mode beside the pods: a spare leaves a full quota to the agent of a new pod",
        run: |cluster| Box::pin(agents_missing::spare_makes_room(cluster)),
    },
    Scenario {
        name: "sampled_rows", tier: Rest, groups: &[], needs: &[Namespaces, Valkey],
        description: "three rows of make test-changes, on a kind of cluster that SEED chooses",
        run: |cluster| Box::pin(changes::sample(cluster)),
    },
    Scenario {
        name: "cache_varnish", tier: Rest, groups: &[], needs: &[Varnish, Curl],
        description: "Varnish, as docs/recipes.md says: no purged object returns, and a BAN reaches every pod",
        run: |cluster| Box::pin(http_caches::run(cluster, Software::Varnish)),
    },
    Scenario {
        name: "cache_nginx", tier: Rest, groups: &[], needs: &[Nginx],
        description: "nginx's proxy_cache, as docs/recipes.md says: no purged object returns",
        run: |cluster| Box::pin(http_caches::run(cluster, Software::Nginx)),
    },
    Scenario {
        name: "sampled_peer", tier: Rest, groups: &[], needs: &[Namespaces, Peer(Application::Requests)],
        description: "one row of make test-peers: a rollout while a quota keeps agents away",
        run: |cluster| Box::pin(peers::sample(cluster)),
    },
    Scenario {
        name: "leaders", tier: Rest, groups: &[], needs: &[],
        description: "the lead is handed over during a join; certificates expire while no operator leads",
        run: |cluster| Box::pin(leaders::run(cluster)),
    },
    Scenario {
        name: "valkey_late_agent", tier: Long, groups: &[VALKEY_LATE], needs: &[Valkey],
        description: "agents beside the pods: a disk returns on a node whose agent comes after the hold time",
        run: |cluster| Box::pin(valkey::store::late::agent(cluster)),
    },
    Scenario {
        name: "valkey_late", tier: Long, groups: &[VALKEY_LATE], needs: &[Valkey],
        description: "a Valkey volume or agent is late after an adoption, a new installation, a scale to zero; a volume is lost",
        run: |cluster| Box::pin(valkey::store::late::disks(cluster)),
    },
    Scenario {
        name: "valkey_replaced", tier: Rest, groups: &[], needs: &[Valkey],
        description: "a former Valkey primary returns before its successor, or without nodes.conf: it takes no writes; a log is lost",
        run: |cluster| Box::pin(valkey::store::returns::replaced(cluster)),
    },
    Scenario {
        name: "valkey_blocked", tier: Rest, groups: &[], needs: &[Valkey],
        description: "a script or a user's pause blocks a Valkey primary, which stays; one that was replaced in a script syncs in full",
        run: |cluster| Box::pin(valkey::store::blocked::run(cluster)),
    },
    Scenario {
        name: "valkey_restored", tier: Long, groups: &[], needs: &[Valkey],
        description: "a restored copy of a Valkey server runs beside the original, and is reported",
        run: |cluster| Box::pin(valkey::store::returns::restored(cluster)),
    },
    Scenario {
        name: "valkey_chart_from_sample", tier: Long, groups: &[VALKEY_CHART], needs: &[Valkey],
        description: "a Valkey store of 0.7.0 takes the sample with its password, the chart, and another password",
        run: |cluster| Box::pin(valkey::store::chart::from_the_sample(cluster)),
    },
    Scenario {
        name: "valkey_chart_upgrade", tier: Long, groups: &[VALKEY_CHART], needs: &[Valkey],
        description: "a store of the chart of 0.7.0 upgrades with its values, alone and as a dependency, and cannot be renamed",
        run: |cluster| Box::pin(valkey::store::chart::upgrade(cluster)),
    },
    Scenario {
        name: "valkey_chart_without_replicas", tier: Long, groups: &[VALKEY_CHART], needs: &[Valkey],
        description: "the Valkey chart from 6 pods to 3 and back under writes, and a rollout of servers that would evict",
        run: |cluster| Box::pin(valkey::store::chart::without_replicas(cluster)),
    },
    Scenario {
        name: "valkey_chart_protected", tier: Long, groups: &[VALKEY_CHART], needs: &[Valkey],
        description: "the Valkey chart with a password, TLS and an ACL file",
        run: |cluster| Box::pin(valkey::store::chart::protected(cluster)),
    },
    Scenario {
        name: "valkey_snapshots", tier: Rest, groups: &[], needs: &[Valkey],
        description: "slots wait for a Valkey server that saves snapshots to a claim, and not for one that saves nothing",
        run: |cluster| Box::pin(valkey::store::snapshots::run(cluster)),
    },
    Scenario {
        name: "valkey_password", tier: Rest, groups: &[], needs: &[Valkey],
        description: "an open Valkey cache takes the sample with its password, and keeps its keys",
        run: |cluster| Box::pin(valkey::password::run(cluster)),
    },
    Scenario {
        name: "valkey_new_primary", tier: Rest, groups: &[], needs: &[Valkey],
        description: "keys migrate to a new Valkey primary only when its replica is in sync, and the wait is reported",
        run: |cluster| Box::pin(valkey::store::copies::new_primary(cluster)),
    },
    Scenario {
        name: "valkey_stalled_replica", tier: Rest, groups: &[], needs: &[Valkey],
        description: "a Valkey replica that is behind waits for its primary's disk, and no write is lost",
        run: |cluster| Box::pin(valkey::store::copies::stalled_replica(cluster, Stalled::Replica)),
    },
    Scenario {
        name: "valkey_stalled_agent", tier: Rest, groups: &[], needs: &[Valkey],
        description: "an agent that was stalled while a Valkey replica fell behind does not promote it",
        run: |cluster| Box::pin(valkey::store::copies::stalled_replica(cluster, Stalled::ReplicaAndPrimarysAgent)),
    },
    Scenario {
        name: "valkey_stalled_node", tier: Rest, groups: &[], needs: &[Valkey],
        description: "a Valkey replica that was stalled together with its agent waits for its primary's disk",
        run: |cluster| Box::pin(valkey::store::copies::stalled_replica(cluster, Stalled::ReplicaAndItsAgent)),
    },
    Scenario {
        name: "valkey_cut_replica", tier: Rest, groups: &[], needs: &[Valkey],
        description: "a Valkey replica that is behind replaces a primary that stays down, and the loss is reported",
        run: |cluster| Box::pin(valkey::store::copies::cut_replica(cluster)),
    },
    Scenario {
        name: "valkey_cures_scale_in", tier: Long, groups: &[VALKEY_CURES], needs: &[Valkey],
        description: "a former Valkey primary that was scaled away leaves CLUSTER NODES, and can return",
        run: |cluster| Box::pin(valkey::store::copies::scale_in(cluster)),
    },
    Scenario {
        name: "valkey_chart_hostnames", tier: Long, groups: &[VALKEY_CHART], needs: &[Valkey],
        description: "with hostnames, upgrades of the Valkey chart stop one server at a time, also from 0.7.0",
        run: |cluster| Box::pin(valkey::store::chart::hostnames(cluster)),
    },
    Scenario {
        name: "valkey_frozen", tier: Long, groups: &[], needs: &[Valkey],
        description: "a frozen Valkey primary is replaced, a stale replica never wins; a second database and functions in a move",
        run: |cluster| Box::pin(valkey::store::frozen::run(cluster)),
    },
    Scenario {
        name: "router_sessions", tier: Core, groups: &[VERSIONS], needs: &[Python],
        description: "no session is reset by a scale-out, a scale-in, a new leader, new routers or a crashed one",
        run: |cluster| Box::pin(router_sessions::run(cluster)),
    },
    Scenario {
        name: "sessions_evicted", tier: Rest, groups: &[], needs: &[Python],
        description: "an autoscaler evicts an agent and then its pod: no session is reset",
        run: |cluster| Box::pin(sessions_evicted::run(cluster)),
    },
    Scenario {
        name: "unreadable", tier: Rest, groups: &[], needs: &[Python],
        description: "objects that cannot be parsed stall only their own clusters, also after a restart",
        run: |cluster| Box::pin(unreadable::run(cluster)),
    },
    Scenario {
        name: "reconcile_killed", tier: Rest, groups: &[], needs: &[],
        description: "operators are killed at each step in which a cluster is made",
        run: |cluster| Box::pin(reconcile_killed::run(cluster)),
    },
    Scenario {
        name: "pods_refused", tier: Long, groups: &[VERSIONS], needs: &[],
        description: "pods that cannot be made or started: the cause is named, by quota, class, image, node",
        run: |cluster| Box::pin(pods_refused::run(cluster)),
    },
    Scenario {
        name: "other_release", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "a second release: refused, passive, and with namespaces of its own",
        run: |cluster| Box::pin(other_release::run(cluster)),
    },
    Scenario {
        name: "backup_restored", tier: Long, groups: &[], needs: &[],
        description: "a namespace with a cluster is backed up, deleted and restored",
        run: |cluster| Box::pin(backup_restored::run(cluster)),
    },
    Scenario {
        name: "api_down", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "no API server for longer than the Lease lasts, under a kill, then etcd anew",
        run: |cluster| Box::pin(api_down::run(cluster)),
    },
    Scenario {
        name: "scale", tier: Rest, groups: &[], needs: &[],
        description: "no nodes and back; every node is replaced",
        run: |cluster| Box::pin(scale::run(cluster)),
    },
    Scenario {
        name: "keys_lost", tier: Rest, groups: &[], needs: &[],
        description: "the keys of a cluster are lost: put back, or the loss accepted",
        run: |cluster| Box::pin(keys_lost::run(cluster)),
    },
    Scenario {
        name: "packet_loss", tier: Rest, groups: &[], needs: &[Namespaces, PacketLoss],
        description: "the chart runs the mesh alone; nodes that lose packets are named with their direction",
        run: |cluster| Box::pin(packet_loss::run(cluster)),
    },
    Scenario {
        name: "dead_owners", tier: Rest, groups: &[], needs: &[],
        description: "an owner is dead and no agent may take over: not Ready, also with the next leader",
        run: |cluster| Box::pin(dead_owners::run(cluster)),
    },
    Scenario {
        name: "restored", tier: Rest, groups: &[], needs: &[],
        description: "a record is restored that is older than a death: no map is made on it",
        run: |cluster| Box::pin(restored::run(cluster)),
    },
    Scenario {
        name: "operator_restarted", tier: Rest, groups: &[], needs: &[],
        description: "operators are killed: nothing changes, and later joins work",
        run: |cluster| Box::pin(operator_restarted::run(cluster)),
    },
    Scenario {
        name: "children", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "every child is deleted and edited, names are taken, overrides refused, a cluster paused",
        run: |cluster| Box::pin(children::run(cluster)),
    },
    Scenario {
        name: "valkey_cut_replica", tier: Rest, groups: &[], needs: &[Namespaces, Valkey],
        description: "a Valkey primary restarts while its replica is cut off: its later writes are kept",
        run: |cluster| Box::pin(valkey::store::cut_replica(cluster)),
    },
    Scenario {
        name: "valkey_cut_primary", tier: Rest, groups: &[], needs: &[Namespaces, Valkey],
        description: "the only Valkey primary is cut off, and stops taking writes",
        run: |cluster| Box::pin(valkey::store::copies::cut_primary(cluster)),
    },
    Scenario {
        name: "valkey_adopted_cache", tier: Rest, groups: &[], needs: &[Valkey],
        description: "a running Valkey cache is adopted while one node's agent is late: no key is lost",
        run: |cluster| Box::pin(valkey::store::late::cache(cluster)),
    },
    Scenario {
        name: "valkey_redis_disks", tier: Rest, groups: &[], needs: &[Valkey],
        description: "Redis servers, which cannot migrate keys, keep their slots and disks through a rollout",
        run: |cluster| Box::pin(valkey::store::redis_disks(cluster)),
    },
    Scenario {
        name: "pre_stop_hook", tier: Rest, groups: &[], needs: &[Wget],
        description: "a pod waits in its preStop hook while its room is used, also when its agent is replaced",
        run: |cluster| Box::pin(pods_wait::until_drained(cluster)),
    },
    Scenario {
        name: "pace", tier: Long, groups: &[], needs: &[],
        description: "the heartbeat of a running cluster is made slower, and fast again: no agent is reported as failed",
        run: |cluster| Box::pin(pace::run(cluster)),
    },
    Scenario {
        name: "applied_again", tier: Rest, groups: &[], needs: &[Python],
        description: "a cluster is deleted with --cascade=orphan and applied again: its routers serve on",
        run: |cluster| Box::pin(applied_again::routers(cluster)),
    },
    Scenario {
        name: "old_leases", tier: Rest, groups: &[], needs: &[Python],
        description: "a cluster in Exclusive mode is applied again: no lease begins before the old ones end",
        run: |cluster| Box::pin(applied_again::leases(cluster)),
    },
    Scenario {
        name: "router_visitors", tier: Rest, groups: &[VERSIONS], needs: &[Python],
        description: "by default, a scale-out moves no browser off its pod, also with objective: Load",
        run: |cluster| Box::pin(router_visitors::run(cluster)),
    },
    Scenario {
        name: "router_overload", tier: Rest, groups: &[ALSO_LONG, VERSIONS], needs: &[Python],
        description: "overloaded pods serve as much behind the router as behind a Service, and new pods relieve them",
        run: |cluster| Box::pin(router_overload::run(cluster)),
    },
    Scenario {
        name: "router_readiness", tier: Rest, groups: &[VERSIONS], needs: &[Python],
        description: "behind a router, a pod whose port is open gets no requests before it is Ready",
        run: |cluster| Box::pin(router_readiness::run(cluster)),
    },
    Scenario {
        name: "agents_pair", tier: Rest, groups: &[], needs: &[],
        description: "one of two agents is killed: the operator is the second witness",
        run: |cluster| Box::pin(agents_fail::run(cluster, agents_fail::PAIR)),
    },
    Scenario {
        name: "no_majority", tier: Rest, groups: &[], needs: &[],
        description: "two of three agents are killed: no majority is left, the operator probes them itself",
        run: |cluster| Box::pin(agents_fail::too_many::no_majority(cluster)),
    },
    Scenario {
        name: "two_of_three", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "Kubernetes loses two of three nodes: the third gets all slots",
        run: |cluster| Box::pin(nodes_lost::two_of_three(cluster)),
    },
    Scenario {
        name: "preview_and_pause", tier: Rest, groups: &[], needs: &[],
        description: "Preview, Disabled, paused: what the operator does and does not",
        run: |cluster| Box::pin(preview_and_pause::run(cluster)),
    },
    Scenario {
        name: "agents_frozen", tier: Rest, groups: &[], needs: &[],
        description: "an agent is frozen, loses its slots, wakes up, learns of it, and joins again",
        run: |cluster| Box::pin(agents_fail::run(cluster, agents_fail::FROZEN)),
    },
    Scenario {
        name: "load", tier: Long, groups: &[], needs: &[],
        description: "slots are balanced by load: a few hot ones move, and a single one that is too hot is named",
        run: |cluster| Box::pin(load::run(cluster)),
    },
    Scenario {
        name: "groups", tier: Rest, groups: &[], needs: &[Python],
        description: "any pods have replicas and disks: status, events and plugin tell whether keys were kept",
        run: |cluster| Box::pin(groups::run(cluster)),
    },
    Scenario {
        name: "rbac_taken", tier: Rest, groups: &[], needs: &[],
        description: "a permission is taken from the operator and given back",
        run: |cluster| Box::pin(rbac_taken::run(cluster)),
    },
    Scenario {
        name: "hand_edited", tier: Rest, groups: &[], needs: &[],
        description: "a record is edited and deleted by hand",
        run: |cluster| Box::pin(hand_edited::run(cluster)),
    },
    Scenario {
        name: "kept_map", tier: Rest, groups: &[], needs: &[],
        description: "an agent that starts without any operator answers by the map that it kept",
        run: |cluster| Box::pin(kept_map::run(cluster)),
    },
    Scenario {
        name: "keys_kept", tier: Rest, groups: &[], needs: &[],
        description: "the keys of a cluster are deleted and edited under a running operator: written again",
        run: |cluster| Box::pin(keys_kept::run(cluster)),
    },
    Scenario {
        name: "drain", tier: Core, groups: &[VERSIONS], needs: &[],
        description: "nodes are drained and taken back: the fewest moves",
        run: |cluster| Box::pin(drain::run(cluster)),
    },
    Scenario {
        name: "kubectl_plugin", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "kubectl slotmesh: status, locate, drain, and its exit codes",
        run: |cluster| Box::pin(kubectl_plugin::run(cluster)),
    },
    Scenario {
        name: "two_clusters", tier: Rest, groups: &[], needs: &[],
        description: "two clusters on the same nodes, one is deleted",
        run: |cluster| Box::pin(two_clusters::run(cluster)),
    },
    Scenario {
        name: "all_pods_deleted", tier: Rest, groups: &[], needs: &[],
        description: "all agents' pods are deleted at once: the cluster recovers without help",
        run: |cluster| Box::pin(all_pods_deleted::run(cluster)),
    },
    Scenario {
        name: "store_restored", tier: Long, groups: &[], needs: &[],
        description: "etcd is restored while operators run: they notice, and go on",
        run: |cluster| Box::pin(store_restored::run(cluster)),
    },
    Scenario {
        name: "upgrade", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "an outdated CRD is refused, the previous chart is upgraded under a cluster, and an old record is migrated",
        run: |cluster| Box::pin(upgrade::run(cluster)),
    },
    Scenario {
        name: "kubectl_only", tier: Rest, groups: &[VERSIONS], needs: &[],
        description: "installed by kubectl alone, then taken over by helm",
        run: |cluster| Box::pin(kubectl_only::run(cluster)),
    },
    Scenario {
        name: "namespace_unread", tier: Rest, groups: &[ALSO_LONG], needs: &[],
        description: "one of two namespaces that are served by name is gone: the other is served",
        run: |cluster| Box::pin(namespace_unread::run(cluster)),
    },
    Scenario {
        name: "namespace_gone", tier: Long, groups: &[], needs: &[],
        description: "a namespace with a cluster goes without any operator",
        run: |cluster| Box::pin(namespace_gone::run(cluster)),
    },
    Scenario {
        name: "install_uninstall", tier: Core, groups: &[VERSIONS], needs: &[],
        description: "helm uninstall and install again; a deleted cluster leaves nothing",
        run: |cluster| Box::pin(install_uninstall::run(cluster)),
    },
];
