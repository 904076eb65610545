//! The metrics and the log of a membership.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use slotmesh_map::identity::MemberId;
use slotmesh_mesh::counters::Counters;
use slotmesh_mesh::machine::MachineEvent;
use slotmesh_mesh::member::{MemberLiveness, MemberMachine};
use slotmesh_transport::driver::{MeshDriver, TrafficTotals};
use slotmesh_transport::refusal::HandshakeFailure;

use super::MemberMachineSnapshot;
use crate::link_metrics::LinkMeasurements;
use crate::metrics::Metrics;
use crate::snapshot::AgentSnapshot;

/// Updates the metrics and writes the log for one membership. The counters of each membership start
/// at zero, so this keeps their last values and adds the difference to the metrics.
#[derive(Debug)]
pub(super) struct Telemetry {
    metrics: Metrics,
    last_counters: Counters,
    last_traffic: TrafficTotals,
    last_handshake_failures: BTreeMap<HandshakeFailure, u64>,
}

impl Telemetry {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self {
            metrics,
            last_counters: Counters::default(),
            last_traffic: TrafficTotals::default(),
            last_handshake_failures: BTreeMap::new(),
        }
    }

    pub(super) fn update_metrics(
        &mut self,
        view: &MemberMachineSnapshot,
        is_alone: bool,
        driver: &MeshDriver<MemberMachine>,
    ) {
        let metrics = &self.metrics;
        let map = view.signed_map.map();
        let count = |health| {
            view.health
                .iter()
                .filter(|member| member.liveness == health)
                .count()
        };
        for (gauge, value) in [
            (&metrics.joined, usize::from(!view.evicted)),
            (&metrics.has_no_peer_contact, usize::from(is_alone)),
            (&metrics.map_conflict, usize::from(view.has_map_conflict)),
            (&metrics.members, map.members.len()),
            (&metrics.degraded_links, view.degraded_links.total_count),
            (&metrics.suspected_members, count(MemberLiveness::Suspect)),
            (&metrics.failed_members, count(MemberLiveness::Failed)),
            (&metrics.connections, view.connection_count),
            (
                &metrics.unanswered_watched_members,
                view.unanswered_watched_member_count,
            ),
        ] {
            gauge.set(value.try_into().unwrap_or(i64::MAX));
        }
        metrics
            .map_epoch
            .set(map.epoch.try_into().unwrap_or(i64::MAX));
        let traffic = driver.traffic();
        let refusals = driver.handshake_failures();
        metrics.add_mesh_counter_increases(&self.last_counters, &view.counters);
        metrics.add_traffic(self.last_traffic, traffic);
        metrics.add_handshake_failures(&self.last_handshake_failures, &refusals);
        self.last_counters = view.counters.clone();
        self.last_traffic = traffic;
        self.last_handshake_failures = refusals;
    }

    pub(super) fn record_fencing_token_exhaustion(&self, count: u64) {
        if count > 0 {
            self.metrics.refused_owner_changes.inc_by(count);
            tracing::warn!(
                next_step = "let the operator write maps: is it paused, or down?",
                "no higher token is left, so slots keep their owner until the next map"
            );
        }
    }

    pub(super) fn set_link_measurements(&self, links: LinkMeasurements) {
        self.metrics.links.set(Some(links));
    }

    pub(super) fn on_membership_ended(&self) {
        self.metrics.links.set(None);
        self.metrics.joined.set(0);
        self.metrics.has_no_peer_contact.set(0);
    }

    /// Logs an event of the mesh, and counts it in the metrics.
    pub(super) fn on_event(&self, event: &MachineEvent, snapshot: Option<&AgentSnapshot>) {
        let me = snapshot.map(|snapshot| snapshot.me);
        let member_of = |id: &MemberId| snapshot?.map.member(id.uid);
        let node_of = |id: &MemberId| member_of(id).map_or("", |member| member.node.as_str());
        match event {
            MachineEvent::MapApplied { epoch } => {
                self.metrics
                    .map_applied_timestamp
                    .set(current_unix_seconds());
                tracing::info!(epoch, "map applied");
            }
            MachineEvent::Verdict {
                epoch,
                failed,
                silent_for,
            } => {
                self.metrics.verdicts.inc();
                if let Some(silence) = silent_for {
                    let seconds = silence.as_secs_f64();
                    self.metrics.silence_to_verdict.observe(seconds);
                }
                self.metrics
                    .last_verdict_timestamp
                    .set(current_unix_seconds());
                let nodes = Vec::from_iter(failed.iter().map(node_of)).join(",");
                let failed = Vec::from_iter(failed.iter().map(ToString::to_string)).join(",");
                tracing::warn!(epoch, nodes, failed, "verdict: failed");
            }
            MachineEvent::VerdictWithdrawn { epoch } => tracing::info!(epoch, "verdict withdrawn"),
            // Only the member that has missed the heartbeats logs a suspicion. Otherwise every
            // member would log each one.
            MachineEvent::Suspected { observer, subject } if me == Some(*observer) => {
                self.metrics.suspicions.inc();
                tracing::info!(node = node_of(subject), %observer, %subject, "suspected");
            }
            MachineEvent::Cleared { observer, subject } if me == Some(*observer) => {
                self.metrics.suspicions_cleared.inc();
                tracing::info!(node = node_of(subject), %observer, %subject, "cleared");
            }
            MachineEvent::Suspected { .. }
            | MachineEvent::Cleared { .. }
            | MachineEvent::BeatLate { .. } => {
                tracing::debug!(?event, "mesh")
            }
            MachineEvent::Leaving { member } => {
                tracing::info!(node = node_of(member), %member, "leaving")
            }
            MachineEvent::Evicted { .. } => {}
            MachineEvent::LocallyUnhealthy { on: true } => {
                tracing::warn!(
                    "this agent is late, drops messages or hears no peer: the fault may be local, \
                     so it reports no peer as failed"
                );
            }
            MachineEvent::LocallyUnhealthy { on: false } => tracing::info!("locally healthy again"),
            MachineEvent::MapConflict { epoch } => tracing::error!(
                epoch,
                "two different maps of one epoch: no further map is applied; restart the agent \
                 once the operator's record is sound"
            ),
            MachineEvent::CellChanged { from, to } => {
                tracing::info!(
                    from,
                    to,
                    "the cell was split or merged: this agent belongs to another one now"
                )
            }
            MachineEvent::LeasesChanged => tracing::trace!("leases changed"),
            // Only the `OperatorMachine` emits these events, so an agent never sees them.
            MachineEvent::Converged(_) | MachineEvent::VerdictAwaited { .. } => {}
            MachineEvent::OwnersJudged { by } => {
                tracing::debug!(%by, "probe results for owners received")
            }
            MachineEvent::OwnersExist { owners } => {
                tracing::debug!(?owners, "the operator says whether absent owners exist")
            }
            MachineEvent::NewerMapSeen { version } => tracing::debug!(?version, "newer map seen"),
            MachineEvent::JoinAddress { address } => {
                tracing::debug!(%address, "join address of the leading operator");
            }
            MachineEvent::Refused { cause } => tracing::debug!(cause, "message refused"),
        }
    }
}

fn current_unix_seconds() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}
