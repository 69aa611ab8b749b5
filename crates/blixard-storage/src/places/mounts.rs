//! The kernel's table of mounts, in the format of `/proc/PID/mountinfo` (proc_pid_mountinfo(5)).

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The types of file systems that several hosts mount at once.
const NETWORK_FILE_SYSTEMS: [&str; 13] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "fuse.ceph-fuse",
    "fuse.glusterfs",
    "fuse.sshfs",
    "fuse.juicefs",
    "lustre",
    "beegfs",
    "gfs2",
    "ocfs2",
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mounted {
    id: u64,
    parent: u64,
    /// The same for all mounts of one file system. It may change at a reboot.
    pub(crate) device: String,
    /// The directory of the file system that is mounted.
    root: String,
    pub(crate) point: String,
    pub(crate) kind: String,
    /// The device or the dataset.
    source: String,
    /// On btrfs, the subvolume that contains `root`.
    pub(crate) subvolume: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountTable(Vec<Mounted>);

/// The kernel writes a space, a tab, a newline, a backslash and a comma in octal.
fn unescape(field: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\054", ","), ("\\134", "\\")];
    escapes.iter().fold(field.to_owned(), |text, (code, character)| text.replace(code, character))
}

impl Mounted {
    fn parse(line: &str) -> Option<Self> {
        let subvolume = |option: &str| option.strip_prefix("subvol=").map(unescape);
        let (mount, file_system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ');
        let mut file_system = file_system.split(' ');
        Some(Self {
            id: mount.next()?.parse().ok()?,
            parent: mount.next()?.parse().ok()?,
            device: mount.next()?.to_owned(),
            root: unescape(mount.next()?),
            point: unescape(mount.next()?),
            kind: file_system.next()?.to_owned(),
            source: file_system.next()?.to_owned(),
            subvolume: file_system.next()?.split(',').find_map(subvolume),
        })
    }

    pub(crate) fn is_on_network(&self) -> bool {
        NETWORK_FILE_SYSTEMS.contains(&self.kind.as_str())
    }

    /// Equal for file systems that fail together, as the datasets of a ZFS pool do.
    pub(crate) fn disk(&self) -> &str {
        if self.kind == "zfs" { self.source.split('/').next().unwrap_or_default() } else { &self.device }
    }

    /// Where a path below the mount point is in its file system.
    pub(crate) fn inner_path(&self, path: &str) -> PathBuf {
        let below = Path::new(path).strip_prefix(&self.point).unwrap_or(Path::new(""));
        Path::new(&self.root).components().chain(below.components()).collect()
    }
}

impl MountTable {
    pub fn read() -> io::Result<Self> {
        Ok(Self::parse(&String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?)))
    }

    pub fn parse(text: &str) -> Self {
        Self(text.lines().filter_map(Mounted::parse).collect())
    }

    /// The mount to which a path without links leads. The table is in no particular order, and also lists hidden mounts.
    pub(crate) fn containing(&self, path: &str) -> Option<&Mounted> {
        let on_the_way: Vec<_> =
            self.0.iter().filter(|mount| Path::new(path).starts_with(&mount.point)).collect();
        let is_child = |child: &Mounted, parent: &Mounted| child.parent == parent.id && child.id != parent.id;
        let root = on_the_way.iter().find(|mount| !on_the_way.iter().any(|other| is_child(mount, other)));
        let first_child = |parent: &&Mounted| {
            let children = on_the_way.iter().copied().filter(|mount| is_child(mount, parent));
            children.min_by_key(|mount| mount.point.len())
        };
        std::iter::successors(root.copied(), first_child).take(on_the_way.len()).last()
    }

    /// Whether a path without links is on a file system that several hosts mount at once.
    pub fn is_on_network(&self, path: &str) -> bool {
        self.containing(path).is_some_and(Mounted::is_on_network)
    }

    pub(crate) fn is_mount_point(&self, path: &str) -> bool {
        self.containing(path).is_some_and(|mount| mount.point == path)
    }

    /// The mount points inside a directory.
    pub(crate) fn below<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = &'a str> {
        let points = self.0.iter().map(|mount| mount.point.as_str());
        points.filter(move |point| {
            *point != directory && Path::new(point).starts_with(directory) && self.is_mount_point(point)
        })
    }

    /// Whether one path is in the other on their file system, as it can be through a bind mount.
    pub(crate) fn overlap(&self, first: &str, second: &str) -> bool {
        let Some((first_mount, second_mount)) = self.containing(first).zip(self.containing(second)) else {
            return false;
        };
        let first = first_mount.inner_path(first);
        let second = second_mount.inner_path(second);
        first_mount.device == second_mount.device
            && (first.starts_with(&second) || second.starts_with(&first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The root follows a mount below it, and `/tank` hides an earlier mount at `/tank/old`.
    const TABLE: &str = r"
21 20 0:5 / /run rw - tmpfs tmpfs rw
20 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
30 20 0:6 / /tank/old rw - tmpfs tmpfs rw
31 20 0:40 /data /tank rw - btrfs /dev/sdb rw,subvolid=256,subvol=/data
32 20 0:40 /data/srv/my\040shop /srv/shop rw - btrfs /dev/sdb rw,subvolid=256,subvol=/data
33 31 0:7 / /tank/srv/cache rw - tmpfs tmpfs rw";

    #[test]
    fn path_leads_to_its_visible_mount() {
        let table = MountTable::parse(TABLE);
        for (path, point) in [("/run/a", "/run"), ("/tanks", "/"), ("/tank/old/a", "/tank"), ("/", "/")] {
            assert_eq!(table.containing(path).unwrap().point, point);
        }
        assert_eq!(table.below("/tank").collect::<Vec<_>>(), ["/tank/srv/cache"]);
        assert_eq!(table.containing("/srv/shop").unwrap().subvolume.as_deref(), Some("/data"));
    }

    #[test]
    fn bind_mount_overlaps_its_source() {
        let table = MountTable::parse(TABLE);
        assert!(table.overlap("/tank/srv", "/srv/shop") && table.overlap("/srv/shop", "/tank/srv/my shop/a"));
        assert!(!table.overlap("/tank/srv/my", "/srv/shop") && !table.overlap("/data", "/srv/shop"));
    }
}
