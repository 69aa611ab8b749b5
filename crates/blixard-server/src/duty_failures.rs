//! Remembers which of the leader's duties keep failing, so that `status` can report them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// With the duties' backoff, these take at least 15 seconds.
const FAILURES_MIN: u32 = 5;
/// A duty never ends, so it counts as repaired once an attempt has outlasted the previous one by far.
const QUIET_MIN: Duration = Duration::from_secs(40);
const QUIET_MAX: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Default)]
pub struct DutyFailures(Arc<Mutex<BTreeMap<&'static str, Streak>>>);

#[derive(Debug)]
struct Streak {
    failures: u32,
    last_error: String,
    ends_at: Instant,
}

impl DutyFailures {
    fn streaks(&self) -> MutexGuard<'_, BTreeMap<&'static str, Streak>> {
        let mut streaks = self.0.lock();
        let now = Instant::now();
        streaks.retain(|_, streak| streak.ends_at > now);
        streaks
    }

    /// Until a duty has run for a while, it may still have the fault that it had under another leader.
    pub(crate) fn begin(&self, duty: &'static str) {
        let streak = Streak { failures: 0, last_error: String::new(), ends_at: Instant::now() + QUIET_MIN };
        self.streaks().insert(duty, streak);
    }

    /// Records an attempt that has failed after running for `duration`.
    pub(crate) fn record(&self, duty: &'static str, last_error: String, duration: Duration) {
        let mut streaks = self.streaks();
        let failures = streaks.get(duty).map_or(1, |streak| streak.failures.saturating_add(1));
        let ends_at = Instant::now() + (QUIET_MIN + 2 * duration).min(QUIET_MAX);
        streaks.insert(duty, Streak { failures, last_error, ends_at });
    }

    pub(crate) fn forget(&self, duty: &str) {
        self.streaks().remove(duty);
    }

    /// The duties that neither keep failing nor are known to work.
    pub(crate) fn unproven(&self) -> Vec<&'static str> {
        let streaks = self.streaks();
        streaks.iter().filter(|(_, streak)| streak.failures < FAILURES_MIN).map(|(duty, _)| *duty).collect()
    }

    /// The last error of each duty that keeps failing.
    pub(crate) fn lasting(&self) -> BTreeMap<String, String> {
        let streaks = self.streaks();
        let lasting = streaks.iter().filter(|(_, streak)| streak.failures >= FAILURES_MIN);
        lasting.map(|(duty, streak)| ((*duty).to_owned(), streak.last_error.clone())).collect()
    }
}
