//! The rules by which an agent makes a Valkey or Redis server follow the map. They do no I/O, so
//! the agent and the simulator run the same code.
//!
//! ```text
//!   the map ─────▶ desired ─┐     ┌─ steps: meet, forget, claim, migrate ─┐
//!                           ├─────┼─ roles: attach, detach, switch over ──┼─▶ gate ─▶ permit
//!   the servers ─▶ survey ──┘     └─ failover: take over ─────────────────┘    └────▶ wait
//! ```
//!
//! **The map says who should be the primary, and the servers say who has the keys.** The three
//! modules in the middle propose commands. Only [`gate`] creates a [`CommandPermit`], and the agent
//! sends no command without one. [`ServerReconciler`] runs all these steps for one server. It also
//! detects when that server was [`replaced`], and therefore must not accept writes.
//!
//! # Terms
//!
//! * A *poll* is one round in which an agent queries its *own server* (one on its node), queries
//!   other servers as needed, and decides which commands to send.
//! * A *record* is, in this crate, a line of `CLUSTER NODES`: what one server knows about another.
//! * An *epoch* is Valkey's config epoch, and not the version of a map. If two servers claim a
//!   slot, the higher epoch wins. A *later owner* has some of a server's slots with a higher epoch.
//! * A server *hears* another if their cluster bus link is up. A *silent* server has not answered
//!   the agent in this poll.
//! * A *history* is a replication stream, identified by its replication ID.
//! * A server's *log* is its append-only file, and its *folder* is its data directory.
//! * A *blank* server has started with an empty folder, so it has a new node ID and no keys.
//! * A *stranger* is a server from outside the shard that now has the primary's address.
//!
//! # Who takes over from a primary
//!
//! | step | who | what |
//! |---|---|---|
//! | 1 | the agents of the shard | find which replicas are in sync ([`sync`]). The map marks those as ready |
//! | 2 | the operator, or without it every agent | gives the slots to the first of `Map::ready_replicas_in_takeover_order` that is alive |
//! | 3 | an agent of the shard | makes the replica with the most writes the primary ([`failover`]) |
//! | 4 | the agent of the map's choice | switches over without loss, if step 3 chose another replica ([`roles`]) |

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
mod stall;
mod steps;
mod survey;
pub mod sync;
mod topology;
mod turns;
mod twins;

pub use command::{ClusterCommand, SlotClaim, SlotMigration};
pub use desired::{
    CellServers, DesiredServerState, DiskWaitStatus, ListedServer, PodSlots, ServerPod,
};
pub use findings::OwnServerFindings;
pub use follower::{KeyLoss, PollDecision, PollInProgress, PollStep, ServerReconciler};
pub use gate::{CommandPermit, KeySafetyReason, WaitReason};
pub use info::{ReplicationLink, ServerInfo};
pub use life::{BlockingClientAction, PollFailure, SERVER_UNRESPONSIVE_AFTER};
pub use replaced::ReplacedServerCause;
pub use steps::OwnServerConditions;
pub use survey::{ServerAnswer, ServerQueryOutcome, ServerSurvey};
pub use topology::{ClusterNode, Topology};
