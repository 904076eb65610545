//! The router's cookies, tags and keys. The first byte chooses the settings. Then come the headers
//! of a request, an empty line, and the headers of the pod's response.

#![cfg_attr(fuzzing, no_main)]
#![allow(clippy::unwrap_used)] // A check fails by a panic.

use std::sync::LazyLock;

use clap::Parser;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, COOKIE, HeaderName, HeaderValue, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response};
use slotmesh_fuzz::config::Config;
use slotmesh_fuzz::message::key::KeySource;
use slotmesh_fuzz::message::tag::SlotSelectingTag;
use slotmesh_fuzz::message::{cookie, headers, tag};
use slotmesh_fuzz::table::RoutingTable;
use slotmesh_fuzz::visitor::cookies::{VisitorCookieHandler, VisitorResponseContext};
use slotmesh_fuzz::visitor::place::VisitorPlacer;
use slotmesh_fuzz::visitor::{RememberedSlotOwner, VisitorCookie, VisitorRequestContext};
use slotmesh_fuzz::{CONSTANT, hash, within_memory};
use slotmesh_map::slot::Slot;

/// The name of the cookie or header that has the key.
const KEY: &str = "id";
const SERVED: VisitorResponseContext = VisitorResponseContext {
    slot: Slot::new(7).unwrap(),
    cluster_era_hash: 0xc3,
    owner: RememberedSlotOwner {
        pod_fingerprint: 0xd4,
        token: 42,
    },
    is_provisional: false,
    replaces_suspected_pod: false,
    is_stream: false,
    unix_seconds: 0x6b2e_0100,
};
/// Bytes of memory for each byte of the headers. A short directive of `Cache-Control` takes most.
const MULTIPLE: usize = 32;

static CONFIGS: LazyLock<[Config; 4]> = LazyLock::new(|| {
    // The first tag fills a table, which is no memory of a request.
    SlotSelectingTag::default_for_slot(SERVED.slot);
    let flags = [
        "",
        "--idle-seconds=60",
        "--idle-seconds=60 --cookie-name=route",
        "--cookie-max-age-seconds=9 --cookie-same-site=Strict --cookie-set-key",
    ];
    flags.map(|flags| {
        let line = format!("router --url=http://a --key=cookie:{KEY} {flags}");
        Config::parse_from(line.split_whitespace())
    })
});

slotmesh_fuzz::target!(check, seeds);

fn check(input: &[u8]) {
    let [settings, text @ ..] = input else { return };
    let config = CONFIGS.iter().cycle().nth((settings & 3).into()).unwrap();
    let served = VisitorResponseContext {
        is_provisional: settings & 4 != 0,
        is_stream: settings & 8 != 0,
        ..SERVED
    };
    let cookies = VisitorCookieHandler::new(KEY, config.cookie.clone(), config.idle_seconds);
    let mut lines = text.split(|byte| *byte == b'\n');
    let (request, response) = (read_headers(&mut lines), read_headers(&mut lines));
    let limit = MULTIPLE * text.len() + CONSTANT;

    for (_, value) in cookie::request_cookies(&request) {
        if let Some(visitor_cookie) = within_memory(0, || VisitorCookie::parse(value)) {
            assert_eq!(
                VisitorCookie::parse(visitor_cookie.to_string().as_bytes()),
                Some(visitor_cookie)
            );
        }
        check_tag(value);
    }
    headers::has_media_type(&response, CONTENT_TYPE, "text/event-stream");
    if let Some(visit) = check_request(&cookies, config, &request, limit) {
        check_response(&cookies, config, (&visit, &served), response, limit);
    }
}

/// The valid headers before the next empty line.
fn read_headers<'a>(lines: impl Iterator<Item = &'a [u8]>) -> HeaderMap {
    lines
        .take_while(|line| !line.is_empty())
        .filter_map(|line| {
            let mut parts = line.splitn(2, |byte| *byte == b':');
            let name = HeaderName::from_bytes(parts.next()?).ok()?;
            Some((
                name,
                HeaderValue::from_bytes(parts.next()?.trim_ascii()).ok()?,
            ))
        })
        .collect()
}

fn request_with(headers: HeaderMap) -> Parts {
    let (mut request, ()) = Request::new(()).into_parts();
    request.headers = headers;
    request
}

/// Whatever id a pod gives out, it leads back to the slot, and the pod gets it back as it was.
fn check_tag(id: &[u8]) {
    // RFC 6265 allows no other bytes in the value of a cookie.
    let is_allowed = |byte: &u8| byte.is_ascii_graphic() && !b"\",;\\".contains(byte);
    if id.is_empty() || !id.iter().all(is_allowed) {
        return;
    }
    let tag = SlotSelectingTag::tags_that_can_identify_pod(hash::fingerprint(id))
        .next()
        .unwrap();
    let (name, pair) = (HeaderName::from_static(KEY), [b"id=", id].concat());
    for (source, set, sent, value) in [
        (KeySource::Header(name.clone()), &name, &name, id),
        (KeySource::Cookie(KEY.into()), &SET_COOKIE, &COOKIE, &pair),
    ] {
        let mut response = HeaderMap::from_iter([(set.clone(), value.try_into().unwrap())]);
        tag::add_tags_to_response(&source, &mut response, |_| tag);
        let returned = [(sent.clone(), response.remove(set).unwrap())];
        let mut request = request_with(HeaderMap::from_iter(returned));
        assert_eq!(source.slot(&request).unwrap(), Some(tag.slot()));
        tag::remove_tags_from_request(&source, &mut request.headers);
        assert_eq!(request.headers.get(sent).unwrap().as_bytes(), value);
    }
}

