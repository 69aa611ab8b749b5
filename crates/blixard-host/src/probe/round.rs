//! One round of a VM's health checks: a query to its guest agent, and then the checks over the network.

use std::net::Ipv4Addr;
use std::time::Duration;

use blixard_core::fencing::assignment::{Attachment, RunIntent};
use blixard_core::host::reconcile::Round;
use blixard_core::ports::health::CheckPass;
use blixard_guest::wire::{HealthQuery, HealthReport};
use blixard_model::VmId;
use blixard_model::definition::{Check, CheckTarget, Health, failed_units};

use crate::Host;

/// How long a failed round waits for the guest's failed units. It is short, because a hung guest never sends them.
const FAILED_UNITS_TIMEOUT: Duration = Duration::from_secs(2);

/// The checks of one VM.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckSet {
    /// Whether the guest must have finished booting with no failed unit.
    system: bool,
    units: Vec<String>,
    commands: Vec<Vec<String>>,
    network: Vec<Check>,
    /// The VM's address in the cluster network, for the checks that name only a port.
    address: Option<Ipv4Addr>,
    /// The guest's failed units, as last seen since the checks passed. A unit in a restart loop is not seen in every
    /// round.
    failed_units: Option<String>,
    /// The last round's report about the guest's systemd.
    report: Option<HealthReport>,
    /// The path of the first check that was redirected to HTTPS in the last round that passed.
    redirected: Option<String>,
}

impl CheckSet {
    /// A VM that declares no checks is judged by its systemd.
    fn of(health: &Health) -> Self {
        let (mut commands, mut network) = (Vec::new(), Vec::new());
        for check in &health.checks {
            match &check.target {
                CheckTarget::Command { argv } => commands.push(argv.clone()),
                CheckTarget::Tcp { .. } | CheckTarget::Http { .. } => network.push(check.clone()),
            }
        }
        let system = health.checks.is_empty() && health.units.is_empty();
        Self { system, units: health.units.clone(), commands, network, ..Self::default() }
    }

    pub(crate) fn for_run(run: &RunIntent) -> Self {
        let mut checks = Self::of(&run.health());
        // Only an agent can report on the guest's systemd.
        checks.system &= run.spec.agent.is_some();
        if let Attachment::Cluster { address, .. } = run.network {
            checks.address = Some(address);
        }
        checks
    }

    pub(crate) fn take_report(&mut self) -> Option<HealthReport> {
        self.report.take()
    }

    pub(crate) fn redirected(&self) -> Option<&str> {
        self.redirected.as_deref()
    }

    /// Runs one round. The reason for a failed check also names the guest's failed units, which are the likely cause.
    pub(crate) async fn run(&mut self, host: &Host, vm: &VmId) -> Round {
        if self.uses_systemd() || !self.commands.is_empty() {
            let query = HealthQuery {
                system: self.system,
                units: self.units.clone(),
                commands: self.commands.clone(),
                restarts: false,
                details: self.uses_systemd(),
            };
            let report = match host.guests.health(vm, query).await {
                Ok(report) => report,
                Err(error) => return Round::Failed(error.to_string()),
            };
            self.report = self.uses_systemd().then(|| report.clone());
            let round = self.judge_units(&report);
            if round != Round::Passed {
                return round;
            }
            if let Some(reason) = self.failed_command(&report) {
                return self.explain(host, vm, reason).await;
            }
        }
        let mut redirected = None;
        for mut check in self.network.clone() {
            // The domains can change while the VM runs.
            check.target.default_host(|port| host.network.host_name(vm, port));
            if let Some(address) = self.address {
                check.target = check.target.at(address);
            }
            match (host.probe.check(check.clone()).await, check.target) {
                (Err(failure), _) => return self.explain(host, vm, failure.to_string()).await,
                (Ok(CheckPass::RedirectedToHttps), CheckTarget::Http { path, .. }) => {
                    redirected = redirected.or(Some(path));
                }
                (Ok(_), _) => {}
            }
        }
        self.redirected = redirected;
        self.failed_units = None;
        Round::Passed
    }

    /// The units do not make the failure final, because a VM with checks tolerates failed units.
    async fn explain(&mut self, host: &Host, vm: &VmId, reason: String) -> Round {
        let query = HealthQuery { system: true, restarts: true, ..HealthQuery::default() };
        if let Ok(Ok(report)) =
            tokio::time::timeout(FAILED_UNITS_TIMEOUT, host.guests.health(vm, query)).await
            && !report.units.is_empty()
        {
            let state = |state: &str| if state == "failed" { "failed" } else { "restarting" };
            let units: Vec<_> = report.units.iter().map(|unit| (&unit.name, state(&unit.state))).collect();
            self.failed_units = Some(failed_units::describe(&units));
        }
        Round::Failed(match &self.failed_units {
            Some(units) => format!("{reason}; {units}"),
            None => reason,
        })
    }

