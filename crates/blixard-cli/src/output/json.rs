//! The JSON output. Keys are stable, and absent values are `null`.
//!
//! These structs are separate from the gRPC messages, so that changing a message cannot change the output. A key that
//! was renamed is written under both names.

#![expect(clippy::struct_field_names, reason = "field names are JSON keys")]

use std::collections::BTreeMap;
use std::io::Write;

use blixard_proto::v1;
use blixard_view::{Label as _, cell, node_status};
use serde::Serialize;
use serde_json::Value;

use super::facts::NodeFacts;
use super::failover::Failover;
use super::history::Generation;
use super::network::Port;
use super::problem::Problem;
use super::volume::Volume;
use crate::args::events::After;
use crate::command::Unlisted;
use crate::error::Failure;

pub(crate) fn write(out: &mut dyn Write, value: &impl Serialize) -> Result<(), Failure> {
    serde_json::to_writer_pretty(&mut *out, value)?;
    Ok(writeln!(out)?)
}

/// Writes one JSON value on a single line, for commands that stream their output.
pub(crate) fn write_line(out: &mut dyn Write, value: &impl Serialize) -> Result<(), Failure> {
    serde_json::to_writer(&mut *out, value)?;
    Ok(writeln!(out)?)
}

/// The revision of the cluster state that a list was read from.
#[derive(Debug, Serialize)]
pub(crate) struct ReadAt {
    revision: u64,
    /// The cluster incarnation that the revision belongs to. It increases with each disaster recovery.
    incarnation: u64,
    /// This position in the cluster's event history, in the form that `--after` accepts.
    after: String,
}

impl ReadAt {
    pub(crate) fn new(incarnation: u64, revision: u64) -> Self {
        Self { revision, incarnation, after: After { incarnation, revision }.to_string() }
    }
}

/// The JSON output of `blixard vm list`.
#[derive(Debug, Serialize)]
pub(crate) struct Vms {
    pub(crate) vms: Vec<Vm>,
    #[serde(flatten)]
    pub(crate) read: ReadAt,
}

/// The JSON output of `vm show`, `vm start` and `vm stop`, and of each entry of `vm list`.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Vm {
    /// The VM's ID, as `tenant/name`.
    pub(crate) vm: String,
    /// The group of which the VM is a replica. Omitted if it is in none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<String>,
    /// The VM's status: one of `VM_STATUSES`.
    pub(crate) status: &'static str,
    /// The VM's desired state: running or stopped.
    pub(crate) desired: &'static str,
    /// The node that the VM is on, or the last one that it ran on.
    pub(crate) node: Option<String>,
    /// The VM's IPv4 address in the cluster network.
    pub(crate) address: Option<String>,
    /// The name that other guests resolve while the VM is healthy.
    pub(crate) dns_name: Option<String>,
    /// The ports of the generation that the VM should run.
    pub(crate) ports: Vec<Port>,
    /// The VM's placement number, which increases each time the VM is placed on a host.
    pub(crate) epoch: u64,
    /// The number of the generation (deployed version) that the VM should run.
    pub(crate) generation: u64,
    pub(crate) running_generation: Option<u64>,
    /// Why the VM is pending, failed or unhealthy.
    pub(crate) reason: Option<String>,
    /// ID of the flake that defines the VM.
    pub(crate) source: String,
    /// That flake's `blixard.name`. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) flake_name: Option<String>,
    /// The last deployed commit of a flake that has a name. Omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) flake_commit: Option<String>,
    /// When the VM's running generation (deployed version) started, in milliseconds since the Unix epoch; null if
    /// unknown.
    pub(crate) started_at_ms: Option<u64>,
    /// Whether the VM has succeeded or failed, and will not be retried.
    pub(crate) finished: bool,
    /// Exit status of the last run; null if it is unknown, or if a signal ended the run.
    pub(crate) exit_status: Option<i32>,
    /// Number of consecutive failed starts of the VM.
    pub(crate) failures: u32,
    /// Number of start and stop requests for the VM.
    pub(crate) desired_state_requests: u64,
    /// The same value as `desiredStateRequests`, under the older JSON key that existing scripts may read.
    pub(crate) wishes: u64,
    /// The nodes that have the Nix closure of the VM's target generation, the VM's own host first.
    pub(crate) closure_on: Vec<String>,
    /// Why no second node has a standby copy of the VM's Nix closure for a fast failover.
    pub(crate) no_standby_reason: Option<String>,
    /// The same value as `noStandbyReason`, under the older JSON key that existing scripts may read.
    pub(crate) closure_alone: Option<String>,
    /// The VM's retained generations (deployed versions), oldest first.
    pub(crate) generations: Vec<Generation>,
    /// The VM's settings (its spec). See docs/reference/spec-v1.schema.json.
    pub(crate) spec: Value,
}

