//! The operator's `Planner` with simulated time and load: a round each ten seconds, as in a real
//! cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use slotmesh_mesh::identity::{Keypair, Uid};
use slotmesh_mesh::map::Map;
use slotmesh_mesh::slot::{SLOT_COUNT, Slot, SlotSet};
use slotmesh_mesh::time::Instant;
use slotmesh_planner::load::Loads;
use slotmesh_planner::{
    Balancing, Candidate, LoadPolicy, MeshObservation, Planner, Policy, Settings, Write,
};
use slotmesh_report::Report;

const PODS: u8 = 12;
const ROUND: Duration = Duration::from_secs(10);
const COOLDOWN: Duration = Duration::from_secs(300);
const TOLERANCE_PERCENT: u16 = 10;

struct Cluster {
    planner: Planner,
    now: Instant,
    /// Each move: when, which slot, from which owner and to which.
    moves: Vec<(Instant, Slot, Uid, Uid)>,
}

impl Cluster {
    fn new() -> Result<Self> {
        let uid = |n: u8| Uid::from_bytes([n; 16]);
        let settings = Settings {
            cluster: uid(250),
            namespace: "default".into(),
            name: "rooms".into(),
            first_epoch: 1000,
            heartbeat_interval_ms: 200,
            lease_ms: None,
        };
        let now = Instant::from_micros(0);
        let mut planner = Planner::new(settings);
        for n in 1..=PODS {
            let address = |port| SocketAddr::from(([10, 0, 0, n], port));
            planner.join(
                now,
                Candidate {
                    uid: uid(n),
                    key: Keypair::from_seed([n; 32]).public(),
                    name: format!("agent-{n}"),
                    node: format!("node-{n}"),
                    zone: String::new(),
                    address: address(7400),
                    client_address: address(7402),
                    capacity: 100,
                    wire_version: 2,
                },
            );
        }
        let load = Some(LoadPolicy {
            tolerance_percent: TOLERANCE_PERCENT,
            moves_a_minute_max: 512,
            cooldown: COOLDOWN,
        });
        let balancing = Balancing {
            load,
            ..Balancing::default()
        };
        let policy = Policy {
            balancing,
            ..Policy::default()
        };
        planner.set_policy(now, policy);
        let mut cluster = Self {
            planner,
            now,
            moves: Vec::new(),
        };
        cluster.advance()?;
        cluster.moves.clear();
        Ok(cluster)
    }

    /// One round: all members tell their load, and the operator acts on it.
    fn round(&mut self, loads: &Loads) -> Result<()> {
        self.now = self.now + ROUND;
        let map = self.map()?;
        let report = slotmesh_mesh::load::LoadReport {
            slots: map
                .slots
                .iter()
                .map(|it| (it.number(), loads.of(it)))
                .collect(),
            ..Default::default()
        };
        let evidence = MeshObservation {
            version: map.version(),
            reachable: true,
            loads: Some([(Uid::NIL, report)].into()),
            ..MeshObservation::default()
        };
        let cell = map.cell.clone();
        self.planner.observe(self.now, &cell, evidence);
        self.advance()
    }

    fn advance(&mut self) -> Result<()> {
        while let Some(due) = self.planner.next_deadline() {
            let at = due.max(self.now);
            for write in self.planner.plan(at)? {
                if let (Some(before), Write::Put { map, .. }) = (self.planner.maps().next(), &write)
                {
                    self.moves.extend(moves(at, before, map));
                }
                self.planner.written(at, &write);
            }
        }
        Ok(())
    }

    fn map(&self) -> Result<&Map> {
        self.planner
            .maps()
            .next()
            .map(AsRef::as_ref)
            .context("there is no map")
    }

    /// Load of the busiest pod, compared with the mean.
    fn highest(&self, loads: &Loads) -> Result<f64> {
        let of_pods = self
            .map()?
            .owners()
            .map(|(_, owner)| loads.sum(&owner.slots));
        let of_pods: Vec<f64> = of_pods.map(|load| load as f64).collect();
        let mean = of_pods.iter().sum::<f64>() / of_pods.len() as f64;
        Ok(of_pods.iter().copied().fold(0.0, f64::max) / mean)
    }
}

fn moves(at: Instant, before: &Map, after: &Map) -> Vec<(Instant, Slot, Uid, Uid)> {
    let owners = |map: &Map| {
        let owners = map.owners();
        let slots = owners.flat_map(|(_, it)| it.slots.iter().map(|slot| (slot, it.uid)));
        slots.collect::<BTreeMap<Slot, Uid>>()
    };
    let before = owners(before);
    let changed = owners(after).into_iter().filter_map(|(slot, to)| {
        let from = *before.get(&slot)?;
        (from != to).then_some((at, slot, from, to))
    });
    changed.collect()
}

