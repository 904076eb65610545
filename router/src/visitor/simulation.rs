//! A property test of what visitors are promised. It drives the real routing of several routers and
//! the real planner in virtual time; only sockets, Kubernetes and the mesh are models.
//!
//! **A client that returns cookies keeps its healthy pod until that pod terminates. With
//! `keepSlotsInUse` it does so until the pod's deadline, if it pauses for less than
//! `idleSeconds`.** [`World::excuse`] lists the limits that the manual states. And with
//! `keepSlotsInUse`, each new pod has a slot for visitors within 15 s.
//!
//! `SLOTMESH_VISITOR_SEEDS=100..200` tries other seeds. A single seed prints what happens.

mod client;
mod cluster;
mod router;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rand_pcg::Pcg64Mcg;
use slotmesh_map::identity::Uid;
use slotmesh_map::parking::PARKING_DURATION_MAX;
use slotmesh_map::slot::SlotSet;

use self::client::{Client, Habit, Served};
use self::cluster::Cluster;
use self::router::{Request, Router, Settings};

const SEEDS: Range<u64> = 0..16;
/// Seeds that have found a fault, and run with `SEEDS`.
const REGRESSION_SEEDS: [u64; 2] = [483, 7331];
const STEP: Duration = Duration::from_millis(200);
const LIFE: Duration = seconds(150);
const CLIENTS: usize = 24;
/// The values that `idleSeconds` takes. The longer one is renewed less often than the shorter one
/// lasts.
const IDLE_SECONDS: [u64; 2] = [8, 120];
/// Time in which all routers learn who has the slots of a crashed pod, also those whose maps lag.
const FAIL_OVER: Duration = seconds(5);
/// Time in which the operator hears of a request, and passes that on to all routers.
const MERGING: Duration = Duration::from_millis(2400);
const FIRST_SLOT_WITHIN: Duration = seconds(15);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[derive(Clone, Copy, Debug)]
enum Incident {
    Scale(usize),
    RollPods,
    CrashPod,
    CrashRouter,
    RollRouters,
    /// New routers have another name, path or lifetime of the cookie.
    ChangeCookie,
    ChangeIdleSeconds,
    /// The maps of one router come late from now on, or in time again.
    Lag,
    NewLeader,
    /// The leader and some routers end at once, as with their node.
    NewLeaderWithout(usize),
}

struct Crash {
    pod: String,
    slots: SlotSet,
    /// From the crash until the pod has lost its slots or runs again. The first takes long if no
    /// other pod exists.
    outage: Range<Duration>,
}

struct World {
    now: Duration,
    rng: Pcg64Mcg,
    cluster: Cluster,
    settings: Settings,
    routers: BTreeMap<Uid, Router>,
    clients: Vec<Client>,
    /// The requests of each client that wait in a router.
    waiting: Vec<(usize, Uid, Request)>,
    crashes: Vec<Crash>,
    /// For each process of a router that has ended, when it last answered the operator.
    last_answers: BTreeMap<u64, Duration>,
    /// When leaders changed, and whether a router had the merged use then.
    takeovers: Vec<(Duration, bool)>,
    is_verbose: bool,
    kept_sessions: usize,
}

impl World {
    fn new(seed: u64, keeps_slots: bool, is_verbose: bool) -> Self {
        let mut rng = Pcg64Mcg::seed_from_u64(seed);
        let idle_seconds = IDLE_SECONDS[usize::from(rng.random_ratio(1, 4))];
        let settings = Settings {
            idle_seconds: keeps_slots.then_some(idle_seconds),
            cookie: random_cookie_flags(&mut rng),
        };
        let pods_set_key = rng.random_ratio(1, 3);
        let clients = (0..CLIENTS).map(|number| Client::new(Habit::of(number), pods_set_key));
        let mut world = Self {
            now: Duration::ZERO,
            cluster: Cluster::new(rng.random_range(1..=3), settings.idle_seconds),
            settings,
            routers: BTreeMap::new(),
            clients: clients.collect(),
            waiting: Vec::new(),
            crashes: Vec::new(),
            last_answers: BTreeMap::new(),
            takeovers: Vec::new(),
            is_verbose,
            kept_sessions: 0,
            rng,
        };
        world.roll_routers();
        world
    }

