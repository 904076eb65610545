//! What routers remember of a visitor, in a cookie.
//!
//! It is written as hexadecimal numbers with `-` between them, which no front end quotes or
//! encodes. 0 stands for what is missing. Later releases may append numbers. A client can forge a
//! visitor cookie as it can choose a key, so nothing in it is passed on to a pod.

use std::fmt;
use std::num::NonZeroU32;

use slotmesh_map::slot::Slot;

const COOKIE_FORMAT_VERSION: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisitorCookie {
    /// The visitor's random ID, which every router hashes to the same pod and slot.
    pub id: u32,
    pub slot: Slot,
    /// The fingerprint of the key cookie that the browser had when this cookie was written. The
    /// visitor cookie overrides the slot of that key, and of no other.
    pub key_fingerprint: Option<u32>,
    pub activity: VisitorLastActivity,
    pub has_opened_stream: bool,
    /// A hash of the cluster and its era ([`crate::table::SlotAssignment::cluster_era_hash`]). It
    /// lets routers recognize their cluster's visitor cookies under any name.
    pub cluster_era_hash: u32,
    /// The pod that had the visitor's slot, and so has the session. If it is missing, the visitor
    /// stays in the slot whoever owns it.
    pub session_owner: Option<RememberedSlotOwner>,
    /// The fingerprint of the visitor's former pod, if `session_owner` replaced it provisionally
    /// while it may still have been running. The visitor returns if that pod gets the slot back.
    pub suspected_pod: Option<u32>,
    pub former_place: Option<PreviousVisitorPlacement>,
    /// A number that rises each time that the visitor's cookie is rewritten. A browser has several
    /// visitor cookies after a change of the cookie's name, path or domain, and the highest
    /// revision is the newest. Routers of 0.4.0 write none.
    pub revision: Option<NonZeroU32>,
    pub renewal: LastActivityAccuracy,
    /// Whether the cookie was written with `keepSlotsInUse`, so that its slot stays with the pod
    /// while the visitor is active. Routers up to 0.7.0 name a pod only in such cookies.
    pub was_written_with_keep_slots_in_use: bool,
}

/// A visitor's last activity. A later time compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VisitorLastActivity {
    /// The pod has deleted its session cookie, so the visitor counts as idle at once.
    LoggedOut,
    /// The Unix time of one of the visitor's recent requests, in seconds.
    SeenAt(u64),
}

impl VisitorLastActivity {
    /// The seconds between two activities, in either order. The distance between a logout and a
    /// request is `u64::MAX`.
    pub fn seconds_apart_from(self, other: Self) -> u64 {
        match (self, other) {
            (Self::SeenAt(one), Self::SeenAt(other)) => one.abs_diff(other),
            (Self::LoggedOut, Self::LoggedOut) => 0,
            _ => u64::MAX,
        }
    }
}

/// Whether the [`VisitorLastActivity`] in a cookie can be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastActivityAccuracy {
    /// Nothing shows that the client stores renewals of this cookie, so the visitor may be active
    /// at any time. A visitor's first cookie always has this value, because some clients never
    /// store another.
    NotYetObserved,
    /// The visitor's last request came at most this long after the time in the cookie.
    Within { seconds: u32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedSlotOwner {
    /// Fingerprint of the pod's UID. Tokens do not identify a pod: they also rise without a move.
    pub pod_fingerprint: u32,
    /// The slot's fencing token. It tells a router that sees another owner whether its own map is
    /// newer or older.
    pub token: u64,
}

/// The slot and pod that a visitor had before its last move, for the header
/// `Slotmesh-Previous-Owner`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PreviousVisitorPlacement {
    pub slot: Slot,
    pub pod_fingerprint: u32,
    /// The Unix time at which the visitor left that pod, in seconds.
    pub left_at: u64,
}

impl VisitorCookie {
    /// The pod that has the session, unless the visitor cookie belongs to another cluster behind
    /// the same host.
    pub fn slot_owner_if_same_cluster_and_era(&self, history: u32) -> Option<RememberedSlotOwner> {
        self.session_owner
            .filter(|_| self.cluster_era_hash == history)
    }

    /// The previous slot and pod to record in the cookie of a visitor who now gets another slot, at
    /// the pod with the fingerprint `pod`. They are unchanged if the visitor stays with its pod.
    pub fn previous_placement_after_move(
        &self,
        pod: u32,
        now: u64,
    ) -> Option<PreviousVisitorPlacement> {
        let left = PreviousVisitorPlacement {
            slot: self.slot,
            pod_fingerprint: self.session_owner?.pod_fingerprint,
            left_at: now,
        };
        if left.pod_fingerprint == pod {
            self.former_place
        } else {
            Some(left)
        }
    }

