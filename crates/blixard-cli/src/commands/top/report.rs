//! The result of `blixard top`: its JSON form, and the order of its rows.

pub(crate) mod text;

use std::cmp::Ordering;
use std::collections::BTreeSet;

use blixard_api::v1;
use blixard_api::view::Label as _;
use serde::Serialize;

use super::{Listing, SortKey, TopArgs};
use crate::output::json::some;
use crate::resources::problem::Problem;
use crate::resources::volume::Space;

#[derive(Serialize)]
pub(crate) struct Top {
    health: Health,
    nodes: Vec<Node>,
    /// Absent for `top nodes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    vms: Option<Vec<Vm>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Health {
    stale: Option<String>,
    leader: Option<String>,
    nodes: u64,
    nodes_down: u64,
    vms: u64,
    vms_healthy: u64,
    vms_idle: u64,
    problems: Vec<Problem>,
    problems_total: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    #[serde(rename = "node")]
    name: String,
    error: Option<String>,
    vms: u64,
    cpus: u64,
    memory_mib: u64,
    #[serde(flatten)]
    sample: Sample,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Vm {
    #[serde(rename = "vm")]
    name: String,
    node: String,
    status: &'static str,
    vcpus: u64,
    memory_mib: u64,
    #[serde(flatten)]
    sample: Sample,
    guest_memory_used_bytes: Option<u64>,
    guest_load: Option<f64>,
    volumes: Vec<Volume>,
}

#[derive(Serialize)]
struct Volume {
    volume: String,
    #[serde(flatten)]
    space: Space,
}

/// A value is `None` if it was not measured.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Sample {
    at_ms: Option<u64>,
    cpu_cores: Option<f64>,
    memory_used_bytes: Option<u64>,
    disk_read_bytes_per_second: Option<u64>,
    disk_written_bytes_per_second: Option<u64>,
    network_received_bytes_per_second: Option<u64>,
    network_sent_bytes_per_second: Option<u64>,
}

impl Top {
    pub(crate) fn new(health: v1::ClusterHealth, usage: v1::UsageResponse, args: &TopArgs) -> Self {
        let mut vms: Vec<Vm> = usage.vms.into_iter().map(Vm::from).collect();
        for vm in vms.iter_mut().filter(|vm| health.stopped_vms.contains(&vm.name)) {
            vm.status = "stopped";
        }
        let mut nodes: Vec<Node> = usage.nodes.into_iter().map(Node::from).collect();
        if args.tenant.is_some() {
            let hosts: BTreeSet<_> = vms.iter().map(|vm| &vm.node).collect();
            nodes.retain(|node| hosts.contains(&node.name));
        }
        vms.sort_by(|left, right| right.compare(left, args.sort).then(left.name.cmp(&right.name)));
        nodes.sort_by(|left, right| {
            right.sample.compare(&left.sample, args.sort).then(left.name.cmp(&right.name))
        });
        Self { health: health.into(), nodes, vms: (args.listing == Listing::Vms).then_some(vms) }
    }

    /// The names of the table's rows.
    pub(crate) fn names(&self) -> Vec<&String> {
        match &self.vms {
            Some(vms) => vms.iter().map(|vm| &vm.name).collect(),
            None => self.nodes.iter().map(|node| &node.name).collect(),
        }
    }
}

impl Vm {
    /// The guest's own figure, or else the host's.
    fn memory_bytes(&self) -> Option<u64> {
        self.guest_memory_used_bytes.or(self.sample.memory_used_bytes)
    }

    /// The percentage of the fullest volume.
    fn fullest(&self) -> Option<u64> {
        self.volumes.iter().map(|volume| volume.space.percent_full).max()
    }

    fn compare(&self, other: &Self, key: SortKey) -> Ordering {
        match key {
            SortKey::Load => self.guest_load.unwrap_or(-1.0).total_cmp(&other.guest_load.unwrap_or(-1.0)),
            SortKey::Memory => self.memory_bytes().cmp(&other.memory_bytes()),
            SortKey::Full => self.fullest().cmp(&other.fullest()),
            _ => self.sample.compare(&other.sample, key),
        }
    }
}

impl Sample {
    const fn disk(&self) -> [Option<u64>; 2] {
        [self.disk_read_bytes_per_second, self.disk_written_bytes_per_second]
    }

    const fn network(&self) -> [Option<u64>; 2] {
        [self.network_received_bytes_per_second, self.network_sent_bytes_per_second]
    }

    /// A missing value is lower than any other.
    fn compare(&self, other: &Self, key: SortKey) -> Ordering {
        let sum = |rates: [Option<u64>; 2]| rates.into_iter().flatten().reduce(u64::saturating_add);
        // Compare the CPU use as it is shown, so that idle rows do not change places at every refresh.
        let cpu = |sample: &Self| sample.cpu_cores.map_or(-1.0, |cores| (cores * 100.0).round());
        match key {
            SortKey::Cpu => cpu(self).total_cmp(&cpu(other)),
            SortKey::Memory => self.memory_used_bytes.cmp(&other.memory_used_bytes),
            SortKey::Disk => sum(self.disk()).cmp(&sum(other.disk())),
            SortKey::Network => sum(self.network()).cmp(&sum(other.network())),
            SortKey::Name | SortKey::Load | SortKey::Full => Ordering::Equal,
        }
    }
}

impl From<Option<v1::UsageSample>> for Sample {
    fn from(measured: Option<v1::UsageSample>) -> Self {
        let sample = measured.unwrap_or_default();
        Self {
            at_ms: measured.map(|sample| sample.at_ms),
            cpu_cores: sample.cpu_cores,
            memory_used_bytes: sample.memory_bytes,
            disk_read_bytes_per_second: sample.disk_read_bytes_per_second,
            disk_written_bytes_per_second: sample.disk_written_bytes_per_second,
            network_received_bytes_per_second: sample.network_received_bytes_per_second,
            network_sent_bytes_per_second: sample.network_sent_bytes_per_second,
        }
    }
}

impl From<v1::VmUsage> for Vm {
    fn from(v1::VmUsage { vm, node, status, sample, vcpus, memory_mib, volumes }: v1::VmUsage) -> Self {
        let volume = |usage: v1::VolumeUsage| Volume { space: Space::from(&usage), volume: usage.volume };
        Self {
            name: vm,
            node,
            status: v1::VmStatus::label_of(status),
            vcpus,
            memory_mib,
            sample: sample.into(),
            guest_memory_used_bytes: sample.and_then(|sample| sample.guest_memory_used_bytes),
            guest_load: sample.and_then(|sample| sample.guest_load),
            volumes: volumes.into_iter().map(volume).collect(),
        }
    }
}

impl From<v1::NodeUsage> for Node {
    fn from(v1::NodeUsage { node, sample, error, cpus, memory_mib, vms }: v1::NodeUsage) -> Self {
        Self { name: node, error: some(error), vms, cpus, memory_mib, sample: sample.into() }
    }
}

impl From<v1::ClusterHealth> for Health {
    fn from(health: v1::ClusterHealth) -> Self {
        Self {
            stale: some(health.stale),
            leader: some(health.leader),
            nodes: health.nodes,
            nodes_down: health.nodes_down,
            vms: health.vms,
            vms_healthy: health.vms_healthy,
            vms_idle: health.vms_idle,
            problems: health.problems.into_iter().map(Problem::from).collect(),
            problems_total: health.problems_total,
        }
    }
}
