//! Finds the guests that their hypervisor has paused, and resumes those that wait for their disk.

use std::time::Duration;

use blixard_core::fencing::assignment::{Assignment, Intent};
use blixard_core::host::reconcile::awaits_activation;
use blixard_core::host::unit::{ENV_RBD, ENV_STATE_DIR};
use blixard_core::ports::hypervisor::{HypervisorError, Pause, RunningGuest};
use blixard_core::ports::units::ObservedUnit;
use blixard_model::VmId;
use blixard_model::lease_watchdog::ENV_LEASE;
use futures_util::StreamExt as _;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Agent;
use crate::Host;
use crate::resource::{HostFailure, volumes};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The time in which a resumed guest repeats its failed write, and pauses again if the cause remains.
const RETRY_TIME: Duration = Duration::from_millis(500);
/// A request that fails makes QEMU connect to its NBD server again, and the next one uses that connection.
const NBD_RETRIES: u32 = 3;
/// QEMU waits up to 16 s between its attempts to connect.
const NBD_RETRIES_AFTER_ATTACH: u32 = 40;
const QUERIES_AT_ONCE: usize = 16;

/// The state of a VM's hypervisor.
pub(super) struct Polled {
    vm: VmId,
    /// The main PID of the unit that was queried.
    pid: Option<u32>,
    pause: Option<Pause>,
}

/// A guest that may be paused.
struct Suspect {
    guest: RunningGuest,
    pid: Option<u32>,
    /// For a guest with RBD volumes: its assignment, and whether it runs under a lease.
    in_ceph: Option<(Assignment, bool)>,
}

/// The periodic queries of the hypervisors.
pub(super) struct Pauses {
    at: Instant,
    pub(super) polling: JoinSet<Vec<Polled>>,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { at: Instant::now(), polling: JoinSet::new() }
    }
}

impl Agent {
    /// Begins the next round of queries, if it is due. Heartbeats wake the agent often enough for that.
    pub(super) fn poll_pauses(&mut self) {
        if Instant::now() < self.pauses.at || !self.pauses.polling.is_empty() || !self.observation.is_valid {
            return;
        }
        self.pauses.at = Instant::now() + POLL_INTERVAL;
        let may_be_paused = |unit: &&ObservedUnit| {
            let memory = self.slots.get(&unit.vm).map(|slot| &slot.memory);
            memory.is_some_and(|memory| memory.may_be_paused() && !awaits_activation(unit, memory))
        };
        let guests: Vec<_> =
            self.units.values().filter(may_be_paused).filter_map(|unit| self.suspect(unit)).collect();
        if guests.is_empty() {
            return;
        }
        let host = self.host.clone();
        let queries = futures_util::stream::iter(guests).map(move |suspect| query(host.clone(), suspect));
        let found = queries.buffer_unordered(QUERIES_AT_ONCE).filter_map(std::future::ready);
        self.pauses.polling.spawn(found.collect());
    }

    fn suspect(&self, unit: &ObservedUnit) -> Option<Suspect> {
        let guest =
            RunningGuest { vm: unit.vm.clone(), directory: unit.environment.get(ENV_STATE_DIR)?.clone() };
        let assigned = self.gate.assignments().and_then(|set| set.assignments.get(&unit.vm));
        let current = assigned.filter(|assignment| {
            Some(assignment.epoch) == unit.epoch && unit.environment.contains_key(ENV_RBD)
        });
        let in_ceph =
            current.map(|assignment| (assignment.clone(), unit.environment.contains_key(ENV_LEASE)));
        Some(Suspect { guest, pid: unit.main_pid, in_ceph })
    }

    /// Records the result of a round. Returns whether any guest has paused or resumed.
    pub(super) fn on_polled(&mut self, found: Vec<Polled>) -> bool {
        let now = self.host.clock.boot();
        let mut changed = false;
        for Polled { vm, pid, pause } in found {
            let is_same_run = self.units.get(&vm).is_some_and(|unit| unit.main_pid == pid);
            let Some(slot) = self.slots.get_mut(&vm) else { continue };
            if is_same_run && slot.memory.record_pause(pause, now) {
                if let Some(cause) = pause {
                    tracing::warn!(%vm, %cause, "guest is paused");
                } else {
                    tracing::info!(%vm, "guest has resumed");
                }
                changed = true;
            }
        }
        self.end_obsolete_checks();
        changed
    }
}

