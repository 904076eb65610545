//! Reads a visitor's cookies from a request, and sets them in the response.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use hyper::HeaderMap;
use hyper::header::{HeaderValue, SET_COOKIE};
use hyper::http::{request, response};
use slotmesh_map::slot::Slot;

use super::place::VisitorPlacer;
use super::visitor_cookie::{
    LastActivityAccuracy, RememberedSlotOwner, VisitorCookie, VisitorLastActivity,
};
use super::{TaggedKey, VisitorRequestContext};
use crate::config::cookie::CookieConfig;
use crate::message::caching;
use crate::message::cookie::{
    self, BrowserFetchDestination, BrowserRequestProperties, CookieChange, SameSite,
};

/// The suffix that turns the visitor cookie's name into that of the stream cookie, which records
/// that the visitor has opened a stream.
const STREAM_COOKIE_NAME_SUFFIX: &str = "-stream";
/// A visitor cookie is renewed this many times within `idleSeconds` or `maxAgeSeconds`, and not
/// with each request, because a response with a cookie cannot be cached.
const COOKIE_RENEWALS_PER_TIMEOUT: u64 = 10;
/// The most visitor cookies that are read from one request. Each change of the cookie's name, path
/// or domain can leave one more in a browser.
const VISITOR_COOKIES_MAX: usize = 16;

pub struct VisitorCookieHandler {
    /// The name of the key cookie, from `router.key`.
    key_cookie_name: String,
    /// The name under which this router writes the visitor cookie.
    visitor_cookie_name: String,
    /// The name that the visitor cookie has if `router.cookie.name` is not set.
    default_visitor_cookie_name: String,
    config: CookieConfig,
    idle_seconds: Option<u64>,
}

/// The cookies of a request that concern the router.
#[derive(Default)]
struct RequestCookies {
    key: KeyCookieValue,
    visitor_cookies: Vec<VisitorCookie>,
    /// The names of visitor cookies that routers with another `router.cookie.name` have written.
    other_visitor_cookie_names: Vec<Vec<u8>>,
    has_stream_cookie: bool,
    /// Whether the request has any of the router's own cookies, which must be removed before it is
    /// forwarded.
    has_router_cookies: bool,
}

#[derive(Clone, Copy, Default)]
enum KeyCookieValue {
    #[default]
    Missing,
    Tagged(TaggedKey),
    Untagged,
}

/// Where and when a visitor's request was served.
pub struct VisitorResponseContext {
    pub slot: Slot,
    /// A hash of the cluster and era to which the owner's fencing token belongs (see
    /// [`VisitorCookie::cluster_era_hash`]).
    pub cluster_era_hash: u32,
    pub owner: RememberedSlotOwner,
    pub is_provisional: bool,
    /// See [`crate::table::SlotAssignment::replaces_suspected_pod`].
    pub replaces_suspected_pod: bool,
    /// Whether the request may have run, or may continue, for longer than `idleSeconds`.
    pub is_stream: bool,
    /// The Unix time of the response, in seconds.
    pub unix_seconds: u64,
}

impl VisitorCookieHandler {
    pub fn new(key: &str, config: CookieConfig, idle_seconds: Option<u64>) -> Self {
        let default_visitor_cookie_name = format!("{key}-slotmesh");
        let visitor_cookie = config
            .name
            .as_ref()
            .unwrap_or(&default_visitor_cookie_name)
            .clone();
        Self {
            key_cookie_name: key.into(),
            visitor_cookie_name: visitor_cookie,
            default_visitor_cookie_name,
            config,
            idle_seconds,
        }
    }

    /// Removes the visitor cookies and stream cookies from a request, and returns what they say
    /// about the visitor. `histories` has the `cluster_era_hash` of each of this router's maps.
    ///
    /// Returns `None` if the request has a key without a tag. The client has chosen that key, and
    /// may share it with others, so the key keeps its slot.
    pub fn take_from_request(
        &self,
        request: &mut request::Parts,
        histories: &BTreeSet<u32>,
        random: impl FnOnce() -> u32,
    ) -> Option<VisitorRequestContext> {
        let sent = self.classify_cookies(&request.headers, histories);
        if sent.has_router_cookies {
            cookie::edit_request_cookies(&mut request.headers, |pair| {
                let (name, _) = cookie::split_name_and_value(pair)?;
                self.is_router_cookie(name, &sent.other_visitor_cookie_names)
                    .then(Vec::new)
            });
        }
        let key = match sent.key {
            KeyCookieValue::Missing => None,
            KeyCookieValue::Tagged(key) => Some(key),
            KeyCookieValue::Untagged => return None,
        };
        let mut visitor_cookie = choose_visitor_cookie(&sent.visitor_cookies, key);
        if let Some(visitor_cookie) = &mut visitor_cookie {
            visitor_cookie.has_opened_stream |= sent.has_stream_cookie;
        }
        Some(VisitorRequestContext {
            key,
            visitor_cookie,
            visitor_id: visitor_cookie.map_or_else(random, |visitor_cookie| visitor_cookie.id),
            has_stream_cookie: sent.has_stream_cookie,
            context: BrowserRequestProperties::from_request(request),
        })
    }

