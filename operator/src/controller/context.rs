//! What the parts of a leader share.

use std::net::SocketAddr;
use std::sync::Arc;

use kube::Client;

use crate::cells;
use crate::controller::events::Recorder;
use crate::controller::keys::KeyStore;
use crate::controller::queue::Queue;
use crate::http::Health;
use crate::kubernetes::ApiServer;
use crate::leader::lease::Tenure;
use crate::views::Views;

/// What reconciling needs.
pub struct Context {
    pub(crate) client: Client,
    pub(crate) tenure: Tenure,
    pub(crate) keys: KeyStore,
    pub(crate) agent_image: String,
    pub(crate) join_address: SocketAddr,
    pub(crate) api: Arc<ApiServer>,
    pub(crate) shared: cells::Shared,
    pub(crate) recorder: Recorder,
    pub(crate) queue: Queue,
    pub(crate) health: Health,
    pub(crate) views: Arc<Views>,
}

impl Context {
    /// Addresses at which agents join, one a line: this operator's, then one that stays the same
    /// when operators move.
    pub(crate) fn join_addresses(&self) -> String {
        let all = [Some(self.join_address), self.views.join_service.address()];
        let lines = all.iter().flatten().map(|address| format!("{address}\n"));
        lines.collect()
    }
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context")
            .field("join_address", &self.join_address)
            .finish_non_exhaustive()
    }
}
