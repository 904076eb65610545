//! Waits for conditions with a generous deadline, and never sleeps for a fixed time.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// Pause between two checks.
const PAUSE: Duration = Duration::from_millis(50);
/// After this time a waiting program prints what it waits for, and repeats that each time the same
/// time has passed.
const TELL: Duration = Duration::from_secs(15);

/// Calls `look` until it returns something; the error names `what`.
///
/// # Errors
/// When the deadline passes; the error contains the last error of `look`.
pub async fn until<T, F>(what: &str, deadline: Duration, mut look: F) -> Result<T>
where
    F: AsyncFnMut() -> Result<Option<T>>,
{
    let begun = Instant::now();
    let mut tell = TELL;
    loop {
        let complaint = match look().await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => "not yet".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        if begun.elapsed() > deadline {
            bail!("waited {} s for {what}: {complaint}", deadline.as_secs());
        }
        if begun.elapsed() > tell {
            eprintln!("  waiting for {what} for {} s: {complaint}", tell.as_secs());
            tell += TELL;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
