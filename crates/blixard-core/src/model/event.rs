//! Recent events. They are part of the state, so that any server can serve a watcher.

use std::collections::VecDeque;

use blixard_model::{
    Epoch, FailureReason, GenerationNumber, GitopsName, Incarnation, NodeId, NodeName, OperationId,
    ReceiverName, Revision, SecretId, SnapshotName, TenantName, VmId, VolumeName,
};
use serde::{Deserialize, Serialize};

use super::{Desired, Eligibility, HealthStatus, Phase, Preemption, Roles, RolloutChange, TaskChange};
use crate::access::state::UserName;
use crate::data::state::{OperationPhase, OperationResult};
use crate::fencing::state::timings::LeaseTimings;
use crate::gitops::state::GitopsChange;
use crate::ingress::state::IngressChange;
use crate::model::{PortConflict, Principal};
use crate::time::UnixMillis;

/// Number of cluster events kept. A client that falls further behind while watching must fetch the current state again.
pub const EVENTS_KEPT: usize = 1000;

/// A recorded change of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Event {
    /// The revision of the cluster state that the change produced.
    pub revision: Revision,
    /// When the leader proposed the change.
    pub at: UnixMillis,
    /// Who requested the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Principal>,
    pub kind: EventKind,
}

/// The kinds of events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "event")]
pub enum EventKind {
    /// A node was added or changed.
    NodeRegistered { node: NodeId, name: NodeName },
    /// A node's removal has started.
    NodeLeaving { node: NodeId, name: NodeName },
    /// A node was removed.
    NodeRemoved { node: NodeId, name: NodeName },
    /// A join token was created.
    TokenCreated { roles: Roles, expires: UnixMillis },
    /// A join token was revoked.
    TokenRevoked,
    /// A rotation of the certificate authority started.
    CaRotationBegun,
    /// Every node has stopped trusting the previous certificate authority.
    CaRotated,
    /// A daemon started on a node.
    SessionOpened { node: NodeId },
    /// A deployment added a generation to a VM.
    GenerationAdded { vm: VmId, generation: GenerationNumber },
    /// A VM was rolled back from a generation that never became healthy.
    #[serde(rename = "returned")]
    Rollback { vm: VmId, from: GenerationNumber, to: GenerationNumber, reason: String },
    /// Another builder rebuilt a VM generation, and hosts now fetch its closure from there.
    Rebuilt { vm: VmId, generation: GenerationNumber, node: NodeId },
    /// An operator started or stopped a VM.
    DesiredSet { vm: VmId, desired: Desired },
    /// A VM must be stopped and placed again.
    RestartRequested { vm: VmId },
    /// A VM must move off its host.
    MoveRequested { vm: VmId, node: NodeId },
    /// A VM was assigned to a host.
    Placed { vm: VmId, node: NodeId, epoch: Epoch },
    /// A host is prefetching the closure of a VM's next generation while the previous one runs.
    Preparing {
        vm: VmId,
        epoch: Epoch,
        generation: GenerationNumber,
        #[serde(rename = "trouble")]
        last_error: Option<String>,
    },
    /// A VM's standby host, which prefetches its closure for failover, was set or cleared.
    StandbySet { vm: VmId, node: Option<NodeId> },
    /// A standby host prefetched a closure, or failed to.
    #[serde(rename = "copied")]
    Prefetched {
        vm: VmId,
        node: NodeId,
        generation: GenerationNumber,
        #[serde(rename = "trouble")]
        last_error: Option<String>,
    },
    /// A VM reached another phase of starting on its host.
    PhaseReached { vm: VmId, epoch: Epoch, phase: Phase },
    /// The problems of a running guest have changed, or ended. Recorded from state machine version 11.
    GuestProblems { vm: VmId, epoch: Epoch, summary: Option<String> },
    /// A host has stopped a VM.
    Stopped { vm: VmId, epoch: Epoch },
    /// A task has finished successfully.
    Succeeded { vm: VmId, epoch: Epoch },
    /// A VM has failed.
    Failed { vm: VmId, epoch: Epoch, reason: FailureReason },
    /// The host of a VM was marked as lost.
    HostLost { vm: VmId, epoch: Epoch },
    /// An operator declared a node lost.
    NodeDeclaredLost { node: NodeId },
    /// A node was marked as lost, because its heartbeats timed out.
    NodeLost { node: NodeId },
    /// A node that was marked as lost sends heartbeats again.
    NodeBack { node: NodeId },
    /// A host now enforces its lease: its VMs are killed if the lease expires.
    NodeFenced { node: NodeId },
    /// Failover was paused by an operator, or for a server that is shutting down.
    FailoverPaused { server: Option<NodeId> },
    /// Failover was resumed.
    FailoverResumed,
    /// A host may hold a longer lease, because its daemon is stopping.
    LeaseExtended { node: NodeId, lease_ms: u64 },
    /// Whether a node accepts VMs has changed: it was cordoned, drained or reopened.
    #[serde(rename = "admission-set")]
    EligibilitySet {
        node: NodeId,
        #[serde(rename = "admission")]
        eligibility: Eligibility,
    },
    /// The lease timings changed.
    #[serde(rename = "lease-times-set")]
    LeaseTimingsSet {
        #[serde(rename = "times")]
        timings: LeaseTimings,
    },
    /// A program of a host listens on a published port. Recorded from state machine version 10.
    PortConflict { node: NodeId, conflict: PortConflict },
    /// A port conflict has ended.
    PortConflictEnded { node: NodeId, conflict: PortConflict },
    /// A rebalance started to move VMs between hosts.
    RebalanceBegun { moves: u64 },
    /// A rebalance of VMs between hosts ended.
    RebalanceEnded,
    /// Preemption was enabled or disabled.
    PreemptionSet { preemption: Preemption },
    /// A VM is being stopped for one with a higher priority.
    Preempted { vm: VmId, by: VmId },
    /// The cluster was recovered or restored.
    IncarnationBegun { incarnation: Incarnation },
    /// A VM's deletion was requested.
    DeletionRequested { vm: VmId },
    /// A VM was deleted.
    Deleted { vm: VmId },
    /// A volume's deletion was requested.
    VolumeDeletionRequested { vm: VmId, volume: VolumeName, node: NodeId },
    /// A volume was deleted.
    VolumeDeleted { vm: VmId, volume: VolumeName, node: NodeId },
    /// A volume was abandoned: its disk image remains on the host, but the VM no longer uses it.
    VolumeForgotten { vm: VmId, volume: VolumeName, node: NodeId },
    /// A secret was created or changed. Recorded from state machine version 7.
    SecretSet { secret: SecretId, version: u64 },
    /// A secret was deleted. Recorded from state machine version 7.
    SecretDeleted { secret: SecretId },
    /// The policy changed.
    PolicyApplied,
    /// An API token was created.
    ApiTokenCreated { user: UserName },
    /// An API token was renewed.
    ApiTokenRenewed { user: UserName },
    /// An API token was revoked.
    ApiTokenRevoked { user: UserName },
    /// A run of a task was started or cancelled, or a due time was skipped during it.
    Task { vm: VmId, change: TaskChange },
    /// A rollout has queued, withdrawn or updated a VM.
    Rollout { vm: VmId, change: RolloutChange },
    /// An operation, a snapshot or the backups of a VM have changed.
    Data { vm: VmId, change: DataChange },
    /// The cluster's scheduled backup has ended. Only admins may see why it failed.
    ClusterBackedUp { has_failed: bool },
    /// The domains or the certificates of a VM, or of its group, have changed.
    Ingress { vm: VmId, change: IngressChange },
    /// A repository has a new commit, outcome or problem.
    Gitops { name: GitopsName, change: GitopsChange },
    /// The evaluation or the build of a deployment has failed.
    BuildFailed { number: u64, reason: String },
    /// A receiver has begun to fail, or accepts messages again.
    Delivery { name: ReceiverName, error: Option<String> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataChange {
    /// An operation was accepted.
    OperationBegun { operation: OperationId, kind: String },
    /// An operation has reached another phase.
    OperationPhase { operation: OperationId, phase: OperationPhase },
    /// An operation has succeeded, failed or was cancelled.
    OperationEnded { operation: OperationId, kind: String, result: OperationResult },
    /// A snapshot's host must delete it.
    SnapshotDeletionRequested { name: SnapshotName },
    /// A snapshot is gone.
    SnapshotDeleted { name: SnapshotName },
    /// A deployment changed `backup` or `update.rollbackData`.
    ProtectionSet,
    /// A backup of the VM has failed.
    BackupFailed { reason: String },
    /// An update with `rollbackData` is over.
    TrialEnded,
    /// This and the following are recorded from state machine version 11.
    Renamed { from: VmId, to: VmId },
    /// The VM must stay on its host because of these shared directories.
    Pinned { directories: Vec<String> },
    /// The VM no longer has to stay on its host.
    Unpinned,
    /// The VM waits for a decision about its data.
    Held,
    /// The decision about its data was made.
    Chosen,
    /// A host has reported an image that the recovered cluster did not know.
    Found { volume: VolumeName },
    /// Only from state machine version 13.
    Grown { volume: VolumeName, size_mib: u64 },
    /// A volume has taken over existing data.
    Imported { volume: VolumeName },
    /// A warning of a deployment.
    Warning { text: String },
}

/// What an event is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject<'a> {
    Vm(&'a VmId),
    Node(NodeId),
    Everything,
    Nothing,
}

/// Who may see an event, beside admins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience<'a> {
    Tenant(&'a TenantName),
    /// The users who may see this GitOps repository.
    Repository(&'a GitopsName),
    /// The users who may read the failed build with this number.
    Build(u64),
    AllUsers,
    AdminsOnly,
}

impl EventKind {
    pub fn audience(&self) -> Audience<'_> {
        match (self, self.subject()) {
            (Self::SecretSet { secret, .. } | Self::SecretDeleted { secret }, _) => {
                Audience::Tenant(secret.tenant())
            }
            (Self::Gitops { name, .. }, _) => Audience::Repository(name),
            (Self::BuildFailed { number, .. }, _) => Audience::Build(*number),
            (_, Subject::Vm(vm)) => Audience::Tenant(vm.tenant()),
            (_, Subject::Node(_) | Subject::Everything) => Audience::AllUsers,
            (_, Subject::Nothing) => Audience::AdminsOnly,
        }
    }

    pub(crate) fn subject(&self) -> Subject<'_> {
        match self {
            Self::NodeRegistered { node, .. }
            | Self::NodeLeaving { node, .. }
            | Self::NodeRemoved { node, .. }
            | Self::SessionOpened { node }
            | Self::NodeDeclaredLost { node }
            | Self::NodeLost { node }
            | Self::NodeBack { node }
            | Self::NodeFenced { node }
            | Self::LeaseExtended { node, .. }
            | Self::PortConflict { node, .. }
            | Self::PortConflictEnded { node, .. }
            | Self::EligibilitySet { node, .. } => Subject::Node(*node),
            Self::GenerationAdded { vm, .. }
            | Self::Rollback { vm, .. }
            | Self::DesiredSet { vm, .. }
            | Self::RestartRequested { vm }
            | Self::MoveRequested { vm, .. }
            | Self::Preempted { vm, .. }
            | Self::Placed { vm, .. }
            | Self::Rebuilt { vm, .. }
            | Self::Preparing { vm, .. }
            | Self::StandbySet { vm, .. }
            | Self::Prefetched { vm, .. }
            | Self::PhaseReached { vm, .. }
            | Self::GuestProblems { vm, .. }
            | Self::Stopped { vm, .. }
            | Self::Failed { vm, .. }
            | Self::Succeeded { vm, .. }
            | Self::Task { vm, .. }
            | Self::Rollout { vm, .. }
            | Self::Data { vm, .. }
            | Self::Ingress { vm, .. }
            | Self::HostLost { vm, .. }
            | Self::DeletionRequested { vm }
            | Self::Deleted { vm }
            | Self::VolumeDeletionRequested { vm, .. }
            | Self::VolumeDeleted { vm, .. }
            | Self::VolumeForgotten { vm, .. } => Subject::Vm(vm),
            Self::IncarnationBegun { .. } | Self::FailoverPaused { .. } | Self::FailoverResumed => {
                Subject::Everything
            }
            Self::TokenCreated { .. }
            | Self::TokenRevoked
            | Self::CaRotationBegun
            | Self::CaRotated
            | Self::LeaseTimingsSet { .. }
            | Self::RebalanceBegun { .. }
            | Self::RebalanceEnded
            | Self::SecretSet { .. }
            | Self::SecretDeleted { .. }
            | Self::PolicyApplied
            | Self::ClusterBackedUp { .. }
            | Self::Gitops { .. }
            | Self::BuildFailed { .. }
            | Self::Delivery { .. }
            | Self::ApiTokenCreated { .. }
            | Self::ApiTokenRenewed { .. }
            | Self::ApiTokenRevoked { .. }
            | Self::PreemptionSet { .. } => Subject::Nothing,
        }
    }

    /// Whether the event is a normal intermediate step, which matters only to those who follow the cluster live.
    pub(crate) const fn is_routine(&self) -> bool {
        match self {
            Self::PhaseReached { phase, .. } => {
                !matches!(phase, Phase::Running { health: HealthStatus::Unhealthy { .. }, .. })
            }
            Self::Preparing { last_error, .. } | Self::Prefetched { last_error, .. } => last_error.is_none(),
            Self::StandbySet { .. }
            | Self::Rollout {
                change: RolloutChange::Queued | RolloutChange::Withdrawn | RolloutChange::WithdrawalEnded,
                ..
            }
            | Self::Data { change: DataChange::OperationPhase { .. }, .. } => true,
            _ => false,
        }
    }

    /// Whether this event is a user's request for the VM.
    fn is_request_for(&self, wanted: &VmId) -> bool {
        match self {
            Self::GenerationAdded { vm, .. }
            | Self::DesiredSet { vm, .. }
            | Self::RestartRequested { vm }
            | Self::Task { vm, .. }
            | Self::DeletionRequested { vm } => vm == wanted,
            _ => false,
        }
    }
}

/// Some events after the requested revision have expired. The client must fetch the current state again, and watch from
/// its revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the cluster events before revision {oldest} have expired")]
pub struct Compacted {
    /// The oldest revision of the cluster state that a client can still watch events from.
    pub oldest: Revision,
}

/// The newest events, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EventLog(VecDeque<Event>);

impl EventLog {
    /// Appends an event. Returns the oldest one if it was evicted.
    pub(crate) fn push(&mut self, event: Event) -> Option<Event> {
        let forgotten = if self.0.len() == EVENTS_KEPT { self.0.pop_front() } else { None };
        self.0.push_back(event);
        forgotten
    }

    /// The events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Event> + ExactSizeIterator {
        self.0.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl super::ClusterState {
    /// All stored events, oldest first. The older part lacks the routine ones, so code that must see every change uses
    /// [`Self::events_after`].
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.older_events.iter().chain(self.events.iter())
    }

    /// The latest user request for a VM in the history.
    pub fn last_request(&self, vm: &VmId) -> Option<&Event> {
        self.history().rev().find(|event| event.by.is_some() && event.kind.is_request_for(vm))
    }
}
