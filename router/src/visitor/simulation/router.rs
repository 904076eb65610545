//! One process of a router, without its sockets. It takes the steps of [`crate::proxy`] that decide
//! where a request goes.

use std::collections::VecDeque;
use std::time::Duration;

use clap::Parser;
use hyper::header::{COOKIE, SET_COOKIE};
use serde_json::Value;
use slotmesh_map::parking::{ActiveParkingRequests, PARKING_DURATION_MAX, ParkingRequest};
use slotmesh_planner::{RouterAnswer, RouterPollFailure, RouterSlotUseReport, SlotUseRequest};
use tokio::time::Instant;

use super::client::Served;
use super::seconds;
use crate::config::Config;
use crate::message::tag;
use crate::routes::Routes;
use crate::routes::usage::SlotUsageTracker;
use crate::table::RoutingTable;
use crate::table::maps::WatchedMaps;
use crate::visitor::VisitorRequestContext;
use crate::visitor::cookies::VisitorCookieHandler;

const KEY: &str = "route";
const UNIX_SECONDS_AT_START: u64 = 1_800_000_000;
/// A terminating router still gets requests for `SERVES_ON`. Before it exits, it also waits for
/// `QUIET`.
const SERVES_ON: Duration = seconds(5);
const QUIET: Duration = seconds(2);

fn unix_seconds(time: Duration) -> u64 {
    UNIX_SECONDS_AT_START + time.as_secs()
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// Set with `keepSlotsInUse`.
    pub idle_seconds: Option<u64>,
    /// The router's `--cookie-*` flags.
    pub cookie: String,
}

pub struct Request {
    visit: VisitorRequestContext,
    arrived_at: Duration,
}

pub struct Router {
    pub settings: Settings,
    /// Differs from that of every other process.
    pub process: u64,
    pub terminates_at: Option<Duration>,
    pub answered_at: Duration,
    pub lags: bool,
    starts_at: Duration,
    /// What its clock shows at the time 0.
    origin: Instant,
    config: Config,
    cookies: VisitorCookieHandler,
    maps: WatchedMaps,
    /// Maps on their way, each with the time of its arrival.
    coming: VecDeque<(Duration, Value)>,
    routes: Routes,
    usage: SlotUsageTracker,
    parkings: ActiveParkingRequests,
}

impl Router {
    pub fn new(settings: &Settings, starts_at: Duration, process: u64) -> Self {
        let line = format!(
            "router --url=http://a --key=cookie:{KEY} --missing-key=Assign {}",
            settings.cookie
        );
        let mut config = Config::parse_from(line.split_whitespace());
        config.idle_seconds = settings.idle_seconds;
        let origin = Instant::now();
        Self {
            settings: settings.clone(),
            process,
            terminates_at: None,
            answered_at: Duration::ZERO,
            lags: false,
            starts_at,
            origin,
            cookies: VisitorCookieHandler::new(KEY, config.cookie.clone(), config.idle_seconds),
            config,
            maps: WatchedMaps::default(),
            coming: VecDeque::new(),
            routes: Routes::default(),
            usage: SlotUsageTracker::new(origin + starts_at),
            parkings: ActiveParkingRequests::default(),
        }
    }

    fn is_ready(&self, now: Duration) -> bool {
        now >= self.starts_at + PARKING_DURATION_MAX && self.routes.is_ready
    }

    pub fn serves(&self, now: Duration) -> bool {
        self.is_ready(now) && self.terminates_at.is_none_or(|at| now < at + SERVES_ON)
    }

    pub fn has_exited(&self, now: Duration) -> bool {
        let since = self.terminates_at;
        since.is_some_and(|at| now >= at + SERVES_ON + PARKING_DURATION_MAX + QUIET)
    }

    pub fn has_merged_use(&self) -> bool {
        self.usage.has_usage_of_all_routers()
    }

    pub fn send_map(&mut self, arrives: Duration, map: Option<&Value>) {
        self.coming.extend(map.map(|map| (arrives, map.clone())));
    }

