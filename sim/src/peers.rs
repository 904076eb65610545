//! Other protocols on the same simulated network, for comparison with SlotMesh.
//!
//! ```text
//!   Agenda ── what is due ──▶ World ── message, timer ──▶ Protocol (foca, memberlist's model)
//!      ▲                        │  ▲                          │
//!      └── delay, loss, cuts ───┘  └──── Output, as data ─────┘
//! ```
//!
//! The network is the one of the simulator ([`slotmesh_sim::mesh::parts`]); only the members
//! differ.

pub mod crash;
pub mod foca;
pub mod memberlist;
pub mod protocol;
pub mod ticker;
pub mod world;