    fn live(&mut self) -> Result<(), String> {
        while self.now < LIFE {
            self.now += STEP;
            if self.now > seconds(8) && self.rng.random_ratio(1, 40) {
                let incident = self.draw_incident();
                self.say(|| format!("{incident:?}"));
                self.inflict(incident);
            }
            self.run_routers();
            self.run_operator();
            self.run_clients()?;
            // Otherwise balancing waits for the end of a rollout.
            if self.settings.idle_seconds.is_some() {
                self.check_new_pods()?;
            }
        }
        Ok(())
    }

    fn say(&self, text: impl FnOnce() -> String) {
        if self.is_verbose {
            println!("{:6.1} s  {}", self.now.as_secs_f64(), text());
        }
    }

    fn draw_incident(&mut self) -> Incident {
        let all = [
            Incident::Scale(self.rng.random_range(1..=5)),
            Incident::Scale(self.rng.random_range(3..=6)),
            Incident::RollPods,
            Incident::CrashPod,
            Incident::CrashRouter,
            Incident::RollRouters,
            Incident::ChangeCookie,
            Incident::ChangeIdleSeconds,
            Incident::Lag,
            Incident::NewLeader,
            Incident::NewLeaderWithout(self.rng.random_range(1..=2)),
        ];
        *all.choose(&mut self.rng).unwrap()
    }

    fn inflict(&mut self, incident: Incident) {
        match incident {
            Incident::Scale(replicas) => self.cluster.replicas = replicas,
            Incident::RollPods => self.cluster.revision += 1,
            Incident::CrashPod => {
                if let Some((pod, slots)) = self.cluster.crash_pod(self.now, &mut self.rng) {
                    let outage = self.now..self.now;
                    self.crashes.push(Crash { pod, slots, outage });
                }
            }
            Incident::CrashRouter => self.crash_routers(1),
            Incident::RollRouters => self.roll_routers(),
            Incident::ChangeCookie => {
                self.settings.cookie = random_cookie_flags(&mut self.rng);
                self.roll_routers();
            }
            Incident::ChangeIdleSeconds => {
                let idle_seconds = *IDLE_SECONDS.choose(&mut self.rng).unwrap();
                self.settings.idle_seconds = self.settings.idle_seconds.and(Some(idle_seconds));
                self.cluster
                    .set_idle_seconds(self.now, self.settings.idle_seconds);
                self.roll_routers();
            }
            Incident::Lag => {
                let router = self.routers.values_mut().choose(&mut self.rng).unwrap();
                router.lags = !router.lags;
            }
            Incident::NewLeader => self.change_leader(),
            Incident::NewLeaderWithout(routers) => {
                self.crash_routers(routers);
                self.change_leader();
            }
        }
    }

    /// Starts two routers. The others terminate a moment after those are Ready, so for some seconds
    /// routers of both settings serve.
    fn roll_routers(&mut self) {
        for router in self.routers.values_mut() {
            let left = PARKING_DURATION_MAX + seconds(self.rng.random_range(1..12));
            router.terminates_at.get_or_insert(self.now + left);
        }
        for _ in 0..2 {
            let mut router = Router::new(&self.settings, self.now, self.rng.random());
            router.send_map(self.now, self.cluster.shown());
            self.routers
                .insert(Uid::from_bytes(self.rng.random()), router);
        }
    }