    pub fn receive_maps(&mut self, now: Duration) {
        let mut newest = None;
        while let Some((_, map)) = self.coming.pop_front_if(|(arrives, _)| *arrives <= now) {
            newest = Some(map);
        }
        if let Some(map) = newest {
            let map = serde_json::from_value(map).unwrap();
            self.maps.insert(map).unwrap();
            self.routes = self
                .routes
                .with_table(RoutingTable::from_maps(&self.maps), true);
        }
    }

    pub fn accept(&self, now: Duration, cookies: &str, random: u32) -> Request {
        let request = hyper::Request::get("/app").header(COOKIE, cookies);
        let (mut head, ()) = request.body(()).unwrap().into_parts();
        let histories = &self.routes.table.cluster_era_hashes;
        Request {
            visit: self
                .cookies
                .take_from_request(&mut head, histories, || random)
                .unwrap(),
            arrived_at: now,
        }
    }

    /// The answer with the values of its `Set-Cookie`; `None` while the request has to wait.
    pub fn deliver(
        &mut self,
        now: Duration,
        request: &Request,
        key_from_pod: Option<&str>,
        is_running: impl Fn(&str) -> bool,
    ) -> Option<(Served, Vec<String>)> {
        let Request { visit, arrived_at } = request;
        let instant = self.origin + now;
        let (routes, config) = (&self.routes, &self.config);
        let route = routes.route_for_visitor(
            visit,
            self.origin + *arrived_at,
            unix_seconds(*arrived_at),
            config,
            instant,
        )?;
        let (slot, token) = (route.slot, route.assignment.token);
        let is_parked = self.parkings.parked_until(now, slot, token).is_some();
        if is_parked || !is_running(&route.upstream.name) {
            return None;
        }
        self.usage.record_request_start(slot);
        self.usage.record_request_end(slot, instant);

        let (mut head, ()) = hyper::Response::new(()).into_parts();
        let line = key_from_pod.map(|value| format!("{KEY}={value}; Path=/"));
        head.headers
            .extend(line.map(|line| (SET_COOKIE, line.try_into().unwrap())));
        let view = routes.visitor_placer(config);
        let choose = |_: &[u8]| view.tag_for_pod_and_slot(route.upstream.uid_fingerprint, slot);
        tag::add_tags_to_response(&config.key, &mut head.headers, choose);
        self.cookies.write_to_response(
            visit,
            &route.visitor_response_context(false, unix_seconds(now)),
            &view,
            &mut head,
        );
        let lines = head
            .headers
            .get_all(SET_COOKIE)
            .into_iter()
            .map(|line| line.to_str().unwrap().to_owned());
        let served = Served {
            at: now,
            pod: route.upstream.name.clone(),
            slot,
            process: self.process,
        };
        Some((served, lines.collect()))
    }

    pub fn park(&mut self, now: Duration, parking: &ParkingRequest) {
        if now >= self.starts_at {
            self.parkings.expire_and_count_unmoved(now, |_| None);
            self.parkings.add(now, parking.clone());
        }
    }

    pub fn answer(&mut self, now: Duration, question: &SlotUseRequest) -> RouterAnswer {
        let terminating = self.terminates_at.is_some_and(|at| now >= at);
        let report = (now >= self.starts_at).then(|| {
            self.answered_at = now;
            let (usage, instant) = (&self.usage, self.origin + now);
            if let Some(update) = &question.update {
                usage.store_usage_of_all_routers(&update.slots, update.is_full_snapshot, instant);
            }
            let within = seconds(question.within_seconds);
            let merged = question.wants_merged_use;
            RouterSlotUseReport {
                slots: usage.slots_in_use(within, instant),
                terminating,
                is_up_to_date: usage.has_usage_of_all_routers(),
                merged: merged
                    .then(|| usage.usage_of_all_routers(within, instant))
                    .flatten(),
            }
        });
        RouterAnswer {
            name: self.process.to_string(),
            node: String::new(),
            node_lost: false,
            ready: self.is_ready(now) && !terminating,
            report: report.ok_or(RouterPollFailure::Refused),
        }
    }
}
