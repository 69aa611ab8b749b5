//! One round of a VM's health checks: a query to its guest agent, and then the checks over the network.

use blixard_core::fencing::assignment::Attachment;
use blixard_core::host::reconcile::Round;
use blixard_guest::wire::{HealthQuery, HealthReport};
use blixard_types::VmId;
use blixard_types::spec::{Check, Health, failed_units};

use crate::Host;

/// The checks of one VM.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CheckSet {
    /// Whether the guest must have finished booting with no failed unit.
    system: bool,
    units: Vec<String>,
    commands: Vec<Vec<String>>,
    network: Vec<Check>,
}

impl CheckSet {
    /// The checks of a VM that has any. If it declares none, it has an agent and is judged by its systemd.
    pub(crate) fn of(health: &Health) -> Self {
        let (mut commands, mut network) = (Vec::new(), Vec::new());
        for check in &health.checks {
            match check {
                Check::Command { argv } => commands.push(argv.clone()),
                Check::Tcp { .. } | Check::Http { .. } => network.push(check.clone()),
            }
        }
        let system = health.checks.is_empty() && health.units.is_empty();
        Self { system, units: health.units.clone(), commands, network }
    }

    /// Gives the checks that name only a port the VM's own address.
    pub(crate) fn at(mut self, attachment: Attachment) -> Self {
        if let Attachment::Cluster { address, .. } = attachment {
            self.network = self.network.iter().map(|check| check.at(address)).collect();
        }
        self
    }

    /// Runs the checks until one fails.
    pub(crate) async fn run(&self, host: &Host, vm: &VmId) -> Round {
        if self.uses_systemd() || !self.commands.is_empty() {
            let query = HealthQuery {
                system: self.system,
                units: self.units.clone(),
                commands: self.commands.clone(),
            };
            let round = match host.guests.health(vm, query).await {
                Ok(report) => self.judge(&report),
                Err(error) => Round::Failed(error.to_string()),
            };
            if round != Round::Passed {
                return round;
            }
        }
        for check in &self.network {
            if let Err(failure) = host.probe.check(check.clone()).await {
                return Round::Failed(failure.to_string());
            }
        }
        Round::Passed
    }

    fn uses_systemd(&self) -> bool {
        self.system || !self.units.is_empty()
    }

    fn judge(&self, report: &HealthReport) -> Round {
        if self.uses_systemd() {
            if !report.units.is_empty() {
                let units: Vec<_> =
                    report.units.iter().map(|unit| (unit.name.as_str(), unit.state.as_str())).collect();
                let reason = failed_units::describe(&units);
                let is_final = !report.booting && report.units.iter().any(|unit| unit.state == "failed");
                return if is_final { Round::UnitFailed(reason) } else { Round::Failed(reason) };
            }
            if report.booting {
                return Round::Failed("the guest has not finished booting".to_owned());
            }
        }
        // Only the program is named. Every user can read the reason, and arguments may be long.
        report.commands.first().map_or(Round::Passed, |problem| {
            let program = self.commands.get(problem.index).and_then(|argv| argv.first());
            Round::Failed(format!(
                "command {} failed: {}",
                program.map_or("check", String::as_str),
                problem.outcome
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use blixard_guest::wire::{CommandProblem, UnitProblem};

    use super::*;

    fn report(booting: bool, state: Option<&str>) -> HealthReport {
        let unit = |state: &str| UnitProblem { name: "nginx.service".to_owned(), state: state.to_owned() };
        HealthReport { booting, units: state.map(unit).into_iter().collect(), commands: Vec::new() }
    }

    fn command() -> Health {
        let argv = vec!["pg_isready".to_owned(), "-q".to_owned()];
        Health { checks: vec![Check::Command { argv }], ..Health::default() }
    }

    #[test]
    fn declared_checks_replace_system_check() {
        let units = Health { units: vec!["nginx.service".to_owned()], ..Health::default() };
        let systems = [Health::default(), units, command()].map(|health| CheckSet::of(&health).system);
        assert_eq!(systems, [true, false, false]);
    }

    #[test]
    fn only_failed_unit_after_boot_is_final() {
        let judge = |booting, state| CheckSet::of(&Health::default()).judge(&report(booting, state));
        let reason = |state: &str| failed_units::describe(&[("nginx.service", state)]);
        assert_eq!(judge(false, None), Round::Passed);
        assert_eq!(judge(true, None), Round::Failed("the guest has not finished booting".to_owned()));
        assert_eq!(judge(true, Some("failed")), Round::Failed(reason("failed")));
        assert_eq!(judge(false, Some("activating")), Round::Failed(reason("activating")));
        assert_eq!(judge(false, Some("failed")), Round::UnitFailed(reason("failed")));
    }

    #[test]
    fn command_check_ignores_systemd() {
        assert_eq!(CheckSet::of(&command()).judge(&report(true, Some("failed"))), Round::Passed);
    }

    #[test]
    fn failed_command_is_named_by_program() {
        let commands = vec![CommandProblem { index: 0, outcome: "exited with status 1".to_owned() }];
        let round = CheckSet::of(&command()).judge(&HealthReport { commands, ..report(false, None) });
        assert_eq!(round, Round::Failed("command pg_isready failed: exited with status 1".to_owned()));
    }
}
