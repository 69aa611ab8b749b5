//! Finds out what is at a path of the host. This runs unconfined, so it reads names but no guest's file.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxAttributes, StatxFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::attributes::Attributes;
use super::capacity::{Room, has_reflinks};
use super::fingerprint::Fingerprint;
use super::mounts::{MountTable, Mounted};

/// Where snapper and btrbk keep their snapshots.
pub(crate) const ADMIN_SNAPSHOTS: &str = ".snapshots";
/// The file server of another VM's share may be down.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The inode of the root of a btrfs subvolume.
const SUBVOLUME_INODE: u64 = 256;
/// The directory in which ZFS shows a dataset's snapshots.
const ZFS_CONTROL: &str = ".zfs";

/// What is at the absolute path of a share or an image.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(crate) struct Survey {
    /// The path without links.
    pub(crate) real: String,
    pub(crate) exists: bool,
    /// Whether a share's directory exists, or that of an image.
    pub(crate) has_directory: bool,
    /// Why no VM could open an image there.
    pub(crate) image_flaw: Option<String>,
    /// See [`identify`].
    pub(crate) directory: Option<(u64, u64)>,
    /// Whether it is an image with any bytes, or a directory that has more than empty directories.
    pub(crate) has_data: bool,
    /// Whether the directory is encrypted, and lacks its key.
    pub(crate) is_locked: bool,
    pub(crate) fingerprint: Option<Fingerprint>,
    /// A process that uses it, and that Blixard has not started.
    pub(crate) user: Option<u32>,
    pub(crate) mounts: MountTable,
    /// The other paths of the request, without links.
    pub(crate) others: Vec<String>,
}

/// How a directory can be copied and restored.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) mount: Mounted,
    /// `None` if its file system cannot snapshot it.
    pub(crate) snapshot: Option<SnapshotSource>,
    /// The names at its top that have the administrator's own snapshots. Nothing copies, changes or deletes them.
    pub(crate) preserved: BTreeSet<String>,
    /// Any other file system or subvolume inside it.
    pub(crate) nested: Option<String>,
    pub(crate) attributes: Attributes,
    pub(crate) room: Room,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotSource {
    /// From the top of a btrfs. Empty for ZFS, which snapshots the mounted dataset.
    pub(crate) subvolume: String,
    /// The directory's path in the snapshot.
    pub(crate) path: String,
}

/// The nearest part of a path that exists, without links, and then the rest.
fn resolve(path: &Path) -> PathBuf {
    let resolved = path.ancestors().find_map(|above| {
        let rest = path.strip_prefix(above).ok()?;
        Some(fs::canonicalize(above).ok()?.components().chain(rest.components()).collect())
    });
    resolved.unwrap_or_else(|| path.to_owned())
}

fn resolve_in_time(path: &str) -> String {
    let (sender, resolved) = mpsc::channel();
    let owned = PathBuf::from(path);
    drop(std::thread::spawn(move || sender.send(resolve(&owned))));
    resolved.recv_timeout(RESOLVE_TIMEOUT).map_or_else(|_| path.to_owned(), |real| real.display().to_string())
}

/// The device and the inode, which tell whether two mount namespaces have the same directory at a path.
pub(super) fn identify(directory: &Path) -> Option<(u64, u64)> {
    directory.metadata().ok().map(|found| (found.dev(), found.ino()))
}

fn existing_directory(path: &Path) -> &Path {
    path.ancestors().find(|above| above.is_dir()).unwrap_or(path)
}

/// Visits the entries below a directory until `visit` returns a result. It follows no link, enters no other file system or
/// subvolume, and skips what it cannot read, because the guest may be running.
fn search<T>(root: &Path, mut visit: impl FnMut(&fs::DirEntry, fs::FileType) -> Option<T>) -> Option<T> {
    let device = root.metadata().ok()?.dev();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(kind) = entry.file_type() else { continue };
            if let Some(found) = visit(&entry, kind) {
                return Some(found);
            }
            // Opening one of its snapshots would mount it, and until then it has the same device.
            let is_zfs_control = entry.path() == root.join(ZFS_CONTROL);
            if kind.is_dir() && !is_zfs_control && entry.metadata().is_ok_and(|found| found.dev() == device) {
                pending.push(entry.path());
            }
        }
    }
    None
}

