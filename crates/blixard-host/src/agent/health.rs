//! Runs the health checks of each VM in its own task, which wakes the agent only when the verdict changes.
//!
//! The checks do not make a VM busy, so a hung guest delays no action. They end with the hypervisor's process.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::host::reconcile::{Checks, Monitor};
use blixard_types::VmId;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

use super::Agent;
use crate::Host;
use crate::probe::round::CheckSet;

/// The tasks that run health checks.
#[derive(Default)]
pub(super) struct Monitors {
    pub(super) tasks: JoinSet<Monitored>,
    /// The current task of each VM. The result of any other task is about an earlier process.
    current: BTreeMap<VmId, AbortHandle>,
}

/// The checks of one VM. A task returns them when the verdict changes, and the agent passes them to the next task.
pub(super) struct Monitored {
    vm: VmId,
    checks: CheckSet,
    monitor: Monitor,
}

impl Monitored {
    async fn until_change(mut self, host: Host) -> Self {
        loop {
            let pause = Duration::from_millis(self.monitor.pause_ms());
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            let round = self.checks.run(&host, &self.vm).await;
            if self.monitor.record(&round, host.clock.boot()) {
                return self;
            }
        }
    }
}

impl Agent {
    pub(super) fn start_checks(&mut self, vm: VmId, checks: CheckSet) {
        self.end_checks(&vm);
        let monitor = self.memories.entry(vm.clone()).or_default().first_monitor(self.host.clock.boot());
        self.continue_checks(Monitored { vm, checks, monitor });
        // An inherited verdict can be reported at once.
        self.again_at = Some(tokio::time::Instant::now());
    }

    fn continue_checks(&mut self, monitored: Monitored) {
        let vm = monitored.vm.clone();
        self.memories.entry(vm.clone()).or_default().checks = monitored.monitor.verdict().clone();
        let task = self.monitors.tasks.spawn(monitored.until_change(self.host.clone()));
        self.monitors.current.insert(vm, task);
    }

    /// Ends a VM's checks and forgets their verdict.
    pub(super) fn end_checks(&mut self, vm: &VmId) {
        if let Some(task) = self.monitors.current.remove(vm) {
            task.abort();
            self.memories.entry(vm.clone()).or_default().checks = Checks::NotAsked;
        }
    }

    /// Ends the checks of VMs whose verdict an observation has reset, because the hypervisor exited.
    pub(super) fn end_obsolete_checks(&mut self) {
        self.monitors.current.retain(|vm, task| {
            let wanted = self.memories.get(vm).is_some_and(|memory| memory.checks != Checks::NotAsked);
            if !wanted {
                task.abort();
            }
            wanted
        });
    }

    /// Handles all finished tasks, so that one plan covers them. Returns whether a verdict changed.
    pub(super) fn on_checked(&mut self, first: Result<(Id, Monitored), JoinError>) -> bool {
        let (mut next, mut changed) = (Some(first), false);
        while let Some(result) = next {
            match result {
                Ok((id, monitored)) => {
                    if self.monitors.current.get(&monitored.vm).is_some_and(|task| task.id() == id) {
                        self.continue_checks(monitored);
                        changed = true;
                    }
                }
                Err(error) if error.is_cancelled() => {}
                Err(error) => tracing::error!(%error, "a health check panicked"),
            }
            next = self.monitors.tasks.try_join_next_with_id();
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use blixard_core::ports::BoxFuture;
    use blixard_core::ports::health::{CheckFailure, HealthProbe};
    use blixard_types::spec::{Check, Health};
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::execute::tests::idle_host;

    #[derive(Default)]
    struct Service {
        down: AtomicBool,
    }

    impl HealthProbe for Service {
        fn check(&self, _: Check) -> BoxFuture<'_, Result<(), CheckFailure>> {
            let failure = CheckFailure { check: "tcp".to_owned(), reason: "refused".to_owned() };
            Box::pin(std::future::ready(if self.down.load(Ordering::Relaxed) {
                Err(failure)
            } else {
                Ok(())
            }))
        }
    }

    fn web() -> VmId {
        "web".parse().unwrap()
    }

    fn checking(service: &Arc<Service>) -> Agent {
        let dir = tempfile::tempdir().unwrap();
        let host = Host { probe: Arc::<Service>::clone(service), ..idle_host(dir.path()) };
        let mut agent = Agent::new(host, [].into(), Arc::default());
        let checks = vec![Check::Tcp { address: "192.0.2.1:80".to_owned() }];
        agent.start_checks(web(), CheckSet::of(&Health { checks, ..Health::default() }));
        agent
    }

    /// Waits until the checks wake the agent, and returns whether a verdict changed.
    async fn wake(agent: &mut Agent) -> bool {
        let result = agent.monitors.tasks.join_next_with_id().await.unwrap();
        agent.on_checked(result)
    }

    #[tokio::test(start_paused = true)]
    async fn only_changed_verdict_wakes_agent() {
        let service = Arc::default();
        let mut agent = checking(&service);
        assert!(wake(&mut agent).await);
        assert_eq!(agent.memories[&web()].checks, Checks::Passed);
        assert!(timeout(Duration::from_secs(61), wake(&mut agent)).await.is_err());
        assert!(!agent.memories[&web()].is_busy());

        service.down.store(true, Ordering::Relaxed);
        let failed_at = Instant::now();
        assert!(wake(&mut agent).await);
        assert_eq!(failed_at.elapsed().as_secs(), 5);
        assert!(matches!(agent.memories[&web()].checks, Checks::Unhealthy { was_healthy: true, .. }));
    }

    #[tokio::test(start_paused = true)]
    async fn verdict_about_exited_hypervisor_is_ignored() {
        let mut agent = checking(&Arc::default());
        let finished = agent.monitors.tasks.join_next_with_id().await.unwrap();
        agent.memories.get_mut(&web()).unwrap().checks = Checks::NotAsked;
        agent.end_obsolete_checks();
        assert!(!agent.on_checked(finished));
        assert_eq!(agent.memories[&web()].checks, Checks::NotAsked);
        assert!(agent.monitors.tasks.is_empty());
    }
}