/// Returns `None` if the state is unknown, so that the last one stands.
async fn query(host: Host, suspect: Suspect) -> Option<Polled> {
    let (found, Suspect { guest, pid, .. }) = (resume_if_possible(&host, &suspect).await, suspect);
    match found {
        Ok(pause) => Some(Polled { vm: guest.vm, pid, pause }),
        Err(HypervisorError::NoSocket) => Some(Polled { vm: guest.vm, pid, pause: None }),
        Err(error) => {
            tracing::debug!(vm = %guest.vm, %error, "cannot query the hypervisor");
            None
        }
    }
}

async fn resume_if_possible(
    host: &Host,
    Suspect { guest, in_ceph, .. }: &Suspect,
) -> Result<Option<Pause>, HypervisorError> {
    let hypervisor = &host.hypervisor;
    let pause = hypervisor.pause_of(guest.clone()).await?;
    let Some(cause) = pause.filter(|pause| pause.is_retried()) else { return Ok(pause) };
    let retries = async |count: u32| {
        let mut pause = pause;
        for _ in 0..count {
            hypervisor.resume(guest.clone()).await?;
            tokio::time::sleep(RETRY_TIME).await;
            pause = hypervisor.pause_of(guest.clone()).await?;
            if pause != Some(Pause::DiskError) {
                break;
            }
        }
        Ok(pause)
    };
    let mut pause = retries(if in_ceph.is_some() { NBD_RETRIES } else { 1 }).await?;
    // The storage daemon has died, or Ceph has blocklisted it.
    if let (Some(Pause::DiskError), Some((Assignment { epoch, intent: Intent::Run(run) }, is_leased))) =
        (pause, in_ceph)
    {
        match volumes::attach(host, &guest.vm, *epoch, run, *is_leased).await {
            Ok(()) => pause = retries(NBD_RETRIES_AFTER_ATTACH).await?,
            Err(HostFailure(error)) => {
                tracing::warn!(vm = %guest.vm, error, "cannot attach the RBD volumes of a paused guest");
            }
        }
    }
    if pause.is_none() {
        tracing::warn!(vm = %guest.vm, ?cause, "resumed a guest that was paused by a disk error");
    }
    Ok(pause)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_core::ports::copies::CopyError;
    use blixard_core::ports::rbd::{Rbd, RbdOrder};
    use blixard_fakes::hypervisor::FakeHypervisor;

    use super::*;
    use crate::fixture::idle_host;

    /// An attachment repairs the disk.
    struct Ceph(FakeHypervisor);

    #[async_trait::async_trait]
    impl Rbd for Ceph {
        async fn attach(&self, order: RbdOrder) -> Result<(), CopyError> {
            self.0.set_disk_broken(&order.vm, false);
            Ok(())
        }

        async fn delete(&self, _: String) -> Result<(), CopyError> {
            unreachable!()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn guest_resumes_with_a_new_storage_daemon() {
        let (hypervisor, mut run) = (FakeHypervisor::default(), crate::fixture::order(1, 1).run);
        run.spec.disks[0].kind = blixard_model::definition::VolumeKind::Rbd;
        run.volumes.values_mut().next().unwrap().rbd = Some("image".to_owned());
        let guest = RunningGuest { vm: "web".parse().unwrap(), directory: String::new() };
        hypervisor.set_disk_broken(&guest.vm, true);
        let assignment = Assignment { epoch: blixard_model::Epoch(1), intent: Intent::Run(Box::new(run)) };
        let suspect = Suspect { guest, pid: None, in_ceph: Some((assignment, true)) };
        let mut host =
            Host { hypervisor: Arc::new(hypervisor.clone()), ..idle_host("/nonexistent".as_ref()) };
        assert_eq!(resume_if_possible(&host, &suspect).await, Ok(Some(Pause::DiskError)));
        host.rbd = Some(Arc::new(Ceph(hypervisor)));
        assert_eq!(resume_if_possible(&host, &suspect).await, Ok(None));
    }

    #[tokio::test(start_paused = true)]
    async fn guest_resumes_once_there_is_space() {
        let hypervisor = FakeHypervisor::default();
        let guest = RunningGuest { vm: "web".parse().unwrap(), directory: String::new() };
        let host = Host { hypervisor: Arc::new(hypervisor.clone()), ..idle_host("/nonexistent".as_ref()) };
        let suspect = Suspect { guest: guest.clone(), pid: None, in_ceph: None };
        for (is_full, expected) in [(true, Some(Pause::DiskFull)), (false, None)] {
            hypervisor.set_disk_full(&guest.vm, is_full);
            assert_eq!(resume_if_possible(&host, &suspect).await, Ok(expected));
        }
    }
}
