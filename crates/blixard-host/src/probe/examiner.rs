//! Collects the evidence for each round of a VM's health: its checks, its agent's report, and connections to its ports.

use std::net::SocketAddr;
use std::time::Duration;

use blixard_core::fencing::assignment::{Expectations, RunIntent};
use blixard_core::host::assessment::{Assessor, Crash, Evidence, GuestFacts};
use blixard_core::host::reconcile::{Round, VmMemory};
use blixard_core::model::Diagnosis;
use blixard_core::time::BootMillis;
use blixard_guest::wire::{HealthQuery, HealthReport};
use blixard_model::VmId;
use blixard_model::definition::CheckTarget;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::round::CheckSet;
use crate::Host;

/// The timeout of a connection or query that the VM has not declared. It is short, because it delays the declared checks.
const EXTRA_TIMEOUT: Duration = Duration::from_secs(2);
/// If the checks do not query the guest's systemd, it is queried in one of this many rounds.
const ROUNDS_PER_QUERY: u32 = 5;

pub(crate) struct Examiner {
    checks: CheckSet,
    assessor: Assessor,
    rounds: u32,
}

impl Examiner {
    pub(crate) fn new(run: &RunIntent, memory: &VmMemory, now: BootMillis) -> Self {
        let checks = CheckSet::for_run(run);
        Self { checks, assessor: Assessor::new(run, memory, now), rounds: 0 }
    }

    pub(crate) const fn diagnosis(&self) -> &Diagnosis {
        self.assessor.diagnosis()
    }

    pub(crate) async fn run(&mut self, host: &Host, vm: &VmId, expectations: Option<Expectations>) -> Round {
        let round = self.checks.run(host, vm).await;
        let guest = self.checks.take_report().map(facts);
        let mut evidence = Evidence { round, guest, expectations, now: host.clock.boot() };
        let due = self.assessor.due_connections(&evidence);
        let errors = join_all(due.iter().map(|address| connect(host, *address))).await;
        self.rounds = (self.rounds + 1) % ROUNDS_PER_QUERY;
        let needs_facts = self.rounds == 0 || errors.iter().any(Option::is_some);
        if needs_facts && evidence.guest.is_none() && evidence.round == Round::Passed {
            let query = HealthQuery { system: true, details: true, ..HealthQuery::default() };
            if let Ok(Ok(report)) = timeout(EXTRA_TIMEOUT, host.guests.health(vm, query)).await {
                evidence.guest = Some(facts(report));
            }
        }
        for (address, error) in due.iter().zip(errors) {
            self.assessor.record_connection(address.port(), error, &evidence);
        }
        if let Some(root) = host.guests.root(vm) {
            self.assessor.record_root(root.problem(), !root.unkept.is_empty());
        }
        self.assessor.record_redirect(self.checks.redirected(), &evidence);
        self.assessor.assess(&evidence)
    }
}

/// Returns the error, if there is one.
async fn connect(host: &Host, address: SocketAddr) -> Option<String> {
    let check = CheckTarget::Tcp { address: address.to_string() };
    match timeout(EXTRA_TIMEOUT, host.probe.check(check.into())).await {
        Ok(result) => result.err().map(|failure| failure.reason),
        Err(_) => Some(format!("no response within {} s", EXTRA_TIMEOUT.as_secs())),
    }
}

fn facts(report: HealthReport) -> GuestFacts {
    let failed = report.units.into_iter().filter(|unit| unit.state == "failed");
    let crashes = report.crashes.into_iter().map(|crash| Crash {
        unit: crash.unit,
        failures: crash.failures,
        ran_ms: crash.ran_ms,
        active_ms: crash.active_ms,
    });
    GuestFacts {
        failed_units: failed.map(|unit| unit.name).collect(),
        retry_in_ms: report.retry_in_ms,
        crashes: crashes.collect(),
        listeners: report.listeners,
    }
}
