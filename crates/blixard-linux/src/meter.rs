//! Measures the machine and its VMs by reading cgroups, `/proc` and `/sys`. It starts no process.

mod cgroup;
mod links;
mod process;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::meter::{Inodes, MachineReading, Meter, Readings, Space, VmReading};
use blixard_model::VmId;
use blixard_model::unit::RunUnitName;
use tokio::sync::Mutex;

use cgroup::Cgroup;
use links::Traffic;
use process::SharedPages;

/// The unit of `/proc/stat`. `USER_HZ` is 100 on every architecture that Nix supports.
const MICROS_PER_TICK: u64 = 10_000;

/// The meter of this machine.
#[derive(Debug)]
pub struct KernelMeter {
    root: PathBuf,
    reading: Arc<Mutex<()>>,
    measuring_space: Arc<Mutex<()>>,
}

impl Default for KernelMeter {
    fn default() -> Self {
        Self::below("/")
    }
}

impl KernelMeter {
    /// Creates a meter that finds `proc`, `sys` and `run` in `root`.
    pub fn below(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), reading: Arc::default(), measuring_space: Arc::default() }
    }
}

#[async_trait]
impl Meter for KernelMeter {
    async fn read(&self, vms: BTreeSet<VmId>) -> Readings {
        let root = self.root.clone();
        on_one_thread(&self.reading, move || {
            let taps = links::of_taps(&root);
            let measure = |id: VmId| vm(&root, &id, taps.get(&id).copied()).map(|reading| (id, reading));
            Readings { machine: machine(&root), vms: vms.into_iter().filter_map(measure).collect() }
        })
        .await
    }

    async fn space(&self, directory: String) -> Option<Space> {
        on_one_thread(&self.measuring_space, move || {
            let stat = rustix::fs::statvfs(directory).ok()?;
            let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
            Some(Space {
                available_bytes: bytes(stat.f_bavail),
                size_bytes: bytes(stat.f_blocks),
                inodes: Inodes::of(stat.f_favail, stat.f_files),
            })
        })
        .await
    }
}

/// Runs blocking work. The thread holds the lock even if the caller times out, so a hung file system cannot exhaust the
/// thread pool that lease renewals use.
async fn on_one_thread<T: Default + Send + 'static>(
    lock: &Arc<Mutex<()>>,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let guard = Arc::clone(lock).lock_owned().await;
    let guarded = move || {
        let _guard = guard;
        work()
    };
    tokio::task::spawn_blocking(guarded).await.unwrap_or_default()
}

fn vm(root: &Path, id: &VmId, taps: Option<Traffic>) -> Option<VmReading> {
    let unit = RunUnitName::of(id);
    let (run, virtiofs): (Vec<_>, Vec<_>) =
        unit.control_groups().into_iter().partition(|path| path.ends_with(unit.as_str()));
    let open = |paths: &[String]| paths.iter().find_map(|path| Cgroup::open(root, path));
    let run = open(&run)?;
    let traffic = taps.or_else(|| links::of_namespace(root, id, &run));
    let hypervisor = run.read(SharedPages::Count);
    // virtiofsd maps the guest's memory, which the hypervisor's value includes.
    let virtiofs = open(&virtiofs).map_or_default(|group| group.read(SharedPages::Skip));
    let sum = |of: fn(&VmReading) -> Option<u64>| Some(of(&hypervisor)? + of(&virtiofs).unwrap_or(0));
    Some(VmReading {
        cpu_micros: sum(|usage| usage.cpu_micros),
        memory_bytes: sum(|usage| usage.memory_bytes),
        disk_read_bytes: sum(|usage| usage.disk_read_bytes),
        disk_written_bytes: sum(|usage| usage.disk_written_bytes),
        network_received_bytes: traffic.map(|traffic| traffic.received),
        network_sent_bytes: traffic.map(|traffic| traffic.sent),
    })
}

fn machine(root: &Path) -> MachineReading {
    let stat = text(&root.join("proc/stat")).unwrap_or_default();
    let mut cpus = stat.lines().take_while(|line| line.starts_with("cpu"));
    // The columns for user, nice, system, irq and softirq. The first two include the time in guests.
    let busy =
        |total: &str| [1, 2, 3, 6, 7].into_iter().map(|index| column(total, index)).sum::<Option<u64>>();
    let ticks = cpus.next().and_then(busy);
    let memory = text(&root.join("proc/meminfo")).unwrap_or_default();
    let [size, available] = ["MemTotal:", "MemAvailable:"].map(|key| Some(value(&memory, key)? * 1024));
    MachineReading {
        cpus: ticks.map(|_| cpus.count() as u64),
        cpu_micros: ticks.map(|ticks| ticks * MICROS_PER_TICK),
        memory_used_bytes: size.zip(available).map(|(size, available)| size.saturating_sub(available)),
        memory_size_bytes: size,
    }
}

/// Reads a kernel file. Such files report a size of 0, so `fs::read` would need several more system calls.
fn text(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?.take(u64::MAX);
    let mut bytes = Vec::with_capacity(4096);
    file.read_to_end(&mut bytes)?;
    // The name of an interface may be any bytes.
    Ok(String::from_utf8_lossy_owned(bytes))
}

fn column(line: &str, index: usize) -> Option<u64> {
    line.split_ascii_whitespace().nth(index)?.parse().ok()
}

/// The number on the line that begins with the word `key`.
fn value(text: &str, key: &str) -> Option<u64> {
    column(text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix([' ', '\t']))?, 0)
}
