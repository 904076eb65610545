//! Waits for conditions with a generous deadline, and never sleeps for a fixed time.

use std::collections::BTreeSet;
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

/// A wait that has reported this many different states is probably going in circles.
const STATES_MAX: usize = 100;

tokio::task_local! {
    static WHILE_PROGRESSING: ();
}

/// Runs `work`, whose waits then time out only on a lack of progress: the deadline starts again
/// whenever the first line of a check's error is one that it has not reported before.
pub async fn while_progressing<T>(work: impl Future<Output = T>) -> T {
    WHILE_PROGRESSING.scope((), work).await
}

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
    let counts_progress = WHILE_PROGRESSING.try_with(|()| ()).is_ok();
    let (mut states, mut progressed_at) = (BTreeSet::new(), begun);
    loop {
        let asked = Instant::now();
        let last_error = match check().await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => "not yet".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        let state = last_error.lines().next().unwrap_or_default();
        if counts_progress && states.len() < STATES_MAX && states.insert(state.to_owned()) {
            progressed_at = Instant::now();
        } else if progressed_at.elapsed() > deadline {
            let how = if counts_progress {
                " without progress"
            } else {
                ""
            };
            bail!(
                "waited {} s{how} for {what}: {last_error}",
                deadline.as_secs()
            );
        }
        if begun.elapsed() > print_at {
            eprintln!("  waiting for {what} for {} s: {state}", print_at.as_secs());
            print_at += PRINT_PERIOD;
        }
        if begun.elapsed() > LONG_WAIT {
            pause = pause.max(LATE_PAUSE);
        }
        // On a busy machine checks are slow, and must leave the CPU to what they wait for.
        tokio::time::sleep(asked.elapsed().clamp(pause, LONG_PAUSE)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports these states, and then succeeds. Each comes later than the deadline.
    async fn reports(states: &[u8]) -> Result<()> {
        let mut states = states.iter();
        until("pods", Duration::ZERO, async || match states.next() {
            Some(state) => bail!("{state} are left"),
            None => Ok(Some(())),
        })
        .await
    }

    #[tokio::test]
    async fn only_a_new_state_extends_a_deadline_and_only_on_request() {
        while_progressing(reports(&[3, 2, 1])).await.unwrap();
        let stalled = while_progressing(reports(&[3, 2, 3])).await.unwrap_err();
        assert_eq!(
            stalled.to_string(),
            "waited 0 s without progress for pods: 3 are left"
        );
        assert!(reports(&[3, 2, 1]).await.is_err());
    }
}
