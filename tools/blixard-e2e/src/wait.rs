//! Polling with a deadline. A timeout reports the last observed state.

#![allow(
    clippy::disallowed_methods,
    reason = "test hosts run in real time; the simulated cluster has its own clock"
)]

use std::time::{Duration, Instant};

/// Bounds of the polling interval.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The result of one poll.
#[derive(Debug)]
pub enum Seen<T> {
    /// The condition holds.
    Done(T),
    /// The condition does not hold yet. Describes the current state.
    Instead(String),
}

/// Calls `poll` until it returns [`Seen::Done`].
///
/// # Errors
/// If `poll` fails, or on timeout, with the last observed state.
pub fn until<T>(
    what: &str,
    limit: Duration,
    mut poll: impl FnMut() -> anyhow::Result<Seen<T>>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        let (seen, took) = timed(&mut poll);
        let instead = match seen? {
            Seen::Done(value) => return Ok(value),
            Seen::Instead(instead) => instead,
        };
        if begun.elapsed() >= limit {
            anyhow::bail!("waited {} s for {what}; last seen: {instead}", limit.as_secs());
        }
        // A poll can spawn several processes, so long waits poll less often to leave CPU for the work under test.
        std::thread::sleep((took * 8).min(begun.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Calls `read` until its result contains `text`, and returns that result.
pub fn for_text(
    text: &str,
    limit: Duration,
    mut read: impl FnMut() -> anyhow::Result<String>,
) -> anyhow::Result<String> {
    until(&format!("the text {text:?}"), limit, || {
        let output = read()?;
        Ok(if output.contains(text) { Seen::Done(output) } else { Seen::Instead(output) })
    })
}

/// Calls `attempt` until it succeeds. A timeout reports its last error.
pub fn for_success<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    until(what, limit, || Ok(attempt().map_or_else(|error| Seen::Instead(format!("{error:#}")), Seen::Done)))
}

/// Returns the result of `work` and its duration.
pub fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let begun = Instant::now();
    let value = work();
    (value, begun.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_polled_value() {
        let mut polls = 0;
        let value = until("three polls", Duration::from_secs(10), || {
            polls += 1;
            Ok(if polls == 3 { Seen::Done(polls) } else { Seen::Instead(polls.to_string()) })
        });
        assert_eq!(value.unwrap(), 3);
    }

    #[test]
    fn timeout_reports_last_state() {
        let error =
            until::<()>("a unit", Duration::ZERO, || Ok(Seen::Instead("activating".into()))).unwrap_err();
        assert_eq!(error.to_string(), "waited 0 s for a unit; last seen: activating");
    }
}
