//! Probes the pods that own slots on this agent's node, and those on nodes whose agent may be dead.
//! The results go to the mesh, which carries them to the operator and to all members.
//!
//! ```text
//!   snapshot ──▶ targets ──▶ attempts ──▶ a record for each owner ──▶ probe results ──▶ mesh
//!   a request ──▶ an attempt at once ──▶ refused ──┘
//! ```

mod absences;
mod attempt;
mod records;
mod requests;
mod stalls;
mod targets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotmesh_map::identity::Uid;
use slotmesh_map::map::OwnerProbe;
use slotmesh_mesh::limits;
use slotmesh_mesh::machine::MachineInput;
use slotmesh_mesh::member::MemberMachine;
use slotmesh_mesh::owners::{ProbeResult, probed_slot_owners_and_ready_replicas};
use slotmesh_transport::clock;
use slotmesh_transport::driver::MachineHandle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::shared::SharedHandle;
use crate::snapshot::AgentSnapshot;
use absences::{CellProbeSummary, VanishedPodDetector};
use attempt::AttemptResult;
use records::ProbeHistories;
use stalls::NodeStallDetector;
use targets::{ProbeTarget, select_probe_targets};

/// Time between two probes of a pod that could own slots and has not answered yet. It gets slots
/// only after it has answered.
const NEW_OWNER_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which a pod on another node must answer. Its slots move if it does not, and that
/// decision cannot wait longer.
const REMOTE_PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// A handle to the tasks that probe owners. They stop when it is dropped.
#[derive(Debug)]
pub(crate) struct Prober {
    mesh: MachineHandle<MemberMachine>,
    shared: SharedHandle,
    snapshots: watch::Sender<Option<Arc<AgentSnapshot>>>,
    updates: mpsc::Sender<ProbeLoopMessage>,
    _requested_probes_task: AbortOnDropHandle<()>,
}

/// A message to the probe loop about an owner, which arrives between the regular rounds of probes.
#[derive(Debug, PartialEq, Eq)]
enum ProbeLoopMessage {
    /// This owner refused the connection when it was probed out of turn, after a suspected crash.
    ConnectionRefused(Uid),
    /// The operator says of each of these pods whether it still exists.
    OwnerExistence(Vec<(Uid, bool)>),
}

impl Prober {
    pub(crate) fn start(
        config: &Config,
        mesh: MachineHandle<MemberMachine>,
        shared: SharedHandle,
    ) -> Self {
        let (snapshots, receiver) = watch::channel(None);
        let (hints, hinted) = mpsc::channel(limits::LOAD_REPORT_OWNERS_MAX);
        let stalls = NodeStallDetector::new((!config.valkey).then_some(config.http_port));
        // Vanished addresses are not detected with Valkey, because its servers recognize each other
        // by node ID instead of address, and its clients do not read the map.
        let finds_absences = !config.valkey;
        tokio::spawn(run_probe_loop(
            mesh.clone(),
            shared.clone(),
            receiver,
            hinted,
            stalls,
            finds_absences,
        ));
        let requests = tokio::spawn(requests::serve_probe_requests(
            shared.clone(),
            hints.clone(),
        ));
        Self {
            mesh,
            shared,
            snapshots,
            updates: hints,
            _requested_probes_task: AbortOnDropHandle::new(requests),
        }
    }

    /// Sets the snapshot from which the targets are chosen.
    ///
    /// When an owner anywhere in the cell has just failed, the pods of this node are probed at
    /// once. So the operator learns of all pods that died together before it moves any slot.
    pub(crate) fn set_snapshot(&self, snapshot: &Arc<AgentSnapshot>) {
        let Some(before) = self.snapshots.send_replace(Some(snapshot.clone())) else {
            return;
        };
        let map = snapshot.signed_map.map();
        let mut lost = snapshot.failed_owners.difference(&before.failed_owners);
        if lost.any(|uid| {
            map.owners()
                .any(|(_, owner)| owner.uid == *uid && map.has_slots_or_is_ready_replica(owner))
        }) {
            let here = map
                .member(snapshot.me.uid)
                .into_iter()
                .flat_map(|me| &me.owners);
            self.shared.probe_requests.add(here.map(|owner| owner.uid));
        }
    }

    /// Records the operator's answer to whether each of these pods still exists.
    pub(crate) fn on_owner_existence(&self, owners: Vec<(Uid, bool)>) {
        // If the queue is full, the answer is dropped. The operator repeats it each second.
        let _ = self
            .updates
            .try_send(ProbeLoopMessage::OwnerExistence(owners));
    }

    /// Starts a check of the member's pods, because its heartbeat is late.
    pub(crate) fn on_late_heartbeat(&self, member: Uid) {
        if let Some(snapshot) = self.snapshots.borrow().clone() {
            tokio::spawn(probe_pods_of_late_member(
                self.mesh.clone(),
                snapshot,
                member,
            ));
        }
    }
}

/// Probes the pods on a member's node if the member misses a second heartbeat. If the node is dead,
/// the results are then available by the time of the verdict, and the operator need not wait for
/// the probes that other agents start once the member is a suspect.
async fn probe_pods_of_late_member(
    mesh: MachineHandle<MemberMachine>,
    snapshot: Arc<AgentSnapshot>,
    uid: Uid,
) {
    let map = snapshot.signed_map.map();
    let Some((member, probe)) = map.member(uid).zip(snapshot.owner_probe()) else {
        return;
    };
    let beat = Duration::from_millis(map.protocol.heartbeat_interval_ms.into());
    tokio::time::sleep(beat).await;
    if mesh
        .with_machine(move |mesh| mesh.is_heartbeat_late(uid))
        .await
        != Ok(true)
    {
        return;
    }
    let attempts = probed_slot_owners_and_ready_replicas(map, member).map(|owner| {
        attempt::probe_retrying_after_agent_stall(
            owner.address,
            probe.http.as_ref(),
            REMOTE_PROBE_TIMEOUT,
        )
    });
    if join_all(attempts)
        .await
        .iter()
        .all(|outcome| outcome.is_unanswered())
    {
        // Sending fails only if the mesh driver has ended, and then nobody needs the result.
        let _ = mesh
            .send_input(MachineInput::SubjectPodsSilent { uid })
            .await;
    }
}

