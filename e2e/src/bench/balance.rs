//! The table `balance` measures how the planner divides slots: by number beside `redis-cli
//! --cluster rebalance`, and by load in simulated clusters.

mod autoscaler;
mod plans;
mod reports;
mod simulated;

use anyhow::Result;
use clap::{Args, ValueEnum};

use super::mesh;
use super::table::{self, Chosen, Table};
use slotmesh_report::Report;

/// Printed below `--help`.
pub(super) const HELP: &str = "\
Parts, and how long they take on 2 cores:
  plans      plans for 16384 slots and 1000 owners: time, and moves beside the fewest possible   seconds
  steps      load that comes all at once: how even it is after 30 s, and what moved              seconds
  swings     load that swings between pods each minute, for two simulated hours                  seconds
  autoscaler a simulated day at 50, 500 and 5000 nodes: time of a plan, memory, writes, moves    about 3 min
  redis      what redis-cli plans for the same join, leave and change of weight                  about 1 min
  reports    what it costs agents and operator to tell the load                                  about 3 min

The planner is the operator's own; only time, load and Kubernetes are simulated. The rows are written to
target/report/balance.json after each part. Exit code 1 when a part failed or missed an aim.

  slotmesh-e2e bench balance                         everything
  make bench-balance ARGS=\"--only steps\"             one part, through make";

/// Which parts.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    chosen: Chosen<Part>,
}

/// A part of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    Plans,
    Steps,
    Swings,
    Autoscaler,
    Redis,
    Reports,
}

impl table::Part for Part {
    fn is_long(self) -> bool {
        false
    }
}

impl Table for Arguments {
    type Part = Part;
    const NAME: &'static str = "balance";

    fn chosen(&self) -> &Chosen<Part> {
        &self.chosen
    }

    async fn measure(&self, part: Part, report: &mut Report) -> Result<()> {
        match part {
            Part::Plans => plans::measure(report),
            Part::Steps => simulated::steps(report),
            Part::Swings => simulated::swings(report),
            Part::Autoscaler => autoscaler::measure(report).await,
            Part::Redis => plans::beside_redis(report, &mesh::redis_rebalances().await?),
            Part::Reports => reports::measure(report).await,
        }
    }
}
