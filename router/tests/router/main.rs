//! The real program between scripted agents, owners and clients, on loopback.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

mod agents;
mod conformance;
mod failover;
mod http;
mod limits;
mod rig;
mod streams;
mod wire;