    /// Finds the key cookie and the router's own cookies in a request. Routers with another
    /// `router.cookie.name` may run beside this one, or have run before it. So a visitor cookie
    /// counts under any name if its content shows that it belongs to this cluster.
    fn classify_cookies(&self, request: &HeaderMap, histories: &BTreeSet<u32>) -> RequestCookies {
        let mut sent = RequestCookies::default();
        let mut key = None;
        let mut stream_names = Vec::new();
        for (name, value) in cookie::request_cookies(request) {
            if name == self.key_cookie_name.as_bytes() {
                key.get_or_insert(value);
                continue;
            }
            if name.ends_with(STREAM_COOKIE_NAME_SUFFIX.as_bytes()) && value == b"1" {
                stream_names.push(name);
                continue;
            }
            let is_own = self.is_router_cookie(name, &[]);
            sent.has_router_cookies |= is_own;
            let visitor_cookie = VisitorCookie::parse(value)
                .filter(|_| sent.visitor_cookies.len() < VISITOR_COOKIES_MAX);
            if let Some(visitor_cookie) = visitor_cookie.filter(|visitor_cookie| {
                is_own || histories.contains(&visitor_cookie.cluster_era_hash)
            }) {
                sent.visitor_cookies.push(visitor_cookie);
                sent.other_visitor_cookie_names
                    .extend((!is_own).then(|| name.to_vec()));
            }
        }
        let mut stream_names = stream_names.into_iter();
        sent.has_stream_cookie =
            stream_names.any(|name| self.is_router_cookie(name, &sent.other_visitor_cookie_names));
        sent.has_router_cookies |= sent.has_stream_cookie || !sent.visitor_cookies.is_empty();
        sent.key = match key {
            None | Some(b"") => KeyCookieValue::Missing,
            Some(value) => {
                TaggedKey::parse(value).map_or(KeyCookieValue::Untagged, KeyCookieValue::Tagged)
            }
        };
        sent
    }

    /// Whether `name` is that of a visitor cookie or of its stream cookie.
    fn is_router_cookie(&self, name: &[u8], other_names: &[Vec<u8>]) -> bool {
        let of_stream = name.strip_suffix(STREAM_COOKIE_NAME_SUFFIX.as_bytes());
        let names = [
            self.visitor_cookie_name.as_bytes(),
            self.default_visitor_cookie_name.as_bytes(),
        ];
        names
            .into_iter()
            .chain(other_names.iter().map(Vec::as_slice))
            .any(|own| own == name || Some(own) == of_stream)
    }

    /// Adds the router's cookies to the response if they are new, changed or due for renewal. Any
    /// key cookie in the response must already have its tag.
    pub fn write_to_response(
        &self,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        placer: &VisitorPlacer<'_>,
        response: &mut response::Parts,
    ) {
        let from_pod = match cookie::cookie_change_in_response(
            &response.headers,
            &self.key_cookie_name,
            served.unix_seconds,
        ) {
            CookieChange::Untouched => CookieChange::Untouched,
            CookieChange::Set(value) => {
                TaggedKey::parse(value).map_or(CookieChange::Deleted, CookieChange::Set)
            }
            CookieChange::Deleted => CookieChange::Deleted,
        };
        let cookies = if self.must_not_set_cookies(visit, served, &response.headers) {
            Vec::new()
        } else {
            self.cookies_to_set(visit, served, from_pod, placer, &response.headers)
        };
        if !cookies.is_empty() || matches!(from_pod, CookieChange::Set(_)) {
            caching::make_private(&mut response.headers, response.status);
        }
        for (name, value) in cookies {
            if let Ok(line) =
                HeaderValue::try_from(self.format_set_cookie(&name, &value, visit.context))
            {
                response.headers.append(SET_COOKIE, line);
            }
        }
    }

