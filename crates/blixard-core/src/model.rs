//! The replicated data: the cluster state with its queries, the commands of the log, and their outcomes.
//!
//! Every server holds the state in memory, and it is identical on all of them at the same log position. Only
//! [`crate::apply`] changes it. All maps are ordered, so that iteration is deterministic.

pub mod command;
mod event;
mod feature;
pub mod rejection;
mod request;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::{VmKind, VolumeKind};
use blixard_model::{
    ClusterId, Definition, Epoch, GitopsName, Incarnation, LogPosition, NodeId, NodeName, ReceiverName,
    Revision, Settings, Sha256Hash, VmId, VolumeName,
};
use serde::{Deserialize, Serialize};

use crate::access::state::Access;
use crate::cluster::state::version::StateMachineVersion;
use crate::data::state::Data;
use crate::ingress::state::Ingress;

pub use crate::access::state::Principal;
pub(crate) use crate::cluster::state::registry::floor_of;
pub use crate::cluster::state::registry::{
    CERTIFICATES_KEPT, PeerStatus, REMOVED_REMEMBERED, Registry, RemovedNode, TOKEN_REMEMBERED_MS,
    TOKEN_TTL_MAX_MS, TOKENS_MAX, Token, TokenUse, incarnation_of,
};
pub use crate::cluster::state::rotation::{Rotation, RotationPhase, RotationProgress};
pub use crate::cluster::state::{
    CPU_OVERCOMMIT, Capacity, DAEMONS_REMEMBERED, Departure, HostPolicy, HostSession, Node, NodeFacts,
    Resource, Role, Roles, Shortage,
};
pub use crate::data::state::sharing::{DirectoryUse, NoShare, ShareRequirement, Sharing};
pub(crate) use crate::data::state::volume::managed;
pub use crate::data::state::volume::{
    Creation, LastUse, Pin, PinReason, SharedStorage, Volume, VolumeDisposition, Volumes,
};
pub use crate::deploy::state::evaluation::{
    CachedVm, EVALUATIONS_KEPT, EVALUATIONS_MAX_BYTES, Evaluation, EvaluationCache, EvaluationKey,
    StaleEvaluation,
};
pub use crate::deploy::state::flake_name::{
    FlakeCommit, FlakeIdentity, FlakeName, FlakeNameError, FlakeScope, NamedFlake,
};
pub use crate::deploy::state::{FAILED_BUILDS_KEPT, FailedBuild, SourceId, SourceIdError};
pub use crate::fencing::state::{
    Deadlines, Eligibility, Fence, Fencing, LeaderStamp, LeaseExtension, Pause, Presence, Quarantine,
};
pub use crate::network::state::{
    ClusterNetwork, NodeReport, PROXY_PORTS, PortConflict, ProxyReport, REPORT_ENTRIES_MAX, Tunnel,
};
pub use crate::rollout::state::deployment::{
    Cause, DEPLOYMENTS_KEPT, DEPLOYMENTS_KEPT_PER_FLAKE, Deployment, DeploymentEnd, DeploymentKind,
    DeploymentResult, Failure, GuardWait, Released, Renamed, STEPS_KEPT, Step, StepPhase,
};
pub use crate::rollout::state::handover::{Handover, HandoverStage};
pub use crate::rollout::state::surge::{Instance, InstanceName, Surge, first_name, second_name};
pub use crate::rollout::state::{Budget, Budgets, RolloutChange, Rollouts, VmRollout};
pub use crate::scheduler::state::{ClosurePresence, MOVES_MAX, Rebalancing, Standby, Standbys};
pub use crate::secret::state::{
    Generated, KeyPurpose, SECRETS_MAX, SECRETS_MAX_BYTES, Secret, SecretChange, SecretOrigin, Secrets,
};
pub use crate::task::state::{RUNS_KEPT, RunEnd, RunResult, TaskChange, TaskRun, TaskState, Trigger};
pub use crate::vm::command::VmReport;
pub use crate::vm::state::boot_history::BootHistory;
pub(crate) use crate::vm::state::boot_history::FirstBoot;
pub use crate::vm::state::device::{NoDevice, offers};
pub(crate) use crate::vm::state::device::{concerns_one_host, host_claims};
pub use crate::vm::state::diagnosis::{Diagnosis, PORTS_CHECKED_MAX, RunDiagnosis};
pub use crate::vm::state::exit::{CRASH_LOOP_COUNT, CRASH_LOOP_MS};
pub use crate::vm::state::index::Vms;
pub use crate::vm::state::movement::Movement;
pub use crate::vm::state::{
    Deletion, Desired, Files, FormerName, GENERATIONS_KEPT, Generation, HealthHistory, HealthStatus,
    InPartition, Phase, Preparing, REASON_MAX_BYTES, Restart, Rollback, Run, Switch, Unplaced, Vm,
    cut_reason,
};
pub(crate) use event::Subject;
pub use event::{Audience, Compacted, DataChange, EVENTS_KEPT, Event, EventKind, EventLog};
pub use feature::Feature;
pub use request::{REQUESTS_KEPT_MS, REQUESTS_MAX, RequestLog};