    fn uses_systemd(&self) -> bool {
        self.system || !self.units.is_empty()
    }

    fn judge_units(&self, report: &HealthReport) -> Round {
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
        Round::Passed
    }

    /// Only the program is named. Every user can read the reason, and arguments may be long.
    fn failed_command(&self, report: &HealthReport) -> Option<String> {
        let problem = report.commands.first()?;
        let program = self.commands.get(problem.index).and_then(|argv| argv.first());
        Some(format!("command {} failed: {}", program.map_or("check", String::as_str), problem.outcome))
    }
}

#[cfg(test)]
mod tests {
    use blixard_guest::wire::{CommandProblem, Control, UnitProblem};

    use super::*;
    use crate::fixture::idle_host;
    use crate::guest::tests::FakeAgent;

    fn report(booting: bool, state: Option<&str>) -> HealthReport {
        let unit = |state: &str| UnitProblem { name: "nginx.service".to_owned(), state: state.to_owned() };
        HealthReport { booting, units: state.map(unit).into_iter().collect(), ..HealthReport::default() }
    }

    fn command() -> Health {
        let argv = vec!["pg_isready".to_owned(), "-q".to_owned()];
        Health { checks: vec![CheckTarget::Command { argv }.into()], ..Health::default() }
    }

    #[test]
    fn declared_checks_replace_system_check() {
        let units = Health { units: vec!["nginx.service".to_owned()], ..Health::default() };
        let systems = [Health::default(), units, command()].map(|health| CheckSet::of(&health).system);
        assert_eq!(systems, [true, false, false]);
    }

    #[test]
    fn only_failed_unit_after_boot_is_final() {
        let judge = |booting, state| CheckSet::of(&Health::default()).judge_units(&report(booting, state));
        let reason = |state: &str| failed_units::describe(&[("nginx.service", state)]);
        assert_eq!(judge(false, None), Round::Passed);
        assert_eq!(judge(true, None), Round::Failed("the guest has not finished booting".to_owned()));
        assert_eq!(judge(true, Some("failed")), Round::Failed(reason("failed")));
        assert_eq!(judge(false, Some("activating")), Round::Failed(reason("activating")));
        assert_eq!(judge(false, Some("failed")), Round::UnitFailed(reason("failed")));
    }

    #[test]
    fn command_check_ignores_systemd() {
        assert_eq!(CheckSet::of(&command()).judge_units(&report(true, Some("failed"))), Round::Passed);
    }

    #[test]
    fn failed_command_is_named_by_program() {
        let commands = vec![CommandProblem { index: 0, outcome: "exited with status 1".to_owned() }];
        let reason =
            CheckSet::of(&command()).failed_command(&HealthReport { commands, ..report(false, None) });
        assert_eq!(reason.unwrap(), "command pg_isready failed: exited with status 1");
    }

    /// Runs the rounds of a failing command check. In each, `nginx.service` has the given state, or is active.
    async fn rounds_with_nginx(states: &[Option<&str>]) -> Vec<Round> {
        let commands = vec![CommandProblem { index: 0, outcome: "timed out".to_owned() }];
        let failed = HealthReport { commands, ..HealthReport::default() };
        let reports = states.iter().flat_map(|state| [failed.clone(), report(false, *state)]);
        let agent = FakeAgent::connect(reports.map(Control::Health).collect()).await;
        let dir = tempfile::tempdir().unwrap();
        let host = Host { guests: agent.guests.clone(), ..idle_host(dir.path()) };
        let (mut checks, mut rounds) = (CheckSet::of(&command()), Vec::new());
        for _ in states {
            rounds.push(checks.run(&host, &agent.vm).await);
        }
        rounds
    }

    fn failed_with(units: &str) -> Round {
        Round::Failed(format!("command pg_isready failed: timed out{units}"))
    }

    #[tokio::test]
    async fn failed_check_names_failed_units() {
        let rounds = rounds_with_nginx(&[None, Some("failed")]).await;
        assert_eq!(rounds, ["", "; unit nginx.service is failed"].map(failed_with));
    }

    #[tokio::test]
    async fn restarting_unit_is_named_during_its_next_start() {
        let rounds = rounds_with_nginx(&[Some("activating"), None]).await;
        assert_eq!(rounds, ["; unit nginx.service is restarting"; 2].map(failed_with));
    }
}
