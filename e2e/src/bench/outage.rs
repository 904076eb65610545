//! What hinders the operators while a pod dies.

use std::time::Duration;

use anyhow::Result;

use super::fixture::Death;
use crate::cluster::test_cluster::TestCluster;
use crate::wait;
use crate::workloads::rooms::DEADLINE;

/// The operator suspects a key if pods that had the same slot die less than 30 s apart.
pub(super) const SEQUENCE_WINDOW: Duration = Duration::from_secs(32);
const SLOW_CALL: Duration = Duration::from_secs(4);
/// The API server follows a new delay within this time.
const DELAY_TAKES_EFFECT: Duration = Duration::from_secs(2);

/// How the operators are while the pod dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operators {
    Well,
    LeaderDiesToo,
    SlowApiServer,
    Away,
}

impl Operators {
    pub(super) fn case(self, death: Death) -> String {
        let circumstance = match self {
            Self::Well => "",
            Self::LeaderDiesToo => " with the leading operator",
            Self::SlowApiServer => " while calls to the API server take 4 s",
            Self::Away => " while no operator runs",
        };
        format!("{}{circumstance}", death.name())
    }
}

/// The time in which the operators are so.
pub(super) struct Outage<'a> {
    test_cluster: &'a TestCluster,
    operators: Operators,
    leader: String,
    kept_down: Vec<String>,
}

impl<'a> Outage<'a> {
    /// Call it before the death.
    pub(super) async fn begin(test_cluster: &'a TestCluster, operators: Operators) -> Result<Self> {
        let leader = wait::until("an operator to lead", DEADLINE, async || {
            test_cluster.leader().await.map(Some)
        });
        let leader = leader.await?.name;
        let mut kept_down = Vec::new();
        if operators == Operators::Away {
            kept_down = test_cluster.operator_pods().await?;
            test_cluster.keep_operators_down(&kept_down).await?;
        } else if operators == Operators::SlowApiServer {
            test_cluster.plane.delay_operators(SLOW_CALL)?;
            tokio::time::sleep(DELAY_TAKES_EFFECT).await;
        }
        Ok(Self {
            test_cluster,
            operators,
            leader,
            kept_down,
        })
    }

    /// Call it at the death.
    pub(super) async fn join_death(&mut self) -> Result<()> {
        if self.operators == Operators::LeaderDiesToo {
            // Frozen, it falls silent as on a dead node. Its ports are not closed.
            self.test_cluster.freeze_operator(&self.leader).await?;
            self.kept_down.push(self.leader.clone());
        }
        Ok(())
    }

    pub(super) async fn end(self) -> Result<()> {
        let test_cluster = self.test_cluster;
        if self.operators == Operators::SlowApiServer {
            test_cluster.plane.delay_operators(Duration::ZERO)?;
        }
        test_cluster.keep_operators_down(&self.kept_down).await?;
        test_cluster.return_operators(&self.kept_down)
    }
}
