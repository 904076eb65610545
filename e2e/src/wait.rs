//! Waits for conditions with a generous deadline, and never sleeps for a fixed time.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Pause between two checks.
const PAUSE: Duration = Duration::from_millis(50);
/// After this time a check comes no sooner than each [`LATE_PAUSE`]. Most checks ask the API
/// server, and those of long waits would take much of the CPU.
const LONG_WAIT: Duration = Duration::from_secs(5);
const LATE_PAUSE: Duration = Duration::from_millis(250);
/// Pause between two checks that start a program.
const LONG_PAUSE: Duration = Duration::from_millis(400);
/// How often a waiting program prints what it waits for.
const PRINT_PERIOD: Duration = Duration::from_secs(15);

/// Calls `check` until it returns something; the error names `what`.
///
/// # Errors
/// When the deadline passes; the error contains the last error of `check`.
pub async fn until<T, F>(what: &str, deadline: Duration, check: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<Option<T>>,
{
    poll(what, deadline, PAUSE, check).await
}

/// Like [`until`], for checks that run kubectl: at the usual pace those would take most of a core.
///
/// # Errors
/// When the deadline passes; the error contains the last error of `check`.
pub async fn slowly_until<T, F>(what: &str, deadline: Duration, check: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<Option<T>>,
{
    poll(what, deadline, LONG_PAUSE, check).await
}

async fn poll<T, F>(what: &str, deadline: Duration, mut pause: Duration, mut check: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<Option<T>>,
{
    let begun = Instant::now();
    let mut print_at = PRINT_PERIOD;
    loop {
        let asked = Instant::now();
        let last_error = match check().await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => "not yet".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        if begun.elapsed() > deadline {
            bail!("waited {} s for {what}: {last_error}", deadline.as_secs());
        }
        if begun.elapsed() > print_at {
            let last_error = last_error.lines().next().unwrap_or_default();
            eprintln!(
                "  waiting for {what} for {} s: {last_error}",
                print_at.as_secs()
            );
            print_at += PRINT_PERIOD;
        }
        if begun.elapsed() > LONG_WAIT {
            pause = pause.max(LATE_PAUSE);
        }
        // On a busy machine checks are slow, and must leave the CPU to what they wait for.
        tokio::time::sleep(asked.elapsed().clamp(pause, LONG_PAUSE)).await;
    }
}
