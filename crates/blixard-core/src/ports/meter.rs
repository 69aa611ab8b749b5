//! Measurements of the resources that a machine and its VMs use.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::VmId;

use super::BoxFuture;

/// The resource use of one VM. A value is `None` if it cannot be measured. Counters may start again at 0 when the VM
/// restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VmReading {
    pub cpu_micros: Option<u64>,
    /// The current use, which is not a counter.
    pub memory_bytes: Option<u64>,
    pub disk_read_bytes: Option<u64>,
    pub disk_written_bytes: Option<u64>,
    /// Bytes that the guest has received.
    pub network_received_bytes: Option<u64>,
    pub network_sent_bytes: Option<u64>,
}

/// The resource use of the whole machine. A value is `None` if it cannot be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MachineReading {
    pub cpus: Option<u64>,
    /// Busy time of all CPUs since boot.
    pub cpu_micros: Option<u64>,
    pub memory_used_bytes: Option<u64>,
    pub memory_size_bytes: Option<u64>,
}

/// The result of one measurement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Readings {
    pub machine: MachineReading,
    pub vms: BTreeMap<VmId, VmReading>,
}

/// The space on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub available_bytes: u64,
    pub size_bytes: u64,
}

/// Measures resource use without blocking the caller's thread.
pub trait Meter: Send + Sync + 'static {
    /// Measures the machine and these VMs. VMs that do not run are omitted.
    fn read(&self, vms: BTreeSet<VmId>) -> BoxFuture<'_, Readings>;

    /// Measures the file system that holds `directory`. `None` if the directory does not exist.
    fn space(&self, directory: String) -> BoxFuture<'_, Option<Space>>;
}
