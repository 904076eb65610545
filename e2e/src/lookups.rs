//! Look-ups that go on while a scenario runs: an application asks every agent many times a second
//! for the owner of a key, and each answer is counted.

mod nodes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nodes::NodeAgents;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::http::{Asker, get_over};
use crate::network::Namespace;
use crate::real_nodes::Clients;
use crate::test_cluster::{Agent, Location, TestCluster};

/// Look-ups per second on each agent, unless a scenario wants more.
const PER_SECOND: u32 = 20;
/// Number of keys that are looked up in turn, so that every owner is asked for.
const KEYS: u32 = 100;
/// How long after an owner's death answers may still name it.
pub const GRACE: Duration = Duration::from_secs(2);

/// Look-ups under way. Dropping them ends them.
#[derive(Debug)]
pub struct LookUps {
    orders: watch::Sender<Orders>,
    tasks: JoinSet<Tally>,
}

/// What the scenario reports to the look-up tasks while they run.
#[derive(Clone, Debug, Default)]
struct Orders {
    stop: bool,
    /// Owners that died (UIDs of their pods), with the time of their death.
    deaths: BTreeMap<String, Instant>,
}

/// The agent that an application asks.
enum Asked {
    /// Always this agent.
    Agent(Agent),
    /// The agent that serves this node at the moment.
    Node(String, NodeAgents),
    /// Any agent that the Service chooses for a pod on this node, each time over a new connection.
    Service(String, SocketAddr, Arc<Namespace>),
}

/// The result of look-ups.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Answers.
    pub answers: u64,
    /// Look-ups without an answer.
    pub errors: u64,
    /// The first error message.
    pub first_error: Option<String>,
    /// Longest time between two answers of one agent.
    pub longest_gap: Duration,
    /// Lowest and highest epoch that an answer named.
    pub epochs: Option<(u64, u64)>,
    /// Answers that still named an owner more than [`GRACE`] after its death.
    pub late: u64,
    /// The longest time after an owner's death at which an answer named it.
    pub longest_dead: Duration,
}

impl LookUps {
    /// Starts look-ups on these agents.
    #[must_use]
    pub fn start<'a>(agents: impl IntoIterator<Item = &'a Agent>) -> Self {
        Self::start_at(PER_SECOND, agents)
    }

    /// Starts so many look-ups per second on each of these agents.
    #[must_use]
    pub fn start_at<'a>(per_second: u32, agents: impl IntoIterator<Item = &'a Agent>) -> Self {
        let asked = agents.into_iter().cloned().map(Asked::Agent);
        Self::begin(per_second, asked)
    }

    /// Starts so many look-ups per second on each of these nodes. Each asks the agent that serves
    /// the node at that moment, as the node-local Service would.
    #[must_use]
    pub fn start_on(
        per_second: u32,
        test_cluster: &TestCluster,
        cluster: &str,
        nodes: &[String],
    ) -> Self {
        let agents = NodeAgents::watch(test_cluster, cluster);
        let asked = nodes.iter();
        let asked = asked.map(|node| Asked::Node(node.clone(), agents.clone()));
        Self::begin(per_second, asked)
    }

    /// Starts so many look-ups per second from a pod on each node, through the address of the
    /// agents' Service.
    #[must_use]
    pub fn start_through(per_second: u32, service: SocketAddr, clients: &Clients) -> Self {
        let asked = clients.0.iter();
        let asked = asked.map(|(node, pod)| Asked::Service(node.clone(), service, pod.clone()));
        Self::begin(per_second, asked)
    }

    fn begin(per_second: u32, asked: impl Iterator<Item = Asked>) -> Self {
        let pause = Duration::from_secs(1) / per_second.max(1);
        let (orders, _) = watch::channel(Orders::default());
        let tasks = asked
            .map(|asked| ask(asked, pause, orders.subscribe()))
            .collect();
        Self { orders, tasks }
    }

    /// Call this when an owner dies: answers that name it too long afterwards are counted.
    pub fn died(&self, owner: &Agent) {
        let uid = owner.uid.clone();
        self.orders.send_modify(|orders| {
            orders.deaths.insert(uid, Instant::now());
        });
    }

    /// Ends the look-ups; returns the result of all of them together.
    ///
    /// # Errors
    /// When a task panicked.
    pub async fn stop(mut self) -> Result<Tally> {
        self.orders.send_modify(|orders| orders.stop = true);
        let mut all = Tally::default();
        while let Some(tally) = self.tasks.join_next().await {
            all.add(tally?);
        }
        Ok(all)
    }
}

