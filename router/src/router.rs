//! What all tasks of the router share.

use std::sync::Arc;

use tokio::sync::watch;

use crate::config::Config;
use crate::load::Costs;
use crate::metrics::Metrics;
use crate::routes::Routes;
use crate::shutdown::Phase;

pub struct Router {
    pub config: Config,
    pub routes: watch::Sender<Arc<Routes>>,
    pub phase: watch::Sender<Phase>,
    pub costs: Costs,
    pub metrics: Metrics,
}

impl Router {
    pub fn new(config: Config) -> prometheus::Result<Self> {
        Ok(Self {
            config,
            routes: watch::Sender::default(),
            phase: watch::Sender::new(Phase::Serving),
            costs: Costs::default(),
            metrics: Metrics::new()?,
        })
    }
}

/// For spreading work, never for secrets.
pub fn random() -> u32 {
    getrandom::u32().unwrap_or_default()
}
