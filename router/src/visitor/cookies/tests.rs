use std::collections::BTreeMap;

use clap::Parser;

use super::*;
use crate::config::Config;
use crate::message::headers::text;
use crate::message::key::KeySource;
use crate::message::tag::{self, SlotSelectingTag};
use crate::table::RoutingTable;
use crate::visitor::place::tests::{four_pods, table};

const LINK: &str = "sec-fetch-site: cross-site\nsec-fetch-dest: document";
const LOGIN: &str = "set-cookie: id=ada";
const KEEP: &str = "--idle-seconds=60";
const SET_KEY: &str = "--cookie-set-key";

fn router(key: &str, flags: &str) -> VisitorCookieHandler {
    let line = format!("router --url=http://a --key=cookie:{key} {flags}");
    let config = Config::parse_from(line.split_whitespace());
    VisitorCookieHandler::new(key, config.cookie, config.idle_seconds)
}

/// In that slot, by the pod with the same number.
fn served(number: u16) -> VisitorResponseContext {
    VisitorResponseContext {
        slot: Slot::new(number).unwrap(),
        cluster_era_hash: 1,
        owner: RememberedSlotOwner {
            pod_fingerprint: number.into(),
            token: 5,
        },
        is_provisional: false,
        replaces_suspected_pod: false,
        is_stream: false,
        unix_seconds: 1000,
    }
}

fn plain_tag(slot: u16) -> String {
    SlotSelectingTag::default_for_slot(served(slot).slot).to_string()
}

#[derive(Clone, Default)]
struct Browser(BTreeMap<String, String>);

impl Browser {
    /// As releases up to 0.7.0 have left it.
    fn with_bare_tag(slot: u16) -> Self {
        Self([("id".into(), plain_tag(slot))].into())
    }

    fn visit(&self, router: &VisitorCookieHandler, headers: &str) -> VisitorRequestContext {
        let (mut request, ()) = hyper::Request::new(()).into_parts();
        let cookies: String = self
            .0
            .iter()
            .map(|(name, value)| format!("cookie: {name}={value}\n"))
            .collect();
        request.headers = text::parse(&(cookies + headers));
        router
            .take_from_request(&mut request, &[1].into(), || 42)
            .unwrap()
    }

    /// Keeps the cookies of the answer to a visit, and returns its headers.
    fn receive(
        &mut self,
        router: &VisitorCookieHandler,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        from_pod: &str,
    ) -> String {
        self.receive_with_table(&RoutingTable::default(), router, visit, served, from_pod)
    }

    fn receive_with_table(
        &mut self,
        table: &RoutingTable,
        router: &VisitorCookieHandler,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        from_pod: &str,
    ) -> String {
        let (mut response, ()) = hyper::Response::new(()).into_parts();
        response.headers = text::parse(from_pod);
        tag::add_tags_to_response(
            &KeySource::Cookie(router.key_cookie_name.clone()),
            &mut response.headers,
            |_| SlotSelectingTag::default_for_slot(served.slot),
        );
        let view = VisitorPlacer {
            table,
            idle_seconds: router.idle_seconds,
        };
        router.write_to_response(visit, served, &view, &mut response);
        for line in response.headers.get_all(SET_COOKIE) {
            let pair = line.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.0.insert(name.into(), value.into());
        }
        text::format_sorted(&response.headers)
    }

    fn ask(
        &mut self,
        router: &VisitorCookieHandler,
        headers: &str,
        served: &VisitorResponseContext,
        from_pod: &str,
    ) -> String {
        let visit = self.visit(router, headers);
        self.receive(router, &visit, served, from_pod)
    }

    fn slot(&self, router: &VisitorCookieHandler) -> Option<u16> {
        self.visit(router, "").slot().map(Slot::number)
    }

    fn visitor_cookie(&self, router: &VisitorCookieHandler) -> VisitorCookie {
        self.visit(router, "").visitor_cookie.unwrap()
    }

    fn names(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }
}

