//! The operator: reconciles GossipClusters, admits agents, decides which owner gets which slots,
//! and records each map by compare-and-swap. Only then does it sign the map and publish it into the
//! mesh.
//!
//! [`interface`] divides it in two halves. One speaks with Kubernetes ([`leader`], [`controller`],
//! [`views`], [`kubernetes`]). The other decides ([`slotmesh_planner`]) and speaks with agents
//! ([`cells`], [`join`]).

pub mod cells;
pub mod command_line;
pub mod config;
pub mod controller;
pub mod failover;
pub mod http;
pub mod install_check;
pub mod interface;
pub mod join;
pub mod kubernetes;
pub mod leader;
pub mod metrics;
pub mod namespaces;
pub mod views;
