//! The last seconds of an agent that was told to end. It leaves the mesh at once, but the
//! kube-proxy of each node learns this a moment later and sends look-ups to this agent until then.
//! The agent answers them.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::snapshot::Shared;

/// How long an agent goes on answering.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rerouting {
    /// Time until watches end. By then Services lead a client that asks again to another agent.
    pub(crate) watches: Duration,
    /// When no request has come for this time, Services no longer lead to this agent.
    pub(crate) quiet: Duration,
    /// Time for all of this. It ends even if clients still ask, because some clients know the pod's
    /// address.
    pub(crate) whole: Duration,
}

impl Rerouting {
    const NONE: Self = Self {
        watches: Duration::ZERO,
        quiet: Duration::ZERO,
        whole: Duration::ZERO,
    };

    /// The times for a pod. Kubernetes does not accept a loopback address as an endpoint, so no
    /// Service leads to one, and the agent waits for nothing.
    pub(crate) fn of(pod_ip: IpAddr) -> Self {
        if pod_ip.is_loopback() {
            return Self::NONE;
        }
        Self {
            watches: Duration::from_secs(2),
            quiet: Duration::from_secs(2),
            // Well within the 15 s that the pod has to end.
            whole: Duration::from_secs(10),
        }
    }

    /// Waits until this agent is told to end, and returns when it may end.
    pub(crate) async fn is_over(self, snapshots: Shared) {
        snapshots.is_told_to_leave().await;
        let rerouted = async {
            sleep(self.watches).await;
            snapshots.close();
            while timeout(self.quiet, snapshots.reader()).await.is_ok() {}
        };
        if timeout(self.whole, rerouted).await.is_err() {
            snapshots.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(3600);
    const SHORT: Duration = Duration::from_millis(50);

    /// Runs the rerouting to its end, with or without a client that asks all the time.
    async fn ends(rerouting: Rerouting, is_asked: bool) {
        let snapshots = Shared::default();
        let reader = snapshots.clone();
        let asking = async {
            loop {
                if is_asked {
                    reader.note_reader();
                }
                tokio::time::sleep(SHORT / 10).await;
            }
        };
        let over = tokio::spawn(rerouting.is_over(snapshots.clone()));
        assert!(!snapshots.subscribe().borrow().closing);
        snapshots.leave();
        tokio::select! {
            over = over => over.unwrap(),
            () = asking => unreachable!("somebody asks for ever"),
            () = tokio::time::sleep(LONG / 60) => panic!("it goes on"),
        }
        assert!(snapshots.subscribe().borrow().closing, "watches have ended");
    }

    #[tokio::test]
    async fn rerouting_ends_when_no_client_asks_any_more() {
        let quiet = Rerouting {
            watches: SHORT,
            quiet: SHORT,
            whole: LONG,
        };
        ends(quiet, false).await;
    }

    #[tokio::test]
    async fn a_client_that_never_stops_asking_does_not_delay_the_end() {
        let whole = Rerouting {
            watches: Duration::ZERO,
            quiet: LONG,
            whole: SHORT,
        };
        ends(whole, true).await;
        let watches = Rerouting {
            watches: LONG,
            ..whole
        };
        ends(watches, true).await;
    }

    #[tokio::test]
    async fn an_agent_to_which_no_service_leads_ends_without_waiting() {
        ends(Rerouting::of("127.21.1.2".parse().unwrap()), true).await;
        assert!(Rerouting::of("10.0.0.1".parse().unwrap()).quiet > Duration::ZERO);
    }
}