/// The pod gets the application's cookies, and none of the router's.
fn check_request(
    cookies: &VisitorCookieHandler,
    config: &Config,
    sent: &HeaderMap,
    limit: usize,
) -> Option<VisitorRequestContext> {
    let take = |request: &mut Parts| {
        cookies.take_from_request(request, &[SERVED.cluster_era_hash].into(), || 42)
    };
    let mut request = request_with(sent.clone());
    let visit = within_memory(limit, || {
        let visit = take(&mut request);
        config.key.slot(&request).unwrap();
        tag::remove_tags_from_request(&config.key, &mut request.headers);
        visit
    });
    assert!(cookie::request_cookies(&request.headers).all(|(name, _)| name != b"id-slotmesh"));
    // A visitor cookie may have any name, and all cookies of that name go with it.
    let visitor_cookies =
        cookie::request_cookies(sent).filter(|(_, value)| VisitorCookie::parse(value).is_some());
    let mut own = Vec::from_iter(visitor_cookies.map(|(name, _)| name));
    own.extend([KEY, "id-slotmesh", "route"].map(str::as_bytes));
    let is_applications = |(name, _): &(&[u8], &[u8])| {
        let of_stream = name.strip_suffix(b"-stream");
        !own.iter().any(|own| own == name || Some(*own) == of_stream)
    };
    let passed = cookie::request_cookies(&request.headers).filter(is_applications);
    assert!(passed.eq(cookie::request_cookies(sent).filter(is_applications)));

    // HTTP/2 sends the cookies in several lines, and HTTP/1.1 in one.
    let mut joined = request_with(sent.clone());
    headers::join_lines(&mut joined.headers, COOKIE, b"; ");
    assert_eq!(take(&mut joined), visit);
    visit
}

/// What the router sets leads back to the slot, and no shared cache may store it.
fn check_response(
    cookies: &VisitorCookieHandler,
    config: &Config,
    (visit, served): (&VisitorRequestContext, &VisitorResponseContext),
    from_pod: HeaderMap,
    limit: usize,
) {
    let count = from_pod.get_all(SET_COOKIE).iter().count();
    let (mut response, ()) = Response::new(()).into_parts();
    response.headers = from_pod;
    let view = VisitorPlacer {
        table: &RoutingTable::default(),
        idle_seconds: config.idle_seconds,
    };
    within_memory(limit, || {
        tag::add_tags_to_response(&config.key, &mut response.headers, |_| {
            SlotSelectingTag::default_for_slot(served.slot)
        });
        cookies.write_to_response(visit, served, &view, &mut response);
    });
    let lines = response.headers.get_all(SET_COOKIE);
    assert!(lines.iter().count() >= count);
    for line in lines.iter().skip(count) {
        let cache_control = response.headers.get(CACHE_CONTROL).unwrap();
        assert!(cache_control.as_bytes().starts_with(b"private"));
        let (pair, _) = line.to_str().unwrap().split_once(';').unwrap();
        assert!(
            config.cookie.set_key || cookie::split_before_value(pair.as_bytes(), KEY).is_none()
        );
        let mut next = request_with(HeaderMap::from_iter([(COOKIE, pair.parse().unwrap())]));
        let next_visit = cookies
            .take_from_request(&mut next, &[].into(), || 42)
            .unwrap();
        // A tag that is only renewed keeps its slot.
        let is_renewed = next_visit
            .key
            .is_some_and(|next| visit.key.is_some_and(|key| key.tag == next.tag));
        assert!(
            next_visit.slot() == Some(served.slot) || is_renewed || pair.ends_with("-stream=1")
        );
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let requests = [
        "accept: image/png",
        "cookie: a=1; id=TAG; b=2\nx-forwarded-proto: https, http",
        "cookie: id=\"%7bsm.0000a%7d\"\nsec-fetch-site: cross-site\nsec-fetch-dest: document",
        "cookie: idx=TAG\ncookie: id=TAGx=\nforwarded: for=a;Proto=https\nsec-fetch-dest: script",
        "cookie: id={user:42}.cart",
        "cookie: id-slotmesh=1-a1-3fff-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff\nsec-fetch-dest: empty",
        "cookie: id=TAG; route=1-a1-7-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff-9-3c; route-stream=1",
        "cookie: id={sm.0aBcD}; id-slotmesh=1-a1-7-0-6b2e0000-0-c3-d4-2a-0-0-0-1-0-0",
    ];
    let responses = [
        "content-type: text/event-stream; charset=utf-8",
        "set-cookie: id = \"x\"; Path=/a\ncache-control: private=\"a, b\", S-MaxAge=9",
        "set-cookie: id=deleted; expires=Thu, 01-Jan-1970 00:00:01 GMT\nexpires: 0",
        "set-cookie: id=x; max-age=-1\nsurrogate-control: content=\"ESI/1.0\", max-age=9",
    ];
    let mut seeds = Vec::new();
    for request in requests {
        for (settings, response) in (0..).zip(responses) {
            let text = format!("{request}\n\n{response}").replace(
                "TAG",
                &SlotSelectingTag::default_for_slot(SERVED.slot).to_string(),
            );
            seeds.push([&[settings], text.as_bytes()].concat());
        }
    }
    seeds
}
