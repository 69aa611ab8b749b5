//! Turns the rounds of a VM's health checks into a verdict that changes rarely.
//!
//! Each change between healthy and unhealthy is an entry in the Raft log, and the guest controls the results. So the
//! reason is frozen while the VM is unhealthy, and each relapse doubles the run of successes that a recovery needs.

use crate::model::{HealthStatus, cut_reason};
use crate::time::BootMillis;

/// Pause between rounds until the first success. It is short, because `deploy` waits for that success.
const STARTUP_INTERVAL_MS: u64 = 1000;
const INTERVAL_MS: u64 = 2000;
/// Consecutive failed rounds that make a VM unhealthy.
const FAILURE_THRESHOLD: u32 = 3;
/// Bounds of the consecutive successful rounds that make an unhealthy VM healthy.
const RECOVERY_MIN: u32 = 2;
const RECOVERY_MAX: u32 = 128;
/// Rounds that a VM must stay healthy before its earlier relapses are forgotten.
const STABLE_ROUNDS: u32 = 300;

/// The verdict of a VM's health checks since its hypervisor last started.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Checks {
    /// The checks have not been started.
    #[default]
    NotAsked,
    /// The first round is in progress.
    Started,
    /// The checks have not passed yet. The VM is pending until its health deadline.
    Failed { reason: String },
    /// The checks pass, but a unit or a port gets more time. The VM is pending, also after its health deadline.
    Waiting,
    /// The VM is healthy.
    Passed,
    /// The VM is unhealthy, regardless of its health deadline.
    Unhealthy {
        reason: String,
        since: BootMillis,
        /// Whether the checks passed earlier.
        was_healthy: bool,
    },
}

/// The result of running all of a VM's checks once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Round {
    Passed,
    /// Nothing has failed in this round, but it is too early to pass.
    Waiting,
    /// A check failed, which is normal while the guest boots.
    Failed(String),
    /// The guest has finished booting and a unit has failed, so there is no reason to wait for the health deadline.
    UnitFailed(String),
}

/// The state of the health checks of one run of a hypervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Monitor {
    verdict: Checks,
    has_passed: bool,
    /// Consecutive rounds that contradict the verdict.
    streak: u32,
    /// Rounds since the verdict last changed.
    age: u32,
    /// Successes that the next recovery needs.
    recovery: u32,
    /// Failed rounds that are ignored before the first verdict.
    ignored_failures: u32,
}

impl Default for Monitor {
    fn default() -> Self {
        Self {
            verdict: Checks::Started,
            has_passed: false,
            streak: 0,
            age: 0,
            recovery: RECOVERY_MIN,
            ignored_failures: 0,
        }
    }
}

impl Monitor {
    /// Continues from the health that an earlier daemon reported.
    pub fn after(health: Option<&HealthStatus>, now: BootMillis) -> Self {
        let verdict = match health {
            None | Some(HealthStatus::Pending) => return Self::default(),
            Some(HealthStatus::Healthy) => Checks::Passed,
            Some(HealthStatus::Unhealthy { reason }) => {
                Checks::Unhealthy { reason: reason.to_string(), since: now, was_healthy: true }
            }
        };
        Self { verdict, has_passed: true, ..Self::default() }
    }

    /// For a guest that may have been healthy for long. Its first round can fail because its agent is not connected yet.
    pub fn without_record() -> Self {
        Self { ignored_failures: FAILURE_THRESHOLD, ..Self::default() }
    }

    pub fn verdict(&self) -> &Checks {
        &self.verdict
    }

    /// The pause before the next round, in milliseconds.
    pub fn pause_ms(&self) -> u64 {
        match self.verdict {
            Checks::Started if self.age == 0 => 0,
            _ if self.has_passed => INTERVAL_MS,
            _ => STARTUP_INTERVAL_MS,
        }
    }

    /// Records a round, and returns whether the verdict changed.
    pub fn record(&mut self, round: &Round, now: BootMillis) -> bool {
        self.age = self.age.saturating_add(1);
        let next = match self.verdict {
            Checks::Started if *round != Round::Passed && self.age <= self.ignored_failures => None,
            Checks::NotAsked | Checks::Started | Checks::Failed { .. } | Checks::Waiting => {
                Some(self.starting(round, now))
            }
            Checks::Passed => self.healthy(round, now),
            Checks::Unhealthy { .. } => self.unhealthy(round),
        };
        let Some(next) = next.filter(|next| *next != self.verdict) else { return false };
        if !matches!(next, Checks::Failed { .. }) {
            (self.streak, self.age) = (0, 0);
        }
        self.has_passed |= next == Checks::Passed;
        self.verdict = next;
        true
    }

    fn starting(&mut self, round: &Round, now: BootMillis) -> Checks {
        let streak = self.count(matches!(round, Round::UnitFailed(_)));
        match round {
            Round::Passed => Checks::Passed,
            Round::Waiting => Checks::Waiting,
            Round::UnitFailed(reason) if streak >= FAILURE_THRESHOLD => self.failure(reason, now),
            Round::UnitFailed(reason) | Round::Failed(reason) => {
                Checks::Failed { reason: cut_reason(reason).to_owned() }
            }
        }
    }

