//! A request that has reached an owner, until its response has ended; and the reasons to end a
//! stream early.

use std::future::pending;
use std::sync::Arc;

use crate::metrics::Counted;
use crate::routes::Route;
use crate::server::Client;
use crate::shutdown;
use crate::upstream::Connection;

/// Why the router closes a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    KeyMoved,
    OwnerFailed,
    Shutdown,
}

impl Interruption {
    pub const ALL: [Self; 3] = [Self::KeyMoved, Self::OwnerFailed, Self::Shutdown];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::KeyMoved => "KeyMoved",
            Self::OwnerFailed => "OwnerFailed",
            Self::Shutdown => "Shutdown",
        }
    }
}

/// The two ends of a request.
#[derive(Clone)]
pub struct Exchange {
    pub client: Arc<Client>,
    pub route: Route,
    /// Without a key, the route's slot was picked at random and means nothing.
    pub has_key: bool,
}

impl Exchange {
    pub fn add_cost(&self, messages: u64) {
        if self.has_key {
            self.client.router.costs.add(self.route.slot, messages);
        }
    }

    pub fn count_stream(&self) -> Counted {
        Counted::new(&self.client.router.metrics.streams)
    }

    pub fn count_closed(&self, why: Interruption) {
        self.client.router.metrics.count_closed(why);
    }

    /// Returns when a stream must be closed, so that its client reconnects.
    pub async fn interrupted(self) -> Interruption {
        let router = &self.client.router;
        let moved = async {
            match self.has_key {
                true => self.route.moved(&router.routes).await,
                false => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.route.upstream.failed() => Interruption::OwnerFailed,
            () = moved => Interruption::KeyMoved,
            () = shutdown::turn_to_close(router) => {
                // Otherwise the client's next stream would come over the same connection.
                self.client.close();
                Interruption::Shutdown
            }
        }
    }
}

/// What a response occupies while it runs.
pub struct Running {
    pub exchange: Exchange,
    pub connection: Option<Connection>,
    pub _counted: Counted,
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.exchange.route.upstream.release(connection);
        }
    }
}
