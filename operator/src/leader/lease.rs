//! Leader election on a `coordination.k8s.io` Lease.
//!
//! The core ([`Election`]) is pure; [`Elector`] carries out its steps. Each write is guarded by
//! `resourceVersion`, so of two candidates one loses. A candidate judges by *observed change*, on a
//! local monotonic clock, whether the holder still renews the Lease; the times inside the Lease are
//! for people. A leader counts its tenure from the moment at which it *sent* its last successful
//! renewal, and gives up after the renew deadline. This deadline is shorter than the time after
//! which others may take the Lease, so a deposed leader has stopped writing by then. (These are the
//! rules of client-go's leader election, with its times.)
//!
//! Operators that stand by also listen to the leader over QUIC, and take the Lease as soon as the
//! leader is gone. If they are wrong about that, two operators lead for a moment. That does no
//! harm, because each map is written by compare-and-swap.

mod election;
mod elector;
mod holder;
mod tenure;

pub use election::{Election, Intent, LeaseView, Role, Step, Times, TimesError};
pub use elector::{Candidacy, Elector, ElectorError};
pub use tenure::{Evicted, Tenure};
