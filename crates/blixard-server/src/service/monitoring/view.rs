//! The cluster as one caller sees it at one moment: the input of the health summary and of the lists.

use std::collections::BTreeMap;

use blixard_core::model::pending::WaitingOn;
use blixard_core::model::{ClusterState, Diagnosis, Node, Presence, Role, Usage, Vm};
use blixard_core::ports::consensus::RaftStatus;
use blixard_core::time::UnixMillis;
use blixard_proto::v1::{Allocation, Severity, VmStatus, VmSummary};
use blixard_proto::{split_console, vm_status};
use blixard_types::{NodeId, VmId};

use super::probe::Observation;
use crate::Caller;

/// A page has up to 12,000 reasons.
const REASON_MAX_CHARS: usize = 320;
/// The limits for free disk space are those of `blixard doctor`.
const FREE_BYTES_CRITICAL: u64 = 1 << 30;
const FREE_BYTES_LOW: u64 = 5 << 30;

pub(super) struct ClusterView<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) caller: &'a Caller,
    pub(super) observed: &'a Observation,
    pub(super) raft: &'a RaftStatus,
    /// The VMs that the scheduler cannot place now.
    pub(super) waiting: BTreeMap<VmId, WaitingOn>,
    pub(super) now: UnixMillis,
}

/// A VM with the facts by which lists count and sort it. Its text is only produced for the requested page.
#[derive(Clone, Copy)]
pub(super) struct VmRow<'a> {
    pub(super) id: &'a VmId,
    pub(super) vm: &'a Vm,
    pub(super) status: VmStatus,
    pub(super) host_down: bool,
    /// The severity of the VM's own problem. A silent host is a problem of the node.
    pub(super) problem: Option<Severity>,
}

impl VmRow<'_> {
    /// Higher values are listed first.
    pub(super) fn urgency(&self) -> Option<Severity> {
        self.problem.max(self.host_down.then_some(Severity::Warning))
    }
}

pub(super) fn is_lost(state: &ClusterState, node: &Node) -> bool {
    node.presence != Presence::Present || state.is_cut_off(node)
}

impl ClusterView<'_> {
    /// The VMs of the caller's tenants, by name.
    pub(super) fn vms(&self) -> impl Iterator<Item = VmRow<'_>> {
        self.state.vms.iter().filter(|(id, _)| self.caller.sees(id.tenant())).map(|(id, vm)| {
            let (status, _) = vm_status(self.state, id, vm, None, None);
            let problem = match status {
                VmStatus::Failed if !self.state.is_task(vm) => Some(Severity::Critical),
                VmStatus::Failed | VmStatus::Unhealthy | VmStatus::Paused => Some(Severity::Warning),
                VmStatus::Pending if self.waiting.contains_key(id) => Some(Severity::Warning),
                VmStatus::Healthy => {
                    vm.diagnosis().and_then(|own| own.problems().next()).map(|_| Severity::Warning)
                }
                _ => None,
            };
            VmRow { id, vm, status, host_down: vm.run.host().is_some_and(|host| self.is_down(host)), problem }
        })
    }

    pub(super) fn is_down(&self, id: NodeId) -> bool {
        self.observed.silent.contains(&id)
            || self.state.nodes.get(&id).is_none_or(|node| is_lost(self.state, node))
    }

    pub(super) fn disk_problem(&self, id: NodeId) -> Option<Severity> {
        match *self.observed.free_bytes.get(&id)? {
            ..FREE_BYTES_CRITICAL => Some(Severity::Critical),
            FREE_BYTES_CRITICAL..FREE_BYTES_LOW => Some(Severity::Warning),
            FREE_BYTES_LOW.. => None,
        }
    }

    pub(super) fn summary(&self, row: &VmRow<'_>) -> VmSummary {
        let (state, VmRow { id, vm, status, host_down, .. }) = (self.state, *row);
        let resources = state.target_spec(vm).map(|spec| &spec.resources);
        let node = vm.run.host().or(vm.last_host).and_then(|node| state.nodes.get(&node));
        VmSummary {
            vm: id.to_string(),
            status: status.into(),
            node: node.map(|node| node.name.to_string()).unwrap_or_default(),
            reason: self.reason(row),
            generation: vm.target.0,
            memory_mib: resources.map_or(0, |resources| resources.memory_mib),
            vcpus: resources.map_or(0, |resources| resources.vcpus.into()),
            address: state.address_in_use(id).map(|address| address.to_string()).unwrap_or_default(),
            host_down,
        }
    }

    /// The problems that the guest's host has found, except those that are the reason for its ill health.
    pub(super) fn guest_problems(&self, row: &VmRow<'_>) -> Vec<String> {
        let problems = row.vm.diagnosis().into_iter().flat_map(Diagnosis::problems);
        let others =
            problems.filter(|problem| row.vm.failure().is_none_or(|reason| !reason.contains(problem)));
        others.map(|problem| self.caller.redact(self.state, &problem)).collect()
    }

    /// The cause without the console lines, which viewers may not read and lists have no room for.
    pub(super) fn reason(&self, row: &VmRow<'_>) -> String {
        let (_, reason) = vm_status(self.state, row.id, row.vm, self.waiting.get(row.id), Some(self.now));
        // Redaction comes first, because it does not recognise half a name.
        let mut reason = self.caller.redact(self.state, split_console(&reason).0);
        if let Some((end, _)) = reason.char_indices().nth(REASON_MAX_CHARS) {
            reason.replace_range(end.., "…");
        }
        reason
    }
}

/// The capacity of one or more hosts, and how much of it is allocated.
#[derive(Default)]
pub(super) struct Allocations {
    pub(super) memory_mib: Allocation,
    pub(super) vcpus: Allocation,
    pub(super) disk_mib: Allocation,
}

impl Allocations {
    /// Only a host whose daemon has connected has any capacity.
    pub(super) fn add(&mut self, node: &Node, used: Usage) {
        let Some(session) = node.session.as_ref().filter(|_| node.roles.contains(&Role::Host)) else {
            return;
        };
        let capacity = session.facts.capacity();
        for (sum, allocated, capacity) in [
            (&mut self.memory_mib, used.memory_mib, capacity.memory_mib),
            (&mut self.vcpus, used.vcpus, capacity.vcpus),
            (&mut self.disk_mib, used.disk_mib, capacity.disk_mib.unwrap_or(0)),
        ] {
            sum.allocated = sum.allocated.saturating_add(allocated);
            sum.capacity = sum.capacity.saturating_add(capacity);
        }
    }
}