/// The cluster state that Raft replicates to all servers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterState {
    /// The cluster's identity, or `None` before the cluster is initialised.
    pub identity: Option<Identity>,
    /// The version of the state machine's behaviour with which the next log entry is applied.
    #[serde(default, skip_serializing_if = "StateMachineVersion::is_unnumbered")]
    #[serde(rename = "rules")]
    pub machine_version: StateMachineVersion,
    /// The last Raft log entry that was applied to this state.
    pub applied: LogPosition,
    pub nodes: BTreeMap<NodeId, Node>,
    /// Join tokens, certificates and removed nodes.
    #[serde(default)]
    pub registry: Registry,
    pub vms: Vms,
    /// The local volumes, including those of deleted VMs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: Volumes,
    /// Volumes that an operator has abandoned. They belong to no VM, but use disk space until they are deleted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "givenUp")]
    pub abandoned: BTreeMap<VmId, Vec<(VolumeName, Volume)>>,
    /// The highest epoch of any deleted VM. A new VM's epochs start above it, so that a late report about a deleted VM
    /// is never mistaken for one about a new VM with the same name.
    pub retired_epoch: Epoch,
    /// The cluster-wide lease settings and status.
    #[serde(default)]
    pub fencing: Fencing,
    /// Set while failover is paused: leases then have no deadline, and no host is declared lost automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<Pause>,
    /// The rebalance in progress, if any: VM moves that even out the hosts' load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebalancing: Option<Rebalancing>,
    /// Whether a higher-priority VM may stop lower-priority VMs to get their capacity.
    #[serde(default, skip_serializing_if = "Preemption::is_off")]
    pub preemption: Preemption,
    /// The range and the addresses of the cluster network. Set only from state machine version 5.
    #[serde(default, skip_serializing_if = "ClusterNetwork::is_default")]
    pub network: ClusterNetwork,
    /// The revision from which `network.egress` defaults to `internet`. Set only by the upgrade to state machine version 13.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub private_egress_since: Revision,
    /// The encrypted secrets and the fingerprint of their key. Set only from state machine version 6.
    #[serde(default, skip_serializing_if = "Secrets::is_default")]
    pub secrets: Secrets,
    /// The policy and the API tokens. Set only from state machine version 7.
    #[serde(default, skip_serializing_if = "Access::is_default")]
    pub access: Access,
    /// Rollout settings and the records of deployments. Set only from state machine version 9.
    #[serde(default, skip_serializing_if = "Rollouts::is_default")]
    pub rollouts: Rollouts,
    /// Long operations, snapshots and backups. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "Data::is_default")]
    pub data: Data,
    /// Domains and certificates. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "Ingress::is_default")]
    pub ingress: Ingress,
    /// The repositories that the cluster deploys from. Set only from state machine version 10, like the next two.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gitops: BTreeMap<GitopsName, crate::gitops::state::Tracker>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub receivers: BTreeMap<ReceiverName, crate::notify::state::Receiver>,
    /// The recent failed evaluations and builds by number. Numbers start at 1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_builds: BTreeMap<u64, FailedBuild>,
    /// The VM specs that generations and cached evaluations refer to, keyed by their hash.
    pub specs: blixard_model::Specs,
    /// The settings that generations refer to, keyed by their hash. Set only from state machine version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<Sha256Hash, Settings>,
    /// The VMs and groups that the current command has changed, so that their settings in force must be derived again.
    #[serde(skip)]
    pub unsettled: BTreeSet<VmId>,
    /// Cached results of recent flake evaluations.
    #[serde(default)]
    pub evaluations: EvaluationCache,
    /// The outcomes of recent requests, for deduplication.
    pub requests: RequestLog,
    /// The most recent changes of the cluster state, for clients that watch it.
    pub events: EventLog,
    /// The newest state revision whose event was dropped from the event list. Clients can resume watching from this
    /// revision or later.
    #[serde(default)]
    pub events_forgotten: Revision,
    /// The events that have left `events`, without the routine ones. Set only from state machine version 10.
    #[serde(default, skip_serializing_if = "EventLog::is_empty")]
    pub older_events: EventLog,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(revision: &Revision) -> bool {
    revision.0 == 0
}

