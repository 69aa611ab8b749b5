//! Checks where VMs run: no VM on two hosts at once, no epoch on two hosts ever, and no start of an epoch that has
//! ended.
//!
//! The checks run outside the nodes, on simulation time, and inspect the units of all machines.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_model::{Epoch, NodeId, VmId};
use parking_lot::Mutex;

use crate::invariants::Violation;
use crate::machine::Executed;
use crate::outages::may_run_twice;
use crate::shared::Shared;

/// All VM executions so far. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Executions(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    count: u64,
    placements: BTreeMap<(VmId, Epoch), NodeId>,
}

impl Executions {
    /// Checks a new execution against everything that is running.
    pub(crate) fn begun(&self, node: NodeId, run: &Executed, shared: &Shared) {
        let (vm, epoch) = (run.vm.to_string(), run.epoch.0);
        let is_exclusive = !may_run_twice(&shared.profile, &run.vm);
        // The log ends a placement only after its host has blocked further starts or lost its lease.
        if is_exclusive && shared.event_history.is_over(&run.vm, run.epoch) {
            shared.invariants.violate(Violation::RunsAfterEpochEnded { vm: vm.clone(), epoch, node });
        }
        for (&other, machine) in
            shared.sim_machines.iter().filter(|(other, _)| is_exclusive && **other != node)
        {
            for there in machine.running().iter().filter(|there| there.vm == run.vm) {
                let on = [(other, there.epoch.0), (node, epoch)];
                shared.invariants.violate(Violation::RunsTwice { vm: vm.clone(), on });
            }
        }
        let mut inner = self.0.lock();
        inner.count += 1;
        let before = *inner.placements.entry((run.vm.clone(), run.epoch)).or_insert(node);
        if before != node {
            shared.invariants.violate(Violation::EpochTwice { vm, epoch, nodes: [before, node] });
        }
    }

    /// Returns the number of executions so far.
    pub(crate) fn count(&self) -> u64 {
        self.0.lock().count
    }
}