/// Slots in an order that has nothing to do with their owners.
fn shuffled() -> impl Iterator<Item = Slot> {
    let numbers = (0..u32::from(SLOT_COUNT)).map(|n| n * 7919 % u32::from(SLOT_COUNT));
    numbers.filter_map(|n| Slot::new(u16::try_from(n).ok()?))
}

/// The load of the n-th busiest slot is 1/n of that of the first.
fn zipf() -> Loads {
    let mut loads = Loads::default();
    for (n, slot) in (1..).zip(shuffled()) {
        loads.add(slot, 10_000_000 / n);
    }
    loads
}

/// Some slots of one pod cause half of all load.
fn hot_tenant(map: &Map) -> Loads {
    let mut loads = Loads::default();
    for slot in SlotSet::full().iter() {
        loads.add(slot, 1000);
    }
    let hot = map.owners().next().map(|(_, owner)| owner.slots.lowest(64));
    for slot in hot.unwrap_or_default().iter() {
        loads.add(slot, u64::from(SLOT_COUNT) * 1000 / 64);
    }
    loads
}

pub(super) fn steps(report: &mut Report) -> Result<()> {
    let map = Cluster::new()?.map()?.clone();
    for (name, loads) in [("Zipf 1.0", zipf()), ("one hot tenant", hot_tenant(&map))] {
        let mut cluster = Cluster::new()?;
        let before = cluster.highest(&loads)?;
        let pods: f64 = PODS.into();
        let all: u64 = loads.sum(&SlotSet::full());
        let mean = all as f64 / pods;
        let hottest = SlotSet::full().iter().map(|slot| loads.of(slot)).max();
        let bound = (hottest.unwrap_or(0) as f64 / mean).max(1.1);
        // What is above half the tolerance must go, whatever the plan.
        let keeps = bound.max(1.0 + f64::from(TOLERANCE_PERCENT) / 200.0) * mean;
        let owners = cluster.map()?.owners();
        let excess = owners.map(|(_, it)| (loads.sum(&it.slots) as f64 - keeps).max(0.0));
        let least: f64 = excess.sum();
        for _ in 0..3 {
            cluster.round(&loads)?;
        }
        let case = format!("load step, {PODS} pods, {name}");
        report.at_most(
            format!("{case}: busiest pod / mean after 30 s"),
            cluster.highest(&loads)?,
            "",
            bound,
        );
        report.note(format!(
            "{before:.2} before; the hottest slot alone is {:.2}",
            hottest.unwrap_or(0) as f64 / mean
        ));
        let moved: u64 = cluster
            .moves
            .iter()
            .map(|(_, slot, ..)| loads.of(*slot))
            .sum();
        report.at_most(
            format!("{case}: load moved / least possible"),
            moved as f64 / least,
            "",
            1.2,
        );
        report.plain(
            format!("{case}: slots moved"),
            cluster.moves.len() as f64,
            "slots",
        );
    }
    Ok(())
}

/// Each minute the load goes over to other slots and back, for two hours.
pub(super) fn swings(report: &mut Report) -> Result<()> {
    let mut cluster = Cluster::new()?;
    let owners: Vec<SlotSet> = cluster
        .map()?
        .owners()
        .map(|(_, it)| it.slots.clone())
        .collect();
    let of = |side: usize| {
        let mut loads = Loads::default();
        for slots in owners.iter().skip(side).step_by(2) {
            for slot in slots.iter() {
                loads.add(slot, 1000);
            }
        }
        loads
    };
    let sides = [of(0), of(1)];
    for round in 0..720 {
        let side = round / 6 % 2;
        if let Some(loads) = sides.get(side) {
            cluster.round(loads)?;
        }
    }
    let mut undone = 0.0;
    let mut last: BTreeMap<Slot, (Instant, Uid)> = BTreeMap::new();
    for (at, slot, from, to) in &cluster.moves {
        if let Some((before, home)) = last.insert(*slot, (*at, *from))
            && home == *to
            && at.saturating_since(before) < COOLDOWN
        {
            undone += 1.0;
        }
    }
    let case = "load swings each minute, two hours";
    report.exactly(
        format!("{case}: moves undone within the cooldown"),
        undone,
        "slots",
        0.0,
    );
    report.plain(
        format!("{case}: moves"),
        cluster.moves.len() as f64,
        "slots",
    );
    Ok(())
}
