//! What routers remember of a visitor, in a cookie.
//!
//! It is written as hexadecimal numbers with `-` between them, which no front end quotes or
//! encodes. 0 stands for what is missing. Later releases may append numbers. A client can forge a
//! record as it can choose a key, so nothing in it is passed on to a pod.

use std::fmt;

use slotmesh_map::slot::Slot;

const VERSION: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Random. Every router derives the visitor's next place from it.
    pub id: u32,
    pub slot: Slot,
    /// Fingerprint of the key cookie that the browser had when this was written. The record
    /// overrides the slot of that key, and of no other.
    pub key: Option<u32>,
    /// Unix time of a recent request, or [`Record::LOGGED_OUT`].
    pub seen_at: u64,
    pub has_opened_stream: bool,
    /// The [`crate::table::Assignment::history`] of the slot. By it, routers know their cluster's
    /// records under any name.
    pub history: u32,
    /// The pod that had the visitor's slot, and so has the session. If it is missing, the visitor
    /// stays in the slot whoever owns it.
    pub session_owner: Option<SlotOwner>,
    pub former: Option<FormerPlace>,
    /// Counts a visitor's records, from 1. A browser has several after a change of the cookie's
    /// name, path or domain, and the highest revision is the newest. Routers of 0.4.0 write none.
    pub revision: u32,
    /// The visitor's last request came at most this long after `seen_at`. A visitor's first record
    /// lacks it. So a client that sends it has shown that it stores renewed cookies.
    pub renewal_seconds: Option<u32>,
}

/// The owner of a slot, as a cookie names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotOwner {
    /// Fingerprint of the pod's UID. Tokens do not identify a pod: they also rise without a move.
    pub pod: u32,
    /// Tells a router that sees another owner whether its map is newer or older.
    pub token: u64,
}

/// Where the visitor was before, for `Slotmesh-Previous-Owner`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerPlace {
    pub slot: Slot,
    pub pod: u32,
    /// Unix time.
    pub left_at: u64,
}

impl Record {
    /// The pod has deleted its session cookie, so the visitor counts as idle at once.
    pub const LOGGED_OUT: u64 = 0;

    /// The pod that has the session, unless the record is of another cluster behind the same host.
    pub fn session_owner_in(&self, history: u32) -> Option<SlotOwner> {
        self.session_owner.filter(|_| self.history == history)
    }

    /// The place of this record, for a visitor who leaves it now.
    pub fn left(&self, now: u64) -> Option<FormerPlace> {
        Some(FormerPlace {
            slot: self.slot,
            pod: self.session_owner?.pod,
            left_at: now,
        })
    }

    pub fn parse(value: &[u8]) -> Option<Self> {
        // Each cookie of a request is tried, and most are the application's.
        if !value.starts_with(b"1-") {
            return None;
        }
        let fields = str::from_utf8(value).ok()?.split('-');
        let mut fields = fields.map(|field| u64::from_str_radix(field, 16).ok());
        let mut numbers = [0; 12];
        for number in &mut numbers {
            *number = fields.next()??;
        }
        #[rustfmt::skip]
        let [
            VERSION, id, slot, key, seen_at, has_opened_stream,
            history, pod, token,
            former_slot, former_pod, left_at,
        ] = numbers else {
            return None;
        };
        // The records of 0.4.0 end here.
        let mut appended = || u32::try_from(fields.next()??).ok();
        let (revision, renewal_seconds) = (appended(), appended());
        let session_owner = SlotOwner {
            pod: pod.try_into().ok()?,
            token,
        };
        let former = FormerPlace {
            slot: Slot::new(former_slot.try_into().ok()?)?,
            pod: former_pod.try_into().ok()?,
            left_at,
        };
        Some(Self {
            id: id.try_into().ok()?,
            slot: Slot::new(slot.try_into().ok()?)?,
            key: (key != 0).then_some(key.try_into().ok()?),
            seen_at,
            has_opened_stream: has_opened_stream != 0,
            history: history.try_into().ok()?,
            session_owner: (pod != 0).then_some(session_owner),
            former: (former_pod != 0).then_some(former),
            revision: revision.unwrap_or(0),
            renewal_seconds: renewal_seconds.filter(|seconds| *seconds > 0),
        })
    }
}

impl fmt::Display for Record {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let visitor = [
            self.id.into(),
            self.slot.number().into(),
            self.key.unwrap_or(0).into(),
            self.seen_at,
            self.has_opened_stream.into(),
            self.history.into(),
        ];
        let session_owner = self
            .session_owner
            .map_or([0; 2], |owner| [owner.pod.into(), owner.token]);
        let former = self.former.map_or([0; 3], |place| {
            [place.slot.number().into(), place.pod.into(), place.left_at]
        });
        let appended = [self.revision, self.renewal_seconds.unwrap_or(0)].map(u64::from);
        write!(formatter, "{VERSION:x}")?;
        let numbers = visitor.into_iter().chain(session_owner).chain(former);
        let mut numbers = numbers.chain(appended);
        numbers.try_for_each(|number| write!(formatter, "-{number:x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Browsers keep such values, so these forms must stay readable.
    const OF_0_4: &str = "1-a1-3fff-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff";
    const WHOLE: &str = "1-a1-3fff-b2-6b2e0000-1-c3-d4-2a-7-e5-6b2dffff-9-3c";

    #[test]
    fn a_record_is_read_as_it_was_written() {
        let whole = Record {
            id: 0xa1,
            slot: Slot::new(16383).unwrap(),
            key: Some(0xb2),
            seen_at: 0x6b2e_0000,
            has_opened_stream: true,
            history: 0xc3,
            revision: 9,
            renewal_seconds: Some(60),
            session_owner: Some(SlotOwner {
                pod: 0xd4,
                token: 42,
            }),
            former: Some(FormerPlace {
                slot: Slot::new(7).unwrap(),
                pod: 0xe5,
                left_at: 0x6b2d_ffff,
            }),
        };
        assert_eq!(whole.to_string(), WHOLE);
        let least = Record {
            key: None,
            has_opened_stream: false,
            session_owner: None,
            former: None,
            renewal_seconds: None,
            ..whole
        };
        let earlier = Record {
            revision: 0,
            renewal_seconds: None,
            ..whole
        };
        assert_eq!(Record::parse(OF_0_4.as_bytes()), Some(earlier));
        for record in [whole, least] {
            assert_eq!(Record::parse(record.to_string().as_bytes()), Some(record));
        }
        let of_later_release = format!("{WHOLE}-more");
        assert_eq!(Record::parse(of_later_release.as_bytes()), Some(whole));
    }

    #[test]
    fn what_no_router_has_written_is_no_record() {
        for (part, instead) in [
            (OF_0_4, ""),
            ("1-a1", "2-a1"),
            ("a1", "100000000"),
            ("3fff", "4000"),
            ("2a", "x"),
            ("-6b2dffff", ""),
        ] {
            let value = OF_0_4.replacen(part, instead, 1);
            assert_eq!(Record::parse(value.as_bytes()), None, "{value}");
        }
    }
}
