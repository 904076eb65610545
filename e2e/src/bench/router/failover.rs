//! How long the keys of a dead pod are not answered behind a proxy, and where that time goes.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use jiff::Timestamp;
use slotmesh_report::Report;
use tokio::time::sleep;

use super::faults::{NODES, Proxies, with_proxies};
use super::proxies::{Kind, PROXIES};
use crate::bench::figures::{Aim, add_times, count, median};
use crate::bench::fixture::{Death, Release, with_isolated_nodes};
use crate::node::Nodes;
use crate::record::Record;
use crate::rooms::{DEADLINE, Pod};
use crate::routed::{DOCS, Requests, get_by};
use crate::test_cluster::TestCluster;
use crate::wait;

const PODS: usize = 5;
/// So a request for a key of the dead pod comes every 25 ms.
const PER_SECOND: u32 = 200;
/// Requests before the death, which open the proxies' connections.
const WARM_UP: Duration = Duration::from_secs(1);
/// Requests after the death.
const OBSERVED: Duration = Duration::from_secs(2);
/// One of the requests that begin in this time after the death is for the dead pod, in 99 rounds of
/// 100.
const FIRST_REQUESTS: Duration = Duration::from_millis(100);
const SLOWEST_GET_AIM_SECONDS: f64 = 0.025;
const NODE_AIM_SECONDS: f64 = 0.8;
const SLOW_CALL: Duration = Duration::from_secs(4);
/// The API server follows a new delay within this time.
const DELAY_TAKES_EFFECT: Duration = Duration::from_secs(2);

/// How the operators are while the pod dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operators {
    Well,
    LeaderDiesToo,
    SlowApiServer,
    Away,
}

impl Operators {
    fn case(self, death: Death) -> String {
        let circumstance = match self {
            Self::Well => "",
            Self::LeaderDiesToo => " with the leading operator",
            Self::SlowApiServer => " while calls to the API server take 4 s",
            Self::Away => " while no operator runs",
        };
        format!("{}{circumstance}", death.name())
    }
}

/// Whose log shows the end of a stage, and by which of these messages.
enum Source {
    Agents(&'static [&'static str]),
    Operators(&'static [&'static str]),
}

const VERDICT: &str = "verdict: failed";
const STAGES: [(&str, Source); 5] = [
    (
        "an agent finds the death",
        Source::Agents(&["an owner refuses connections", ": suspected"]),
    ),
    (
        "the operator has the statement, or the verdict",
        Source::Operators(&[VERDICT, "probe results received"]),
    ),
    ("the plan is made", Source::Operators(&["plan made"])),
    ("the map is recorded", Source::Operators(&["map recorded"])),
    ("an agent has the map", Source::Agents(&["map applied"])),
];

/// What the clients of one proxy saw in one round.
struct Outcome {
    slowest_seconds: f64,
    /// From the death until the slowest of the first requests was answered.
    answered_seconds: f64,
    failed: u64,
}

pub(super) async fn measure(
    report: &mut Report,
    cases: &[(Death, Operators)],
    rounds: u32,
) -> Result<()> {
    for release in Release::all() {
        with_isolated_nodes(NODES, async |test_cluster, nodes| {
            release
                .install(test_cluster, &["--set=logging.level=debug"])
                .await?;
            with_proxies(test_cluster, async |proxies| {
                DOCS.scale(test_cluster, PODS).await?;
                for &(death, operators) in cases {
                    let trial = Trial {
                        test_cluster,
                        nodes,
                        proxies,
                        death,
                        operators,
                    };
                    trial.rounds(report, release, rounds).await?;
                }
                Ok(())
            })
            .await
        })
        .await?;
    }
    Ok(())
}

struct Trial<'a> {
    test_cluster: &'a TestCluster,
    nodes: &'a Nodes,
    proxies: Proxies,
    death: Death,
    operators: Operators,
}

