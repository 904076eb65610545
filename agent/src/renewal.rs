//! Renews a member's certificate, with the same key, halfway through its lifetime. Nothing else
//! changes: no epoch, no connection. If no operator renews the certificate, members that the map
//! lists still accept it after it has expired: only the map revokes a member, expiry does not.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use slotmesh_mesh::identity::Keypair;
use slotmesh_transport::driver::Dialer;
use slotmesh_transport::endpoint::Credentials;

use crate::config::Config;
use crate::jitter::jittered;
use crate::join::{Failure, Route, certify};
use crate::mesh_port::MeshPort;
use crate::metrics::Metrics;
use crate::trust::Anchors;
use crate::validity::{PAUSE_MIN, Validity};

/// Longest sleep before the clock is read again, because a machine that was suspended wakes late.
const SLEEP_MAX: Duration = Duration::from_secs(30);
/// Number of different causes that are logged while one renewal is delayed.
const CAUSES_MAX: usize = 16;

/// Everything needed to renew the certificate of a membership.
pub(crate) struct Renewal {
    pub(crate) config: Config,
    pub(crate) mesh_port: Arc<MeshPort>,
    pub(crate) metrics: Metrics,
    pub(crate) keypair: Keypair,
    pub(crate) anchors: Anchors,
    pub(crate) validity: Validity,
    pub(crate) dialer: Dialer,
}

impl Renewal {
    /// Renews the certificate again and again, for as long as the membership lasts.
    pub(crate) async fn run(mut self) {
        loop {
            self.metrics.certificate(self.validity.until);
            wait_until(self.validity.renewal()).await;
            self.validity = self.renew().await;
        }
    }

    async fn renew(&self) -> Validity {
        let (mut pause, mut route, mut logged) = (PAUSE_MIN, Route::default(), BTreeSet::new());
        loop {
            let failure = match self.attempt(&mut route).await {
                Ok(validity) => {
                    self.metrics.renewal("renewed");
                    tracing::info!(
                        cluster = self.config.cluster_name,
                        valid_seconds = validity.life().as_secs(),
                        "certificate renewed"
                    );
                    return validity;
                }
                Err(failure) => failure,
            };
            self.metrics.renewal(failure.outcome());
            if failure.follow_redirect(&mut route) {
                continue;
            }
            let cause = failure.to_string();
            // An early failure needs no warning: a change of leaders takes a while, and half of the
            // life is left.
            let late = self.validity.is_late(SystemTime::now());
            if late && logged.len() < CAUSES_MAX && logged.insert(cause.clone()) {
                tracing::warn!(
                    cluster = self.config.cluster_name,
                    outcome = failure.outcome(),
                    next_step = failure.next_step(),
                    "the certificate is not renewed; members that the map lists accept it even \
                     when it has expired: {cause}"
                );
            } else {
                tracing::debug!(cause, "the certificate is not renewed yet");
            }
            tokio::time::sleep(jittered(pause)).await;
            pause = (pause * 2).min(self.validity.pause_max());
        }
    }

    async fn attempt(&self, route: &mut Route) -> Result<Validity, Failure> {
        let certified = certify(&self.config, &self.mesh_port, route, &self.keypair).await?;
        // The agent needs only the certificate, so it closes the connection to the operator.
        tokio::spawn(certified.joining.finish());
        if certified.anchors != self.anchors {
            return Err(Failure::TrustReplaced);
        }
        let validity = Validity::of(&certified.chain, SystemTime::now())?;
        let credentials = Credentials {
            chain: certified.chain,
            keypair: self.keypair.clone(),
        };
        if let Some(client) = self.mesh_port.renew(credentials)? {
            self.dialer.set(client);
        }
        Ok(validity)
    }
}

/// Returns at that time by the machine's clock, or moments after it.
async fn wait_until(time: SystemTime) {
    while let Ok(left) = time.duration_since(SystemTime::now()) {
        tokio::time::sleep(left.min(SLEEP_MAX).max(Duration::from_millis(1))).await;
    }
}
