//! The cluster's state: what every server holds in memory, equal on all at the same log position.
//!
//! Owns: the shape of the state and questions about it. Changes are made by [`crate::state_machine::apply`] alone.
//! Only ordered maps are used, so that iterating gives the same order everywhere.

mod device;
mod evaluation;
mod event;
mod fencing;
mod node;
mod registry;
mod request;
mod sharing;
mod source;
mod standby;
mod vm;
mod volume;

use std::collections::BTreeMap;

use blixard_types::spec::{VmKind, VolumeKind};
use blixard_types::{
    ClusterId, Epoch, Incarnation, LogPosition, NodeId, NodeName, Revision, Sha256Hash, Spec, VmId,
    VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::scheduler::rebalance::execute::Rebalancing;
use crate::state_machine::version::StateMachineVersion;

pub use device::{NoDevice, offers};
pub use evaluation::{CachedVm, EvaluationKey};
pub use evaluation::{EVALUATIONS_KEPT, EVALUATIONS_MAX_BYTES, Evaluation, EvaluationCache};
pub(crate) use event::Subject;
pub use event::{Compacted, EVENTS_KEPT, Event, EventKind, EventLog};
pub use fencing::{Deadlines, Eligibility, Fence, Fencing, LeaderStamp, Presence, Quarantine};
pub use node::{
    CPU_OVERCOMMIT, Capacity, DAEMONS_REMEMBERED, Departure, Node, NodeFacts, Resource, Role, Roles, Session,
};
pub use node::{HostPolicy, Shortage};
pub use registry::{CERTIFICATES_KEPT, REMOVED_REMEMBERED, TOKEN_REMEMBERED_MS, TOKEN_TTL_MAX_MS};
pub use registry::{PeerStatus, Registry, RemovedNode, TOKENS_MAX, Token, TokenUse};
pub use request::{REQUESTS_KEPT_MS, REQUESTS_MAX, RequestLog};
pub use sharing::{DirectoryUse, NoShare, ShareRequirement, Sharing};
pub use source::{SourceId, SourceIdError};
pub use standby::{ClosureThere, Standby, Standbys};
pub use vm::{
    Deletion, Desired, GENERATIONS_KEPT, Generation, HealthHistory, HealthStatus, InPartition, Phase,
    Preparing, Restart, Rollback, Run,
};
pub use vm::{Files, REASON_MAX_BYTES, Unplaced, Vm, VmReport, cut_reason};
pub use volume::{Creation, PinReason, Pin, SharedStorage, Volume, VolumeDisposition, Volumes};

/// Everything that is replicated.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterState {
    /// Who the cluster is; absent before the first command.
    pub identity: Option<Identity>,
    /// The rules by which the next entry is applied.
    #[serde(default, skip_serializing_if = "StateMachineVersion::are_unnumbered")]
    #[serde(rename = "rules")]
    pub machine_version: StateMachineVersion,
    /// The last entry that is part of this state.
    pub applied: LogPosition,
    /// The machines.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Who may join and who has gone.
    #[serde(default)]
    pub registry: Registry,
    /// The vms.
    pub vms: BTreeMap<VmId, Vm>,
    /// The local volumes, also of vms that are gone.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: Volumes,
    /// Volumes that a person has given up: no vm has them any more, and their images take room on their hosts until
    /// they are removed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "givenUp")]
    pub abandoned: BTreeMap<VmId, Vec<(VolumeName, Volume)>>,
    /// The highest epoch of the vms that were deleted. A vm that comes back under a name goes on after
    /// it, so that a late report on the one before can never be taken for one on it.
    pub retired_epoch: Epoch,
    /// What holds of leases.
    #[serde(default)]
    pub fencing: Fencing,
    /// The rebalancing that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalancing: Option<Rebalancing>,
    /// Whether vms make room for others of higher priority.
    #[serde(default, skip_serializing_if = "Preemption::is_off")]
    pub preemption: Preemption,
    /// The specs that generations and evaluations refer to, by content.
    pub specs: BTreeMap<Sha256Hash, Spec>,
    /// What the newest evaluations gave.
    #[serde(default)]
    pub evaluations: EvaluationCache,
    /// The outcomes of the newest calls.
    pub requests: RequestLog,
    /// The newest events.
    pub events: EventLog,
    /// The newest revision of which an event has been forgotten: watchers resume from here on.
    #[serde(default)]
    pub events_forgotten: Revision,
}

/// Who a cluster is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Identity {
    /// Its id.
    pub cluster: ClusterId,
    /// How often it was recovered or restored, from 1.
    pub incarnation: Incarnation,
}

/// Whether vms make room for others of higher priority that find none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Preemption {
    /// They do not: who runs, runs.
    #[default]
    Off,
    /// They do, for a vm whose spec says `placement.preempts`.
    On,
}

impl Preemption {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    fn is_off(&self) -> bool {
        *self == Self::Off
    }
}

/// What placed vms take of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Memory of guests and hypervisors, in MiB.
    pub memory_mib: u64,
    /// Virtual processors.
    pub vcpus: u64,
    /// Volumes on the host's own disk, in MiB, at their full size.
    pub disk_mib: u64,
}

