//! The rules by which an agent makes a Valkey or Redis server follow the map. They do no I/O, so
//! the agent and the simulator run the same code.
//!
//! ```text
//!   the map ─────▶ Desired ─┐     ┌─ steps: meet, forget, claim, migrate ─┐
//!                           ├─────┼─ roles: attach, detach, switch over ──┼─▶ gate ─▶ Permit
//!   the servers ─▶ Survey ──┘     └─ failover: take over ─────────────────┘    └────▶ Wait
//! ```
//!
//! **The map says who should be the primary, and the servers say who has the keys.** The three
//! modules in the middle propose commands. Only [`gate`] makes a [`Permit`], and the agent sends no
//! command without one. [`Follower`] runs all of it for one server. It also finds out whether that
//! server was [`replaced`], and so must take no writes.
//!
//! # Who takes over from a primary
//!
//! | step | who | what |
//! |---|---|---|
//! | 1 | the agents of the shard | find which replicas are in sync ([`sync`]). The map calls those ready |
//! | 2 | the operator, or without it every agent | gives the slots to the first of `Map::successors` that lives |
//! | 3 | an agent of the shard | makes the replica with the most writes the primary ([`failover`]) |
//! | 4 | the agent of the map's choice | switches over without loss, if step 3 took another one ([`roles`]) |

mod absences;
mod command;
mod demotion;
mod desired;
pub mod failover;
mod findings;
#[cfg(test)]
mod fixture;
mod follower;
pub mod gate;
mod info;
mod lag;
mod life;
mod missed_moves;
pub mod replaced;
mod restarts;
pub mod roles;
mod steps;
mod survey;
pub mod sync;
mod topology;
mod turns;
mod twins;

pub use command::{Claim, Command, SlotMigration};
pub use desired::{Cell, Desired, Disk, Listed, Pod, Share};
pub use findings::Findings;
pub use follower::{Decision, Follower, KeyLoss, Next, Poll};
pub use gate::{Permit, Proof, Wait};
pub use info::{Info, Link};
pub use life::{Block, FROZEN_AFTER, Failure};
pub use replaced::Replaced;
pub use steps::Activity;
pub use survey::{Reply, ServerAnswer, Survey};
pub use topology::{Node, Topology};
