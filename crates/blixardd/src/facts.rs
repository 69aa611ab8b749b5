//! Collects the facts about this host that the scheduler uses.

#![expect(clippy::disallowed_methods, reason = "reads host facts once at startup")]

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::deploy::validate::is_supported;
use blixard_core::model::{HostPolicy, NodeFacts, Sharing};
use blixard_core::store::disk_reserve::Space;
use blixard_host::DiskGauge;
use blixard_model::definition::Hypervisor;
use blixard_model::{HostSettings, Sha256Hash};

use crate::config::{Config, uses};

const CPU_MODEL_MAX: usize = 80;
const MIB_IN_KIB: u64 = 1024;
/// Maximum directory depth when measuring the disk usage of VMs.
const DEPTH_MAX: usize = 8;
/// The directory of NixOS's system-wide programs, which is not in the `PATH` of a systemd unit.
const SYSTEM_PROGRAMS: &str = "/run/current-system/sw/bin";
/// Bytes per block in a file's `st_blocks`, regardless of the file system's block size (stat(3)).
const BLOCK_BYTES: u64 = 512;

pub(crate) fn facts(config: &Config) -> NodeFacts {
    let uname = rustix::system::uname();
    let machine = uname.machine().to_string_lossy();
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let path = format!("{}:{SYSTEM_PROGRAMS}", std::env::var("PATH").unwrap_or_default());
    NodeFacts {
        cpus: u32::try_from(cpus).unwrap_or(u32::MAX),
        memory_mib: offered_memory_mib(config),
        system: format!("{machine}-linux"),
        kvm: fs::File::options().read(true).write(true).open("/dev/kvm").is_ok(),
        kernel: uname.release().to_string_lossy().into_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        disk_mib: config.host.disk_mib.or_else(|| disk_mib(&config.host.state_dir)),
        hypervisors: hypervisors(&path, &machine),
        nix_version: nix_version(&config.nix.store_command),
        policy: policy(config),
        shared: config.host.shared(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: config.fencing.restart_lease_ms(),
        has_ceph: config.host.ceph.is_some(),
        cpu: cpu(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default()),
    }
}

/// The model of the first CPU, and a digest of what a guest with `-cpu host` may depend on. The keys are those of x86-64
/// and of AArch64.
fn cpu(cpuinfo: &str) -> String {
    let value = |key: &str| {
        let mut fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
        fields.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
    };
    let Some((model, flags)) =
        value("model name").or(value("CPU part")).zip(value("flags").or(value("Features")))
    else {
        return String::new();
    };
    let keys = ["vendor_id", "cpu family", "model", "address sizes", "CPU implementer"];
    let details = keys.into_iter().filter_map(value);
    let parts: Vec<&str> = details.chain(flags.split_whitespace().collect::<BTreeSet<_>>()).collect();
    let Sha256Hash([first, second, third, fourth, ..]) = Sha256Hash::of(parts.join(" ").as_bytes());
    let model: String = model.chars().take(CPU_MODEL_MAX).collect();
    format!("{model} (features {:08x})", u32::from_be_bytes([first, second, third, fourth]))
}

fn installed_memory_mib() -> u64 {
    total_memory_mib(&fs::read_to_string("/proc/meminfo").unwrap_or_default())
}

/// For the kernel, the daemon and Nix. A small host must still have room for a guest.
fn default_reserve_mib(installed_mib: u64) -> u64 {
    (installed_mib / 32).max(512).min(installed_mib / 4)
}

fn offered_memory_mib(Config { host, .. }: &Config) -> u64 {
    let installed_mib = installed_memory_mib();
    let reserve_mib = host.memory_reserve_mib.unwrap_or_else(|| default_reserve_mib(installed_mib));
    let usable = installed_mib.saturating_sub(reserve_mib);
    if usable == 0 {
        tracing::warn!(installed_mib, "no VM fits on this host; lower `host.memory_reserve_mib`");
    }
    usable * host.memory_overcommit_percent / 100
}

fn policy(config: &Config) -> HostPolicy {
    let settings = HostSettings {
        lan: config.network.lan.clone(),
        lans: config.network.lans.clone(),
        bridge: config.host.bridge.clone(),
        installed_memory_mib: Some(installed_memory_mib()),
        accounts: config.host.accounts.clone(),
    };
    HostPolicy {
        labels: config.node.labels.clone().into_iter().chain(settings.encode()).collect(),
        cpu_overcommit: config.host.cpu_overcommit,
        tenants: config.host.tenants.clone(),
        hypervisors: config.host.hypervisors.clone(),
        sharing: Sharing { virtiofs: virtiofsd(config).is_some(), directories: uses(&config.host) },
        devices: config.host.devices.clone(),
    }
}

/// Finds `virtiofsd`, which distributions install outside PATH.
pub(crate) fn virtiofsd(config: &Config) -> Option<PathBuf> {
    if let Some(command) = &config.host.virtiofsd_command {
        return Some(command.clone()).filter(|command| is_program(command));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let usual = ["/usr/libexec", "/usr/lib", "/usr/lib/qemu"].map(PathBuf::from);
    let dirs = std::env::split_paths(&path).filter(|dir| dir.is_absolute()).chain(usual);
    dirs.map(|dir| dir.join("virtiofsd")).find(|program| is_program(program))
}

/// Returns an object that measures the disk space for volumes, or `None` if `host.disk_mib` sets a fixed capacity.
pub(crate) fn gauge(config: &Config) -> Option<Arc<dyn DiskGauge>> {
    let measured = config.host.disk_mib.is_none();
    measured.then(|| -> Arc<dyn DiskGauge> { Arc::new(FileSystem(config.host.state_dir.clone())) })
}

/// Measures the capacity for volumes on the file system that holds this directory.
struct FileSystem(PathBuf);

#[async_trait]
impl DiskGauge for FileSystem {
    async fn disk_mib(&self) -> Option<u64> {
        let dir = self.0.clone();
        tokio::task::spawn_blocking(move || disk_mib(&dir)).await.ok().flatten()
    }
}

/// The disk capacity for volumes in MiB: the free space plus the space that volumes, shares and snapshots already use, minus a reserve.
fn disk_mib(state_dir: &Path) -> Option<u64> {
    let existing = state_dir.ancestors().find(|dir| dir.exists())?;
    let fs = rustix::fs::statvfs(existing).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(fs.f_frsize);
    let space = Space { whole: bytes(fs.f_blocks), free: bytes(fs.f_bavail) };
    let dirs =
        blixard_storage::DiskCopies::snapshot_dirs(state_dir).into_iter().chain([state_dir.join("vms")]);
    // With reflinks, the blocks of a snapshot are counted twice.
    let shares = blixard_storage::DiskVolumes::new(state_dir).shares_mib() << 20;
    let used_bytes = dirs.map(|dir| used(&dir, DEPTH_MAX)).fold(shares, u64::saturating_add);
    let capacity = space.free.saturating_add(used_bytes).min(space.whole);
    Some(capacity.saturating_sub(space.reserve_beside_volumes()) >> 20)
}

fn used(dir: &Path, depth: usize) -> u64 {
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    let sizes = entries.flatten().filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        if metadata.is_dir() {
            // No record reserves the space of a copied share.
            let is_share = entry.path().extension().is_some_and(|end| end == "files");
            return (depth > 0 && !is_share).then(|| used(&entry.path(), depth - 1));
        }
        metadata.is_file().then(|| metadata.blocks() * BLOCK_BYTES)
    });
    sizes.sum()
}