impl Vm {
    /// Whether the VM occupies this node now. Otherwise its `node` is only the last one that it ran on.
    pub(crate) fn occupies(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
            && !matches!(self.status, "pending" | "stopped" | "succeeded" | "failed")
    }

    /// The VM's status as one line: `shop/web: starting on n1: REASON`.
    pub(crate) fn progress(&self) -> String {
        let node = self.node.as_ref().filter(|_| self.status != "pending");
        let on = node.map(|node| format!(" on {node}")).unwrap_or_default();
        let reason = self.reason.as_ref().map(|reason| format!(": {}", cell(reason))).unwrap_or_default();
        format!("{}: {}{on}{reason}", self.vm, self.status)
    }
}

/// The JSON output of `blixard vm delete`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deleted {
    pub(crate) vm: String,
    /// Whether the VM's deletion is complete; false while it is still stopping.
    pub(crate) gone: bool,
    /// The node that keeps the deleted VM's files; null if they are deleted too, or if the VM has never run.
    pub(crate) kept_on: Option<String>,
    /// The volumes that remain after the VM is deleted.
    pub(crate) kept_volumes: Vec<String>,
    /// The directory with the deleted VM's remaining files, on the node `kept_on`; null if that node did not report it.
    pub(crate) kept_directory: Option<String>,
    /// The disk image of each volume that remains after the VM is deleted.
    pub(crate) kept_volume_files: Vec<VolumeFile>,
}

/// The disk image of a volume.
#[derive(Debug, Serialize)]
pub(crate) struct VolumeFile {
    pub(crate) volume: String,
    pub(crate) node: String,
    /// Path of the volume's disk image, relative to the VM's state directory.
    pub(crate) image: String,
    /// Absolute path of the volume's disk image; null if the node did not report its state directory.
    pub(crate) path: Option<String>,
}

/// The JSON output of `blixard vm delete --dry-run`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WouldDelete<'a> {
    vm: &'a str,
    /// The host on which the VM would be stopped; null if it is not running.
    stops_on: Option<&'a str>,
    /// The VM's generations (deployed versions) that would be deleted, with their GC roots.
    generations: Vec<u64>,
    /// Whether the VM's volumes and files would be deleted.
    volumes: bool,
    removed_volumes: &'a [Volume],
}

impl<'a> WouldDelete<'a> {
    pub(crate) fn of(vm: &'a Vm, volumes: bool, removed_volumes: &'a [Volume]) -> Self {
        let stops_on = vm.node.as_deref().filter(|_| vm.running_generation.is_some());
        let generations = vm.generations.iter().map(|generation| generation.number).collect();
        Self { vm: &vm.vm, stops_on, generations, volumes, removed_volumes }
    }
}

/// One console line in the JSON output of `vm logs`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogLine<'a> {
    /// When the console line was logged, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    pub(crate) text: &'a str,
    /// The host that stored the console line; null if the daemon is too old to report it.
    pub(crate) node: Option<String>,
    /// ID of the VM's run, which changes at every start; null if unknown, or if the line is not the hypervisor's
    /// output.
    pub(crate) run_id: Option<String>,
}

impl<'a> From<&'a v1::LogLine> for LogLine<'a> {
    fn from(line: &'a v1::LogLine) -> Self {
        Self {
            at_ms: line.at_ms,
            text: &line.text,
            node: some(line.node.clone()),
            run_id: some(line.run_id.clone()),
        }
    }
}