#[test]
fn attributes_follow_the_settings_and_what_browsers_demand() {
    const LAX: &str = "Path=/; HttpOnly; SameSite=Lax";
    const SECURE: &str = "Path=/; HttpOnly; SameSite=Lax; Secure";
    const HTTPS: &str = "x-forwarded-proto: https, http";
    const SCOPE: &str = "--cookie-path=/a --cookie-domain=b.test";
    for (key, flags, headers, attributes) in [
        ("id", "", "x-forwarded-proto: http", LAX),
        ("id", "", HTTPS, SECURE),
        ("id", "", "forwarded: for=a;Proto=https", SECURE),
        ("id", "--cookie-secure", "", SECURE),
        ("id", "--cookie-secure=false", HTTPS, LAX),
        ("__secure-id", "", "", SECURE),
        ("__Host-id", SCOPE, "", SECURE),
        ("id", "--cookie-name=__Host-route", "", SECURE),
        (
            "id",
            "--cookie-same-site=None",
            "",
            "Path=/; HttpOnly; SameSite=None; Secure",
        ),
        (
            "id",
            "--cookie-partitioned",
            "",
            &format!("{SECURE}; Partitioned"),
        ),
        (
            "id",
            &format!("{SCOPE} --cookie-max-age-seconds=9 --cookie-same-site=Strict"),
            "",
            "Path=/a; Domain=b.test; Max-Age=9; HttpOnly; SameSite=Strict",
        ),
    ] {
        let router = router(key, &format!("{KEEP} {flags}"));
        let answer = Browser::default().ask(&router, headers, &served(1), "");
        let mut found: Vec<&str> = answer
            .lines()
            .filter_map(|line| line.strip_prefix("set-cookie: "))
            .map(|line| line.split_once("; ").unwrap().1)
            .collect();
        found.dedup();
        assert_eq!(found, [attributes], "{key} {flags} {headers}");
    }
}

#[test]
fn the_router_sets_only_its_own_cookie_unless_it_is_told_to_set_the_key() {
    for (flags, from_pod, names) in [
        ("", "", &["id-slotmesh"][..]),
        ("", LOGIN, &["id", "id-slotmesh"]),
        (KEEP, "", &["id-slotmesh"]),
        ("--cookie-name=route", "", &["route"]),
        (SET_KEY, "", &["id", "id-slotmesh"]),
    ] {
        let (router, mut browser) = (router("id", flags), Browser::default());
        browser.ask(&router, "", &served(1), from_pod);
        assert_eq!(browser.names(), names);
        assert_eq!(browser.slot(&router), Some(1));
        let mut sets_cookie = || !browser.ask(&router, "", &served(1), "").is_empty();
        assert_eq!([sets_cookie(), sets_cookie()], [flags == KEEP, false]);
    }
}

#[test]
fn cookies_are_renewed_ten_times_within_their_time_out() {
    for (flags, second, renewed) in [(KEEP, 1, 1), ("--cookie-max-age-seconds=60", 0, 2)] {
        let router = router("id", &format!("{SET_KEY} {flags}"));
        let mut browser = Browser::default();
        let mut set_at = |now| {
            let answer = browser.ask(
                &router,
                "",
                &VisitorResponseContext {
                    unix_seconds: now,
                    ..served(1)
                },
                "",
            );
            answer.matches("set-cookie").count()
        };
        assert_eq!(
            [1000, 1000, 1005, 1006, 1011].map(&mut set_at),
            [2, second, 0, renewed, 0]
        );
    }
}

#[test]
fn a_new_place_changes_the_routers_tag_and_overrides_the_applications() {
    for (flags, from_pod, tagged) in [(SET_KEY, "", 2), (SET_KEY, LOGIN, 1), ("", LOGIN, 1)] {
        let (router, mut browser) = (router("id", &format!("{KEEP} {flags}")), Browser::default());
        browser.ask(&router, "", &served(1), from_pod);
        browser.ask(&router, "", &served(2), "");
        assert_eq!(browser.slot(&router), Some(2));
        assert_eq!(
            browser
                .visitor_cookie(&router)
                .former_place
                .unwrap()
                .pod_fingerprint,
            1
        );
        assert!(browser.0["id"].starts_with(&plain_tag(tagged)));

        // A router of 0.3.0 tags a new session, and knows nothing of the visitor cookie.
        browser.0.insert("id".into(), plain_tag(1) + "bob");
        assert_eq!(browser.slot(&router), Some(1));
    }
}

#[test]
fn a_request_that_lacks_the_login_does_not_replace_it() {
    for (case, headers, has_visitor_cookie) in [
        ("a link", LINK, true),
        ("a link without TLS", "", true),
        ("a link without the visitor cookie", LINK, false),
        ("a slow page, or any request without TLS", "", false),
        ("a slow image", "sec-fetch-dest: image", false),
        ("a slow call", "sec-fetch-dest: empty", false),
    ] {
        let (first, second, mut browser) = (router("id", ""), router("id", ""), Browser::default());
        browser.ask(&first, "", &served(1), LOGIN);
        let (login, mut sent) = (browser.0["id"].clone(), browser.clone());
        sent.0.retain(|name, _| name != "id" && has_visitor_cookie);
        // This router has seen only visitors who have not logged in.
        let (router, mut guest) = (&second, Browser::with_bare_tag(2));
        guest.ask(router, "", &served(2), "");
        let visit = sent.visit(router, headers);
        let slot = visit.slot().map_or(2, Slot::number);
        browser.receive(router, &visit, &served(slot), "");
        assert_eq!(
            (&browser.0["id"], browser.slot(router)),
            (&login, Some(1)),
            "{case}"
        );
    }
}