    fn healthy(&mut self, round: &Round, now: BootMillis) -> Option<Checks> {
        if self.age >= STABLE_ROUNDS {
            self.recovery = RECOVERY_MIN;
        }
        let streak = self.count(*round != Round::Passed);
        let (Round::Failed(reason) | Round::UnitFailed(reason)) = round else { return None };
        (streak >= FAILURE_THRESHOLD).then(|| self.failure(reason, now))
    }

    fn unhealthy(&mut self, round: &Round) -> Option<Checks> {
        if self.count(*round == Round::Passed) < self.recovery {
            return None;
        }
        self.recovery = (self.recovery * 2).min(RECOVERY_MAX);
        Some(Checks::Passed)
    }

    /// Extends or ends the streak, and returns its length.
    fn count(&mut self, extends: bool) -> u32 {
        self.streak = if extends { self.streak + 1 } else { 0 };
        self.streak
    }

    fn failure(&self, reason: &str, since: BootMillis) -> Checks {
        Checks::Unhealthy { reason: cut_reason(reason).to_owned(), since, was_healthy: self.has_passed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records rounds (`+` passed, `-` failed, `u` unit failed) and returns the number of changes. The reason and the
    /// time of a round are its position.
    fn feed(monitor: &mut Monitor, rounds: &str) -> usize {
        let mut changes = 0;
        for (at, letter) in (0..).zip(rounds.chars()) {
            let round = match letter {
                '+' => Round::Passed,
                '-' => Round::Failed(format!("round {at}")),
                _ => Round::UnitFailed(format!("round {at}")),
            };
            changes += usize::from(monitor.record(&round, BootMillis(at)));
        }
        changes
    }

    fn after(rounds: &str) -> Monitor {
        let mut monitor = Monitor::default();
        feed(&mut monitor, rounds);
        monitor
    }

    fn unhealthy(at: u64, was_healthy: bool) -> Checks {
        Checks::Unhealthy { reason: format!("round {at}"), since: BootMillis(at), was_healthy }
    }

    /// Fails a healthy VM and returns the number of successes until it recovers.
    fn relapse(monitor: &mut Monitor) -> usize {
        assert_eq!(feed(monitor, "---"), 1);
        (1..1000).find(|_| feed(monitor, "+") == 1).unwrap()
    }

    #[test]
    fn checks_repeat_every_second_until_they_pass() {
        let pauses = ["", "-", "uuu", "-+", "+---"].map(|rounds| after(rounds).pause_ms());
        assert_eq!(pauses, [0, 1000, 1000, 2000, 2000]);
    }

    #[test]
    fn failures_before_first_success_wait_for_deadline() {
        assert_eq!(after("-----").verdict, Checks::Failed { reason: "round 4".to_owned() });
        assert_eq!(after("-----+").verdict, Checks::Passed);
    }

    #[test]
    fn repeated_result_is_not_a_change() {
        let mut monitor = Monitor::default();
        assert_eq!([feed(&mut monitor, "-"), feed(&mut monitor, "-")], [1, 0]);
        assert_eq!(feed(&mut monitor, "++++"), 1);
    }

    #[test]
    fn failed_unit_does_not_wait_for_deadline() {
        assert_eq!(after("--uuu").verdict, unhealthy(4, false));
        assert_eq!(after("uu-uu").verdict, Checks::Failed { reason: "round 4".to_owned() });
        assert_eq!(after("uuu++").verdict, Checks::Passed);
    }

    #[test]
    fn three_consecutive_failures_make_vm_unhealthy() {
        assert_eq!(after("uu+--+-u+").verdict, Checks::Passed);
        assert_eq!(after("+-u-").verdict, unhealthy(3, true));
    }

    #[test]
    fn adopted_guest_keeps_its_health_through_two_failures() {
        let mut healthy = Monitor::after(Some(&HealthStatus::Healthy), BootMillis(0));
        assert_eq!((feed(&mut healthy, "--+--"), feed(&mut healthy, "-")), (0, 1));
        let mut unknown = Monitor::without_record();
        assert_eq!((feed(&mut unknown, "---"), unknown.pause_ms(), feed(&mut unknown, "-")), (0, 1000, 1));
    }

    #[test]
    fn reason_is_frozen_while_unhealthy() {
        assert_eq!(after("+-----+-+uuu").verdict, unhealthy(3, true));
    }

    #[test]
    fn each_relapse_doubles_recovery_up_to_limit() {
        let mut monitor = after("+");
        assert_eq!([(); 9].map(|()| relapse(&mut monitor)), [2, 4, 8, 16, 32, 64, 128, 128, 128]);
    }

    #[test]
    fn stable_period_resets_recovery() {
        let mut monitor = after("+---++");
        feed(&mut monitor, &"+".repeat(290));
        assert_eq!(relapse(&mut monitor), 4);
        feed(&mut monitor, &"+".repeat(300));
        assert_eq!(relapse(&mut monitor), 2);
    }

    #[test]
    fn flapping_check_changes_verdict_rarely() {
        const ROUNDS_PER_HOUR: usize = 1800;
        for successes in 1..400 {
            let cycle = format!("{}---", "+".repeat(successes));
            let rounds: String = cycle.chars().cycle().take(ROUNDS_PER_HOUR).collect();
            let changes = feed(&mut Monitor::default(), &rounds);
            assert!(changes <= 30, "{changes} changes with {successes} successes per cycle");
        }
    }
}