    fn must_not_set_cookies(
        &self,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        response: &HeaderMap,
    ) -> bool {
        if let Some(visitor_cookie) = visit.visitor_cookie {
            // A router whose map lags must not overwrite a cookie from a router with a newer map.
            let is_next_owner = |session_owner: RememberedSlotOwner| {
                session_owner.pod_fingerprint != served.owner.pod_fingerprint
                    && session_owner.token > served.owner.token
            };
            let session_owner =
                visitor_cookie.slot_owner_if_same_cluster_and_era(served.cluster_era_hash);
            return visitor_cookie.slot == served.slot && session_owner.is_some_and(is_next_owner);
        }
        // A pod that sets a cookie has begun a new session. Any older session, whose cookie the
        // browser may have left out of this request, is over, so the router may set its cookies
        // too.
        if response.contains_key(SET_COOKIE) {
            return false;
        }
        let is_mere_asset = match visit.context.purpose {
            // An image does not need a particular pod, and a late response could replace the cookie
            // that a login has received meanwhile.
            BrowserFetchDestination::Asset => !served.is_stream,
            // The response for a script file gets the visitor cookie unless it is publicly
            // cacheable. If the browser has cached the page, the script is its last request before
            // the page makes parallel calls, which all need the cookie.
            BrowserFetchDestination::Script => caching::is_publicly_cacheable(response),
            BrowserFetchDestination::PageOrFetch => false,
        };
        is_mere_asset
            || visit
                .context
                .browser_would_omit_cookie(self.config.same_site)
    }

    /// The names and values of the cookies that the response must set. `from_pod` is what the pod's
    /// response does to the key cookie.
    fn cookies_to_set(
        &self,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        from_pod: CookieChange<TaggedKey>,
        placer: &VisitorPlacer<'_>,
        response: &HeaderMap,
    ) -> Vec<(String, String)> {
        // A request without the key cookie does not show that the browser has none: it may withhold
        // a login from another site's request, or get one while this request runs. So the router
        // sets the key cookie only if `cookie.setKey` allows it.
        let may_set_key = self.config.set_key
            && from_pod == CookieChange::Untouched
            && visit.key.is_none_or(|key| key.is_tag_only);
        let tag = may_set_key
            .then(|| placer.tag_for_pod_and_slot(served.owner.pod_fingerprint, served.slot));
        // Keep the tag while the owner is provisional. That owner may be revoked, and the tag must
        // then lead back to the former pod.
        let is_outdated = |key: TaggedKey| {
            Some(key.tag) != tag
                && key
                    .tag
                    .ring_distance_from_pod(served.owner.pod_fingerprint)
                    .is_none()
                && !served.is_provisional
        };
        let new_tag = tag.filter(|_| visit.key.is_none_or(is_outdated));
        let new_key = new_tag.and_then(|tag| TaggedKey::parse(&tag.prepend_to(b"")));
        let visitor_cookie = self.visitor_cookie_to_set(visit, served, from_pod, new_key, response);
        // The key cookie must last as long as the visitor cookie.
        let renews_key =
            may_set_key && visitor_cookie.is_some() && self.config.max_age_seconds.is_some();
        let renewed_tag = visit.key.filter(|_| renews_key).map(|key| key.tag);
        let can_fall_idle =
            self.idle_seconds.is_some() && visitor_cookie.or(visit.visitor_cookie).is_some();

        let mut cookies = Vec::new();
        if let Some(tag) = new_tag.or(renewed_tag) {
            cookies.push((self.key_cookie_name.clone(), tag.to_string()));
        }
        if let Some(mut visitor_cookie) = visitor_cookie {
            // With `keepSlotsInUse`, an idle visitor goes to the pod that its ID hashes to, so the
            // ID must hash to its current pod. That is not yet so in a visitor's first cookie, or
            // in one that was written without the setting.
            let has_unrelated_id = visitor_cookie.revision == Some(NonZeroU32::MIN)
                || visit
                    .visitor_cookie
                    .is_some_and(|sent| !sent.was_written_with_keep_slots_in_use);
            if has_unrelated_id && self.idle_seconds.is_some() {
                visitor_cookie.id = placer.find_visitor_id_that_hashes_to_pod(
                    visitor_cookie.id,
                    served.owner.pod_fingerprint,
                );
            }
            cookies.push((self.visitor_cookie_name.clone(), visitor_cookie.to_string()));
        }
        if served.is_stream && can_fall_idle && !visit.has_stream_cookie {
            cookies.push((
                format!("{}{STREAM_COOKIE_NAME_SUFFIX}", self.visitor_cookie_name),
                "1".into(),
            ));
        }
        cookies
    }

