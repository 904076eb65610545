//! How a pod's process responds to load. The numbers are plausible guesses, not measurements.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use rand_pcg::Pcg64Mcg;
use slotmesh_mesh::time::Instant;

use super::STEP;
use crate::cluster::kubernetes::millis;

/// Seconds after which clients give up. So no queue holds more work than this.
const CLIENT_TIMEOUT: f64 = 3.0;
/// Seconds for which a client that has waited for its response pauses.
const THINK_TIME: f64 = 2.0;
/// Seconds after which a probe fails.
const PROBE_TIMEOUT: f64 = 1.0;
/// Failed probes in a row after which the kubelet, or the agent, acts.
const FAILURE_THRESHOLD: u32 = 3;
const AGENT_PROBE_PERIOD: Duration = Duration::from_millis(500);
/// Seconds in which the misses of a cache fall to 1/e.
const CACHE_FILL_TIME: f64 = 15.0;
/// A process that can run out of memory does so after this time with this utilization.
const OUT_OF_MEMORY: (Duration, f64) = (Duration::from_secs(10), 2.5);
/// The kubelet restarts a container immediately, and from the second crash on after a backoff.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
const FOR_GOOD: Duration = Duration::from_secs(86_400);

/// What all pods of a run have in common.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Application {
    readiness_period: Duration,
    /// Agents use the HTTP probe. The TCP probe passes as long as the process runs.
    has_http_probe: bool,
    /// Probes wait in the same queue as requests.
    probes_notice_overload: bool,
    runs_out_of_memory: bool,
    /// Clients wait for each response, instead of sending at a fixed rate.
    pub(super) is_closed_loop: bool,
    /// How much work is wasted on requests whose clients have given up, from 0 to 1.
    waste: f64,
    /// What a cache miss costs, in requests.
    pub(super) miss_cost: f64,
    /// The rate of misses that the database can serve.
    pub(super) database_capacity: f64,
}

impl Application {
    pub(super) fn draw(rng: &mut Pcg64Mcg) -> Self {
        let period = [1, 2, 5, 10].choose(rng).copied().unwrap_or(1);
        Self {
            readiness_period: Duration::from_secs(period),
            has_http_probe: rng.random_ratio(1, 3),
            probes_notice_overload: rng.random_ratio(4, 5),
            runs_out_of_memory: rng.random_ratio(3, 10),
            is_closed_loop: rng.random_ratio(1, 3),
            waste: [0.0, 0.5, 1.0].choose(rng).copied().unwrap_or_default(),
            miss_cost: [0.0, 0.3, 1.0].choose(rng).copied().unwrap_or_default(),
            database_capacity: f64::INFINITY,
        }
    }

    /// The part of their usual rate that clients send at this latency.
    pub(super) fn pace(&self, latency: f64) -> f64 {
        if self.is_closed_loop {
            THINK_TIME / (THINK_TIME + latency)
        } else {
            1.0
        }
    }

    /// The part of the requests that succeed when a server's queue is full.
    fn success(&self, utilization: f64) -> f64 {
        utilization.max(1.0).powf(-1.0 - self.waste)
    }

    pub(super) fn database_success(&self, misses: f64) -> f64 {
        self.success(misses / self.database_capacity)
    }
}

/// What is wrong with a process, whatever it is asked.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Sickness {
    Hangs,
    /// It fails its readiness probe, and serves.
    Unready,
    /// Each response takes so many seconds more. Its probes pass.
    Slow(f64),
    /// It crashes this long after each start.
    CrashesAfter(Duration),
    /// It crashes, and does not start again.
    Dead,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Process {
    pub(super) sickness: Option<Sickness>,
    pub(super) is_crashing: bool,
    capacity: f64,
    /// Seconds of work.
    queue: f64,
    /// The part of its requests for which its cache has nothing.
    miss_ratio: f64,
    is_running: bool,
    overloaded_for: Duration,
    crashes: u32,
    failing_for: Duration,
    failed_readiness_probes: u32,
    next_readiness_probe: Instant,
    /// When it is probed, as a part of the period.
    phase: f64,
}

impl Process {
    pub(super) fn draw(rng: &mut Pcg64Mcg) -> Self {
        Self {
            capacity: rng.random_range(0.9..1.1),
            phase: rng.random(),
            ..Self::default()
        }
    }