    fn crash_routers(&mut self, count: usize) {
        for uid in self.routers.keys().copied().sample(&mut self.rng, count) {
            let crashed = self.end_router(uid);
            let starts_at = self.now + seconds(self.rng.random_range(1..10));
            let mut next = Router::new(&crashed.settings, starts_at, self.rng.random());
            next.terminates_at = crashed.terminates_at;
            next.send_map(self.now, self.cluster.shown());
            self.routers.insert(uid, next);
        }
    }

    fn end_router(&mut self, uid: Uid) -> Router {
        let router = self.routers.remove(&uid).unwrap();
        self.last_answers.insert(router.process, router.answered_at);
        for (client, ..) in self.waiting.extract_if(.., |(_, at, _)| *at == uid) {
            self.clients[client].give_up();
        }
        router
    }

    fn change_leader(&mut self) {
        let has_survivor = self.routers.values().any(Router::has_merged_use);
        self.takeovers.push((self.now, has_survivor));
        self.cluster.change_leader(self.now);
    }

    fn run_routers(&mut self) {
        let now = self.now;
        let exited = self
            .routers
            .iter()
            .filter(|(_, router)| router.has_exited(now));
        for uid in Vec::from_iter(exited.map(|(uid, _)| *uid)) {
            self.end_router(uid);
        }
    }

    fn run_operator(&mut self) {
        let now = self.now;
        if let Some(crash) = self.crashes.last_mut()
            && self.cluster.is_down_with_slots(&crash.pod)
        {
            crash.outage.end = now;
        }
        if self.cluster.step(now, &mut self.routers, &mut self.rng) {
            self.say(|| self.cluster.describe());
            for router in self.routers.values_mut() {
                let lag = if router.lags { 0..2400 } else { 0..300 };
                let lag = Duration::from_millis(self.rng.random_range(lag));
                router.send_map(now + lag, self.cluster.shown());
            }
        }
        for router in self.routers.values_mut() {
            router.receive_maps(now);
        }
    }

    fn run_clients(&mut self) -> Result<(), String> {
        let (now, idle) = (self.now, self.shortest_idle_time());
        for (number, client) in self.clients.iter_mut().enumerate() {
            for _ in 0..client.requests_due(now, idle, &mut self.rng) {
                let serving = self.routers.iter().filter(|(_, router)| router.serves(now));
                match serving.choose(&mut self.rng) {
                    Some((uid, router)) => {
                        let request = router.accept(now, &client.cookies(), self.rng.random());
                        self.waiting.push((number, *uid, request));
                    }
                    None => client.give_up(),
                }
            }
        }
        for (number, uid, request) in std::mem::take(&mut self.waiting) {
            let router = self.routers.get_mut(&uid).unwrap();
            let key = self.clients[number].key_from_pod();
            let is_running = |pod: &str| self.cluster.is_running(pod);
            match router.deliver(now, &request, key, is_running) {
                Some((served, lines)) => {
                    self.say(|| format!("client {number}: {served:?} {lines:?}"));
                    self.check_session(number, &served)?;
                    self.clients[number].receive(served, &lines);
                }
                None => self.waiting.push((number, uid, request)),
            }
        }
        Ok(())
    }

    /// Without `keepSlotsInUse`, no pause is too long.
    fn shortest_idle_time(&self) -> Duration {
        self.settings
            .idle_seconds
            .map_or(LIFE, |_| seconds(IDLE_SECONDS[0]))
    }

    fn check_session(&mut self, number: usize, served: &Served) -> Result<(), String> {
        let client = &self.clients[number];
        let Some(before) = client.session(served.at, self.shortest_idle_time()) else {
            // Its requests may have waited until it was idle.
            self.clients[number].is_placed_anew = true;
            return Ok(());
        };
        if before.pod == served.pod && !self.cluster.has_failed_since(&before.pod, before.at) {
            self.kept_sessions += 1;
            return Ok(());
        }
        let excuse = self.excuse(client, before).ok_or_else(|| {
            format!(
                "client {number} ({:?}) has changed its pod: {before:?}, then {served:?}",
                client.habit
            )
        })?;
        self.say(|| format!("client {number} has changed its pod, because {excuse}"));
        self.clients[number].is_placed_anew = true;
        self.clients[number].has_changed_pod = true;
        Ok(())
    }