    /// The visitor cookie, if the browser needs a new one. `new_key` is the tag that this response
    /// sets.
    fn visitor_cookie_to_set(
        &self,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        from_pod: CookieChange<TaggedKey>,
        new_key: Option<TaggedKey>,
        response: &HeaderMap,
    ) -> Option<VisitorCookie> {
        let known_key = match from_pod {
            CookieChange::Set(key) => Some(key),
            // The request's key takes precedence over a new tag, because the browser may keep that
            // key under another domain.
            CookieChange::Untouched | CookieChange::Deleted => visit.key.or(new_key),
        };
        let mut visitor_cookie = self.next_visitor_cookie(visit, served, known_key);
        if from_pod == CookieChange::Deleted && visit.key.is_some() && self.idle_seconds.is_some() {
            visitor_cookie.activity = VisitorLastActivity::LoggedOut;
        }
        let is_due = match visit.visitor_cookie {
            Some(before) if self.needs_cookie_update(before, visitor_cookie) => true,
            // Delay the cookie's first renewal until a response is not publicly cacheable, because
            // setting a cookie keeps the response out of shared caches.
            Some(before) if before.renewal == LastActivityAccuracy::NotYetObserved => {
                visitor_cookie.renewal != LastActivityAccuracy::NotYetObserved
                    && !caching::is_publicly_cacheable(response)
            }
            // Rewrite the cookie if it records another renewal interval than this router uses.
            Some(before) => before.renewal != visitor_cookie.renewal,
            // Behind a CDN that forwards only the key cookie, every request lacks the visitor
            // cookie. That must not keep all responses out of the CDN's cache.
            None => visit.key.is_none() || !caching::is_publicly_cacheable(response),
        };
        is_due.then_some(visitor_cookie)
    }

    fn next_visitor_cookie(
        &self,
        visit: &VisitorRequestContext,
        served: &VisitorResponseContext,
        key: Option<TaggedKey>,
    ) -> VisitorCookie {
        let before = visit.visitor_cookie;
        let stayed = before.filter(|before| before.slot == served.slot);
        let owner_before = stayed
            .and_then(|before| before.slot_owner_if_same_cluster_and_era(served.cluster_era_hash));
        let named_no_pod = before.is_none_or(|before| before.session_owner.is_none());
        let session_owner = match owner_before {
            Some(owner) if owner.token > served.owner.token => Some(owner),
            // The cookie cannot name a pod to return to. Without an owner in it, the visitor
            // follows its slot, and so returns if the provisional owner is revoked.
            None if served.replaces_suspected_pod && named_no_pod => None,
            _ => Some(served.owner),
        };
        let suspected_pod = owner_before
            .filter(|_| served.replaces_suspected_pod)
            .and_then(|owner| stayed?.suspected_pod.or(Some(owner.pod_fingerprint)))
            .filter(|pod| *pod != served.owner.pod_fingerprint);
        let former = match stayed {
            Some(before) => before.former_place,
            None => before.and_then(|before| {
                before.previous_placement_after_move(
                    served.owner.pod_fingerprint,
                    served.unix_seconds,
                )
            }),
        };
        let has_opened_stream = served.is_stream
            || visit.has_stream_cookie
            || before.is_some_and(|before| before.has_opened_stream);
        let keeps_slots_in_use = self.idle_seconds.is_some();
        let last_revision = before.and_then(|before| before.revision);
        VisitorCookie {
            id: visit.visitor_id,
            slot: served.slot,
            key_fingerprint: key
                .map(|key| key.fingerprint)
                .or(before.and_then(|before| before.key_fingerprint)),
            activity: VisitorLastActivity::SeenAt(served.unix_seconds),
            has_opened_stream: has_opened_stream && keeps_slots_in_use,
            cluster_era_hash: served.cluster_era_hash,
            session_owner,
            suspected_pod,
            former_place: former,
            revision: Some(last_revision.map_or(NonZeroU32::MIN, |last| last.saturating_add(1))),
            renewal: match self.renewal_interval_seconds() {
                Some(seconds) if keeps_slots_in_use && before.is_some() => {
                    LastActivityAccuracy::Within { seconds }
                }
                _ => LastActivityAccuracy::NotYetObserved,
            },
            was_written_with_keep_slots_in_use: keeps_slots_in_use,
        }
    }

