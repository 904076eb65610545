//! The table `router` measures the router beside nginx and HAProxy.

mod cost;
mod faults;
mod memory;
mod proxies;

use anyhow::Result;
use clap::{Args, ValueEnum};
use slotmesh_report::Report;

use super::table::{self, Chosen, Table};
use crate::routed::YJS;

/// Printed below `--help`.
pub(super) const HELP: &str = "\
Parts, and how long they take on 2 cores:
  cost    CPU a request, and what a proxy adds to the 99th percentile                    about 2 min
  memory  with 1,000 and 10,000 WebSockets, and during an upload of 1 GB                 about 1 min
  faults  failed GETs and split rooms: scale-out, roll-out, a killed pod, a lost node    about 4 min

nginx, HAProxy and wrk are downloaded from Debian into the cache; the configurations are in e2e/peers/. The part
faults needs Node.js and network namespaces. Nothing else should run on the machine meanwhile. The rows are
written to target/report/router.json after each part. Exit code 1 when a part failed or missed an aim.

  make bench-router                         everything
  make bench-router ARGS=\"--only cost\"      one part";

/// Which parts.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    chosen: Chosen<Part>,
}

/// A part of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    Cost,
    Memory,
    Faults,
}

impl table::Part for Part {
    fn is_long(self) -> bool {
        false
    }
}

impl Table for Arguments {
    type Part = Part;
    const NAME: &'static str = "router";

    fn chosen(&self) -> &Chosen<Part> {
        &self.chosen
    }

    async fn fetch(&self, part: Part) -> Result<()> {
        if part == Part::Faults {
            YJS.prepare().await?;
        }
        proxies::PACKAGES.prepare().await
    }

    async fn measure(&self, part: Part, report: &mut Report) -> Result<()> {
        let run = std::sync::Arc::new(crate::run_folder::RunFolder::create()?);
        let outcome = match part {
            Part::Cost => cost::measure(report, &run).await,
            Part::Memory => memory::measure(report, &run).await,
            Part::Faults => faults::measure(report, &run).await,
        };
        outcome.inspect_err(|_| run.keep_and_name_logs())
    }
}
