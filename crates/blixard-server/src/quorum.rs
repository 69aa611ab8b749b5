//! Reads that a quorum confirms, and waiting for a change of the state.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_core::model::{ClusterState, Deletion, Instance, Vm};
use blixard_core::ports::changes::Changes;
use blixard_model::VmId;
use tonic::Status;

use crate::{Server, status};

/// Upper bound for how long an API call may wait for a result, long enough for any node drain. Waiting is cheap, and a
/// call ends when its caller disconnects.
const WAIT_MAX: Duration = Duration::from_hours(30 * 24);

/// Long enough for a guest with the default stop timeout. After this time, `apply` refuses to reuse the name.
const SURPLUS_WAIT: Duration = Duration::from_mins(1);

/// How often a waiting call checks that this server still has a quorum.
pub(crate) const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Server {
    /// Waits until the VM is placed on another host, or another of its instances takes over.
    pub(crate) async fn next_instance(
        &self,
        vm: &VmId,
        current: &Instance,
        changes: &mut Changes,
    ) -> Result<Instance, Status> {
        loop {
            changes.mark_unchanged();
            let found = self.state.read(|state| state.vms.contains_key(vm).then(|| state.last_instance(vm)));
            if let Some(next) = found.ok_or_else(|| status::unknown_vm(vm))?.filter(|next| next != current) {
                return Ok(next);
            }
            changes.changed().await.map_err(|stopped| Status::unavailable(stopped.to_string()))?;
        }
    }

    /// Waits until the predicate `arrived` is true of the cluster state, or the timeout expires. The local state is up
    /// to date afterwards, and the caller checks which of the two happened.
    /// Fails if this server loses its quorum or stops.
    pub(crate) async fn wait(
        &self,
        wait_ms: u64,
        arrived: impl Fn(&ClusterState) -> bool,
    ) -> Result<(), Status> {
        if wait_ms == 0 {
            // The caller's command was just applied here, so this server's copy of the cluster state is recent enough.
            return Ok(());
        }
        let waited = self.wait_until(Duration::from_millis(wait_ms), arrived).await;
        waited.map_err(|status| progress_unknown(&status))
    }

    /// Waits while one of `vms` is a surplus replica that is being deleted, so that its name can be used again. The
    /// command that removed the replica has not waited for that.
    pub(crate) async fn wait_for_surplus_replicas(&self, vms: &BTreeSet<VmId>) {
        let is_leaving = |vm: &Vm| vm.rollout.surplus && vm.deletion == Deletion::Requested;
        let are_gone = |state: &ClusterState| !vms.iter().filter_map(|id| state.vms.get(id)).any(is_leaving);
        // Without a quorum, the proposal that follows fails with its own error.
        let _ = self.wait_until(SURPLUS_WAIT, are_gone).await;
    }

    async fn wait_until(
        &self,
        limit: Duration,
        arrived: impl Fn(&ClusterState) -> bool,
    ) -> Result<(), Status> {
        tokio::select! {
            biased;
            () = self.state.until(arrived) => Ok(()),
            () = tokio::time::sleep(limit.min(WAIT_MAX)) => self.linearize().await,
            error = self.quorum_lost() => Err(error),
        }
    }

    /// Returns once this server has no quorum. It then receives no changes, so waiting for one would never end.
    pub(crate) async fn quorum_lost(&self) -> Status {
        loop {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
            if let Err(status) = self.linearize().await {
                return status;
            }
        }
    }

    /// Waits until this server has applied all committed log entries, so that the next read of the local cluster state
    /// is up to date.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.consensus.linearize().await.map(|_| ()).map_err(|error| status::linearize(&error))
    }

    /// Like [`Self::linearize`], but does nothing for a request that accepts a `stale` state.
    pub(crate) async fn linearize_unless(&self, stale: bool) -> Result<(), Status> {
        if stale { Ok(()) } else { self.linearize().await }
    }
}

/// Rewords the error of a call that failed while waiting for its command to take effect, so that the caller knows that
/// the command is already in the log.
fn progress_unknown(status: &Status) -> Status {
    let text = format!("the request was accepted, but its progress is unknown: {}", status.message());
    status::reworded(status, text)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use blixard_api::hint::hint_of;
    use blixard_core::model::Role;
    use blixard_core::ports::consensus::LinearizeError;
    use tonic::Code;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, settle};
    use crate::tests::register;

    #[tokio::test(start_paused = true)]
    async fn wait_lasts_for_hours_long_drain() {
        let is_empty = AtomicBool::new(false);
        let ended = AtomicBool::new(false);
        let bench = Bench::elected(None);
        let wait = async {
            bench.server.wait(8 * 3_600_000, |_| is_empty.load(Ordering::Relaxed)).await.unwrap();
            ended.store(true, Ordering::Relaxed);
        };
        let drained = async {
            tokio::time::advance(Duration::from_hours(3)).await;
            settle().await;
            assert!(!ended.load(Ordering::Relaxed), "the wait ended early");
            is_empty.store(true, Ordering::Relaxed);
            bench.log.append(register(9, Role::Host));
        };
        tokio::join!(wait, drained);
    }

    /// Waits for a condition that never holds. After 20 s the quorum round ends with `majority`.
    async fn waited(wait_ms: u64, majority: Result<(), LinearizeError>) -> Result<(), Status> {
        let bench = Bench::elected(None);
        let asked = async {
            bench.pass(20_000).await;
            bench.elsewhere.end_round(majority).await;
        };
        let (ended, ()) = tokio::join!(bench.server.wait(wait_ms, |_| false), asked);
        ended
    }

    #[tokio::test(start_paused = true)]
    async fn wait_without_quorum_fails_with_hint() {
        for wait_ms in [1_000, 3_600_000] {
            let status = waited(wait_ms, Err(LinearizeError::NoQuorum)).await.unwrap_err();
            assert_eq!(status.code(), Code::Unavailable, "{wait_ms}");
            assert!(status.message().starts_with("the request was accepted"), "{}", status.message());
            assert!(hint_of(&status).unwrap().contains("blixard cluster status"), "{wait_ms}");
        }
        waited(1_000, Ok(())).await.unwrap();
    }
}
