//! What a running cluster does, read from its API objects, its agents and its metrics.

pub mod events;
pub mod kept_map;
pub mod lookups;
pub mod measure;
pub mod monitoring;
pub mod record;
