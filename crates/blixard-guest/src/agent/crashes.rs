//! Counts the consecutive failures of each service.
//!
//! systemd's `NRestarts` also counts restarts after a successful exit, and each start resets `Result`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use blixard_guest::wire::{Crash, STABLE_RUN_MS};

/// Bounds the memory and the size of a report, although a guest can create any number of units.
const UNITS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ServiceState {
    /// Whether `Result` is a failure.
    pub(super) has_failed: bool,
    pub(super) restarts: u32,
    /// How long the main process ran, if it has exited.
    pub(super) ran_ms: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Activity {
    Active {
        ms: u64,
    },
    AwaitsRestart,
    Inactive,
    /// Starting, stopping or failed.
    Other,
}

#[derive(Default)]
struct Record {
    last: ServiceState,
    failures: u32,
    ran_ms: u64,
}

/// The services that have failed, and have since neither exited successfully nor run for long.
#[derive(Default)]
pub(super) struct CrashLog(Mutex<BTreeMap<String, Record>>);

impl CrashLog {
    /// Records the state of a service whose earlier changes are unknown.
    pub(super) fn found(&self, unit: String, state: ServiceState) {
        let mut records = self.records();
        if (state.has_failed || state.restarts > 0) && records.len() < UNITS_MAX {
            records.entry(unit).or_insert(Record {
                last: state,
                failures: state.has_failed.into(),
                ran_ms: 0,
            });
        }
    }

    pub(super) fn changed(&self, unit: String, state: ServiceState) {
        let mut records = self.records();
        let Some(mut record) = records.remove(&unit).or_else(|| state.has_failed.then(Record::default))
        else {
            return;
        };
        let last = std::mem::replace(&mut record.last, state);
        if state.has_failed && !last.has_failed {
            // A start by a timer or an operator resets `restarts`, and so begins a new count.
            record.failures = record.failures.min(state.restarts).saturating_add(1);
            record.ran_ms = state.ran_ms;
        }
        let has_succeeded = !state.has_failed && !last.has_failed && state.restarts > last.restarts;
        if !has_succeeded && records.len() < UNITS_MAX {
            records.insert(unit, record);
        }
    }

    pub(super) fn units(&self) -> Vec<String> {
        self.records().keys().cloned().collect()
    }

    /// Returns a service's failures, or forgets them if they have ended.
    pub(super) fn report(&self, unit: String, activity: Activity) -> Option<Crash> {
        let mut records = self.records();
        let &Record { last, failures, ran_ms } = records.get(&unit)?;
        let active_ms = match activity {
            Activity::Active { ms } if ms < STABLE_RUN_MS => Some(ms),
            Activity::AwaitsRestart if last.has_failed => None,
            Activity::Other => None,
            Activity::Active { .. } | Activity::AwaitsRestart | Activity::Inactive => {
                records.remove(&unit);
                return None;
            }
        };
        Some(Crash { unit, failures, ran_ms, active_ms })
    }

    fn records(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUNS: Activity = Activity::Active { ms: 10 };

    /// Each state is a result (`+` or `-`) and the number of restarts. The first is found, and the others are signalled.
    fn failures(states: &str, activity: Activity) -> Option<u32> {
        let mut states = states.split(' ').map(|word| ServiceState {
            has_failed: word.starts_with('-'),
            restarts: word[1..].parse().unwrap(),
            ran_ms: 0,
        });
        let log = CrashLog::default();
        log.found("app".to_owned(), states.next().unwrap());
        states.for_each(|state| log.changed("app".to_owned(), state));
        log.report("app".to_owned(), activity).map(|crash| crash.failures)
    }

    #[test]
    fn each_failure_counts_once() {
        assert_eq!(failures("+0 -0 -0 -1 +1 +1 -1 +2", RUNS), Some(2));
        assert_eq!(failures("-0", Activity::AwaitsRestart), Some(1));
    }

    #[test]
    fn restart_after_success_never_counts() {
        for states in ["+0 +1 +2", "+0 -0 +1 +2", "+5 +6"] {
            assert_eq!(failures(states, RUNS), None, "{states}");
        }
        assert_eq!(failures("+5", Activity::AwaitsRestart), None);
    }

    #[test]
    fn unobserved_restart_is_reported_without_a_failure() {
        assert_eq!(failures("+5", RUNS), Some(0));
    }

    #[test]
    fn failing_timer_job_is_no_loop() {
        assert_eq!(failures("+0 -0 +0 -0 +0 -0", Activity::Other), Some(1));
    }

    #[test]
    fn stopped_or_stable_service_is_forgotten() {
        for activity in [Activity::Inactive, Activity::Active { ms: STABLE_RUN_MS }] {
            assert_eq!(failures("+0 -0 +1", activity), None);
        }
    }
}