/// A mount point often has empty directories, as from a tmpfiles rule.
pub(crate) fn has_data(path: &Path) -> bool {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => search(path, |_, kind| (!kind.is_dir()).then_some(())).is_some(),
        found => found.is_ok_and(|found| found.len() > 0),
    }
}

fn is_locked(directory: &Path) -> bool {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let status = rustix::fs::statx(CWD, directory, AtFlags::empty(), StatxFlags::empty());
    status.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::ENCRYPTED))
        && rustix::fs::open(directory, flags, Mode::empty()).is_err_and(|error| error == Errno::NOKEY)
}

/// virtiofsd makes its share its root directory. Only QEMU locks its images, so any writer of an image counts.
fn foreign_user(real: &Path, is_share: bool) -> Option<u32> {
    let wanted = real.metadata().ok()?;
    let uses = |process: &Path| {
        if is_share {
            let root = process.join("root").metadata();
            return root.is_ok_and(|root| (root.dev(), root.ino()) == (wanted.dev(), wanted.ino()));
        }
        // The mode of a descriptor's link shows whether it can write.
        fs::read_dir(process.join("fd")).into_iter().flatten().flatten().any(|link| {
            fs::read_link(link.path()).is_ok_and(|target| target == real)
                && link.metadata().is_ok_and(|found| found.permissions().mode() & 0o200 != 0)
        })
    };
    let is_foreign = |process: &Path| {
        let groups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
        let mut units = groups.split(['/', '\n']).filter_map(|part| part.strip_suffix(".service"));
        !units.any(|unit| unit == "blixardd" || unit.starts_with("blixard-vm-"))
    };
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        (is_foreign(&process.path()) && uses(&process.path())).then_some(pid)
    })
}

/// No VM runs as root, or in its group.
fn image_flaw(image: &Path) -> Option<String> {
    if image.is_dir() {
        return Some("it is a directory, but an image must be a file".to_owned());
    }
    let is_closed = |found: fs::Metadata| found.uid() == 0 && found.gid() == 0 && found.mode() & 0o001 == 0;
    let closed = image.ancestors().skip(1).find(|above| above.metadata().is_ok_and(is_closed))?;
    Some(format!("only root may enter {}; allow that with `chmod o+x`", closed.display()))
}

pub(super) fn survey(path: &Path, is_share: bool, others: &[String]) -> io::Result<Survey> {
    let real = resolve(path);
    let directory = if is_share { &real } else { real.parent().unwrap_or(&real) };
    // Opening it triggers an automount.
    let has_directory = fs::read_dir(directory).is_ok();
    let exists = has_directory && real.exists();
    Ok(Survey {
        exists,
        has_directory,
        image_flaw: if is_share { None } else { image_flaw(&real) },
        directory: identify(directory),
        has_data: has_data(&real),
        is_locked: is_locked(existing_directory(directory)),
        fingerprint: if exists { Fingerprint::of(&real)? } else { None },
        user: foreign_user(&real, is_share),
        others: others.iter().map(|other| resolve_in_time(other)).collect(),
        mounts: MountTable::read()?,
        real: real.display().to_string(),
    })
}

/// Splits the file systems and subvolumes inside a directory into the administrator's snapshots and the first other one.
fn classify(real: &Path, kind: &str, inside: &[PathBuf]) -> (BTreeSet<String>, Option<String>) {
    let mut preserved: BTreeSet<String> =
        (kind == "zfs").then(|| ZFS_CONTROL.to_owned()).into_iter().collect();
    if inside.iter().any(|path| path.starts_with(real.join(ADMIN_SNAPSHOTS))) {
        preserved.insert(ADMIN_SNAPSHOTS.to_owned());
    }
    let nested = inside.iter().find(|path| !preserved.iter().any(|name| path.starts_with(real.join(name))));
    (preserved, nested.map(|path| path.display().to_string()))
}

fn snapshot_source(real: &Path, mount: &Mounted) -> Option<SnapshotSource> {
    let inner = |path: &Path| mount.inner_path(&path.to_string_lossy());
    let subvolume = match mount.kind.as_str() {
        "zfs" => PathBuf::from("/"),
        // The snapshots are kept at the top level, where a guest that shares it would see them.
        "btrfs" if inner(real) != Path::new("/") => {
            let mut above = real.ancestors().take_while(|above| above.starts_with(&mount.point));
            let root = above.find(|above| above.metadata().is_ok_and(|found| found.ino() == SUBVOLUME_INODE));
            root.map(inner).or_else(|| mount.subvolume.clone().map(PathBuf::from))?
        }
        _ => return None,
    };
    Some(SnapshotSource {
        path: format!("/{}", inner(real).strip_prefix(&subvolume).ok()?.display()),
        subvolume: subvolume.to_string_lossy().trim_end_matches('/').to_owned(),
    })
}

