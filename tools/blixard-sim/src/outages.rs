//! Planned outages: daemons that are stopped on purpose, and VMs whose partition policy is not `stop`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::lease_watchdog::LeaseWatchdog as _;
use blixard_host::RestartLease;
use blixard_model::lease_watchdog::Until;
use blixard_model::{NodeId, VmId};
use blixard_server::{Server, pause_before_shutdown, resume_after_restart};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::machine::{SimMachine, Watchdog};
use crate::profile::{BrokenRule, FaultProfile};
use crate::shared::{Shared, Status};

/// The extended lease of a stopping daemon. It is shorter than in production, so that it expires within a run.
pub(crate) const RESTART_LEASE_MS: u64 = 7000;
/// The number of the VM that has a local volume.
const PINNED: u64 = 3;
/// The number of the VM that may run twice.
const REPLACED: u64 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The nodes whose daemons have been sent SIGTERM. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub(crate) struct StopSignals(Arc<Mutex<BTreeSet<NodeId>>>);

impl StopSignals {
    pub(crate) fn send(&self, node: NodeId) {
        self.0.lock().insert(node);
    }

    async fn received(&self, node: NodeId) {
        while !self.0.lock().remove(&node) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Shuts a daemon down on request, in the same steps as `blixardd`.
pub(crate) async fn stop_on_request(
    shared: Shared,
    server: Server,
    machine: SimMachine,
    lease: RestartLease,
) {
    tokio::select! {
        biased;
        () = shared.stop_signals.received(server.node) => {}
        () = resume_after_restart(server.clone()) => return,
    }
    if shared.profile.broken == Some(BrokenRule::ExtendsUncommitted) {
        let until = Until::At(server.clock.boot().0 + RESTART_LEASE_MS);
        drop(Watchdog(machine).hold(until).await);
    } else {
        pause_before_shutdown(&server).await;
        lease.obtain().await;
    }
    shared.event(&format!("the daemon of node {} exits on request", server.node));
    shared.set_status(server.node, Status::Failed);
}

/// Gives a VM's spec its volume or partition policy.
pub(crate) fn adapt_spec(profile: &FaultProfile, vm: u64, spec: &mut Value) {
    if !profile.has_planned_outages() {
        return;
    }
    let Some(spec) = spec.as_object_mut() else { return };
    if vm == REPLACED || profile.broken == Some(BrokenRule::ReplacesEveryVm) {
        spec.insert("placement".to_owned(), json!({ "onPartition": "replace" }));
    } else if vm == PINNED {
        spec.insert("volumes".to_owned(), json!([{ "name": "data", "image": "data.img", "sizeMib": 1 }]));
    }
}

/// Whether a VM has opted in to running twice.
pub(crate) fn may_run_twice(profile: &FaultProfile, vm: &VmId) -> bool {
    profile.has_planned_outages() && vm.name().as_str() == format!("vm-{REPLACED}")
}
