//! The released conversions from the core's types to the messages that clients receive.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::closure_diff::ClosureDiff;
use blixard_core::deploy::dry_run::VmPreview;
use blixard_core::deploy::progress::Stage;
use blixard_core::deploy::spec_diff::SpecChange;
use blixard_core::frozen::rollout::Wait;
use blixard_core::model::command::DeployedVm;
use blixard_core::model::data::{Operation, Snapshot};
use blixard_core::model::gitops::Tracker;
use blixard_core::model::ingress::Site;
use blixard_core::model::pending::WaitingOn;
use blixard_core::model::{ClusterState, Deployment, Event, FailedBuild, Node, TaskRun, Vm, Volume};
use blixard_core::problems::{Problem, Severity};
use blixard_core::scheduler::explain::Explanation;
use blixard_core::scheduler::rebalance::plan::RebalancePlan;
use blixard_core::status::deployment::DeploymentStatus;
use blixard_core::status::gitops::GitopsStatus;
use blixard_core::status::vm::VmStatus;
use blixard_core::time::UnixMillis;
use blixard_types::{DeploymentId, GitopsName, NodeId, SnapshotName, VmId, VolumeId};

use crate::transcode::{transcode, transcode_enum};
use crate::{ConvertError, HostLoad, v1};

/// Converts a node to its client API form.
#[must_use]
pub fn node_view(state: &ClusterState, id: NodeId, node: &Node) -> v1::Node {
    transcode(blixard_convert::node_view(state, id, node))
}

/// Like [`node_view`], for lists, which call [`host_loads`] only once.
#[must_use]
pub fn node_view_with(state: &ClusterState, id: NodeId, node: &Node, load: HostLoad) -> v1::Node {
    transcode(blixard_convert::node_view_with(state, id, node, load))
}

/// Returns the lifecycle state of a node.
#[must_use]
pub fn node_state(node: &Node) -> v1::NodeState {
    transcode_enum(blixard_convert::node_state(node))
}

/// Returns the name that a role has in the configuration file.
#[must_use]
pub fn role_name(role: v1::Role) -> &'static str {
    match role {
        v1::Role::Unspecified => "unknown",
        v1::Role::Server => "server",
        v1::Role::Host => "host",
        v1::Role::Builder => "builder",
    }
}

/// Converts an operation to its client API form.
#[must_use]
pub fn operation_view(state: &ClusterState, operation: &Operation) -> v1::Operation {
    transcode(blixard_convert::operation_view(state, operation))
}

/// Converts a snapshot to its client API form.
#[must_use]
pub fn snapshot_view(
    state: &ClusterState,
    vm: &VmId,
    name: &SnapshotName,
    snapshot: &Snapshot,
) -> v1::Snapshot {
    transcode(blixard_convert::snapshot_view(state, vm, name, snapshot))
}

/// The status of a VM's backups, or without `vm` of the cluster's own. `None` if there are none.
#[must_use]
pub fn backup_status_view(
    state: &ClusterState,
    vm: Option<&VmId>,
    now: UnixMillis,
) -> Option<v1::BackupStatus> {
    blixard_convert::backup_status_view(state, vm, now).map(transcode)
}

/// Builds the API event that previews a deployment. `builds` lists the VMs that must be built, because they are not in
/// the Nix store.
#[must_use]
pub fn planned(state: &ClusterState, vms: &[VmPreview], builds: &BTreeSet<VmId>) -> v1::DeployEvent {
    transcode(blixard_convert::planned(state, vms, builds))
}

/// The VMs of [`planned`], without the differences between their closures.
#[must_use]
pub fn planned_vms(state: &ClusterState, vms: &[VmPreview], builds: &BTreeSet<VmId>) -> Vec<v1::PlannedVm> {
    blixard_convert::planned_vms(state, vms, builds).into_iter().map(transcode).collect()
}

/// Builds the API event that tells the client that its deployment has been committed. The caller sets the
/// number of the record.
#[must_use]
pub fn accepted(deployment: DeploymentId, vms: &[DeployedVm]) -> v1::DeployEvent {
    transcode(blixard_convert::accepted(deployment, vms))
}

/// Builds the API event that tells the client that a VM has reached another stage of its deployment.
#[must_use]
pub fn stage_reached(state: &ClusterState, vm: &VmId, stage: &Stage) -> v1::DeployEvent {
    transcode(blixard_convert::stage_reached(state, vm, stage))
}

/// Converts a record with the VMs for which `is_visible` is true. `waiting` tells why each waiting VM waits.
#[must_use]
pub fn deployment_view(
    state: &ClusterState,
    number: u64,
    deployment: &Deployment,
    waiting: &BTreeMap<VmId, Wait>,
    is_visible: impl Fn(&VmId) -> bool,
) -> v1::DeploymentRecord {
    transcode(blixard_convert::deployment_view(state, number, deployment, waiting, is_visible))
}

