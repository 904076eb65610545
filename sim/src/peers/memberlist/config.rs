//! The LAN defaults of memberlist 0.7 (`DefaultLANConfig`), and how they scale with the number of
//! members.

use std::time::Duration;

/// How often a member probes another one.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a ping may take before the member asks others to probe.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How many others it asks.
pub const INDIRECT_CHECKS: usize = 3;
/// How often one piece of news is sent, times the logarithm of the number of members.
pub const RETRANSMIT_MULT: usize = 4;
/// The shortest suspicion, in probe intervals, times the logarithm of the number of members.
pub const SUSPICION_MULT: u32 = 4;
/// The longest suspicion, in shortest ones.
pub const SUSPICION_MAX_TIMEOUT_MULT: u32 = 6;
/// Upper limit of the local health score (exclusive).
pub const AWARENESS_MAX_MULTIPLIER: u32 = 8;
/// How often gossip is sent separately from probes.
pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);
/// To how many members.
pub const GOSSIP_NODES: usize = 3;
/// How long dead members still get gossip.
pub const GOSSIP_TO_THE_DEAD_TIME: Duration = Duration::from_secs(30);
/// How often two members exchange their whole states, in small cells.
pub const PUSH_PULL_INTERVAL: Duration = Duration::from_secs(30);
/// Largest number of members for which that is so.
pub const PUSH_PULL_SCALE_THRESHOLD: usize = 32;
/// How long an exchange on a stream may take.
pub const TCP_TIMEOUT: Duration = Duration::from_secs(10);
/// Payload of a packet.
pub const UDP_BUFFER_SIZE: usize = 1400;

/// The shortest suspicion in a cell of that size; the multiplier is rounded down to thousandths, as
/// in memberlist.
pub fn suspicion_min(members: usize) -> Duration {
    let scale = (members.max(1) as f64).log10().max(1.0);
    PROBE_INTERVAL * SUSPICION_MULT * (scale * 1000.0) as u32 / 1000
}

/// How many confirmations by others shorten a suspicion to its minimum; zero where too few members
/// are left to give them.
pub fn confirmations(members: usize) -> u32 {
    let wanted = SUSPICION_MULT - 2;
    let others = members.saturating_sub(2);
    if others < wanted as usize { 0 } else { wanted }
}

/// How often one piece of news is sent.
pub fn retransmit_limit(members: usize) -> usize {
    let scale = ((members + 1) as f64).log10().ceil();
    RETRANSMIT_MULT * scale as usize
}

/// How often two members exchange their whole states.
pub fn push_pull_scale(interval: Duration, members: usize) -> Duration {
    if members <= PUSH_PULL_SCALE_THRESHOLD {
        return interval;
    }
    let doublings = (members as f64).log2() - (PUSH_PULL_SCALE_THRESHOLD as f64).log2();
    interval * (doublings.ceil() as u32 + 1)
}