/// The identity of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Identity {
    pub cluster: ClusterId,
    /// The cluster's incarnation number. Starts at 1, and increases with each recovery or restore.
    pub incarnation: Incarnation,
}

/// Whether VMs are stopped for pending VMs of higher priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Preemption {
    /// No VM is ever stopped to free capacity for another.
    #[default]
    Off,
    /// A VM that sets `placement.preempts` may stop lower-priority VMs to get their capacity.
    On,
}

impl Preemption {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    fn is_off(&self) -> bool {
        *self == Self::Off
    }
}

/// The resources that placed VMs use on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Usage {
    /// Memory of guests and hypervisors, in MiB.
    pub memory_mib: u64,
    pub vcpus: u64,
    /// Disk space of the volumes and snapshots on the host's own disk, at their full size.
    pub disk_mib: u64,
}

impl ClusterState {
    /// The cluster's incarnation, which each recovery or restore raises. 0 before the cluster is initialised.
    pub fn incarnation(&self) -> Incarnation {
        self.identity.map_or(Incarnation(0), |identity| identity.incarnation)
    }

    /// The spec of the generation that a VM should run.
    pub fn target_spec(&self, vm: &Vm) -> Option<&Definition> {
        self.specs.get(&vm.target_generation()?.spec)
    }

    /// Whether a VM runs to completion.
    pub fn is_task(&self, vm: &Vm) -> bool {
        self.target_spec(vm).is_some_and(|spec| spec.kind == VmKind::Task)
    }

    /// Whether the host that must delete a VM's files is lost or removed.
    pub fn discard_is_futile(&self, vm: &Vm) -> bool {
        let gone = |node: NodeId| self.nodes.get(&node).is_none_or(|node| node.presence != Presence::Present);
        vm.discards().is_some_and(gone)
    }

    pub fn node_by_name(&self, name: &NodeName) -> Option<(NodeId, &Node)> {
        self.nodes.iter().find(|(_, node)| node.name == *name).map(|(&id, node)| (id, node))
    }

