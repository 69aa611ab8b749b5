//! The metrics that a server derives from its copy of the cluster state.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use blixard_api::v1::VmStatus;
use blixard_convert::vm_status;
use blixard_core::access::state::QuotaResource;
use blixard_core::ingress::state::Site;
use blixard_core::model::{ClusterState, Departure, DeploymentResult, Eligibility, Presence, Role};
use blixard_core::ports::members::MemberProgress;
use blixard_core::problems::{Problem, Severity};
use blixard_core::schedule::backups;
use blixard_core::status::ingress::certificate_problem;
use blixard_core::time::UnixMillis;
use blixard_model::codec::HasBacking;
use blixard_model::{NodeId, TenantName};

use super::Samples;
use super::samples::vm_labels;

const MIB: u64 = 1 << 20;
/// A longer value of a VM's label is cut, in bytes.
const LABEL_VALUE_MAX: usize = 255;

/// `down` has the nodes that are lost or do not respond. `replication` is empty unless this server leads.
pub fn samples(
    state: &ClusterState,
    down: &BTreeSet<NodeId>,
    replication: &[MemberProgress],
    now: UnixMillis,
) -> Samples {
    let mut out = Samples::default();
    out.gauge("failover_paused", "Whether failover is paused.").add(&[], state.pause.is_some());
    for progress in replication {
        out.gauge("raft_lag_entries", "Log entries that the server lacks.")
            .add(&[("node", &state.name_of(progress.member.node))], progress.lag);
    }
    nodes(&mut out, state, down);
    vms(&mut out, state, down);
    deployments(&mut out, state);
    quotas(&mut out, state);
    data(&mut out, state, now);
    domains(&mut out, state, now);
    out
}

