//! Measures the guest's memory, load and file systems.

use std::path::Path;
use std::{fs, io};

use blixard_guest::wire::{Disk, DiskSpace, RootUsage, UsageReport};

use super::root_usage::largest_directories;
use super::unkept;

/// Reads `proc`, `sys` and `dev` below `root`. It blocks while a disk hangs.
pub(super) fn measure(root: &Path) -> io::Result<UsageReport> {
    let read = |path: &str| fs::read_to_string(root.join(path));
    let invalid = |path: &str| io::Error::other(format!("cannot parse /{path}"));
    // Mount points need not be UTF-8.
    let mounts = String::from_utf8_lossy(&fs::read(root.join("proc/self/mounts"))?).into_owned();
    let disks = writable_disks(root).into_iter();
    Ok(UsageReport {
        memory_used_bytes: memory_used(&read("proc/meminfo")?).ok_or_else(|| invalid("proc/meminfo"))?,
        load_hundredths: load(&read("proc/loadavg")?).ok_or_else(|| invalid("proc/loadavg"))?,
        disks: disks.map(|name| Disk { label: label(root, &name), space: space(&mounts, &name) }).collect(),
        root: root_usage(root, &mounts),
    })
}

fn root_usage(root: &Path, mounts: &str) -> Option<RootUsage> {
    let kind = mounts.lines().rev().find_map(|line| line.split_once(" / ")?.1.split(' ').next())?;
    let space = space_at(root).filter(|_| matches!(kind, "tmpfs" | "rootfs"))?;
    Some(RootUsage {
        space,
        largest: if space.is_filling() { largest_directories(root) } else { Vec::new() },
        unkept: unkept::disposable().map_or_else(Vec::new, |disposable| unkept::find(root, &disposable)),
    })
}

/// The column `used` of free(1).
fn memory_used(meminfo: &str) -> Option<u64> {
    let kib = |key: &str| {
        meminfo
            .lines()
            .find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    kib("MemTotal:")?.saturating_sub(kib("MemAvailable:")?).checked_mul(1024)
}

/// The kernel prints two decimals.
fn load(loadavg: &str) -> Option<u32> {
    loadavg.split(' ').next()?.replace('.', "").parse().ok()
}

/// The names of the writable virtio disks, in the order in which the hypervisor lists them.
fn writable_disks(root: &Path) -> Vec<String> {
    let is_writable = |disk: &fs::DirEntry| fs::read(disk.path().join("ro")).is_ok_and(|flag| flag == b"0\n");
    let disks = fs::read_dir(root.join("sys/block")).into_iter().flatten().flatten().filter(is_writable);
    let mut names: Vec<String> = disks.filter_map(|disk| disk.file_name().into_string().ok()).collect();
    names.retain(|name| name.starts_with("vd"));
    names.sort_by_key(|name| (name.len(), name.clone()));
    names
}

fn label(root: &Path, disk: &str) -> Option<String> {
    let mut links = fs::read_dir(root.join("dev/disk/by-label")).ok()?.flatten();
    let link = links.find(|link| fs::read_link(link.path()).is_ok_and(|target| target.ends_with(disk)))?;
    link.file_name().into_string().ok()
}

fn space(mounts: &str, disk: &str) -> Option<DiskSpace> {
    let device = format!("/dev/{disk} ");
    let escaped = mounts.lines().find_map(|line| line.strip_prefix(&device)?.split(' ').next())?;
    space_at(escaped.replace("\\040", " ").as_ref())
}

fn space_at(mount_point: &Path) -> Option<DiskSpace> {
    let stats = rustix::fs::statvfs(mount_point).ok()?;
    Some(DiskSpace {
        used_bytes: stats.f_blocks.saturating_sub(stats.f_bfree).saturating_mul(stats.f_frsize),
        available_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        available_inodes: stats.f_favail,
        total_inodes: stats.f_files,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_only_writable_virtio_disks() {
        let root = tempfile::tempdir().unwrap();
        let mounts = format!("/dev/vdaa {}/my\\040data ext4 rw 0 0\n", root.path().display());
        for (path, text) in [
            ("proc/meminfo", "MemTotal:  1000 kB\nMemFree: 100 kB\nMemAvailable:  600 kB\n"),
            ("proc/loadavg", "1.05 0.50 0.10 1/80 7\n"),
            ("proc/self/mounts", &mounts),
            ("sys/block/vda/ro", "1\n"),
            ("sys/block/vdaa/ro", "0\n"),
            ("sys/block/vdb/ro", "0\n"),
            ("sys/block/zram0/ro", "0\n"),
            ("my data/file", ""),
            ("dev/disk/by-label/other", ""),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink("../../vdaa", root.path().join("dev/disk/by-label/data")).unwrap();
        let report = measure(root.path()).unwrap();
        assert_eq!((report.memory_used_bytes, report.load_hundredths), (400 << 10, 105));
        let disks: Vec<_> =
            report.disks.iter().map(|disk| (disk.label.as_deref(), disk.space.is_some())).collect();
        assert_eq!(disks, [(None, false), (Some("data"), true)]);
    }
}
