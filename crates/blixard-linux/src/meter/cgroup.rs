//! Reads the counters of a unit's cgroup, or those of its processes if a controller is missing.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use blixard_core::ports::meter::VmReading;

use super::process::{self, SharedPages};
use super::{column, text, value};

pub(super) struct Cgroup<'a> {
    root: &'a Path,
    directory: PathBuf,
    cpu_micros: Option<u64>,
    processes: OnceCell<Vec<PathBuf>>,
}

impl<'a> Cgroup<'a> {
    /// Returns `None` if the cgroup does not exist. `cpu.stat` needs no controller.
    pub(super) fn open(root: &'a Path, path: &str) -> Option<Self> {
        let directory = root.join(format!("sys/fs/cgroup{path}"));
        let cpu_micros = value(&text(&directory.join("cpu.stat")).ok()?, "usage_usec");
        Some(Self { root, directory, cpu_micros, processes: OnceCell::new() })
    }

    fn file(&self, name: &str) -> Option<String> {
        text(&self.directory.join(name)).ok()
    }

    /// The `/proc` directories of the cgroup's processes.
    pub(super) fn processes(&self) -> impl Iterator<Item = &PathBuf> {
        let list = || {
            let pids = self.file("cgroup.procs").unwrap_or_default();
            pids.lines().map(|pid| self.root.join(format!("proc/{pid}"))).collect()
        };
        self.processes.get_or_init(list).iter()
    }

    pub(super) fn read(&self, shared: SharedPages) -> VmReading {
        let disk = self.disk_bytes();
        VmReading {
            cpu_micros: self.cpu_micros,
            memory_bytes: self.memory_bytes(shared),
            disk_read_bytes: disk.map(|[read, _]| read),
            disk_written_bytes: disk.map(|[_, written]| written),
            ..VmReading::default()
        }
    }

    fn memory_bytes(&self, shared: SharedPages) -> Option<u64> {
        let Some(current) = self.file("memory.current") else {
            let resident = self.processes().filter_map(|pid| process::resident_bytes(pid, shared));
            return resident.reduce(u64::saturating_add);
        };
        // The page cache of the disk images fills any cgroup up to its limit.
        let cache = self.file("memory.stat").and_then(|stat| value(&stat, "inactive_file"));
        Some(column(&current, 0)?.saturating_sub(cache.unwrap_or(0)))
    }

    /// Bytes read and written.
    fn disk_bytes(&self) -> Option<[u64; 2]> {
        let Some(stat) = self.file("io.stat") else {
            let each = self.processes().filter_map(|pid| process::disk_bytes(pid));
            return each.reduce(|sum, bytes| [sum[0] + bytes[0], sum[1] + bytes[1]]);
        };
        let disks: Vec<_> = stat.lines().filter(|line| !self.is_stacked(line)).collect();
        Some(["rbytes=", "wbytes="].map(|key| {
            let fields = disks.iter().flat_map(|line| line.split(' '));
            fields.filter_map(|field| column(field.strip_prefix(key)?, 0)).sum()
        }))
    }

    /// Whether a line of `io.stat` is about LVM, LUKS or RAID, whose I/O is counted again on the disks below.
    fn is_stacked(&self, line: &str) -> bool {
        // A device without counters may precede the line's own device.
        let device = line.split(' ').take_while(|word| word.contains(':')).last().unwrap_or_default();
        let below = self.root.join(format!("sys/dev/block/{device}/slaves")).read_dir();
        below.is_ok_and(|mut disks| disks.next().is_some())
    }
}