/// The JSON output of `blixard node list`.
#[derive(Debug, Serialize)]
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    #[serde(flatten)]
    pub(crate) read: ReadAt,
}

/// One node in the JSON output of `node list`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Node {
    pub(crate) node: String,
    pub(crate) node_id: u64,
    /// The node's roles: server, host, builder.
    pub(crate) roles: Vec<&'static str>,
    /// The node's state: joining, ready, cordoned, draining, lost or leaving.
    pub(crate) state: &'static str,
    /// Whether the node is draining, and has no VM left.
    pub(crate) drained: bool,
    /// Number of VMs placed on the node.
    pub(crate) vms: u64,
    pub(crate) used_vcpus: u64,
    pub(crate) used_memory_mib: u64,
    /// Disk space in MiB taken by the node's volumes, each counted at its full size.
    pub(crate) used_disk_mib: u64,
    /// The node's hardware and software; null until the node's daemon has reported.
    pub(crate) facts: Option<NodeFacts>,
    /// The address at which other nodes reach this node; null if it does not listen.
    pub(crate) address: Option<String>,
    /// `leader`, `voter` or `learner`; null if the node is not a Raft member.
    pub(crate) raft_role: Option<&'static str>,
    /// Time of the last heartbeat, in milliseconds since the Unix epoch. Only hosts send heartbeats.
    pub(crate) last_seen_ms: Option<u64>,
}

impl Node {
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let policy = self.facts.as_ref().and_then(|facts| facts.policy.as_ref());
        policy.map(|policy| policy.labels.clone()).unwrap_or_default()
    }
}

/// The JSON output of `blixard node show`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeDetails {
    #[serde(flatten)]
    pub(crate) node: Node,
    pub(crate) placed_vms: Vec<Vm>,
}

/// The JSON output of `blixard status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    /// The cluster's ID, as 32 hex digits.
    pub(crate) cluster_id: String,
    pub(crate) incarnation: u64,
    /// The name of the node that answered the status request.
    pub(crate) node: String,
    pub(crate) node_id: u64,
    /// Why this status may be out of date; null if a quorum confirmed it.
    pub(crate) stale: Option<String>,
    /// Whether the node that responded has been removed from the cluster.
    pub(crate) removed: bool,
    /// Version of the daemon.
    pub(crate) version: String,
    pub(crate) term: u64,
    /// Name of the Raft leader; null while there is no leader.
    pub(crate) leader: Option<String>,
    pub(crate) leader_id: Option<u64>,
    pub(crate) voters: Vec<String>,
    pub(crate) voter_ids: Vec<u64>,
    pub(crate) last_log_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) snapshot_index: Option<u64>,
    pub(crate) nodes: u64,
    pub(crate) vms: u64,
    pub(crate) vms_healthy: u64,
    pub(crate) nodes_by_state: BTreeMap<&'static str, u64>,
    pub(crate) vms_by_status: BTreeMap<&'static str, u64>,
    /// Whether failover is on or paused; null if the server's version cannot pause failover.
    pub(crate) failover: Option<Failover>,
    /// The most severe first; null if they could not be read.
    pub(crate) problems: Option<Vec<Problem>>,
    /// Exceeds the length of `problems` if the daemon is too old to list all.
    pub(crate) problems_total: Option<u64>,
}

/// The JSON output of `blixard deploy`.
#[derive(Debug, Serialize)]
pub(crate) struct Deployment {
    /// The deployment's ID, as 32 hex digits.
    pub(crate) deployment: String,
    /// The number in `deployment list`. Omitted if nothing changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) number: Option<u64>,
    /// Whether every VM of the deployment reached its desired state.
    pub(crate) good: bool,
    pub(crate) vms: Vec<DeployedVm>,
    /// The deployed VMs that the flake no longer defines.
    pub(crate) unlisted: Vec<Unlisted>,
}

