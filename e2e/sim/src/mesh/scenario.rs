//! A scenario describes, as readable text, the faults that hit a cell, and what must hold
//! meanwhile.
//!
//! Each line has one statement; `#` begins a comment. The time of a fault counts from the moment at
//! which the cell has settled.
//!
//! ```text
//! title    one of a hundred crashes
//! nodes    100                      # above 1000 only in a build with --cfg beyond_record
//! pods     200                      # these own the slots instead of the agents
//! zones    3
//! network  latency 200us jitter 100us loss 1%
//! settle   3s
//! run      10s
//! at 0s        crash   some 1       # also: some 33%, any 33%, all, 3, 3-7, zone 2, same
//!                                   # `any`: chosen again each time
//!                                   # `same`: the nodes of the previous fault
//! at 5s for 2s pause   4-6          # `for`: ends by itself
//! at 5s for 2s every 20s times 3 deaf some 1%
//! hold     all agree within 1200ms
//! reach    suspected
//! ```
//!
//! The rules of [`crate::mesh::invariants`] hold in every scenario; `hold` adds the promises of
//! this one ([`Promise`]). `reach` names states that a sweep must reach at least once ([`State`]).

mod parse;
mod promise;
mod reach;
mod run;

use std::time::Duration;

use super::{Hostility, Settings};

pub use parse::{LINES_MAX, ParseError, parse};
pub use promise::Promise;
pub use reach::{Reached, State};
pub(super) use reach::{of_event, of_machine};
pub use run::{RunResult, run};

/// A scenario.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// A description in one line.
    pub title: String,
    /// Members, network and the like; the seed is the run's.
    pub settings: Settings,
    /// Time before the first fault.
    pub settle: Duration,
    /// Length of the run after the cell has settled.
    pub run: Duration,
    /// What goes wrong.
    pub faults: Vec<Planned>,
    /// What must hold.
    pub promises: Vec<Promise>,
    /// States that a sweep must reach.
    pub reach: Vec<State>,
}

/// A fault with its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// Line in the file.
    pub line: usize,
    /// When it begins, from the moment at which the cell has settled.
    pub at: Duration,
    /// How long it lasts; None: until the end.
    pub lasts: Option<Duration>,
    /// How often it happens, and the time between two starts.
    pub repeat: (u32, Duration),
    /// The fault.
    pub kind: FaultKind,
    /// The nodes that it hits.
    pub targets: Targets,
}

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// `crash`: the process ends without an announcement; with `for`, a new one starts after that
    /// time.
    Crash,
    /// `return`: a process starts again.
    Return,
    /// `replace`: the pod is deleted and another one starts at another address.
    Replace,
    /// `pause`: the process is frozen.
    Pause,
    /// `leave`: the process announces that it leaves, and ends.
    Leave,
    /// `deaf`: no packet arrives.
    Deaf,
    /// `mute`: no packet leaves.
    Mute,
    /// `lose-in 80%`: this share of the arriving packets is lost.
    LoseIn(u32),
    /// `lose-out 80%`: this share of the leaving packets is lost.
    LoseOut(u32),
    /// `lose-both 10%`: this share is lost in each direction.
    LoseBoth(u32),
    /// `cut-off`: no packet gets from these nodes to all others or back, the operator included.
    /// When it ends, all cuts and all losses of lines end.
    CutOff,
    /// `slow 500%`: work takes this share of the usual time.
    Slow(u32),
    /// `cpu-limit 100m`: the agent gets this CPU limit.
    CpuLimit(u32),
    /// `clock-rate 200`: the clock gains so many millionths.
    ClockRate(i32),
    /// `clock-step 500ms`: the clock jumps ahead.
    ClockStep(Duration),
    /// `accuse`, `replay`, `old-incarnations`, `huge-frames`, `corrupted-frames`, `false-offers`,
    /// `false-hellos`, `false-counts`, `forged-maps`, `forged-addresses`, `asks`, `probes`: the
    /// member becomes hostile in this way.
    Turn(Hostility),
    /// `false-reports 2%`: this share of all edges; names no nodes.
    FalseReports(u32),
    /// `operator-down`: names no nodes.
    OperatorDown,
}

impl FaultKind {
    /// Whether `for` can limit the duration of the fault.
    #[must_use]
    pub fn ends(self) -> bool {
        !matches!(
            self,
            Self::Return
                | Self::Replace
                | Self::Leave
                | Self::ClockStep(_)
                | Self::Turn(_)
                | Self::FalseReports(_)
        )
    }
}

/// The nodes that a fault hits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Targets {
    /// No particular node.
    Nobody,
    /// All nodes.
    All,
    /// This number of nodes, chosen by the seed.
    Some(u16),
    /// This share, rounded down, at least one node, chosen by the seed.
    Share(u16),
    /// This share, chosen again each time that the fault happens.
    Any(u16),
    /// The nodes from one number to another, inclusive.
    Range(u16, u16),
    /// The nodes of a zone.
    Zone(u16),
    /// The nodes of the previous fault.
    Same,
}

#[cfg(test)]
mod tests;