    /// Whether `before` is due for renewal, or `next` has new information about the visitor.
    fn needs_cookie_update(&self, before: VisitorCookie, next: VisitorCookie) -> bool {
        let age = next.activity.seconds_apart_from(before.activity);
        let renewal_seconds = self.renewal_interval_seconds();
        let without_renewal = VisitorCookie {
            activity: before.activity,
            revision: before.revision,
            renewal: before.renewal,
            ..next
        };
        renewal_seconds.is_some_and(|seconds| age >= seconds.into()) || before != without_renewal
    }

    fn renewal_interval_seconds(&self) -> Option<u32> {
        let seconds = self
            .cookie_timeout_seconds()?
            .div_ceil(COOKIE_RENEWALS_PER_TIMEOUT);
        seconds.try_into().ok()
    }

    /// The shorter of `idleSeconds` and `maxAgeSeconds`, within which a visitor cookie must be
    /// renewed. `None` if neither is set.
    fn cookie_timeout_seconds(&self) -> Option<u64> {
        let timeouts = [self.idle_seconds, self.config.max_age_seconds];
        timeouts.into_iter().flatten().min()
    }

    /// Builds the value of a `Set-Cookie` header. The attributes that browsers require for a cookie
    /// override the settings, because browsers would otherwise drop it.
    fn format_set_cookie(
        &self,
        name: &str,
        value: &str,
        context: BrowserRequestProperties,
    ) -> String {
        let config = &self.config;
        let lowercase = name.to_ascii_lowercase();
        let is_host_only = lowercase.starts_with("__host-");
        let is_secure = is_host_only
            || lowercase.starts_with("__secure-")
            || lowercase.starts_with("__http-")
            || config.same_site == SameSite::None
            || config.partitioned
            || config.secure.unwrap_or(context.is_https);
        let path = if is_host_only { "/" } else { &config.path };
        let domain = config.domain.as_ref().filter(|_| !is_host_only);
        let parts = [
            Some(format!("{name}={value}; Path={path}")),
            domain.map(|domain| format!("Domain={domain}")),
            config
                .max_age_seconds
                .map(|seconds| format!("Max-Age={seconds}")),
            Some(format!("HttpOnly; SameSite={:?}", config.same_site)),
            is_secure.then(|| "Secure".into()),
            config.partitioned.then(|| "Partitioned".into()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

/// Chooses the visitor cookie that decides where the visitor goes. `sent` must be in the order in
/// which the browser sent the cookies.
///
/// After the cookie's path or domain was widened, the first request in the new scope begins a
/// second visitor in the same browser. Browsers send the cookies of the narrower and older scope
/// first.
fn choose_visitor_cookie(sent: &[VisitorCookie], key: Option<TaggedKey>) -> Option<VisitorCookie> {
    // Ignore visitor cookies that were written for another key. The key is newer then: the
    // application has begun a session, or a 0.3.0 router has placed the visitor.
    let fitting = sent.iter().filter(|visitor_cookie| {
        key.is_none_or(|key| {
            visitor_cookie.key_fingerprint == Some(key.fingerprint)
                || key.may_have_been_set_with_cookie(visitor_cookie)
        })
    });
    // A visitor cookie from a 0.4.0 router has no revision, and the cookie that replaces it has
    // another ID.
    let first = fitting
        .clone()
        .find(|visitor_cookie| visitor_cookie.revision.is_some());
    let own =
        fitting.filter(|visitor_cookie| first.is_none_or(|first| first.id == visitor_cookie.id));
    let mut newest =
        *own.max_by_key(|visitor_cookie| (visitor_cookie.revision, visitor_cookie.activity))?;
    // Do not count the visitor as idle if its cookie may be misleading. A newer cookie with another
    // visitor ID in the same browser may have overwritten this one's renewals. And if the key is
    // still sent after a logout, the pod may have deleted only another copy of the session cookie.
    let is_overwritten =
        |other: &VisitorCookie| other.id != newest.id && other.activity > newest.activity;
    let has_session = newest.activity == VisitorLastActivity::LoggedOut && key.is_some();
    if has_session || sent.iter().any(is_overwritten) {
        newest.renewal = LastActivityAccuracy::NotYetObserved;
    }
    Some(newest)
}

#[cfg(test)]
mod tests;
