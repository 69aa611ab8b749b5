//! A VM in JSON output, and the calls that read VMs.

use std::fmt;

use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::{self, GetVmRequest, ListVmsRequest};
use blixard_api::view::{Label as _, cell};
use blixard_model::definition::CheckOptions;
use blixard_model::{TenantName, VmId};
use serde::Serialize;
use serde_json::Value;

use super::event::ReadAt;
use super::generation::Generation;
use crate::connect::Channel;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::some;
use crate::output::repeats::VmLine;
use crate::session::{Session, call};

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
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Vm {
    /// The VM's ID, as `tenant/name`.
    pub(crate) vm: String,
    /// The group of which the VM is a replica. Omitted if it is in none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<String>,
    /// The VM's status: one of `VmStatus::LABELS`.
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
    /// The nodes that have the Nix closure of the VM's target generation, the VM's own host first.
    pub(crate) closure_on: Vec<String>,
    /// Why no second node has a standby copy of the VM's Nix closure for a fast failover.
    pub(crate) no_standby_reason: Option<String>,
    /// The VM's retained generations (deployed versions), oldest first.
    pub(crate) generations: Vec<Generation>,
    /// The VM's settings (its spec). See docs/reference/spec-v1.schema.json.
    pub(crate) spec: Value,
    /// The `headers` and `status` of the HTTP checks, by position in `spec.health.checks`. Omitted if there are none.
    #[serde(skip_serializing_if = "CheckOptions::is_empty")]
    pub(crate) check_options: CheckOptions,
}

impl Vm {
    /// Whether the VM occupies this node now. Otherwise its `node` is only the last one that it ran on.
    pub(crate) fn occupies(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
            && !matches!(self.status, "pending" | "stopped" | "succeeded" | "failed")
    }

    /// The VM's status as one line: `shop/web: starting on n1: REASON`.
    pub(crate) fn progress(&self) -> VmLine<'_> {
        let node = if self.status == "pending" { None } else { self.node.as_ref() };
        let on = node.map_or_default(|node| format!(" on {node}"));
        let reason = self.reason.as_ref().map_or_default(|reason| format!(": {}", cell(reason)));
        let text = format!("{}: {}{on}{reason}", self.vm, self.status);
        VmLine { vm: &self.vm, node: node.map_or("", String::as_str), text }
    }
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
            finished: vm.finished,
            exit_status: vm.exit_status,
            failures: vm.failures,
            desired_state_requests: vm.wishes,
            closure_on: vm.closure_on,
            no_standby_reason: some(vm.closure_alone),
            generations: vm.generations.into_iter().map(Generation::from).collect(),
            // A spec that is not valid JSON is shown as a string.
            spec: match vm.spec.as_str() {
                "" => Value::Null,
                text => serde_json::from_str(text).unwrap_or_else(|_| Value::from(text)),
            },
            check_options: serde_json::from_str(&vm.check_options).unwrap_or_default(),
        }
    }
}

/// A port that a VM declares.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Port {
    pub(crate) name: String,
    /// The port in the guest.
    port: u32,
    /// The port on every host; null if the port is not published.
    pub(crate) publish: Option<u32>,
    protocol: &'static str,
    /// The programs of hosts that listen on the published port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) conflicts: Vec<String>,
    /// The URL of each of the port's domains.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) urls: Vec<String>,
    /// How clients may get past the port's sign-in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl From<v1::VmPort> for Port {
    fn from(port: v1::VmPort) -> Self {
        let protocol = port.protocol().label();
        Self {
            name: port.name,
            port: port.port,
            publish: port.publish,
            protocol,
            conflicts: port.conflicts,
            urls: port.urls,
            warning: some(port.warning),
        }
    }
}

/// Formats a port as `80`, `8080->80` or `5353->53/udp`.
impl fmt::Display for Port {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(publish) = self.publish {
            write!(to, "{publish}->")?;
        }
        match self.protocol {
            "tcp" => write!(to, "{}", self.port),
            protocol => write!(to, "{}/{protocol}", self.port),
        }
    }
}

/// Reads the VMs of one tenant, or of all.
pub(crate) async fn read_all(session: &Session<'_>, tenant: Option<&TenantName>, stale: bool) -> Result<Vms> {
    let tenant = tenant.map_or_default(ToString::to_string);
    let response = session.vms().list(call(ListVmsRequest { tenant, stale })).await?.into_inner();
    let read = ReadAt::new(response.incarnation, response.revision);
    Ok(Vms { vms: response.vms.into_iter().map(Vm::from).collect(), read })
}

/// Corrects the last known state of a cluster without a quorum with what the hosts know.
pub(crate) fn correct_stale(vms: &mut [Vm], health: &v1::ClusterHealth) {
    for vm in vms {
        let is_placed = matches!(vm.status, "healthy" | "running" | "starting");
        if health.stopped_vms.contains(&vm.vm) {
            vm.status = "stopped";
            vm.reason = Some("its host has stopped it, and the cluster has no quorum".to_owned());
        } else if is_placed && vm.node.as_ref().is_some_and(|node| health.silent_nodes.contains(node)) {
            vm.status = "unhealthy";
            vm.reason = Some("its host does not respond".to_owned());
        }
    }
}

/// Adds a hint to a "not found" error if another tenant has a VM of the same name.
pub(crate) async fn with_similar_names(
    vms: VmServiceClient<Channel>,
    vm: &VmId,
    failure: Failure,
) -> Failure {
    if failure.kind != ErrorKind::NotFound {
        return failure;
    }
    hint_similar_names(&list_for_lookup(vms, false).await, vm, failure)
}

/// Lists all VMs to explain a name that was not found. The list is empty if the call fails.
pub(crate) async fn list_for_lookup(mut vms: VmServiceClient<Channel>, stale: bool) -> Vec<v1::Vm> {
    let response = vms.list(call(ListVmsRequest { stale, ..ListVmsRequest::default() })).await;
    response.map_or_default(|response| response.into_inner().vms)
}

/// Adds a hint that names the VMs and groups of other tenants with the same name.
pub(crate) fn hint_similar_names(vms: &[v1::Vm], vm: &VmId, failure: Failure) -> Failure {
    let has_same_name = |other: &String| other.rsplit('/').next() == Some(vm.name().as_str());
    let names = vms.iter().flat_map(|other| [other.vm.clone(), other.group.clone()]);
    let mut others: Vec<String> = names.filter(has_same_name).collect();
    others.dedup();
    // The VM exists, so something else was not found, such as a generation.
    if others.contains(&vm.to_string()) {
        return failure;
    }
    if others.is_empty() { failure } else { failure.hint(format!("did you mean {}?", others.join(", "))) }
}

pub(crate) async fn get(session: &Session<'_>, vm: &VmId, stale: bool) -> Result<v1::Vm> {
    Ok(session.vms().get(call(GetVmRequest { vm: vm.to_string(), stale })).await?.into_inner())
}