#[test]
fn a_bare_tag_leads_until_the_visitor_cookie_overrides_it() {
    let (router, mut browser) = (router("id", ""), Browser::with_bare_tag(1));
    assert_eq!(browser.slot(&router), Some(1));
    for slot in [1, 2, 3] {
        browser.ask(&router, "", &served(slot), "");
        assert_eq!(browser.slot(&router), Some(slot));
    }
    assert_eq!(browser.0["id"], Browser::with_bare_tag(1).0["id"]);
}

#[test]
fn no_cookie_replaces_one_that_the_browser_withholds() {
    for (same_site, method, gets_cookie) in [
        ("Lax", "GET", true),
        ("Lax", "POST", false),
        ("Strict", "GET", false),
        ("None", "POST", true),
    ] {
        let router = router("id", &format!("--cookie-same-site={same_site}"));
        let (mut request, ()) = hyper::Request::builder()
            .method(method)
            .header("sec-fetch-site", "cross-site")
            .body(())
            .unwrap()
            .into_parts();
        let visit = router
            .take_from_request(&mut request, &[1].into(), || 42)
            .unwrap();
        let answer = Browser::default().receive(&router, &visit, &served(1), "");
        assert_eq!(!answer.is_empty(), gets_cookie, "{same_site} {method}");
    }
}

#[test]
fn routers_with_any_names_take_turns_with_a_visitor() {
    for (timeout, from_pod) in [(KEEP, ""), (KEEP, LOGIN), ("", ""), ("", LOGIN)] {
        let names = [
            "",
            "--cookie-name=place",
            "--cookie-name=seat --cookie-set-key",
        ];
        let routers = names.map(|name| router("id", &format!("{timeout} {name}")));
        for first in 0..3 {
            let mut browser = Browser::default();
            browser.ask(&routers[first], "", &served(0), from_pod);
            // All of it happens within one second.
            for (slot, turn) in (1..).zip([1, 2, 0, 2, 1, 0]) {
                for router in &routers {
                    assert_eq!(browser.slot(router), Some(slot - 1), "{timeout} {from_pod}");
                }
                browser.ask(&routers[turn], "", &served(slot), "");
            }
        }
    }
}

#[test]
fn a_visitor_cookie_counts_under_another_name_only_if_it_is_of_this_cluster() {
    let (writer, mut browser) = (
        router("id", &format!("{KEEP} --cookie-name=old")),
        Browser::default(),
    );
    let stream = VisitorResponseContext {
        is_stream: true,
        ..served(2)
    };
    browser.ask(&writer, "", &stream, "");
    let visitor_cookie = &browser.0["old"];
    let reader = router("id", &format!("{KEEP} --cookie-name=route"));
    for (history, slot, passed_on) in [
        (1, Slot::new(2), "a=1; routes=2".to_owned()),
        (
            2,
            None,
            format!("a=1; old={visitor_cookie}; old-stream=1; routes=2"),
        ),
    ] {
        let (mut request, ()) = hyper::Request::new(()).into_parts();
        request.headers = text::parse(&format!(
            "cookie: route=1; a=1; old={visitor_cookie}; id-slotmesh=1; old-stream=1; routes=2"
        ));
        let visit = reader
            .take_from_request(&mut request, &[history].into(), || 42)
            .unwrap();
        assert_eq!(
            (visit.slot(), visit.has_stream_cookie),
            (slot, slot.is_some())
        );
        assert_eq!(
            text::format_sorted(&request.headers),
            format!("cookie: {passed_on}")
        );
    }
}

#[test]
fn a_visitors_pod_becomes_its_home_when_keep_slots_in_use_is_switched_on() {
    let table = table(four_pods());
    let placer = VisitorPlacer {
        table: &table,
        idle_seconds: Some(60),
    };
    let (before, after) = (router("id", ""), router("id", KEEP));
    for pod in &table.pods {
        let mut served = served(pod.slots.iter().next().unwrap().number());
        served.owner.pod_fingerprint = pod.uid_fingerprint;
        let mut browser = Browser::default();
        for router in [&before, &before, &after] {
            let visit = browser.visit(router, "");
            browser.receive_with_table(&table, router, &visit, &served, "");
        }
        let id = browser.visitor_cookie(&after).id;
        assert_eq!(
            placer.find_visitor_id_that_hashes_to_pod(id, pod.uid_fingerprint),
            id
        );
    }
}

