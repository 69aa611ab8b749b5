//! Measurements of the resources that a machine and its VMs use.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use blixard_model::{VmId, VolumeName};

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
    pub inodes: Option<Inodes>,
}

/// How many more files a file system can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inodes {
    pub available: u64,
    pub total: u64,
}

impl Inodes {
    /// `None` for a file system without a limit, such as btrfs, which reports a total of 0.
    pub fn of(available: u64, total: u64) -> Option<Self> {
        (total > 0).then_some(Self { available, total })
    }
}

/// Measures resource use without blocking the caller's thread.
#[async_trait]
pub trait Meter: Send + Sync + 'static {
    /// Measures the machine and these VMs. VMs that do not run are omitted.
    async fn read(&self, vms: BTreeSet<VmId>) -> Readings;

    /// Measures the file system that holds `directory`. `None` if the directory does not exist.
    async fn space(&self, directory: String) -> Option<Space>;
}

/// The resource use that a guest reports about itself. The guest controls the numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GuestReading {
    pub memory_used_bytes: u64,
    /// The load average of the last minute, times 100.
    pub load_hundredths: u32,
    /// The volumes that the guest has mounted.
    pub volumes: BTreeMap<VolumeName, VolumeReading>,
}

/// The space on a volume's file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeReading {
    pub used_bytes: u64,
    pub available_bytes: u64,
    pub inodes: Option<Inodes>,
}

impl VolumeReading {
    /// Whether four fifths of the space or of the inodes are used. A file system that has not taken up the last growth of its
    /// volume does not count.
    pub fn outgrows(&self, size_mib: u64) -> bool {
        let size_bytes = self.used_bytes.saturating_add(self.available_bytes);
        let is_filling = self.available_bytes < size_bytes / 5
            || self.inodes.is_some_and(|inodes| inodes.available < inodes.total / 5);
        is_filling && size_bytes >> 20 > size_mib / 5 * 3
    }
}

/// Provides the figures of the guests that have an agent.
pub trait GuestMeter: Send + Sync + 'static {
    /// The latest reading of each guest that has a recent one. It never waits for a guest.
    fn read(&self) -> BTreeMap<VmId, GuestReading>;

    /// The VM of each instance that does not have its VM's name.
    fn names(&self) -> BTreeMap<VmId, VmId> {
        BTreeMap::new()
    }
}