async fn run_probe_loop(
    mesh: MachineHandle<MemberMachine>,
    shared: SharedHandle,
    mut snapshots: watch::Receiver<Option<Arc<AgentSnapshot>>>,
    mut hints: mpsc::Receiver<ProbeLoopMessage>,
    mut stalls: NodeStallDetector,
    finds_absences: bool,
) {
    let mut records = ProbeHistories::default();
    let mut absences = VanishedPodDetector::default();
    let mut reported: Vec<ProbeResult> = Vec::new();
    let mut next_round = Instant::now();
    let mut next_check = next_round;
    let mut known: BTreeSet<Uid> = BTreeSet::new();
    loop {
        tokio::select! {
            changed = snapshots.changed() => if changed.is_err() { return },
            Some(hint) = hints.recv() => match hint {
                ProbeLoopMessage::ConnectionRefused(owner) => records.record_connection_refused(owner),
                ProbeLoopMessage::OwnerExistence(owners) => absences.record_pod_existence(Instant::now(), &owners),
            },
            () = stalls.changed.notified() => {}
            () = tokio::time::sleep_until(next_check) => {}
        }
        let Some(snapshot) = snapshots.borrow_and_update().clone() else {
            continue;
        };
        let probe = snapshot.owner_probe();
        let mut all = probe
            .as_ref()
            .map_or_else(Vec::new, |_| select_probe_targets(&snapshot));
        stalls.update_targets(snapshot.signed_map.map(), &all);
        // Report nothing about the pods of a node on which no process runs. If none of the agents
        // that probe them from other nodes reports a result, they count as dead.
        all.retain(|target| !stalls.is_stalled(target));
        let cell = CellProbeSummary {
            owner_count: snapshot.map.owners().count(),
            failed_owner_count: snapshot.failed_owners.len(),
            silent_owners: &snapshot.silent_owners,
        };
        absences.update_from_targets_and_cell_health(Instant::now(), &all, &cell);
        let is_due = Instant::now() >= next_round;
        let is_awaited = |target: &ProbeTarget| {
            target.is_awaiting_first_slots && !records.is_answering(target.owner)
        };
        let now: Vec<&ProbeTarget> = all
            .iter()
            .filter(|target| is_due || !known.contains(&target.owner) || is_awaited(target))
            .filter(|target| !absences.has_vanished(Instant::now(), target.owner))
            .collect();
        known = all.iter().map(|target| target.owner).collect();
        if let Some(probe) = &probe {
            if is_due {
                next_round = Instant::now() + Duration::from_millis(probe.period_ms.into());
            }
            let attempts = now
                .iter()
                .map(|target| probe_target(target, probe, records.is_answering(target.owner)));
            let outcomes = join_all(attempts).await;
            records.record_attempts(outcomes.clone(), probe.failure_threshold);
            for (target, (owner, outcome)) in now.into_iter().zip(outcomes) {
                let is_absent =
                    outcome == AttemptResult::AddressUnreachable && records.has_failed(owner);
                absences.record_probe(Instant::now(), target, finds_absences && is_absent);
            }
        } else {
            next_round = Instant::now() + Duration::from_secs(1);
        }
        records.retain(&known);
        let mut frozen = shared.leases.owners_with_unresponsive_holders(clock::now());
        frozen.extend(shared.valkey_servers.servers_with_frozen_process());
        records.set_owners_with_frozen_process(&frozen);
        let newcomers = all
            .iter()
            .any(|target| target.is_awaiting_first_slots && !records.is_answering(target.owner));
        let soon = Instant::now() + NEW_OWNER_PROBE_INTERVAL;
        next_check = if newcomers {
            next_round.min(soon)
        } else {
            next_round
        };
        let mut results = records.results_to_report(&all);
        results.extend(absences.probe_results(Instant::now()));
        results.extend(
            shared
                .valkey_servers
                .probe_results(snapshot.signed_map.map()),
        );
        if results != reported {
            reported.clone_from(&results);
            if mesh
                .send_input(MachineInput::OwnerProbeResults(results))
                .await
                .is_err()
            {
                return;
            }
        }
    }
}

async fn probe_target(
    target: &ProbeTarget,
    probe: &OwnerProbe,
    has_answered: bool,
) -> (Uid, AttemptResult) {
    let timeout = if target.is_local() {
        Duration::from_millis(probe.period_ms.into()).max(REMOTE_PROBE_TIMEOUT)
    } else {
        REMOTE_PROBE_TIMEOUT
    };
    // Retry only if the owner answered its last probe. A retry delays the results of the whole
    // round, which must not wait for the pods of a dead node.
    let outcome = if has_answered {
        attempt::probe_retrying_after_agent_stall(target.address, probe.http.as_ref(), timeout)
            .await
    } else {
        attempt::probe_once(target.address, probe.http.as_ref(), timeout).await
    };
    let outcome = match outcome {
        // A probe from another node only checks whether the node is alive, which a busy pod proves.
        AttemptResult::Busy if !target.is_local() => AttemptResult::Answered,
        outcome => outcome,
    };
    (target.owner, outcome)
}