    /// A node's name for messages, or its ID if it was removed.
    pub fn name_of(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| format!("node {node}"), |node| node.name.to_string())
    }

    /// The events after a revision, oldest first.
    /// Fails if some of them have expired.
    pub fn events_after(&self, revision: Revision) -> Result<impl Iterator<Item = &Event>, Compacted> {
        if revision < self.events_forgotten {
            return Err(Compacted { oldest: self.events_forgotten });
        }
        // Count from the newest event, because watchers are usually only a few events behind.
        let after = self.events.iter().rev().take_while(|event| event.revision > revision).count();
        let before = self.events.iter().len().saturating_sub(after);
        Ok(self.events.iter().skip(before))
    }

    /// The resources that a VM uses on its host.
    pub(crate) fn usage_of(&self, id: &VmId, vm: &Vm) -> Usage {
        let next = if vm.restart == Restart::Leaves { None } else { self.target_spec(vm) };
        self.usage_with(id, vm, next)
    }

    /// The resources that a VM uses if it is to run the spec `next`: the maximum of the old and the new generation,
    /// because the running one keeps its memory and ephemeral volumes until it is replaced. New local volumes count if
    /// the VM's other volumes are on this host.
    pub(crate) fn usage_with(&self, id: &VmId, vm: &Vm, next: Option<&Definition>) -> Usage {
        let runs = self.spec_that_runs(vm).map_or_default(Usage::of);
        let needs = |spec| match self.volumes_on(id, spec) {
            Some(node) if vm.run.host() == Some(node) => self.needs(id, spec),
            _ => Usage::of(spec),
        };
        runs.at_least(next.map_or_default(needs))
    }

    /// The spec of the VM generation that its host last reported.
    pub(crate) fn spec_that_runs(&self, vm: &Vm) -> Option<&Definition> {
        self.specs.get(&vm.generations.get(&vm.run.generation()?)?.spec)
    }

    /// The [`usage`](Self::usage) of all hosts that have VMs or volumes, computed in one pass.
    pub fn usage_by_host(&self) -> BTreeMap<NodeId, Usage> {
        let vms = self.vms.iter().filter_map(|(id, vm)| Some((vm.run.host()?, self.usage_of(id, vm))));
        let abandoned = self.abandoned.values().flatten().map(|(_, image)| image);
        let images = self.volumes.values().flat_map(BTreeMap::values).chain(abandoned);
        let images = images.map(|image| (image.node, image.disk_mib())).chain(self.data.copies());
        let images = images.map(|(node, disk_mib)| (node, Usage { disk_mib, ..Usage::default() }));
        let mut hosts: BTreeMap<NodeId, Usage> = BTreeMap::new();
        for (host, usage) in vms.chain(images).chain(self.data.arrivals()) {
            hosts.entry(host).and_modify(|sum| *sum = sum.and(usage)).or_insert(usage);
        }
        hosts
    }

    /// The total usage of a host's VMs and volume images.
    pub fn usage(&self, host: NodeId) -> Usage {
        let placed = self.vms.on(host).into_iter();
        let used = placed.map(|(id, vm)| self.usage_of(id, vm)).fold(self.data.arriving_on(host), Usage::and);
        let volumes = self.volumes.values().flat_map(BTreeMap::values).filter(|volume| volume.node == host);
        let volumes_mib: u64 = volumes.map(Volume::disk_mib).sum();
        used.and(Usage { disk_mib: volumes_mib + self.unattached_on(host), ..Usage::default() })
    }
}

impl Usage {
    /// The resources that a placed VM with this spec uses. Local volumes outlive the placement and are counted
    /// separately.
    pub fn of(spec: &Definition) -> Self {
        let with_it = spec.storage().filter(|volume| volume.kind == VolumeKind::Ephemeral);
        Self {
            memory_mib: spec.resources.memory_mib + spec.resources.overhead_mib,
            vcpus: u64::from(spec.resources.vcpus),
            disk_mib: with_it.map(|volume| volume.counted_mib()).sum(),
        }
    }

    /// Adds the resources that a VM with this spec uses to this total.
    #[must_use]
    pub fn plus(self, spec: &Definition) -> Self {
        self.and(Self::of(spec))
    }

    /// Adds two resource usages.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib + other.memory_mib,
            vcpus: self.vcpus + other.vcpus,
            disk_mib: self.disk_mib + other.disk_mib,
        }
    }

    /// The larger of two usages, for each resource.
    #[must_use]
    pub fn at_least(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib.max(other.memory_mib),
            vcpus: self.vcpus.max(other.vcpus),
            disk_mib: self.disk_mib.max(other.disk_mib),
        }
    }

    /// Subtracts a resource usage from this one, saturating at zero.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self {
            memory_mib: self.memory_mib.saturating_sub(other.memory_mib),
            vcpus: self.vcpus.saturating_sub(other.vcpus),
            disk_mib: self.disk_mib.saturating_sub(other.disk_mib),
        }
    }
}
