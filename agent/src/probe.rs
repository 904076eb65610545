//! Probes the pods that own slots on this agent's node, and those on nodes whose agent may be dead.
//! What it finds out goes to the mesh, which carries it to the operator and to all members.
//!
//! ```text
//!   state of the mesh ──▶ targets ──▶ connections, requests ──▶ record of each owner ──▶ findings ──▶ mesh
//! ```

mod attempt;
mod records;
mod targets;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotmesh_mesh::identity::Uid;
use slotmesh_mesh::machine::Input;
use slotmesh_mesh::map::OwnerProbe;
use slotmesh_mesh::member::MemberMachine;
use slotmesh_mesh::owners::ProbeResult;
use slotmesh_transport::clock;
use slotmesh_transport::driver::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::leases::Leases;
use crate::provisional_owners::outdated_tokens;
use crate::snapshot::Snapshot;
use records::Records;
use targets::{Target, targets};

/// Time between two probes of a pod that could own slots and has not answered yet. Others wait for
/// it.
const PERIOD_OF_NEWCOMERS: Duration = Duration::from_millis(100);
/// Time in which a pod on another node must answer. Its slots move if it does not, so nobody can
/// wait longer.
const PATIENCE_ELSEWHERE: Duration = Duration::from_millis(250);

/// Probes until it is dropped.
#[derive(Debug)]
pub(crate) struct Prober {
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
}

impl Prober {
    pub(crate) fn start(mesh: Handle<MemberMachine>, leases: Arc<Leases>) -> Self {
        let (snapshots, news) = watch::channel(None);
        tokio::spawn(run(mesh, leases, news));
        Self { snapshots }
    }

    /// Takes the newest state of the mesh.
    pub(crate) fn look_at(&self, snapshot: &Arc<Snapshot>) {
        self.snapshots.send_replace(Some(snapshot.clone()));
    }
}

async fn run(
    mesh: Handle<MemberMachine>,
    leases: Arc<Leases>,
    mut news: watch::Receiver<Option<Arc<Snapshot>>>,
) {
    let mut records = Records::default();
    let mut told: Vec<ProbeResult> = Vec::new();
    let mut next_round = Instant::now();
    let mut next_look = next_round;
    let mut known: BTreeSet<Uid> = BTreeSet::new();
    loop {
        tokio::select! {
            changed = news.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(next_look) => {}
        }
        let Some(snapshot) = news.borrow_and_update().clone() else {
            continue;
        };
        let probe = snapshot.owner_probe();
        let all = probe.as_ref().map_or_else(Vec::new, |_| targets(&snapshot));
        let is_due = Instant::now() >= next_round;
        let is_awaited = |target: &Target| target.waits && !records.answers(target.owner);
        let now: Vec<&Target> = all
            .iter()
            .filter(|it| is_due || !known.contains(&it.owner) || is_awaited(it))
            .collect();
        known = all.iter().map(|target| target.owner).collect();
        if let Some(probe) = &probe {
            if is_due {
                next_round = Instant::now() + Duration::from_millis(probe.period_ms.into());
            }
            let outcomes = join_all(now.into_iter().map(|target| attempt(target, probe))).await;
            records.note(outcomes, probe.failure_threshold);
        } else {
            next_round = Instant::now() + Duration::from_secs(1);
        }
        records.retain(&known);
        records.note_frozen(&leases.silent(clock::now()));
        let newcomers = all.iter().any(|it| it.waits && !records.answers(it.owner));
        let soon = Instant::now() + PERIOD_OF_NEWCOMERS;
        next_look = if newcomers {
            next_round.min(soon)
        } else {
            next_round
        };
        let mut findings = records.findings(&all);
        if snapshot.is_provisional() {
            findings.extend(outdated_tokens(snapshot.signed.map(), &snapshot.map));
        }
        if findings != told {
            told.clone_from(&findings);
            if mesh.input(Input::Owners(findings)).await.is_err() {
                return;
            }
        }
    }
}

async fn attempt(target: &Target, probe: &OwnerProbe) -> (Uid, attempt::Outcome) {
    let patience = match target.is_here() {
        true => Duration::from_millis(probe.period_ms.into()).max(PATIENCE_ELSEWHERE),
        false => PATIENCE_ELSEWHERE,
    };
    let outcome = attempt::attempt(target.address, probe.http.as_ref(), patience).await;
    (target.owner, outcome)
}
