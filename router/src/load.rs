//! Counts requests and messages by slot, and reports them to the agents for `balancing.objective:
//! Load`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::{StreamExt, stream};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use slotmesh_map::slot::{SLOT_COUNT, Slot};
use tokio::time::{MissedTickBehavior, interval};

use crate::agent;
use crate::router::Router;
use crate::table::Table;

const PERIOD: Duration = Duration::from_secs(5);
/// An agent names only its 128 busiest slots to the operator, so reporting to several agents gives
/// a finer picture.
const AGENTS_A_CELL: usize = 8;
const REPORTS_AT_ONCE: usize = 32;

pub struct Costs(Vec<AtomicU64>);

impl Default for Costs {
    fn default() -> Self {
        Self((0..SLOT_COUNT).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Costs {
    pub fn add(&self, slot: Slot, cost: u64) {
        if let Some(sum) = self.0.get(usize::from(slot.number())) {
            sum.fetch_add(cost, Relaxed);
        }
    }

    /// Each slot goes to an agent of its own cell: only those can sum up the less busy slots by
    /// owner.
    fn take_by_agent(&self, table: &Table) -> BTreeMap<IpAddr, BTreeMap<u16, u64>> {
        let agent = |number: u16| {
            let (_, pod) = table.get(Slot::new(number)?)?;
            let agents = table.agents.get(pod.cell)?;
            agents.get(usize::from(number).checked_rem(agents.len().min(AGENTS_A_CELL))?)
        };
        let mut reports: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for (sum, number) in self.0.iter().zip(0..) {
            let cost = sum.swap(0, Relaxed);
            if cost > 0
                && let Some(agent) = agent(number)
            {
                reports.entry(*agent).or_default().insert(number, cost);
            }
        }
        reports
    }
}

/// A report that fails is dropped: sent later, it would look like a peak.
pub async fn report(router: Arc<Router>) {
    let config = &router.config;
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut was_failing = false;
    loop {
        ticks.tick().await;
        let reports = router.costs.take_by_agent(&router.routes.borrow().table);
        let sent = stream::iter(reports).map(|(agent, slots)| async move {
            let agent = SocketAddr::new(agent, config.agent_port).to_string();
            let mut request = Request::post("/v1/load");
            if let Some(token) = &config.load_token {
                request = request.header(AUTHORIZATION, token);
            }
            let body = serde_json::json!({"slots": slots}).to_string();
            let error = agent::ask(&agent, request, body.into()).await.err()?;
            Some((agent, error))
        });
        let failures: Vec<_> = sent.buffer_unordered(REPORTS_AT_ONCE).collect().await;
        let failure = failures.into_iter().flatten().next();
        if let Some((agent, error)) = failure.as_ref().filter(|_| !was_failing) {
            tracing::warn!(agent, %error, "cannot report load");
        }
        was_failing = failure.is_some();
    }
}
