//! The metrics that a node exports about itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::consensus::RaftStatus;
use blixard_core::ports::ingress::Proxy;
use blixard_core::ports::members::StorageUse;
use blixard_core::ports::meter::{GuestReading, Meter, Readings};
use blixard_core::time::UnixMillis;
use blixard_model::VmId;

use super::samples::vm_labels;
use super::{SampleSource, Samples};

pub(crate) fn resources(Readings { machine, vms }: &Readings) -> Samples {
    let mut out = Samples::default();
    out.gauge("node_cpus", "The machine's CPUs.").add(&[], machine.cpus);
    out.counter("node_cpu_seconds", "Busy time of all CPUs.")
        .add(&[], machine.cpu_micros.map(Duration::from_micros));
    out.gauge("node_memory_used_bytes", "Memory that is not available.").add(&[], machine.memory_used_bytes);
    out.gauge("node_memory_size_bytes", "The machine's memory.").add(&[], machine.memory_size_bytes);
    for (id, reading) in vms {
        let [tenant, vm] = vm_labels(id);
        out.counter("vm_cpu_seconds", "CPU time of the VM.")
            .add(&[tenant, vm], reading.cpu_micros.map(Duration::from_micros));
        out.gauge("vm_memory_bytes", "Host memory of the VM.").add(&[tenant, vm], reading.memory_bytes);
        out.counter("vm_io_bytes", "Disk I/O of the VM.")
            .add(&[tenant, vm, ("direction", "read")], reading.disk_read_bytes)
            .add(&[tenant, vm, ("direction", "write")], reading.disk_written_bytes);
        out.counter("vm_network_bytes", "Network traffic of the guest.")
            .add(&[tenant, vm, ("direction", "receive")], reading.network_received_bytes)
            .add(&[tenant, vm, ("direction", "transmit")], reading.network_sent_bytes);
    }
    out
}

pub(crate) fn add_guests(out: &mut Samples, guests: &BTreeMap<VmId, GuestReading>) {
    for (id, guest) in guests {
        let labels @ [tenant, vm] = vm_labels(id);
        out.gauge("vm_guest_memory_used_bytes", "Memory in use, as the guest reports it.")
            .add(&labels, guest.memory_used_bytes);
        out.gauge("vm_guest_load1", "The guest's load average of the last minute.").add(&labels, load(guest));
        for (name, volume) in &guest.volumes {
            let labels = &[tenant, vm, ("volume", name.as_str())];
            out.gauge("vm_volume_used_bytes", "Used space, as the guest reports it.")
                .add(labels, volume.used_bytes);
            out.gauge("vm_volume_available_bytes", "Free space, as the guest reports it.")
                .add(labels, volume.available_bytes);
        }
    }
}

pub(crate) fn load(guest: &GuestReading) -> f64 {
    f64::from(guest.load_hundredths) / 100.0
}

/// The file systems that a node writes to.
pub struct FileSystems {
    pub meter: Arc<dyn Meter>,
    /// The label and the path of each directory.
    pub directories: Vec<(&'static str, String)>,
}

#[async_trait]
impl SampleSource for FileSystems {
    async fn collect(&self) -> Samples {
        let mut out = Samples::default();
        for (name, path) in &self.directories {
            let Some(space) = self.meter.space(path.clone()).await else { continue };
            let labels = &[("directory", *name)];
            out.gauge("node_filesystem_available_bytes", "Free space.").add(labels, space.available_bytes);
            out.gauge("node_filesystem_size_bytes", "Size of the file system.").add(labels, space.size_bytes);
        }
        out
    }
}

/// A daemon's version and certificates.
pub struct DaemonStatus {
    pub version: &'static str,
    pub certificate_expiry: Option<UnixMillis>,
    pub ca_expiry: Option<UnixMillis>,
}

impl DaemonStatus {
    pub fn samples(&self) -> Samples {
        let mut out = Samples::default();
        out.gauge("build_info", "The version of blixardd.").add(&[("version", self.version)], 1);
        out.gauge("certificate_expiry_timestamp_seconds", "When the certificate expires.")
            .add(&[("certificate", "node")], self.certificate_expiry)
            .add(&[("certificate", "ca")], self.ca_expiry);
        out
    }
}

/// A server's log and backups.
#[derive(Default)]
pub struct ServerStatus {
    pub raft: RaftStatus,
    /// Whether a linearizable read has just succeeded. A server that is cut off keeps naming its last leader.
    pub has_quorum: bool,
    pub storage: Option<StorageUse>,
    pub last_backup: Option<UnixMillis>,
}

impl ServerStatus {
    pub fn samples(&self) -> Samples {
        let (mut out, raft) = (Samples::default(), &self.raft);
        out.gauge("raft_has_leader", "Whether a leader with a quorum is reachable.")
            .add(&[], self.has_quorum);
        out.gauge("raft_is_leader", "Whether this server leads.").add(&[], self.has_quorum && raft.leads());
        out.gauge("raft_term", "The Raft term.").add(&[], raft.term);
        out.gauge("raft_voters", "Voting servers.").add(&[], raft.voters.len() as u64);
        out.gauge("raft_last_log_index", "The last log entry.").add(&[], raft.last_log.map(|at| at.index));
        out.gauge("raft_applied_index", "The last applied entry.").add(&[], raft.applied.map(|at| at.index));
        out.gauge("raft_storage_bytes", "Size of the log and the checkpoints.")
            .add(&[], self.storage.map(|used| used.log_bytes + used.checkpoint_bytes));
        out.gauge("backup_last_timestamp_seconds", "When this server last created a backup, or 0.")
            .add(&[], self.last_backup.unwrap_or_default());
        out
    }
}

/// The responses of the proxy. Its counters begin again at each reload.
pub struct ProxySource(pub Arc<dyn Proxy>);

#[async_trait]
impl SampleSource for ProxySource {
    async fn collect(&self) -> Samples {
        let (mut out, responses) = (Samples::default(), self.0.responses().await);
        out.gauge("ingress_up", "Whether the host's proxy responds.").add(&[], responses.is_some());
        for backend in responses.unwrap_or_default() {
            let [tenant, vm] = vm_labels(&backend.workload);
            for (code, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(backend.classes) {
                out.counter("ingress_requests", "Requests that the proxy has answered, by status.")
                    .add(&[tenant, vm, ("port", &backend.port), ("code", code)], count);
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::NodeId;

    use super::*;
    use crate::metrics::testing::Scraped;

    #[test]
    fn leader_without_quorum_is_not_reported() {
        for has_quorum in [true, false] {
            let raft = RaftStatus { node: NodeId(1), leader: Some(NodeId(1)), ..RaftStatus::default() };
            let scraped = Scraped::of(ServerStatus { raft, has_quorum, ..ServerStatus::default() }.samples());
            let expected = Some(f64::from(has_quorum));
            assert_eq!((scraped.get("raft_has_leader"), scraped.get("raft_is_leader")), (expected, expected));
        }
    }

    #[test]
    fn certificate_expiry_is_in_seconds() {
        let status =
            DaemonStatus { version: "1", certificate_expiry: Some(UnixMillis(9000)), ca_expiry: None };
        let scraped = Scraped::of(status.samples());
        assert_eq!(scraped.get("certificate_expiry_timestamp_seconds{certificate=node}"), Some(9.0));
        assert_eq!(scraped.get("certificate_expiry_timestamp_seconds{certificate=ca}"), None);
    }
}