/// The supported hypervisors whose programs are in `path`.
fn hypervisors(path: &str, machine: &str) -> BTreeSet<Hypervisor> {
    let program = |hypervisor: Hypervisor| match hypervisor {
        Hypervisor::Qemu => format!("qemu-system-{machine}"),
        Hypervisor::Kvmtool => "lkvm".to_owned(),
        other => other.name().to_owned(),
    };
    let is_installed = |hypervisor: &Hypervisor| {
        let program = program(*hypervisor);
        path.split(':').filter(|dir| !dir.is_empty()).any(|dir| is_program(&Path::new(dir).join(&program)))
    };
    Hypervisor::ALL.into_iter().filter(|hypervisor| is_supported(*hypervisor)).filter(is_installed).collect()
}

fn is_program(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

/// The installed Nix version, which is the last word of output such as `nix-store (Nix) 2.26.3`. Empty if Nix is not
/// installed.
fn nix_version(nix_store: &Path) -> String {
    let output = Command::new(nix_store).arg("--version").output();
    let text = output.map_or_default(|output| String::from_utf8_lossy_owned(output.stdout));
    text.lines().next().and_then(|line| line.split_whitespace().next_back()).unwrap_or_default().to_owned()
}

/// The kernel's boot ID, a random value that changes at every boot.
pub(crate) fn boot_id() -> Result<String, std::io::Error> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

fn total_memory_mib(meminfo: &str) -> u64 {
    let kib = meminfo.lines().find_map(|line| {
        line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
    });
    kib.unwrap_or_default() / MIB_IN_KIB
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_keeps_memory_for_itself_by_default() {
        assert_eq!([1024, 8192, 65_536].map(default_reserve_mib), [256, 512, 2048]);
        let installed_mib = installed_memory_mib();
        let offered_mib = offered_memory_mib(&Config::default());
        assert_eq!(offered_mib, installed_mib - default_reserve_mib(installed_mib));
    }

    #[test]
    fn memory_is_parsed_in_mib_or_zero() {
        assert_eq!(total_memory_mib("MemTotal:       24689764 kB\nMemFree: 1 kB\n"), 24111);
        assert_eq!(total_memory_mib("nothing"), 0);
    }

    #[test]
    fn cpus_differ_in_their_flags_but_not_their_speed() {
        let of = |speed, flags| cpu(&format!("model name\t: EPYC\ncpu MHz\t: {speed}\nflags\t: {flags}\n"));
        assert_eq!(of(2000, "fpu avx"), of(3100, "avx fpu"));
        assert_ne!(of(2000, "fpu avx"), of(2000, "fpu"));
        assert!(of(2000, "fpu").starts_with("EPYC (features ") && cpu("").is_empty());
    }

    #[test]
    fn lan_interface_is_advertised_as_label() {
        let mut config = Config::default();
        assert_eq!(policy(&config).labels.get("blixard/lan"), None);
        config.network.lan = Some("eno1".to_owned());
        assert_eq!(policy(&config).labels["blixard/lan"], "eno1");
    }

    #[test]
    fn facts_include_cpus_memory_and_system() {
        let facts = facts(&Config::default());
        assert!(facts.cpus > 0 && facts.memory_mib > 0 && facts.system.ends_with("-linux"), "{facts:?}");
        assert!(facts.disk_mib.is_some(), "{facts:?}");
    }

    #[tokio::test]
    async fn disk_gauge_exists_unless_size_is_configured() {
        let mut config = Config::default();
        assert!(gauge(&config).unwrap().disk_mib().await.is_some());
        config.host.disk_mib = Some(1);
        assert!(gauge(&config).is_none());
    }

    #[test]
    fn only_executable_files_count_as_hypervisors() {
        let dir = tempfile::tempdir().unwrap();
        for (name, mode) in
            [("qemu-system-x86_64", 0o755), ("lkvm", 0o644), ("alioth", 0o755), ("crosvm", 0o755)]
        {
            let file = dir.path().join(name);
            fs::write(&file, "").unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        }
        fs::create_dir(dir.path().join("firecracker")).unwrap();
        let path = format!("/nowhere::{}", dir.path().display());
        let found = hypervisors(&path, "x86_64");
        assert_eq!(found, [Hypervisor::Qemu, Hypervisor::Alioth].into());
        assert_eq!(hypervisors(&path, "aarch64"), [Hypervisor::Alioth].into());
    }

    #[test]
    fn usage_counts_allocated_blocks_only() {
        // tmpfs counts blocks at once. ZFS counts only flushed blocks, after compression.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let state_dir = dir.path().join("vms/default/web/deep");
        fs::create_dir_all(&state_dir).unwrap();
        let image = state_dir.join("disk.img");
        fs::write(&image, vec![7; 3 << 20]).unwrap();
        fs::File::create(state_dir.join("sparse.img")).unwrap().set_len(1 << 40).unwrap();
        let used = used(&dir.path().join("vms"), DEPTH_MAX) >> 20;
        assert!((3..=4).contains(&used), "{used} MiB");
        assert_eq!(super::used(&dir.path().join("nothing"), DEPTH_MAX), 0);
    }

    #[test]
    fn volume_capacity_excludes_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let fs = rustix::fs::statvfs(dir.path()).unwrap();
        let free = (fs.f_bavail * fs.f_frsize) >> 20;
        let reserved = disk_mib(dir.path()).unwrap();
        let kept = Space { whole: fs.f_blocks * fs.f_frsize, free: 0 }.reserve_beside_volumes() >> 20;
        // Allow a quarter of the reserve for concurrent writes by other processes.
        assert!(reserved <= free.saturating_sub(kept / 4 * 3), "{reserved} of {free} MiB are offered");
    }

    #[test]
    fn nix_version_is_empty_without_nix() {
        assert_eq!(nix_version(Path::new("/nowhere/nix-store")), "");
    }
}