/// The directory need not exist. Finding its subvolumes visits all of its directories.
pub(super) fn layout(path: &Path, finds_subvolumes: bool) -> io::Result<Layout> {
    let real = resolve(path);
    let directory = existing_directory(&real);
    drop(fs::read_dir(directory)?);
    let mounts = MountTable::read()?;
    let text = real.to_string_lossy();
    let mount = mounts.containing(&text).ok_or_else(|| io::Error::other("it is on no file system"))?;
    let mut inside: Vec<PathBuf> = mounts.below(&text).map(PathBuf::from).collect();
    if finds_subvolumes && mount.kind == "btrfs" {
        search(&real, |entry, kind| {
            if kind.is_dir() && entry.metadata().is_ok_and(|found| found.ino() == SUBVOLUME_INODE) {
                inside.push(entry.path());
            }
            None::<()>
        });
    }
    let (preserved, nested) = classify(&real, &mount.kind, &inside);
    Ok(Layout {
        snapshot: snapshot_source(&real, mount),
        mount: mount.clone(),
        preserved,
        nested,
        attributes: Attributes::supported_at(directory),
        room: Room::at(directory)?,
    })
}

/// Whether the files in a directory, which need not exist yet, can be cloned.
pub(super) fn can_clone_in(path: &Path) -> bool {
    has_reflinks(existing_directory(&resolve(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visible_zfs_snapshots_are_no_data() {
        let share = tempfile::tempdir().unwrap();
        fs::create_dir_all(share.path().join(".zfs/snapshot/daily")).unwrap();
        fs::write(share.path().join(".zfs/snapshot/daily/file"), "").unwrap();
        assert!(!has_data(share.path()));
        fs::write(share.path().join("file"), "").unwrap();
        assert!(has_data(share.path()));
    }

    #[test]
    fn snapshots_directory_is_preserved_only_with_real_snapshots() {
        let classified = |kind, inside: &[&str]| {
            let inside: Vec<_> = inside.iter().map(|path| Path::new("/wiki").join(path)).collect();
            let (preserved, nested) = classify(Path::new("/wiki"), kind, &inside);
            format!("{} {}", Vec::from_iter(preserved).join(","), nested.unwrap_or_default())
        };
        assert_eq!(classified("btrfs", &[]), " ");
        assert_eq!(classified("btrfs", &[".snapshots"]), ".snapshots ");
        assert_eq!(classified("btrfs", &[".snapshots/old", "a/.snapshots"]), ".snapshots /wiki/a/.snapshots");
        assert_eq!(classified("zfs", &[".zfs/snapshot/old"]), ".zfs ");
        assert_eq!(classified("ext4", &[".zfs/other"]), " /wiki/.zfs/other");
    }

    #[test]
    fn snapshot_source_follows_a_bind_mount() {
        let source = |line: &str, path: &str| {
            let found = snapshot_source(Path::new(path), MountTable::parse(line).containing(path).unwrap());
            found.map(|found| format!("{} {}", found.subvolume, found.path))
        };
        let bound = "1 0 0:9 /data/srv /none rw - btrfs /dev/sdb rw,subvol=/data";
        assert_eq!(source(bound, "/none/shop").unwrap(), "/data /srv/shop");
        assert_eq!(source("1 0 0:9 /srv /none rw - zfs tank rw", "/none").unwrap(), " /srv");
        assert_eq!(source("1 0 0:9 / /none rw - btrfs /dev/sdb rw,subvol=/", "/none"), None);
        assert_eq!(source("1 0 0:9 / /none rw - xfs /dev/sdb rw", "/none/shop"), None);
    }

    #[test]
    fn empty_directories_are_no_data() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b")).unwrap();
        assert!(!has_data(dir.path()));
        fs::write(dir.path().join("a/b/c"), "").unwrap();
        assert!(has_data(dir.path()));
    }

    #[test]
    fn directory_is_no_image() {
        let directory = tempfile::tempdir().unwrap();
        assert!(image_flaw(directory.path()).unwrap().contains("is a directory"));
        assert_eq!(image_flaw(Path::new("/data.img")), None);
    }
}