impl Trial<'_> {
    async fn rounds(&self, report: &mut Report, release: Release, rounds: u32) -> Result<()> {
        let case = release.case(&self.operators.case(self.death));
        let mut outcomes: [Vec<Outcome>; 3] = Default::default();
        let mut stages: [Vec<f64>; STAGES.len()] = Default::default();
        for round in 0..usize::try_from(rounds)? {
            let victim = self.victim(round).await?;
            let (died, seen) = self.observe(&victim).await?;
            if self.operators == Operators::Well {
                let logs = Logs::read(self.test_cluster).await?;
                let verdict = logs.first(&Source::Operators(&[VERDICT]), died);
                for (index, ((_, source), times)) in STAGES.iter().zip(&mut stages).enumerate() {
                    // Statements about a node arrive one by one, and only their verdict counts.
                    let at = verdict.filter(|_| index == 1).or(logs.first(source, died));
                    times.extend(at.map(|at| at.duration_since(died).as_secs_f64()));
                }
            }
            let ours = seen.first().context("no proxies")?;
            println!("  {case}: answered after {:.3} s", ours.answered_seconds);
            outcomes
                .iter_mut()
                .zip(seen)
                .for_each(|(all, one)| all.push(one));
            self.death.undo(self.nodes, &victim).await?;
            self.test_cluster.wait_ready(DOCS.0, NODES.into()).await?;
            DOCS.serving(self.test_cluster, PODS).await?;
        }
        for ((stage, _), times) in STAGES.iter().zip(stages).filter(|(_, it)| !it.is_empty()) {
            report.plain(format!("{case}, until {stage}"), median(&times), "s");
            report.samples(times);
        }
        for (kind, outcomes) in PROXIES.into_iter().zip(outcomes) {
            let aim = |death, seconds| {
                let applies = kind == Kind::SlotMesh && self.death == death;
                Vec::from_iter(applies.then_some(Aim::Median(seconds)))
            };
            let name = kind.name();
            add_times(
                report,
                &format!("{case}: from the death until its keys are answered: {name}"),
                outcomes
                    .iter()
                    .map(|round| round.answered_seconds)
                    .collect(),
                release.aims(&aim(Death::Node, NODE_AIM_SECONDS)),
            );
            add_times(
                report,
                &format!("{case}: slowest GET: {name}"),
                outcomes.iter().map(|round| round.slowest_seconds).collect(),
                release.aims(&aim(Death::Process, SLOWEST_GET_AIM_SECONDS)),
            );
            let failed: u64 = outcomes.iter().map(|round| round.failed).sum();
            report.plain(format!("{case}: failed GETs: {name}"), count(failed), "");
        }
        Ok(())
    }

    /// The pods take turns, because one that fails again and again gets no slots for a while. No
    /// router may die with it.
    async fn victim(&self, round: usize) -> Result<Pod> {
        let client = self.test_cluster.plane.client();
        let (mut pods, routers) = (DOCS.pods(&client).await?, DOCS.routers(&client).await?);
        pods.retain(|pod| {
            self.death == Death::Process || routers.iter().all(|it| it.node != pod.node)
        });
        let pod = pods.into_iter().cycle().nth(round);
        pod.context("each node with a pod has a router")
    }

    /// Returns the time of the death, and an outcome for each of [`PROXIES`].
    async fn observe(&self, victim: &Pod) -> Result<(Timestamp, Vec<Outcome>)> {
        let test_cluster = self.test_cluster;
        let leader = wait::until("an operator to lead", DEADLINE, async || {
            test_cluster.leader().await.map(Some)
        });
        let leader = leader.await?.name;
        let mut held = Vec::new();
        if self.operators == Operators::Away {
            held = test_cluster.operator_pods().await?;
            test_cluster.hold_operators(&held).await?;
        } else if self.operators == Operators::SlowApiServer {
            test_cluster.plane.delay_operators(SLOW_CALL)?;
            sleep(DELAY_TAKES_EFFECT).await;
        }
        let traffic = self.proxies.map(Traffic::to);
        sleep(WARM_UP).await;
        let died = Timestamp::now();
        self.death.inject(self.nodes, victim)?;
        if self.operators == Operators::LeaderDiesToo {
            // Frozen, it falls silent as on a dead node. Its ports are not closed.
            test_cluster.freeze_operator(&leader).await?;
            held.push(leader);
        }
        sleep(OBSERVED).await;
        let outcomes = futures::future::try_join_all(traffic.map(|it| it.stop(died))).await?;
        test_cluster.plane.delay_operators(Duration::ZERO)?;
        test_cluster.hold_operators(&held).await?;
        test_cluster.return_operators(&held)?;
        // The next round must not begin with a death that no operator has recorded.
        Record::without(test_cluster, DOCS.0, &victim.uid).await?;
        Ok((died, outcomes))
    }
}

/// Requests through one proxy, each with its beginning and its end.
struct Traffic {
    requests: Requests,
    spans: Arc<Mutex<Vec<(Timestamp, Timestamp)>>>,
}

impl Traffic {
    fn to(proxy: SocketAddr) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        let spans = Arc::new(Mutex::new(Vec::new()));
        let shared = spans.clone();
        let requests = Requests::by(PER_SECOND, move |room| {
            let (spans, began) = (shared.clone(), Timestamp::now());
            let request = get_by(client.clone(), format!("http://{proxy}/rooms/room-{room}"));
            async move {
                let answer = request.await;
                if let Ok(mut spans) = spans.lock() {
                    spans.push((began, Timestamp::now()));
                }
                answer
            }
        });
        Self { requests, spans }
    }

    async fn stop(self, died: Timestamp) -> Result<Outcome> {
        let served = self.requests.stop().await?;
        let spans = self.spans.lock().map(|it| it.clone()).unwrap_or_default();
        let later = || spans.iter().filter(|(_, ended)| *ended > died);
        let length = |(began, ended): &&(Timestamp, Timestamp)| ended.duration_since(*began);
        let slowest = later().max_by_key(length).context("no request has ended")?;
        let first = later().filter(|(began, _)| *began < died + FIRST_REQUESTS);
        let (_, answered_at) = first.max_by_key(length).unwrap_or(slowest);
        Ok(Outcome {
            slowest_seconds: length(&slowest).as_secs_f64(),
            answered_seconds: answered_at.duration_since(died).as_secs_f64(),
            failed: served.failed,
        })
    }
}

/// The logs so far. All programs share this machine's clock.
struct Logs {
    agents: String,
    operators: String,
}

impl Logs {
    async fn read(test_cluster: &TestCluster) -> Result<Self> {
        let agents = test_cluster.agents(DOCS.0).await?;
        let operators = test_cluster.operator_pods().await?;
        Ok(Self {
            agents: agents
                .iter()
                .map(|it| test_cluster.log(&it.name))
                .collect::<Result<_>>()?,
            operators: operators
                .iter()
                .map(|it| test_cluster.log(it))
                .collect::<Result<_>>()?,
        })
    }

    /// The time of the first such message after `since`.
    fn first(&self, source: &Source, since: Timestamp) -> Option<Timestamp> {
        let (log, messages) = match source {
            Source::Agents(messages) => (&self.agents, messages),
            Source::Operators(messages) => (&self.operators, messages),
        };
        let lines = log.lines();
        let lines = lines.filter(|line| messages.iter().any(|it| line.contains(it)));
        let times = lines.filter_map(|line| line.split(' ').next()?.parse().ok());
        times.filter(|at| *at > since).min()
    }
}