/// Encodes the changed keys of a spec.
#[must_use]
pub fn spec_changes(changes: &[SpecChange]) -> Vec<v1::SpecChange> {
    blixard_convert::spec_changes(changes).into_iter().map(transcode).collect()
}

/// Encodes the differences between two closures.
#[must_use]
pub fn closure_diff(diff: ClosureDiff) -> v1::ClosureDiff {
    transcode(blixard_convert::closure_diff(diff))
}

/// Converts an event to its client API form.
#[must_use]
pub fn event_view(state: &ClusterState, event: &Event) -> v1::Event {
    transcode(blixard_convert::event_view(state, event))
}

/// `awaits_promotion` tells whether the deployment of this number does.
pub fn gitops_view(
    state: &ClusterState,
    name: &GitopsName,
    tracker: &Tracker,
    awaits_promotion: impl FnOnce(u64) -> bool,
) -> v1::GitopsRepository {
    transcode(blixard_convert::gitops_view(state, name, tracker, awaits_promotion))
}

/// Converts a failed evaluation or build.
#[must_use]
pub fn failed_build_view(state: &ClusterState, number: u64, build: &FailedBuild) -> v1::FailedBuild {
    transcode(blixard_convert::failed_build_view(state, number, build))
}

/// Converts a domain.
#[must_use]
pub fn domain_view(state: &ClusterState, site: Site<'_>, now: UnixMillis) -> v1::IngressDomain {
    transcode(blixard_convert::domain_view(state, site, now))
}

/// A VM's address, DNS name and ports, or `None` if it does not use an address.
#[must_use]
pub fn address_view(state: &ClusterState, id: &VmId) -> Option<v1::VmAddress> {
    blixard_convert::address_view(state, id).map(transcode)
}

/// Converts a rebalance plan to its client API form.
#[must_use]
pub fn rebalance_view(state: &ClusterState, plan: &RebalancePlan) -> v1::RebalanceResponse {
    transcode(blixard_convert::rebalance_view(state, plan))
}

/// Converts a run of a task to its client API form. `waiting` is the scheduler's reason for not placing the task.
#[must_use]
pub fn task_run_view(
    state: &ClusterState,
    id: &VmId,
    run: &TaskRun,
    waiting: Option<&WaitingOn>,
) -> v1::TaskRun {
    transcode(blixard_convert::task_run_view(state, id, run, waiting))
}

/// Converts a VM to its client API form. `waiting` is the scheduler's latest reason for not placing it.
/// Fails if the spec cannot be serialized as JSON, which cannot happen for a parsed spec.
pub fn vm_view(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
) -> Result<v1::Vm, ConvertError> {
    blixard_convert::vm_view(state, id, vm, waiting).map(transcode)
}

/// Like [`vm_view`], but the time until a failed VM's next attempt counts from `now`, if that is given.
pub fn vm_view_at(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> Result<v1::Vm, ConvertError> {
    blixard_convert::vm_view_at(state, id, vm, waiting, now).map(transcode)
}

/// Converts the explanation of a VM's placement to its client API form.
#[must_use]
pub fn explanation_view(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    explanation: &Explanation,
) -> v1::ExplainVmResponse {
    transcode(blixard_convert::explanation_view(state, id, vm, explanation))
}

/// Returns a VM's status and its reason. `waiting` and `now` are as for [`vm_view_at`], and affect only the reason.
#[must_use]
pub fn vm_status(
    state: &ClusterState,
    id: &VmId,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> (v1::VmStatus, String) {
    let (status, reason) = blixard_convert::vm_status(state, id, vm, waiting, now);
    (transcode_enum(status), reason)
}

/// Converts a volume, which may be an abandoned instance, to its client API form.
#[must_use]
pub fn volume_view(state: &ClusterState, id: &VolumeId, volume: &Volume) -> v1::Volume {
    transcode(blixard_convert::volume_view(state, id, volume))
}

impl From<VmStatus> for v1::VmStatus {
    fn from(status: VmStatus) -> Self {
        transcode_enum(blixard_convert::vm_status_to(status))
    }
}

impl From<GitopsStatus> for v1::GitopsStatus {
    fn from(status: GitopsStatus) -> Self {
        transcode_enum(blixard_convert::gitops_status_to(status))
    }
}

impl From<DeploymentStatus> for v1::DeploymentStatus {
    fn from(status: DeploymentStatus) -> Self {
        transcode_enum(blixard_convert::deployment_status_to(status))
    }
}

impl From<Severity> for v1::Severity {
    fn from(severity: Severity) -> Self {
        transcode_enum(blixard_convert::severity_to(severity))
    }
}

impl From<Problem> for v1::Problem {
    fn from(problem: Problem) -> Self {
        transcode(blixard_convert::problem_view(problem))
    }
}
