//! The clock by which agents say when leases end, and by which processes with the same kernel
//! agree.

use std::io;
use std::time::Duration;

/// Linux generates a new ID at each boot.
const ID: &str = "/proc/sys/kernel/random/boot_id";

/// The time since this machine started, with the time that it slept. The clocks of the standard
/// library stop meanwhile, or can be set, and `/proc/uptime` can be that of a container (lxcfs).
#[cfg(target_os = "linux")]
pub(crate) fn time() -> Duration {
    use nix::time::{ClockId, clock_gettime};

    // Without a clock, each lease is over.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// So late that each lease is over.
#[cfg(not(target_os = "linux"))]
pub(crate) fn time() -> Duration {
    Duration::MAX
}

pub(crate) fn id() -> io::Result<String> {
    let id = std::fs::read_to_string(ID);
    let id = id.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("leases need the clock CLOCK_BOOTTIME of Linux, and its {ID}: {error}"),
        )
    })?;
    Ok(id.trim().to_owned())
}