impl Tally {
    /// Checks that there were look-ups, and that every one was answered.
    ///
    /// # Errors
    /// When one was not, with the first error message.
    pub fn ensure_served(&self) -> Result<()> {
        ensure!(
            self.errors == 0,
            "{} of {} look-ups were not answered; the first: {}",
            self.errors,
            self.answers + self.errors,
            self.first_error.as_deref().unwrap_or("no reason")
        );
        ensure!(self.answers > 0, "no agent was asked");
        Ok(())
    }

    fn add(&mut self, other: Self) {
        self.answers += other.answers;
        self.errors += other.errors;
        self.longest_gap = self.longest_gap.max(other.longest_gap);
        self.first_error = self.first_error.take().or(other.first_error);
        self.late += other.late;
        self.longest_dead = self.longest_dead.max(other.longest_dead);
        if let Some((low, high)) = other.epochs {
            self.saw(low);
            self.saw(high);
        }
    }

    fn answered(&mut self, answer: &Location, deaths: &BTreeMap<String, Instant>) {
        self.answers += 1;
        self.saw(answer.epoch);
        if let Some(died) = deaths.get(&answer.owner.uid) {
            let dead_for = died.elapsed();
            self.longest_dead = self.longest_dead.max(dead_for);
            self.late += u64::from(dead_for > GRACE);
        }
    }

    fn saw(&mut self, epoch: u64) {
        let (low, high) = self.epochs.unwrap_or((epoch, epoch));
        self.epochs = Some((low.min(epoch), high.max(epoch)));
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} look-ups answered, {} not; the longest gap between two answers of one agent {:.2} \
             s",
            self.answers,
            self.errors,
            self.longest_gap.as_secs_f64()
        )?;
        match &self.first_error {
            Some(first) => write!(f, "; the first error: {first}"),
            None => Ok(()),
        }
    }
}

impl Asked {
    async fn locate(&mut self, asker: &Asker, key: &str) -> Result<Location> {
        match self {
            Self::Agent(agent) => agent.locate_by(asker, key).await,
            Self::Node(node, agents) => agents.of(node)?.locate_by(asker, key).await,
            Self::Service(_, service, pod) => {
                let path = format!("/v1/locate?key={key}");
                let (status, body) = get_over(pod.connect(*service).await?, &path).await?;
                ensure!(status == 200, "{status} {body}");
                Ok(serde_json::from_str(&body)?)
            }
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Agent(agent) => &agent.name,
            Self::Node(node, _) | Self::Service(node, ..) => node,
        }
    }
}

async fn ask(mut asked: Asked, pause: Duration, mut orders: watch::Receiver<Orders>) -> Tally {
    let mut tally = Tally::default();
    let mut ticks = tokio::time::interval(pause);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    if let Asked::Node(_, agents) = &mut asked {
        agents.known().await;
    }
    let mut last = Instant::now();
    let asker = Asker::default();
    for number in 0_u32.. {
        tokio::select! {
            _ = ticks.tick() => {}
            _ = orders.wait_for(|orders| orders.stop) => break,
        }
        // Waits for the answer of a running look-up: its failure counts too.
        let key = format!("user:{}", number % KEYS);
        match asked.locate(&asker, &key).await {
            Ok(answer) => {
                tally.answered(&answer, &orders.borrow().deaths);
                tally.longest_gap = tally.longest_gap.max(last.elapsed());
                last = Instant::now();
            }
            Err(error) => {
                tally.errors += 1;
                let first_error = format!("{}: {error:#}", asked.name());
                tally.first_error.get_or_insert(first_error);
            }
        }
    }
    // A client whose last look-ups failed has also waited since its last answer.
    tally.longest_gap = tally.longest_gap.max(last.elapsed());
    tally
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::OwnerName;

    #[test]
    fn answers_that_name_the_dead_are_counted_once_the_grace_is_over() {
        let answer = |uid: &str| Location {
            epoch: 7,
            stale: false,
            owner: OwnerName {
                name: format!("pod-{uid}"),
                uid: uid.to_owned(),
            },
        };
        let long_ago = Instant::now().checked_sub(GRACE * 2).unwrap();
        let deaths = BTreeMap::from([
            ("old".to_owned(), long_ago),
            ("new".to_owned(), Instant::now()),
        ]);
        let mut tally = Tally::default();
        for uid in ["old", "new", "alive"] {
            tally.answered(&answer(uid), &deaths);
        }
        assert_eq!((tally.answers, tally.late), (3, 1));
        assert!(tally.longest_dead >= GRACE * 2);
    }
}