/// The name of the Prometheus label that carries a VM's label.
pub fn label_name(key: &str) -> String {
    format!("label_{}", key.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"))
}

/// Adds one series for each VM, with those of its labels whose keys are chosen.
pub fn add_vm_labels(out: &mut Samples, state: &ClusterState, keys: &[String]) {
    if keys.is_empty() {
        return;
    }
    let names: Vec<String> = keys.iter().map(|key| label_name(key)).collect();
    for (id, vm) in &state.vms {
        let Some(spec) = state.target_spec(vm) else { continue };
        let chosen = keys.iter().zip(&names).filter_map(|(key, name)| {
            let value = spec.labels.get(key)?;
            Some((name.as_str(), value.get(..value.floor_char_boundary(LABEL_VALUE_MAX))?))
        });
        let labels: Vec<(&str, &str)> = vm_labels(id).into_iter().chain(chosen).collect();
        out.gauge("vm_labels", "The VM's labels that `metrics.vm_labels` lists.").add(&labels, 1);
    }
}

/// Adds one series for each kind, subject, tenant and severity.
pub fn add_problems(out: &mut Samples, problems: &[Problem]) {
    let mut counts = std::collections::BTreeMap::new();
    for problem in problems {
        *counts.entry((&problem.topic, &problem.tenant, problem.severity)).or_insert(0_u64) += 1;
    }
    for ((topic, tenant, severity), count) in counts {
        let severity = if severity == Severity::Critical { "critical" } else { "warning" };

        let tenant = tenant.as_ref().map_or("", TenantName::as_str);
        let kind = topic.kind.name();
        let labels: [(&str, &str); 4] =
            [("kind", &kind), ("subject", &topic.subject), ("tenant", tenant), ("severity", severity)];
        out.gauge("problem", "The open problems that `blixard status` lists.").add(&labels, count);
    }
}

fn nodes(out: &mut Samples, state: &ClusterState, down: &BTreeSet<NodeId>) {
    let usage = state.usage_by_host();
    for (id, node) in &state.nodes {
        let (name, is_lost) = (("node", node.name.as_str()), node.presence != Presence::Present);
        out.gauge("node_up", "Whether the node responds.").add(&[name], !is_lost && !down.contains(id));
        out.gauge("node_lost", "Whether the node has been declared lost.").add(&[name], is_lost);
        if !node.roles.contains(&Role::Host) {
            continue;
        }
        let Some(session) = &node.session else { continue };
        let is_open = node.eligibility == Eligibility::Open && node.departure == Departure::NotRequested;
        out.gauge("node_schedulable", "Whether the host accepts new VMs.").add(&[name], is_open && !is_lost);
        let (capacity, used) = (session.facts.capacity(), usage.get(id).copied().unwrap_or_default());
        for (resource, capacity, used) in [
            (QuotaResource::Vcpus, Some(capacity.vcpus), used.vcpus),
            (QuotaResource::Memory, Some(capacity.memory_mib), used.memory_mib),
            (QuotaResource::Disk, capacity.disk_mib, used.disk_mib),
        ] {
            let (resource, convert) = base_unit(resource);
            let labels = &[name, ("resource", resource)];
            out.gauge("node_capacity", "The host's capacity for VMs.").add(labels, capacity.map(&convert));
            out.gauge("node_allocated", "Capacity that is allocated.").add(labels, convert(used));
        }
    }
}

fn vms(out: &mut Samples, state: &ClusterState, down: &BTreeSet<NodeId>) {
    for (id, vm) in &state.vms {
        let labels @ [tenant, name] = vm_labels(id);
        let (status, _) = vm_status(state, id, vm, None, None);
        let text = status.as_str_name().trim_start_matches("VM_STATUS_").to_ascii_lowercase();
        out.gauge("vm_status", "The VM's current status.").add(&[tenant, name, ("status", &text)], 1);
        let is_healthy =
            status == VmStatus::Healthy && vm.run.host().is_some_and(|host| !down.contains(&host));
        out.gauge("vm_healthy", "Whether a service that is meant to run is healthy.")
            .add(&labels, (vm.wanted() && !state.is_task(vm)).then_some(is_healthy));
        out.gauge("vm_failures", "Consecutive failed starts.").add(&labels, u64::from(vm.tries()));
        let Some(resources) = state.target_spec(vm).map(|spec| spec.resources) else { continue };
        out.gauge("vm_vcpus", "The VM's vCPUs.").add(&labels, u64::from(resources.vcpus));
        out.gauge("vm_memory_limit_bytes", "The VM's memory, including the overhead.")
            .add(&labels, (resources.memory_mib + resources.overhead_mib).saturating_mul(MIB));
    }
}

fn deployments(out: &mut Samples, state: &ClusterState) {
    const HELP: &str = "Recorded deployments.";
    let all = state.rollouts.deployments.values();
    let open = all.clone().filter(|deployment| deployment.is_open());
    for (status, paused) in [("running", false), ("paused", true)] {
        let count = open.clone().filter(|deployment| deployment.paused == paused).count();
        out.gauge("deployments", HELP).add(&[("status", status)], count as u64);
    }
    out.gauge("deployment_oldest_start_timestamp_seconds", "When the oldest unfinished deployment began.")
        .add(&[], open.map(|deployment| deployment.started).min());
    for (status, result) in [
        ("succeeded", DeploymentResult::Succeeded),
        ("failed", DeploymentResult::Failed),
        ("reverted", DeploymentResult::Reverted),
        ("aborted", DeploymentResult::Aborted),
        ("superseded", DeploymentResult::Superseded),
    ] {
        let ends = all.clone().filter_map(|deployment| deployment.end).filter(|end| end.result == result);
        out.gauge("deployments", HELP).add(&[("status", status)], ends.clone().count() as u64);
        let help = "When the latest deployment with this result ended.";
        out.gauge("deployment_last_end_timestamp_seconds", help)
            .add(&[("status", status)], ends.map(|end| end.at).max());
    }
}

fn data(out: &mut Samples, state: &ClusterState, now: UnixMillis) {
    let label = |health| format!("{health:?}").to_ascii_lowercase();
    if let Some(health) = backups::cluster_health(state, now) {
        out.gauge("cluster_backup_status", "The status of the cluster's scheduled backup.")
            .add(&[("status", &label(health))], 1);
    }
    for (id, protected) in &state.data.protected {
        let Some(health) = backups::health_of(state, id, now) else { continue };
        let labels @ [tenant, name] = vm_labels(id);
        out.gauge("vm_backup_status", "The status of the VM's backups.")
            .add(&[tenant, name, ("status", &label(health))], 1);
        out.gauge("vm_backup_last_timestamp_seconds", "The time of the data in the VM's newest backup.")
            .add(&labels, protected.backups.last);
    }
    for (id, snapshots) in &state.data.snapshots {
        let volumes = snapshots.values().flat_map(|snapshot| snapshot.volumes.values());
        let size_mib: u64 = volumes.filter_map(|volume| volume.backing().size_mib(volume.size_mib)).sum();
        out.gauge("vm_snapshot_bytes", "The full size of the images in the VM's snapshots.")
            .add(&vm_labels(id), size_mib.saturating_mul(MIB));
    }
    out.gauge("operations", "Long operations in progress.").add(&[], state.data.operations.len() as u64);
}

fn domains(out: &mut Samples, state: &ClusterState, now: UnixMillis) {
    for Site { domain, workload, .. } in state.ingress.domains() {
        let [tenant, vm] = vm_labels(workload);
        let labels = &[tenant, vm, ("domain", domain.as_str())];
        out.gauge("ingress_certificate_expiry_timestamp_seconds", "When the domain's certificate expires.")
            .add(labels, state.ingress.served(domain).map(|(_, issued)| issued.not_after));
        let help = "Whether the domain's certificate is missing, or is not being renewed.";
        out.gauge("ingress_certificate_failing", help)
            .add(labels, certificate_problem(state, domain, now).is_some());
    }
}

fn quotas(out: &mut Samples, state: &ClusterState) {
    for (tenant, used) in state.tenant_use() {
        let declared = state.access.policy.as_ref().and_then(|policy| policy.tenants.get(&tenant));
        for resource in QuotaResource::ALL {
            let (name, convert) = base_unit(resource);
            let labels = &[("tenant", tenant.as_str()), ("resource", name)];
            out.gauge("quota_used", "The tenant's use.").add(labels, convert(used.of(resource)));
            out.gauge("quota_limit", "The tenant's quota.")
                .add(labels, declared.and_then(|tenant| tenant.quota.of(resource)).map(convert));
        }
    }
}

/// A resource's label, and the conversion of its amounts to the label's unit.
fn base_unit(resource: QuotaResource) -> (&'static str, impl Fn(u64) -> u64) {
    let (label, factor) = match resource {
        QuotaResource::Vms => ("vms", 1),
        QuotaResource::Vcpus => ("vcpus", 1),
        QuotaResource::Memory => ("memory_bytes", MIB),
        QuotaResource::Disk => ("disk_bytes", MIB),
    };
    (label, move |amount: u64| amount.saturating_mul(factor))
}