    /// Its container is not running.
    pub(super) fn reset(&mut self) {
        (self.is_running, self.is_crashing) = (false, false);
        (self.queue, self.miss_ratio) = (0.0, 1.0);
        (self.overloaded_for, self.failing_for) = Default::default();
        self.failed_readiness_probes = 0;
    }

    pub(super) fn fill_cache(&mut self) {
        self.miss_ratio = 0.0;
    }

    pub(super) fn miss_ratio(&self) -> f64 {
        self.miss_ratio
    }

    /// It has gained some slots, and now owns so many.
    pub(super) fn receive_slots(&mut self, gained: u16, owned: u16) {
        if gained > 0 {
            let new = f64::from(gained) / f64::from(owned);
            self.miss_ratio = self.miss_ratio * (1.0 - new) + new;
        }
    }

    /// Seconds for which a client waits.
    pub(super) fn latency(&self) -> f64 {
        match self.sickness {
            Some(Sickness::Hangs) => CLIENT_TIMEOUT,
            Some(Sickness::Slow(delay)) => self.queue + delay,
            _ => self.queue,
        }
    }

    /// Works for one step. Returns the rate of the requests that succeed.
    pub(super) fn serve(&mut self, application: &Application, rate: f64, age: Duration) -> f64 {
        let step = STEP.as_secs_f64();
        let utilization = rate * (1.0 + application.miss_cost * self.miss_ratio) / self.capacity;
        self.is_running = true;
        self.queue = (self.queue + (utilization - 1.0) * step).clamp(0.0, CLIENT_TIMEOUT);
        let (time_limit, utilization_limit) = OUT_OF_MEMORY;
        if application.runs_out_of_memory && utilization > utilization_limit {
            self.overloaded_for += STEP;
        } else {
            self.overloaded_for = Duration::ZERO;
        }
        self.is_crashing |= self.overloaded_for >= time_limit
            || self.sickness == Some(Sickness::Dead)
            || matches!(self.sickness, Some(Sickness::CrashesAfter(life)) if age >= life);
        let success = if self.is_crashing || self.sickness == Some(Sickness::Hangs) {
            0.0
        } else if self.queue >= CLIENT_TIMEOUT {
            application.success(utilization)
        } else {
            1.0
        };
        self.miss_ratio *= 1.0 - success * step / CACHE_FILL_TIME;
        rate * success
    }

    /// If it has crashed in this step, returns the time until its next start.
    pub(super) fn take_crash(&mut self, rng: &mut Pcg64Mcg) -> Option<Duration> {
        if !self.is_crashing {
            return None;
        }
        let backoff = match self.crashes.checked_sub(1) {
            _ if self.sickness == Some(Sickness::Dead) => FOR_GOOD,
            None => Duration::ZERO,
            Some(more) => BACKOFF_MAX.min(BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(more))),
        };
        self.crashes += 1;
        self.reset();
        Some(backoff + millis(rng, 500..2000))
    }

    /// Returns whether the kubelet's probe and the agent's have reached their failure thresholds.
    pub(super) fn probe(&mut self, application: &Application, now: Instant) -> (bool, bool) {
        let is_overloaded = application.probes_notice_overload && self.queue > PROBE_TIMEOUT;
        let fails = self.is_running && (is_overloaded || self.sickness == Some(Sickness::Hangs));
        self.failing_for = if fails {
            self.failing_for + STEP
        } else {
            Duration::ZERO
        };
        if self.next_readiness_probe == Instant::ZERO {
            self.next_readiness_probe = now + application.readiness_period.mul_f64(self.phase);
        }
        if now >= self.next_readiness_probe {
            self.next_readiness_probe = self.next_readiness_probe + application.readiness_period;
            if fails || self.sickness == Some(Sickness::Unready) {
                self.failed_readiness_probes += 1;
            } else {
                self.failed_readiness_probes = 0;
            }
        }
        (
            self.failed_readiness_probes >= FAILURE_THRESHOLD,
            application.has_http_probe
                && self.failing_for >= AGENT_PROBE_PERIOD * FAILURE_THRESHOLD,
        )
    }
}
