//! Runs the health checks of each VM in its own task, which wakes the agent only when the verdict or the diagnosis
//! changes.
//!
//! The checks do not make a VM busy, so a hung guest delays no action. They end with the hypervisor's process.

use std::time::Duration;

use blixard_core::fencing::assignment::{Expectations, RunIntent};
use blixard_core::host::reconcile::{Checks, Monitor};
use blixard_core::model::Diagnosis;
use blixard_core::network::report::ReportBudget;
use blixard_model::VmId;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use super::Agent;
use super::slot::{Task, VmSlot};
use crate::Host;
use crate::execute::unless_cancelled;
use crate::probe::examiner::Examiner;

/// The checks of one VM. A task returns them when the verdict changes, and the agent passes them to the next task.
pub(super) struct Monitored {
    vm: VmId,
    examiner: Examiner,
    /// These change while the guest runs, such as with a new domain.
    expectations: watch::Receiver<Option<Expectations>>,
    monitor: Monitor,
    /// The diagnosis that the agent may report. The guest controls its changes, so they have a budget.
    diagnosis: Option<Diagnosis>,
    budget: ReportBudget,
    /// The time since boot at which the budget allows the next change.
    next_diagnosis: Duration,
    /// Once this is cancelled, the verdict is about an earlier process.
    cancel: CancellationToken,
}

impl Monitored {
    async fn until_change(mut self, host: Host) -> Self {
        loop {
            let pause = Duration::from_millis(self.monitor.pause_ms());
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            let expectations = self.expectations.borrow().clone();
            let round = self.examiner.run(&host, &self.vm, expectations).await;
            let now = host.clock.boot();
            let has_new_verdict = self.monitor.record(&round, now);
            let became_healthy = has_new_verdict && *self.monitor.verdict() == Checks::Passed;
            if self.update_diagnosis(Duration::from_millis(now.0), became_healthy) || has_new_verdict {
                return self;
            }
        }
    }

    /// Returns whether it has changed. A VM becomes healthy with its current diagnosis, regardless of the budget.
    fn update_diagnosis(&mut self, now: Duration, became_healthy: bool) -> bool {
        let current = Some(self.examiner.diagnosis());
        let is_due = current != self.diagnosis.as_ref() && (became_healthy || now >= self.next_diagnosis);
        if is_due {
            self.diagnosis = current.cloned();
            self.next_diagnosis = now + self.budget.spend(now);
        }
        is_due
    }
}

impl VmSlot {
    /// Ends the VM's checks and forgets their verdict.
    pub(super) fn end_checks(&mut self) {
        if self.runs(Task::Checks) {
            self.cancel(Task::Checks);
            self.end(Task::Checks);
            self.memory.checks = Checks::NotAsked;
        }
    }
}

impl Agent {
    pub(super) fn start_checks(&mut self, vm: &VmId, run: &RunIntent) {
        let now = self.host.clock.boot();
        let slot = self.slot(vm);
        slot.end_checks();
        let monitored = Monitored {
            vm: vm.clone(),
            examiner: Examiner::new(run, &slot.memory, now),
            expectations: slot.expectations.subscribe(),
            monitor: slot.memory.first_monitor(now),
            diagnosis: None,
            budget: ReportBudget::default(),
            next_diagnosis: Duration::ZERO,
            cancel: slot.begin(Task::Checks),
        };
        slot.memory.record_checks(run);
        self.continue_checks(monitored);
        // An inherited verdict can be reported at once.
        self.plan_at = Some(tokio::time::Instant::now());
    }

    fn continue_checks(&mut self, monitored: Monitored) {
        let memory = &mut self.slot(&monitored.vm).memory;
        memory.checks = monitored.monitor.verdict().clone();
        memory.diagnosis.clone_from(&monitored.diagnosis);
        let cancel = monitored.cancel.clone();
        let work = monitored.until_change(self.host.clone());
        self.checks.spawn(async move { unless_cancelled(&cancel, work).await });
    }

    /// Ends the checks of VMs whose verdict an observation has reset, because the hypervisor exited.
    pub(super) fn end_obsolete_checks(&mut self) {
        let obsolete = self.slots.values_mut().filter(|slot| slot.memory.checks == Checks::NotAsked);
        obsolete.for_each(VmSlot::end_checks);
    }

    /// Handles all finished tasks, so that one plan covers them. Returns whether a verdict changed.
    pub(super) fn on_checked(&mut self, first: Result<Option<Monitored>, JoinError>) -> bool {
        let mut next = Some(first);
        let mut changed = false;
        while let Some(result) = next {
            match result {
                Ok(Some(monitored)) if !monitored.cancel.is_cancelled() => {
                    self.continue_checks(monitored);
                    changed = true;
                }
                Err(error) if error.is_panic() => tracing::error!(%error, "a health check panicked"),
                Ok(_) | Err(_) => {}
            }
            next = self.checks.try_join_next();
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use blixard_core::ports::health::{CheckFailure, CheckPass, HealthProbe};
    use blixard_model::definition::{Check, CheckTarget, Health};
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::fixture::idle_host;

    #[derive(Default)]
    struct Service {
        down: AtomicBool,
    }

    #[async_trait::async_trait]
    impl HealthProbe for Service {
        async fn check(&self, _: Check) -> Result<CheckPass, CheckFailure> {
            let failure = CheckFailure { check: "tcp".to_owned(), reason: "refused".to_owned() };
            if self.down.load(Ordering::Relaxed) { Err(failure) } else { Ok(CheckPass::Answered) }
        }
    }

    fn web() -> VmId {
        "web".parse().unwrap()
    }

    fn checking(service: &Arc<Service>) -> Agent {
        let dir = tempfile::tempdir().unwrap();
        let host = Host { probe: Arc::<Service>::clone(service), ..idle_host(dir.path()) };
        let mut agent = Agent::new(host, Arc::default());
        let checks = vec![CheckTarget::Tcp { address: "192.0.2.1:80".to_owned() }.into()];
        let mut run = crate::fixture::order(1, 1).run;
        run.spec.health = Health { checks, ..Health::default() };
        agent.start_checks(&web(), &run);
        agent
    }

    /// Waits until the checks wake the agent, and returns whether a verdict changed.
    async fn wake(agent: &mut Agent) -> bool {
        let result = agent.checks.join_next().await.unwrap();
        agent.on_checked(result)
    }

    #[tokio::test(start_paused = true)]
    async fn only_changed_verdict_wakes_agent() {
        let service = Arc::default();
        let mut agent = checking(&service);
        assert!(wake(&mut agent).await);
        assert_eq!(agent.slots[&web()].memory.checks, Checks::Passed);
        assert!(timeout(Duration::from_secs(61), wake(&mut agent)).await.is_err());
        assert!(!agent.slots[&web()].memory.is_busy());

        service.down.store(true, Ordering::Relaxed);
        let failed_at = Instant::now();
        assert!(wake(&mut agent).await);
        assert_eq!(failed_at.elapsed().as_secs(), 5);
        assert_matches!(agent.slots[&web()].memory.checks, Checks::Unhealthy { was_healthy: true, .. });
    }

    #[tokio::test(start_paused = true)]
    async fn verdict_about_exited_hypervisor_is_ignored() {
        let mut agent = checking(&Arc::default());
        let finished = agent.checks.join_next().await.unwrap();
        agent.slot(&web()).memory.checks = Checks::NotAsked;
        agent.end_obsolete_checks();
        assert!(!agent.on_checked(finished));
        assert_eq!(agent.slots[&web()].memory.checks, Checks::NotAsked);
        assert!(agent.checks.is_empty());
    }
}