#[test]
fn a_visitor_cookie_promises_the_renewals_of_the_router_that_has_served_last() {
    let (short, long) = (router("id", KEEP), router("id", "--idle-seconds=600"));
    let mut browser = Browser::default();
    let promised = [&short, &short, &long, &short].map(|router| {
        browser.ask(router, "", &served(1), "");
        browser.visitor_cookie(router).renewal
    });
    let within = |seconds| LastActivityAccuracy::Within { seconds };
    assert_eq!(
        promised,
        [
            LastActivityAccuracy::NotYetObserved,
            within(6),
            within(60),
            within(6)
        ]
    );
}

#[test]
fn a_slow_answer_does_not_undo_the_note_of_a_stream() {
    let (router, mut browser) = (router("id", KEEP), Browser::default());
    browser.ask(&router, "", &served(1), "");
    let slow = browser.visit(&router, "");
    assert!(!browser.visitor_cookie(&router).has_opened_stream);
    browser.ask(
        &router,
        "",
        &VisitorResponseContext {
            is_stream: true,
            ..served(1)
        },
        "",
    );
    browser.receive(
        &router,
        &slow,
        &VisitorResponseContext {
            unix_seconds: 1030,
            ..served(1)
        },
        "",
    );
    let visitor_cookie = browser.visitor_cookie(&router);
    assert_eq!(
        (visitor_cookie.activity, visitor_cookie.has_opened_stream),
        (VisitorLastActivity::SeenAt(1030), true)
    );
}

#[test]
fn a_tag_alone_gets_a_visitor_cookie_but_not_at_the_cost_of_a_cache() {
    let router = router("id", KEEP);
    let mut browser = Browser::with_bare_tag(1);
    let public = "cache-control: public, max-age=9";
    assert_eq!(browser.ask(&router, "", &served(1), public), public);
    browser.ask(&router, "", &served(1), "");
    assert_eq!(
        browser.visitor_cookie(&router).session_owner,
        Some(served(1).owner)
    );
}

#[test]
fn a_visit_begins_with_a_script_or_with_a_session_that_another_site_has_caused() {
    const SCRIPT: &str = "sec-fetch-dest: script";
    let router = router("route", "--cookie-same-site=Strict");
    for (headers, from_pod, slot) in [
        (SCRIPT, "", Some(7)),
        (SCRIPT, "cache-control: max-age=60", None),
        (LINK, LOGIN, Some(7)),
        (LINK, "", None),
    ] {
        let mut browser = Browser::default();
        browser.ask(&router, headers, &served(7), from_pod);
        assert_eq!(browser.slot(&router), slot, "{headers}, {from_pod}");
    }
}

#[test]
fn a_logout_is_noted_until_the_next_request() {
    for logout in ["id=", "id=deleted; Max-Age=0"] {
        let (router, mut browser) = (router("id", KEEP), Browser::default());
        browser.ask(&router, "", &served(7), LOGIN);
        browser.ask(&router, "", &served(7), &format!("set-cookie: {logout}"));
        browser.0.remove("id");
        assert_eq!(
            browser.visitor_cookie(&router).activity,
            VisitorLastActivity::LoggedOut
        );
        browser.ask(&router, "", &served(7), "");
        assert_eq!(
            browser.visitor_cookie(&router).activity,
            VisitorLastActivity::SeenAt(1000)
        );
    }
}

#[test]
fn a_second_visitor_in_a_wider_scope_neither_leads_nor_makes_the_first_one_idle() {
    let router = router("id", &format!("--cookie-name=place {KEEP}"));
    let mut browser = Browser::default();
    for _ in 0..2 {
        browser.ask(&router, "", &served(7), "");
    }
    let first = browser.visitor_cookie(&router);
    assert_ne!(first.renewal, LastActivityAccuracy::NotYetObserved);
    let second = VisitorCookie {
        id: first.id + 1,
        slot: Slot::new(8).unwrap(),
        activity: VisitorLastActivity::SeenAt(served(7).unix_seconds + 100),
        revision: NonZeroU32::new(9),
        ..first
    };
    let visit = browser.visit(&router, &format!("cookie: place={second}"));
    let leading = visit.visitor_cookie.unwrap();
    assert_eq!(
        (leading.slot, leading.renewal),
        (first.slot, LastActivityAccuracy::NotYetObserved)
    );
}

#[test]
fn the_deletion_of_another_copy_of_the_session_cookie_is_no_logout() {
    let router = router("id", &format!("--cookie-name=place {KEEP}"));
    let mut browser = Browser::default();
    browser.ask(&router, "", &served(7), LOGIN);
    let session = browser.0["id"].clone();
    browser.ask(&router, "", &served(7), "set-cookie: id=; Path=/old");
    assert_ne!(
        browser.visitor_cookie(&router).renewal,
        LastActivityAccuracy::NotYetObserved
    );
    browser.0.insert("id".into(), session);
    assert_eq!(
        browser.visitor_cookie(&router).renewal,
        LastActivityAccuracy::NotYetObserved
    );
}
