//! Combines a round of a VM's health checks with its crashes and its ports. docs/manual/health.md states the rules.
//!
//! The gate is the first round that passes. Before it, a doubt delays the VM's traffic. After it, a doubt is only
//! reported in the [`Diagnosis`], unless the guest has stopped serving.

mod ports;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use blixard_model::definition::{Health, failed_units};

use super::reconcile::{Round, VmMemory};
use crate::fencing::assignment::{Expectations, RunIntent};
use crate::model::Diagnosis;
use crate::time::BootMillis;
use ports::Ports;

/// Consecutive failures that make a crash loop.
const LOOP_FAILURES: u32 = 3;
/// Bounds of the time for which a unit must stay active after a failure.
const RECOVERY_MIN_MS: u64 = 15_000;
const RECOVERY_MAX_MS: u64 = 120_000;
/// How long the gate waits for a port that need not answer. Many services listen only some time after they are active.
const PORT_GRACE_MS: u64 = 15_000;

/// What a guest's agent has reported in one round.
#[derive(Debug, Clone, Default)]
pub struct GuestFacts {
    pub failed_units: Vec<String>,
    /// If a timer will start each of the failed units again: the time until the last of those starts.
    pub retry_in_ms: Option<u64>,
    pub crashes: Vec<Crash>,
    /// `None` if the agent is too old to list them.
    pub listeners: Option<Vec<SocketAddr>>,
}

/// A service that has failed recently.
#[derive(Debug, Clone)]
pub struct Crash {
    pub unit: String,
    /// Consecutive failures. 0 after a restart with an unknown cause.
    pub failures: u32,
    /// How long it ran before the last failure.
    pub ran_ms: u64,
    /// How long it has been active again.
    pub active_ms: Option<u64>,
}

impl Crash {
    /// A slow application is active between its crashes, so it must outlast its previous run.
    fn has_recovered(&self) -> bool {
        self.active_ms >= Some(self.ran_ms.saturating_mul(2).clamp(RECOVERY_MIN_MS, RECOVERY_MAX_MS))
    }

    fn is_loop(&self) -> bool {
        self.failures >= LOOP_FAILURES && !self.has_recovered()
    }

    fn label(&self) -> (&str, &'static str) {
        (&self.unit, if self.is_loop() { "in a crash loop" } else { "restarting after a failure" })
    }
}

/// The input of one assessment.
#[derive(Debug, Clone)]
pub struct Evidence {
    /// The result of the VM's own checks, or of the default one.
    pub round: Round,
    /// `None` if the agent was not asked or did not respond.
    pub guest: Option<GuestFacts>,
    pub expectations: Option<Expectations>,
    pub now: BootMillis,
}

/// Whether a VM declares neither checks nor units.
pub fn uses_default_check(health: &Health) -> bool {
    health.checks.is_empty() && health.units.is_empty()
}

/// The assessment of one run of a hypervisor.
#[derive(Debug)]
pub struct Assessor {
    /// `health.units`, or `None` with the default check, for which every unit and port counts.
    listed: Option<Vec<String>>,
    deadline: BootMillis,
    has_passed: bool,
    /// Since when only ports have kept the gate closed.
    ready_since: Option<BootMillis>,
    /// The units that were crashing when this daemon adopted a healthy guest. An upgrade must not take its traffic.
    /// `None` until the agent has responded.
    inherited: Option<BTreeSet<String>>,
    ports: Ports,
    diagnosis: Diagnosis,
}

impl Assessor {
    pub fn new(run: &RunIntent, memory: &VmMemory, now: BootMillis) -> Self {
        let health = &run.spec.health;
        let started = memory.running.map_or(now, |started| started.at);
        let has_passed = memory.has_passed_gate(run);
        let diagnosis = memory.latest_diagnosis(run).cloned().unwrap_or_default();
        Self {
            listed: (!uses_default_check(health)).then(|| health.units.clone()),
            deadline: BootMillis(started.0.saturating_add(health.deadline_ms)),
            has_passed,
            ready_since: None,
            inherited: (!has_passed || memory.checked.is_some()).then(BTreeSet::new),
            ports: Ports::new(run, &diagnosis),
            diagnosis,
        }
    }

    pub const fn diagnosis(&self) -> &Diagnosis {
        &self.diagnosis
    }

    /// The addresses to which the host must connect before it calls [`Self::assess`].
    pub fn due_connections(&mut self, evidence: &Evidence) -> Vec<SocketAddr> {
        let has_failed_unit = self.listed.is_none() && matches!(evidence.round, Round::UnitFailed(_));
        if evidence.round != Round::Passed && !has_failed_unit {
            return Vec::new();
        }
        let is_troubled = has_failed_unit || self.listed.is_none() && !self.crashes(evidence).is_empty();
        self.ports.due(evidence, is_troubled)
    }

    /// `error` is `None` if the guest has accepted the connection.
    pub fn record_connection(&mut self, port: u16, error: Option<String>, evidence: &Evidence) {
        self.ports.record(port, error, evidence);
    }

    /// `path` is that of a check that has passed only with a redirect to HTTPS.
    pub fn record_redirect(&mut self, path: Option<&str>, evidence: &Evidence) {
        let may_report = evidence.expectations.as_ref().is_some_and(|expected| expected.reports_redirects);
        self.diagnosis.redirected_check = if may_report { path.map(str::to_owned) } else { None };
    }

