//! Remembers when members last got a certificate. Every member asks for a new one in the middle of
//! its certificate's life, and the operator reports members that do not. Nothing stops working when
//! a certificate expires, because it is the map that revokes members, but a person should know.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slotmesh_map::identity::Uid;
use slotmesh_map::map::Member;
use slotmesh_transport::authority::CERTIFICATE_LIFETIME;

/// An agent with a new certificate is listed within this time, or not at all.
const LISTED_WITHIN: Duration = Duration::from_secs(60);

/// Certificates of the members of one cluster.
pub(super) struct Certificates {
    lifetime: Duration,
    since: Instant,
    issued: BTreeMap<Uid, Instant>,
}

impl Certificates {
    pub(super) fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            since: Instant::now(),
            issued: BTreeMap::new(),
        }
    }

    pub(super) fn issued_to(&mut self, member: Uid, now: Instant) {
        self.issued.insert(member, now);
    }

    /// Names of members that got no certificate for three quarters of a certificate's life. If this
    /// operator never issued one to a member, another operator may have issued one with a longer
    /// life. A failed member is left out: it is absent, which says nothing about renewals.
    pub(super) fn overdue<'a>(
        &mut self,
        members: impl IntoIterator<Item = &'a Member>,
        now: Instant,
    ) -> Vec<String> {
        let listed: BTreeMap<Uid, &Member> = members
            .into_iter()
            .map(|member| (member.uid, member))
            .collect();
        // If a certificate was issued only now, its member may be missing in this map and be listed
        // in the next one.
        let new = |at: &Instant| now.saturating_duration_since(*at) < LISTED_WITHIN;
        self.issued
            .retain(|uid, at| new(at) || listed.contains_key(uid));
        let unknown = (self.since, self.lifetime.max(CERTIFICATE_LIFETIME));
        let late = |uid: &Uid| {
            let issued = self.issued.get(uid).map(|at| (*at, self.lifetime));
            let (at, life) = issued.unwrap_or(unknown);
            now.saturating_duration_since(at) > life / 4 * 3
        };
        let members = listed
            .values()
            .filter(|member| !member.failed && late(&member.uid));
        members.map(|member| member.name.clone()).collect()
    }
}

#[cfg(test)]
mod tests;
