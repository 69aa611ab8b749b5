//! The cluster as one caller sees it at one moment.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{NodeId, NodeName, Subnet, TenantName, VmId};

use super::Severity;
use crate::access::redact::redact;
use crate::access::state::{Grants, TenantRole};
use crate::model::{ClusterState, Diagnosis, Node, Presence, Quarantine, Vm};
use crate::ports::meter::Inodes;
use crate::ports::places::PlaceUsage;
use crate::status::vm::{VmStatus, vm_status};
use crate::time::UnixMillis;
use crate::vm::state::exit::split_console;
use crate::vm::state::pending::WaitingOn;

/// The facts that are not replicated.
#[derive(Debug, Default)]
pub struct Observation {
    /// Why this server's state may be out of date.
    pub stale: Option<String>,
    pub leader: Option<NodeId>,
    pub voters: Vec<NodeId>,
    pub silent: BTreeSet<NodeId>,
    /// The servers from before a recovery that are running, and whether each knows that it is replaced.
    pub old_servers: BTreeMap<NodeName, bool>,
    /// The servers that do not acknowledge the leader's messages.
    pub unreplicated: BTreeSet<NodeId>,
    /// The last error of each duty of the leader that keeps failing, by its name.
    pub failing_duties: BTreeMap<String, String>,
    /// This server's duties that have not run long enough to count as repaired.
    pub unproven_duties: Vec<&'static str>,
    /// The free space on the disk of the Raft log, for each server that reported it.
    pub free_bytes: BTreeMap<NodeId, u64>,
}

/// The measurements of each node that has responded.
pub type Measurements = BTreeMap<NodeId, NodeMeasurement>;

#[derive(Debug, Default)]
pub struct NodeMeasurement {
    /// The guests, by their names on the host. `None` if the node did not measure them.
    pub running: Option<BTreeSet<VmId>>,
    /// Named by a directory.
    pub disks: Vec<Space>,
    /// Named `TENANT/VM:VOLUME`.
    pub volumes: Vec<Space>,
    pub places: Vec<PlaceUsage>,
    pub network_problems: Vec<String>,
    /// The destinations that `egress` has lately refused its VMs.
    pub refused_connections: Vec<(VmId, Subnet)>,
    /// Whether the node has refused a backup of the cluster without encryption, and has made none since.
    pub has_refused_backup: bool,
    /// How far the node's clock is ahead of this server's. It may be too low by the measurement's age.
    pub clock_ahead_ms: Option<i64>,
}

#[derive(Debug, Default)]
pub struct Space {
    pub name: String,
    pub available_bytes: u64,
    pub size_bytes: u64,
    pub inodes: Option<Inodes>,
}

/// A page has up to 12,000 reasons.
const REASON_MAX_CHARS: usize = 320;

/// The limits for free disk space are those of `blixard doctor`.
const FREE_BYTES_CRITICAL: u64 = 1 << 30;

const FREE_BYTES_LOW: u64 = 5 << 30;

pub struct ClusterView<'a> {
    pub state: &'a ClusterState,
    pub grants: &'a Grants,
    pub observed: &'a Observation,
    /// The VMs that the scheduler cannot place now.
    pub waiting: BTreeMap<VmId, WaitingOn>,
    pub now: UnixMillis,
}

/// A VM with the facts by which lists count and sort it. Its text is only produced for the requested page.
#[derive(Clone, Copy)]
pub struct VmRow<'a> {
    pub id: &'a VmId,
    pub vm: &'a Vm,
    pub status: VmStatus,
    pub host_down: bool,
    /// The severity of the VM's own problem. A silent host is a problem of the node.
    pub problem: Option<Severity>,
}

impl VmRow<'_> {
    /// Higher values are listed first.
    pub fn urgency(&self) -> Option<Severity> {
        self.problem.max(self.host_down.then_some(Severity::Warning))
    }
}

/// A node that has rejoined during the wait after a recovery has a session, but gets no lease until that wait ends.
pub fn is_lost(state: &ClusterState, node: &Node) -> bool {
    let has_rejoined = state.fencing.quarantine == Quarantine::Waiting && node.session.is_some();
    node.presence != Presence::Present && !has_rejoined || state.is_cut_off(node)
}

impl ClusterView<'_> {
    pub fn is_visible(&self, tenant: &TenantName) -> bool {
        self.grants.has(tenant, TenantRole::Viewer)
    }

    pub(super) fn redact(&self, text: &str) -> String {
        redact(self.state, self.grants, text)
    }

    /// The VMs of the caller's tenants, by name.
    pub fn vms(&self) -> impl Iterator<Item = VmRow<'_>> {
        self.state.vms.iter().filter(|(id, _)| self.is_visible(id.tenant())).map(|(id, vm)| {
            let (status, _) = vm_status(self.state, id, vm, None, None);
            let problem = match status {
                VmStatus::Failed if !self.state.is_task(vm) => Some(Severity::Critical),
                VmStatus::Failed | VmStatus::Unhealthy | VmStatus::Paused => Some(Severity::Warning),
                VmStatus::Pending => match self.waiting.get(id) {
                    // An operation that is stuck has a problem of its own.
                    None | Some(WaitingOn::Operation { .. }) => None,
                    Some(_) => Some(Severity::Warning),
                },
                VmStatus::Healthy => vm
                    .diagnosis()
                    .and_then(|diagnosis| diagnosis.problems().next())
                    .map(|_| Severity::Warning),
                _ => None,
            };
            VmRow { id, vm, status, host_down: vm.run.host().is_some_and(|host| self.is_down(host)), problem }
        })
    }

    pub fn is_down(&self, id: NodeId) -> bool {
        self.observed.silent.contains(&id)
            || self.state.nodes.get(&id).is_none_or(|node| is_lost(self.state, node))
    }

    pub fn disk_problem(&self, id: NodeId) -> Option<Severity> {
        match *self.observed.free_bytes.get(&id)? {
            ..FREE_BYTES_CRITICAL => Some(Severity::Critical),
            FREE_BYTES_CRITICAL..FREE_BYTES_LOW => Some(Severity::Warning),
            FREE_BYTES_LOW.. => None,
        }
    }

    /// The problems that the guest's host has found, except those that are the reason for its ill health.
    pub fn guest_problems(&self, row: &VmRow<'_>) -> Vec<String> {
        let problems = row.vm.diagnosis().into_iter().flat_map(Diagnosis::problems);
        let others =
            problems.filter(|problem| row.vm.failure().is_none_or(|reason| !reason.contains(problem)));
        others.map(|problem| self.redact(&problem)).collect()
    }

    /// The cause without the console lines, which viewers may not read and lists have no room for.
    pub fn reason(&self, row: &VmRow<'_>) -> String {
        let (_, reason) = vm_status(self.state, row.id, row.vm, self.waiting.get(row.id), Some(self.now));
        // Redaction comes first, because it does not recognise half a name.
        let mut reason = self.redact(split_console(&reason).0);
        if let Some((end, _)) = reason.char_indices().nth(REASON_MAX_CHARS) {
            reason.replace_range(end.., "…");
        }
        reason
    }
}