/// The result of a deployment for one VM.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeployedVm {
    pub(crate) vm: String,
    pub(crate) generation: u64,
    /// How the deployment changed the VM: added, changed, unchanged.
    pub(crate) change: &'static str,
    /// The VM's final rollout stage: healthy, stopped, failed or superseded; null if no status was reported.
    pub(crate) stage: Option<&'static str>,
    pub(crate) node: Option<String>,
    /// Why the VM's rollout failed.
    pub(crate) detail: Option<String>,
    /// The generation with which a VM is healthy although its rollout waits or has failed. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) healthy_generation: Option<u64>,
    /// The VM's IPv4 address in the cluster network.
    pub(crate) address: Option<String>,
    pub(crate) dns_name: Option<String>,
    /// The ports of a VM that has an address.
    pub(crate) ports: Vec<Port>,
}

/// Converts an empty string, which is how protobuf encodes an absent value, to `None`.
pub(crate) fn some(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

impl From<v1::Vm> for Vm {
    fn from(vm: v1::Vm) -> Self {
        Self {
            vm: vm.vm,
            group: some(vm.group),
            status: v1::VmStatus::label_of(vm.status),
            desired: v1::Desired::label_of(vm.desired),
            node: some(vm.node),
            address: some(vm.address),
            dns_name: some(vm.dns_name),
            ports: vm.ports.into_iter().map(Port::from).collect(),
            epoch: vm.epoch,
            generation: vm.generation,
            running_generation: vm.running_generation,
            reason: some(vm.reason),
            source: vm.source,
            flake_name: some(vm.flake_name),
            flake_commit: some(vm.flake_commit),
            started_at_ms: (vm.started_at_ms > 0).then_some(vm.started_at_ms),
            // Derive `finished` from the status too, because an older daemon does not set the field.
            finished: vm.finished || vm.status == i32::from(v1::VmStatus::Succeeded),
            exit_status: vm.exit_status,
            failures: vm.failures,
            desired_state_requests: vm.wishes,
            wishes: vm.wishes,
            closure_on: vm.closure_on,
            no_standby_reason: some(vm.closure_alone.clone()),
            closure_alone: some(vm.closure_alone),
            generations: vm.generations.into_iter().map(Generation::from).collect(),
            // A spec that is not valid JSON is shown as a string.
            spec: match vm.spec.as_str() {
                "" => Value::Null,
                text => serde_json::from_str(text).unwrap_or_else(|_| Value::from(text)),
            },
        }
    }
}

impl From<v1::Node> for Node {
    fn from(node: v1::Node) -> Self {
        let raft_role = match node.member() {
            _ if node.leads => Some("leader"),
            v1::MemberRole::Unspecified => None,
            role => Some(role.label()),
        };
        Self {
            drained: node_status(node.state().label(), node.vms) == "drained",
            node: node.name,
            node_id: node.id,
            roles: node.roles.into_iter().map(v1::Role::label_of).collect(),
            state: v1::NodeState::label_of(node.state),
            vms: node.vms,
            used_vcpus: node.used_vcpus,
            used_memory_mib: node.used_memory_mib,
            used_disk_mib: node.used_disk_mib,
            facts: node.facts.map(NodeFacts::from),
            address: some(node.address),
            raft_role,
            last_seen_ms: node.last_seen_ms,
        }
    }
}

impl From<v1::StatusResponse> for Status {
    fn from(status: v1::StatusResponse) -> Self {
        Self {
            cluster_id: status.cluster_id,
            incarnation: status.incarnation,
            node: status.node_name,
            node_id: status.node,
            stale: some(status.stale),
            removed: status.removed,
            version: status.version,
            term: status.term,
            leader: some(status.leader_name),
            leader_id: status.leader,
            voters: status.voter_names,
            voter_ids: status.voters,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index,
            nodes: status.nodes,
            vms: status.vms,
            vms_healthy: status.vms_healthy,
            nodes_by_state: BTreeMap::new(),
            vms_by_status: BTreeMap::new(),
            failover: status.failover.map(Into::into),
            problems: None,
            problems_total: None,
        }
    }
}