    pub fn record_root(&mut self, problem: Option<String>, has_unkept_files: bool) {
        self.diagnosis.has_unkept_files = has_unkept_files;
        // The first description stays, because each change is an entry of the Raft log.
        self.diagnosis.root = problem.map(|new| self.diagnosis.root.take().unwrap_or(new));
    }

    /// Updates the diagnosis, and returns the result of the round.
    pub fn assess(&mut self, evidence: &Evidence) -> Round {
        let is_proven = evidence.expectations.as_ref().map_or(self.has_passed, |expected| expected.is_proven);
        self.diagnose(evidence, is_proven);
        let is_tolerant = is_proven && self.listed.is_none() && self.ports.accepts_connections();
        let mut crashes = self.crashes(evidence);
        // Once a generation has been healthy, a single failure says nothing about it.
        crashes.retain(|crash| {
            !is_tolerant && (crash.is_loop() || !self.has_passed && (!is_proven || crash.active_ms.is_none()))
        });
        let reason = failed_units::describe(&crashes.iter().map(|crash| crash.label()).collect::<Vec<_>>());
        let round = match &evidence.round {
            Round::UnitFailed(_) if is_tolerant => Round::Passed,
            // The next run may succeed before the health deadline, as that of a container's health check does.
            Round::UnitFailed(units) if self.is_retried_in_time(evidence) => {
                Round::Failed(format!("{units}; waiting for a timer to retry"))
            }
            // A service that never becomes active can keep the guest from finishing its boot.
            Round::Failed(failure) if !crashes.is_empty() && failed_units::named_in(failure).is_empty() => {
                Round::Failed(format!("{failure}; {reason}"))
            }
            other => other.clone(),
        };
        let round = if round != Round::Passed {
            round
        } else if self.has_passed {
            let is_fatal = !is_proven || self.listed.is_some() || self.ports.has_served();
            if is_fatal && !crashes.is_empty() { Round::Failed(reason) } else { Round::Passed }
        } else if crashes.is_empty() {
            self.await_ports(evidence)
        } else if crashes.iter().all(|crash| self.may_recover(crash, evidence.now)) {
            Round::Waiting
        } else {
            Round::Failed(reason)
        };
        self.has_passed |= round == Round::Passed;
        round
    }

    /// The units that count for the VM's health, and have not recovered from a failure.
    fn crashes<'a>(&self, evidence: &'a Evidence) -> Vec<&'a Crash> {
        let counts = |crash: &&Crash| {
            self.listed.as_ref().is_none_or(|listed| {
                listed.contains(&crash.unit)
                    && self.inherited.as_ref().is_some_and(|old| !old.contains(&crash.unit))
            })
        };
        evidence
            .guest
            .iter()
            .flat_map(|guest| &guest.crashes)
            .filter(counts)
            .filter(|crash| !crash.has_recovered())
            .collect()
    }

    fn is_retried_in_time(&self, evidence: &Evidence) -> bool {
        let delay = evidence.guest.as_ref().and_then(|guest| guest.retry_in_ms);
        delay.is_some_and(|delay| self.has_passed || delay <= self.deadline.since(evidence.now))
    }

    /// A run that began before the deadline is watched to its end. The guest reports the times, so that has a limit.
    fn may_recover(&self, crash: &Crash, now: BootMillis) -> bool {
        crash.active_ms.is_some_and(|active| now.since(self.deadline) <= active.min(RECOVERY_MAX_MS))
    }

    fn await_ports(&mut self, evidence: &Evidence) -> Round {
        let expected = match &evidence.expectations {
            Some(expected) if self.listed.is_none() => expected,
            _ => return Round::Passed,
        };
        let now = evidence.now;
        let has_time = now.since(*self.ready_since.get_or_insert(now)) < PORT_GRACE_MS && now < self.deadline;
        let missing = expected.required.iter().find_map(|port| self.diagnosis.port_problem(*port));
        // One closed port of a proven generation must not take the traffic of its others.
        if let Some(problem) = missing
            && (!expected.is_proven || self.diagnosis.open_ports.is_empty())
        {
            return Round::Failed(problem);
        }
        let awaited = if expected.is_proven { &expected.required } else { &expected.ports };
        let may_open = |port: &u16| {
            !self.diagnosis.open_ports.contains(port) && !self.ports.is_misbound(*port, evidence)
        };
        if has_time && awaited.iter().any(may_open) { Round::Waiting } else { Round::Passed }
    }

    fn diagnose(&mut self, evidence: &Evidence, is_proven: bool) {
        self.ports.describe(evidence, &mut self.diagnosis);
        let Some(guest) = &evidence.guest else { return };
        let crashing = || guest.crashes.iter().map(|crash| &crash.unit);
        let inherited = self.inherited.get_or_insert_with(|| crashing().cloned().collect());
        inherited.retain(|unit| crashing().any(|crashed| crashed == unit));
        // A VM with its own checks tolerates failed units.
        let failed = if self.listed.is_none() { &guest.failed_units[..] } else { &[] };
        let loops = guest.crashes.iter().filter(|crash| crash.is_loop() && !failed.contains(&crash.unit));
        let mut units: Vec<_> =
            failed.iter().map(|unit| (unit.as_str(), "failed")).chain(loops.map(Crash::label)).collect();
        units.sort_unstable();
        self.diagnosis.units = (!units.is_empty()).then(|| failed_units::describe(&units));
        self.diagnosis.is_recovering = self.has_passed && !is_proven && !self.crashes(evidence).is_empty();
    }
}