impl ClusterState {
    /// The cluster's incarnation; 0 before it has an identity.
    pub fn incarnation(&self) -> Incarnation {
        self.identity.map_or(Incarnation(0), |identity| identity.incarnation)
    }

    /// The spec of a vm's target generation.
    pub fn target_spec(&self, vm: &Vm) -> Option<&Spec> {
        self.specs.get(&vm.target_generation()?.spec)
    }

    /// Whether a vm runs to completion.
    pub fn is_task(&self, vm: &Vm) -> bool {
        self.target_spec(vm).is_some_and(|spec| spec.kind == VmKind::Task)
    }

    /// Whether the host that is to remove a vm's files is not there.
    pub fn discard_is_futile(&self, vm: &Vm) -> bool {
        let gone = |node: NodeId| self.nodes.get(&node).is_none_or(|node| node.presence != Presence::Present);
        vm.discards().is_some_and(gone)
    }

    /// The node of this name.
    pub fn node_by_name(&self, name: &NodeName) -> Option<(NodeId, &Node)> {
        self.nodes.iter().find(|(_, node)| node.name == *name).map(|(&id, node)| (id, node))
    }

    /// What people are told of a node: its name, or its number if it is gone.
    pub fn name_of(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| format!("node {node}"), |node| node.name.to_string())
    }

    /// The events after a revision, oldest first.
    ///
    /// # Errors
    /// When some of them are forgotten.
    pub fn events_after(&self, revision: Revision) -> Result<impl Iterator<Item = &Event>, Compacted> {
        if revision < self.events_forgotten {
            return Err(Compacted { oldest: self.events_forgotten });
        }
        // From the newest on: a watcher that keeps up is a few behind, and there are many.
        let after = self.events.iter().rev().take_while(|event| event.revision > revision).count();
        let before = self.events.iter().len().saturating_sub(after);
        Ok(self.events.iter().skip(before))
    }

    /// What a vm takes of the host that it is placed on.
    pub(crate) fn taken_by(&self, id: &VmId, vm: &Vm) -> Usage {
        self.taken_with((id, vm), self.target_spec(vm).filter(|_| vm.restart != Restart::Leaves))
    }

    /// What it takes there if this is to run next: the larger of the two, because the one that runs has its memory and
    /// its ephemeral volumes until it is replaced. New local volumes are made there if others of the vm are.
    pub(crate) fn taken_with(&self, (id, vm): (&VmId, &Vm), next: Option<&Spec>) -> Usage {
        let runs = self.spec_that_runs(vm).map(Usage::of).unwrap_or_default();
        let needs = |spec| match self.volumes_on(id, spec) {
            Some(node) if vm.run.host() == Some(node) => self.needs(id, spec),
            _ => Usage::of(spec),
        };
        runs.at_least(next.map(needs).unwrap_or_default())
    }

    /// The spec of what its host has last said that it runs.
    fn spec_that_runs(&self, vm: &Vm) -> Option<&Spec> {
        self.specs.get(&vm.generations.get(&vm.run.generation()?)?.spec)
    }

    /// What the vms that are placed on a host, and the images of volumes that it has, take of it.
    pub fn usage(&self, host: NodeId) -> Usage {
        let placed = self.vms.iter().filter(|(_, vm)| vm.run.host() == Some(host));
        let used = placed.map(|(id, vm)| self.taken_by(id, vm)).fold(Usage::default(), Usage::and);
        let volumes = self.volumes.values().flat_map(BTreeMap::values).filter(|volume| volume.node == host);
        let volumes_mib: u64 = volumes.map(|volume| volume.size_mib).sum();
        used.and(Usage { disk_mib: volumes_mib + self.abandoned_on(host), ..Usage::default() })
    }
}

impl Usage {
    /// What a vm of this spec takes while it is placed. Its local volumes stay when it goes, and count by
    /// themselves.
    #[must_use]
    pub fn of(spec: &Spec) -> Self {
        let with_it = spec.volumes.iter().filter(|volume| volume.kind == VolumeKind::Ephemeral);
        Self {
            memory_mib: spec.resources.memory_mib + spec.resources.overhead_mib,
            vcpus: u64::from(spec.resources.vcpus),
            disk_mib: with_it.map(|volume| volume.size_mib).sum(),
        }
    }

    /// What is taken when a vm of this spec is there too.
    #[must_use]
    pub fn plus(self, spec: &Spec) -> Self {
        self.and(Self::of(spec))
    }

    /// What both take.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib + other.memory_mib,
            vcpus: self.vcpus + other.vcpus,
            disk_mib: self.disk_mib + other.disk_mib,
        }
    }

    /// The larger of both, resource by resource.
    #[must_use]
    pub fn at_least(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib.max(other.memory_mib),
            vcpus: self.vcpus.max(other.vcpus),
            disk_mib: self.disk_mib.max(other.disk_mib),
        }
    }

    /// What is left of it without that.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
            vcpus: self.vcpus.saturating_sub(other.vcpus),
            disk_mib: self.disk_mib.saturating_sub(other.disk_mib),
        }
    }
}