    pub fn parse(value: &[u8]) -> Option<Self> {
        // Reject other cookies quickly: every cookie of a request is tried, and most are the
        // application's.
        if !value.starts_with(b"1-") {
            return None;
        }
        let mut fields = str::from_utf8(value)
            .ok()?
            .split('-')
            .map(|field| u64::from_str_radix(field, 16).ok());
        let mut numbers = [0; 12];
        for number in &mut numbers {
            *number = fields.next()??;
        }
        #[rustfmt::skip]
        let [
            COOKIE_FORMAT_VERSION, id, slot, key, seen_at, has_opened_stream,
            history, pod, token,
            former_slot, former_pod, left_at,
        ] = numbers else {
            return None;
        };
        // The remaining fields are optional, because routers of 0.4.0 do not write them.
        let mut appended = || u32::try_from(fields.next()??).ok();
        let (revision, renewal_seconds) = (appended(), appended());
        let is_slot_kept = appended().is_none_or(|number| number != 0);
        let suspected_pod = appended().filter(|pod| *pod != 0);
        let session_owner = RememberedSlotOwner {
            pod_fingerprint: pod.try_into().ok()?,
            token,
        };
        let former = PreviousVisitorPlacement {
            slot: Slot::new(former_slot.try_into().ok()?)?,
            pod_fingerprint: former_pod.try_into().ok()?,
            left_at,
        };
        Some(Self {
            id: id.try_into().ok()?,
            slot: Slot::new(slot.try_into().ok()?)?,
            key_fingerprint: (key != 0).then_some(key.try_into().ok()?),
            activity: match seen_at {
                0 => VisitorLastActivity::LoggedOut,
                time => VisitorLastActivity::SeenAt(time),
            },
            has_opened_stream: has_opened_stream != 0,
            cluster_era_hash: history.try_into().ok()?,
            session_owner: (pod != 0).then_some(session_owner),
            suspected_pod,
            former_place: (former_pod != 0).then_some(former),
            revision: revision.and_then(NonZeroU32::new),
            renewal: match renewal_seconds {
                None | Some(0) => LastActivityAccuracy::NotYetObserved,
                Some(seconds) => LastActivityAccuracy::Within { seconds },
            },
            was_written_with_keep_slots_in_use: is_slot_kept,
        })
    }
}

impl fmt::Display for VisitorCookie {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let visitor = [
            self.id.into(),
            self.slot.number().into(),
            self.key_fingerprint.unwrap_or(0).into(),
            match self.activity {
                VisitorLastActivity::LoggedOut => 0,
                VisitorLastActivity::SeenAt(time) => time,
            },
            self.has_opened_stream.into(),
            self.cluster_era_hash.into(),
        ];
        let session_owner = self
            .session_owner
            .map_or([0; 2], |owner| [owner.pod_fingerprint.into(), owner.token]);
        let former = self.former_place.map_or([0; 3], |place| {
            [
                place.slot.number().into(),
                place.pod_fingerprint.into(),
                place.left_at,
            ]
        });
        let renewal_seconds = match self.renewal {
            LastActivityAccuracy::NotYetObserved => 0,
            LastActivityAccuracy::Within { seconds } => seconds,
        };
        let revision = self.revision.map_or(0, NonZeroU32::get);
        let appended = [
            revision,
            renewal_seconds,
            self.was_written_with_keep_slots_in_use.into(),
            self.suspected_pod.unwrap_or(0),
        ]
        .map(u64::from);
        write!(formatter, "{COOKIE_FORMAT_VERSION:x}")?;
        visitor
            .into_iter()
            .chain(session_owner)
            .chain(former)
            .chain(appended)
            .try_for_each(|number| write!(formatter, "-{number:x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Browsers keep such values, so these forms must stay readable.
    const OF_0_4: &str = "1-a1-3fff-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff";
    const OF_0_7: &str = "1-a1-3fff-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff-9-3c";
    const WHOLE: &str = "1-a1-3fff-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff-9-3c-1-f6";

    #[test]
    fn a_visitor_cookie_is_read_as_it_was_written() {
        let whole = VisitorCookie {
            id: 0xa1,
            slot: Slot::new(16383).unwrap(),
            key_fingerprint: Some(0xb2),
            activity: VisitorLastActivity::SeenAt(0x6b2e_0000),
            has_opened_stream: true,
            cluster_era_hash: 0xc3,
            revision: NonZeroU32::new(9),
            renewal: LastActivityAccuracy::Within { seconds: 60 },
            was_written_with_keep_slots_in_use: true,
            session_owner: Some(RememberedSlotOwner {
                pod_fingerprint: 0xd4,
                token: 42,
            }),
            suspected_pod: Some(0xf6),
            former_place: Some(PreviousVisitorPlacement {
                slot: Slot::new(7).unwrap(),
                pod_fingerprint: 0xe5,
                left_at: 0x6b2d_ffff,
            }),
        };
        assert_eq!(whole.to_string(), WHOLE);
        let least = VisitorCookie {
            key_fingerprint: None,
            has_opened_stream: false,
            session_owner: None,
            suspected_pod: None,
            former_place: None,
            was_written_with_keep_slots_in_use: false,
            activity: VisitorLastActivity::LoggedOut,
            renewal: LastActivityAccuracy::NotYetObserved,
            ..whole
        };
        let of_0_7 = VisitorCookie {
            suspected_pod: None,
            ..whole
        };
        let earlier = VisitorCookie {
            revision: None,
            renewal: LastActivityAccuracy::NotYetObserved,
            ..of_0_7
        };
        assert_eq!(VisitorCookie::parse(OF_0_4.as_bytes()), Some(earlier));
        assert_eq!(VisitorCookie::parse(OF_0_7.as_bytes()), Some(of_0_7));
        for visitor_cookie in [whole, least] {
            assert_eq!(
                VisitorCookie::parse(visitor_cookie.to_string().as_bytes()),
                Some(visitor_cookie)
            );
        }
        let of_later_release = format!("{WHOLE}-more");
        assert_eq!(
            VisitorCookie::parse(of_later_release.as_bytes()),
            Some(whole)
        );
    }

    #[test]
    fn what_no_router_has_written_is_no_visitor_cookie() {
        for (part, instead) in [
            (OF_0_4, ""),
            ("1-a1", "2-a1"),
            ("a1", "100000000"),
            ("3fff", "4000"),
            ("2a", "x"),
            ("-6b2dffff", ""),
        ] {
            let value = OF_0_4.replacen(part, instead, 1);
            assert_eq!(VisitorCookie::parse(value.as_bytes()), None, "{value}");
        }
    }
}