    /// Why a client may have lost the session of its last request.
    fn excuse(&self, client: &Client, before: &Served) -> Option<&'static str> {
        // By default, a visitor that stores cookies stays with the successor of a crashed pod.
        let stays_with_successor =
            self.settings.idle_seconds.is_none() && client.habit != Habit::KeepsFirst;
        let is_failing_over = |Crash { pod, slots, outage }: &Crash| {
            (before.pod == *pod || !stays_with_successor)
                && slots.contains(before.slot)
                && (outage.start..outage.end + FAIL_OVER).contains(&before.at)
        };
        let last_answer = self.last_answers.get(&before.process);
        let is_forgotten = |(at, has_survivor): &(Duration, bool)| {
            before.at <= *at && *has_survivor && *at < before.at + MERGING
        };
        if self.cluster.has_failed_since(&before.pod, before.at) {
            Some("the pod has crashed")
        } else if self.cluster.is_past_deadline(&before.pod, self.now) {
            Some("the pod's time is over")
        } else if self.crashes.iter().any(is_failing_over) {
            Some("the session began in the middle of a failover")
        } else if self.settings.idle_seconds.is_none() {
            (client.habit == Habit::KeepsFirst && client.has_changed_pod)
                .then_some("it has not stored the cookie that names its next pod")
        } else if last_answer.is_some_and(|at| *at <= before.at) {
            Some("its router has ended before it could report the request")
        } else if last_answer.is_some() && self.takeovers.iter().any(is_forgotten) {
            Some("its router and the leader have ended before other routers heard of the request")
        } else {
            None
        }
    }

    fn check_new_pods(&self) -> Result<(), String> {
        let since = self.now.saturating_sub(FIRST_SLOT_WITHIN);
        match self.cluster.pod_without_slots(since) {
            Some(pod) => Err(format!("{pod} has had no slot for {FIRST_SLOT_WITHIN:?}")),
            None => Ok(()),
        }
    }
}

fn random_cookie_flags(rng: &mut Pcg64Mcg) -> String {
    let choices: [&[&str]; 4] = [
        &["", "", "--cookie-set-key"],
        &["", "--cookie-name=place", "--cookie-name=seat"],
        &["", "", "--cookie-path=/app"],
        &["", "", "--cookie-max-age-seconds=3600"],
    ];
    choices.map(|flags| *flags.choose(rng).unwrap()).join(" ")
}

#[test]
fn a_visitor_keeps_its_healthy_pod_by_default() {
    live_all_seeds(false);
}

#[test]
fn an_active_visitor_keeps_its_healthy_pod_until_the_deadline() {
    live_all_seeds(true);
}

fn live_all_seeds(keeps_slots: bool) {
    let seeds: Vec<u64> = match std::env::var("SLOTMESH_VISITOR_SEEDS") {
        Ok(range) => {
            let (first, end) = range.split_once("..").expect("write the seeds as 100..200");
            (first.parse().unwrap()..end.parse().unwrap()).collect()
        }
        Err(_) => SEEDS.chain(REGRESSION_SEEDS).collect(),
    };
    let count = seeds.len();
    let (mut failures, mut kept_sessions) = (Vec::new(), 0);
    for seed in seeds {
        let mut world = World::new(seed, keeps_slots, count == 1);
        if let Err(failure) = world.live() {
            failures.push(format!("seed {seed} at {:?}: {failure}", world.now));
        }
        kept_sessions += world.kept_sessions;
    }
    let failed = failures.len();
    assert!(
        failed == 0,
        "{}\n{failed} of {count} seeds fail",
        failures.join("\n")
    );
    assert!(
        kept_sessions > 100 * count,
        "{kept_sessions} requests were checked"
    );
}
