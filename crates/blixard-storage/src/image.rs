//! File operations on one VM's disk images, in a directory that the VM's own processes can write to.
//!
//! The runner may plant symlinks there, and the daemon runs as root. Every step therefore goes through an open
//! directory, follows no symlink, and only touches regular files with a single link.

mod shared;

use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use blixard_core::ports::volumes::{VolumeError, VolumeImage};
use blixard_model::definition::OwnNumber;
use blixard_model::{Backing, VmId};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, IFlags, Mode, OFlags, RenameFlags, Uid, fchmod, fchown, fstat, fsync,
    ftruncate, ioctl_getflags, ioctl_setflags, linkat, mkdirat, openat, readlinkat, renameat_with, statat,
    unlinkat,
};
use rustix::io::Errno;

use crate::disk::disk_error;
use crate::format::Formatter;

/// The Unix owner of a volume's disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) user: u32,
    pub(crate) group: u32,
    /// Set if the disk image belongs to an account that is dedicated to one VM.
    pub(crate) own_number: Option<OwnNumber>,
}

/// A VM's state directory.
#[derive(Debug)]
pub(crate) struct VmDir {
    dir: OwnedFd,
    path: String,
}

pub(crate) const READ_ONLY: &str = "it is read-only for blixardd; restart blixardd with the directory in its `ReadWritePaths=`, or mount its file system writable";
const DIR: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const IMAGE: OFlags = OFlags::RDWR.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC).union(OFlags::NONBLOCK);
const PRIVATE_DIR: Mode = Mode::RWXU;
const PRIVATE_FILE: Mode = Mode::RUSR.union(Mode::WUSR);

impl VmDir {
    /// Opens a VM's state directory, creating it as root if needed. It is chowned when the VM starts.
    pub(crate) fn make(state_dir: &Path, vm: &VmId) -> Result<Self, VolumeError> {
        let path = state_dir.join("vms").join(vm.tenant().as_str()).join(vm.name().as_str());
        let refused = disk_error("create", &path);
        let missing: Vec<&Path> = path.ancestors().take_while(|above| !above.is_dir()).collect();
        for dir in missing.into_iter().rev() {
            match DirBuilder::new().mode(0o700).create(dir) {
                // Another VM of the tenant is being prepared concurrently.
                Err(error) if error.kind() == ErrorKind::AlreadyExists && dir.is_dir() => {}
                made => made.map_err(&refused)?,
            }
            // Other users may traverse the parents of the VM's directory, but not list them.
            let mode = if dir == path { 0o700 } else { 0o711 };
            let dir = openat(CWD, dir, DIR, Mode::empty()).map_err(|error| refused(error.into()))?;
            fchmod(&dir, Mode::from_raw_mode(mode)).map_err(|error| refused(error.into()))?;
        }
        let dir = openat(CWD, &path, DIR, Mode::empty()).map_err(|error| refused(error.into()))?;
        Ok(Self { dir, path: path.display().to_string() })
    }

    fn refused(&self, action: &'static str, image: &str) -> impl Fn(Errno) -> VolumeError {
        let path = self.path_of(image);
        let is_absolute = Backing::decode(image).is_in_place();
        move |cause| match cause {
            Errno::LOOP | Errno::NOTDIR | Errno::ISDIR => VolumeError::NotPlain { image: path.clone() },
            Errno::ROFS if is_absolute => crate::places::refused(&path, READ_ONLY),
            cause => VolumeError::Disk { action, path: path.clone(), cause: cause.into() },
        }
    }

    /// The directory of an absolute image with its name there, or else this directory. Only the host's administrator can put a
    /// link on the way to the first.
    pub(crate) fn containing_dir<'a>(&self, image: &'a str) -> Result<(Self, &'a str), VolumeError> {
        let (path, name) = match image.rsplit_once('/') {
            Some(parts) if Backing::decode(image).is_in_place() => parts,
            _ => (self.path.as_str(), image),
        };
        let dir =
            openat(CWD, path, DIR - OFlags::NOFOLLOW, Mode::empty()).map_err(self.refused("open", image))?;
        Ok((Self { dir, path: path.to_owned() }, name))
    }

    /// Opens the image's parent directory, if it exists, and returns it with the file name.
    fn parent<'a>(&self, image: &'a str) -> Result<(Option<OwnedFd>, &'a str), VolumeError> {
        if Backing::decode(image).is_in_place() {
            return self.containing_dir(image).map(|(parent, name)| (Some(parent.dir), name));
        }
        let (dirs, name) = image.rsplit_once('/').unwrap_or(("", image));
        let plain = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
        if !plain(name) || dirs.split('/').any(|part| !dirs.is_empty() && !plain(part)) {
            return Err(VolumeError::NotPlain { image: image.to_owned() });
        }
        let refused = self.refused("open", image);
        let mut at = self.dir.try_clone().map_err(disk_error("open", self.path.as_ref()))?;
        for part in dirs.split('/').filter(|part| !part.is_empty()) {
            at = match openat(&at, part, DIR, Mode::empty()) {
                Ok(dir) => dir,
                Err(Errno::NOENT) => return Ok((None, name)),
                Err(error) => return Err(refused(error)),
            };
        }
        Ok((Some(at), name))
    }

    /// Opens a disk image's parent directory like `parent`, but creates missing directories.
    fn make_parent<'a>(
        &self,
        image: &'a str,
        owner: Option<Owner>,
    ) -> Result<(OwnedFd, &'a str), VolumeError> {
        if let (Some(dir), name) = self.parent(image)? {
            return Ok((dir, name));
        }
        let refused = self.refused("create", image);
        let (dirs, _) = image.rsplit_once('/').unwrap_or_default();
        let mut end = 0;
        for part in dirs.split('/') {
            end += part.len() + usize::from(end > 0);
            let inner = image.get(..end).unwrap_or_default();
            let (Some(above), name) = self.parent(inner)? else { continue };
            match mkdirat(&above, name, PRIVATE_DIR) {
                Ok(()) => {
                    let dir = openat(&above, name, DIR, Mode::empty()).map_err(&refused)?;
                    set_owner(&dir, owner).map_err(&refused)?;
                    fsync(&above).map_err(&refused)?;
                }
                Err(Errno::EXIST) => {}
                Err(error) => return Err(refused(error)),
            }
        }
        match self.parent(image)? {
            (Some(dir), name) => Ok((dir, name)),
            (None, _) => Err(refused(Errno::NOENT)),
        }
    }

    /// Whether the volume's disk image exists as a regular file.
    pub(crate) fn exists(&self, image: &str) -> Result<bool, VolumeError> {
        Ok(self.size_of(image)?.is_some())
    }

    /// Returns the image's size in bytes, or `None` if it does not exist.
    pub(crate) fn size_of(&self, image: &str) -> Result<Option<u64>, VolumeError> {
        let (Some(dir), name) = self.parent(image)? else { return Ok(None) };
        match statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(found) if FileType::from_raw_mode(found.st_mode) == FileType::RegularFile => {
                Ok(Some(u64::try_from(found.st_size).unwrap_or_default()))
            }
            Ok(_) => Err(VolumeError::NotPlain { image: self.path_of(image) }),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(self.refused("inspect", image)(error)),
        }
    }

    /// Opens a disk image, if it exists.
    pub(crate) fn open(&self, image: &str) -> Result<Option<File>, VolumeError> {
        let (Some(dir), name) = self.parent(image)? else { return Ok(None) };
        let file = match openat(&dir, name, IMAGE, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            file => file.map_err(self.refused("open", image))?,
        };
        let found = fstat(&file).map_err(self.refused("inspect", image))?;
        if FileType::from_raw_mode(found.st_mode) != FileType::RegularFile || found.st_nlink != 1 {
            return Err(VolumeError::NotPlain { image: self.path_of(image) });
        }
        Ok(Some(file.into()))
    }

    /// Renames a disk image to a path outside this directory. Fails if that path is taken.
    pub(crate) fn move_out(&self, image: &str, to: &Path) -> Result<(), VolumeError> {
        let (dir, name) = self.make_parent(image, None)?;
        let moved = renameat_with(&dir, name, CWD, to, RenameFlags::NOREPLACE);
        moved.and_then(|()| fsync(&dir)).map_err(self.refused("move", image))
    }

    /// Renames a file from outside this directory to a disk image. Fails if that exists.
    pub(crate) fn move_in(&self, from: &Path, image: &str) -> Result<(), VolumeError> {
        let (dir, name) = self.make_parent(image, None)?;
        let moved = renameat_with(CWD, from, &dir, name, RenameFlags::NOREPLACE);
        moved.and_then(|()| fsync(&dir)).map_err(self.refused("create", image))?;
        self.sync_parents(image)
    }

    /// Sets the owner of an existing disk image, and grows the image to the requested size. Never shrinks it.
    pub(crate) fn adopt(&self, wanted: &VolumeImage, owner: Option<Owner>) -> Result<(), VolumeError> {
        let image = wanted.image.as_str();
        let file = self.open(image)?.ok_or_else(|| VolumeError::NotPlain { image: self.path_of(image) })?;
        let (found, file) = (fstat(&file).map_err(self.refused("inspect", image))?, OwnedFd::from(file));
        set_owner(&file, owner).map_err(self.refused("change the owner of", image))?;
        if u64::try_from(found.st_size).unwrap_or_default() < wanted.size_mib << 20 {
            ftruncate(&file, wanted.size_mib << 20).map_err(self.refused("grow", image))?;
            fsync(&file).map_err(self.refused("grow", image))?;
            tracing::info!(image = self.path_of(image), size_mib = wanted.size_mib, "grew image");
        }
        Ok(())
    }

    /// Creates a sparse disk image. It is formatted and synced before it gets its final name.
    pub(crate) fn create(
        &self,
        wanted: &VolumeImage,
        owner: Option<Owner>,
        formatter: &Formatter,
    ) -> Result<(), VolumeError> {
        let image = wanted.image.as_str();
        let refused = self.refused("create", image);
        let (dir, name) = self.make_parent(image, owner)?;
        let new = format!(".{}.new", wanted.name);
        unlink(&dir, &new).map_err(&refused)?;
        let file = openat(&dir, new.as_str(), IMAGE | OFlags::CREATE | OFlags::EXCL, PRIVATE_FILE);
        let file = file.map_err(&refused)?;
        disable_copy_on_write(&file);
        ftruncate(&file, wanted.size_mib << 20).map_err(&refused)?;
        formatter.format(wanted, &file).inspect_err(|_| {
            // Remove the unformatted image. If the removal fails, the next attempt to create the image removes it.
            let _ = unlink(&dir, &new);
        })?;
        set_owner(&file, owner).map_err(&refused)?;
        fsync(&file).map_err(&refused)?;
        renameat_with(&dir, new.as_str(), &dir, name, RenameFlags::NOREPLACE).map_err(&refused)?;
        fsync(&dir).map_err(&refused)?;
        fsync(&self.dir).map_err(&refused)?;
        self.sync_parents(image)?;
        tracing::info!(image = self.path_of(image), size_mib = wanted.size_mib, "created image");
        Ok(())
    }

    /// Removes a volume's image, unless it is outside this directory.
    pub(crate) fn discard(&self, image: &str) -> Result<(), VolumeError> {
        if Backing::decode(image).is_managed_image() { self.remove(image) } else { Ok(()) }
    }

    /// Removes a disk image if it exists. If it is a symlink, only the link is removed.
    pub(crate) fn remove(&self, image: &str) -> Result<(), VolumeError> {
        let (Some(dir), name) = self.parent(image)? else { return Ok(()) };
        unlink(&dir, name).and_then(|()| fsync(&dir)).map_err(self.refused("remove", image))
    }

    /// Removes the symlink at the disk image's path, if there is one. The symlink's target stays.
    pub(crate) fn remove_link(&self, image: &str) -> Result<(), VolumeError> {
        if !Backing::decode(image).is_managed_image() {
            return Ok(());
        }
        let (Some(dir), name) = self.parent(image)? else { return Ok(()) };
        let Ok(target) = readlinkat(&dir, name, Vec::new()) else { return Ok(()) };
        tracing::warn!(image, ?target, "replacing a symlink with a local volume; its target is kept");
        unlink(&dir, name).map_err(self.refused("remove", image))
    }

    /// Renames the disk image of another instance of a volume to `aside`, a file name directly in the VM's directory,
    /// to make room for the requested instance.
    pub(crate) fn set_aside(&self, image: &str, aside: &str) -> Result<(), VolumeError> {
        if !Backing::decode(image).is_managed_image() {
            return Ok(());
        }
        let (Some(dir), name) = self.parent(image)? else { return Ok(()) };
        match renameat_with(&dir, name, &self.dir, aside, RenameFlags::NOREPLACE) {
            Ok(()) => {
                let kept = self.path_of(aside);
                tracing::warn!(kept, "renamed the image of an abandoned volume");
                let written = fsync(&self.dir).and_then(|()| fsync(&dir));
                written.map_err(self.refused("set aside", image))
            }
            Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(self.refused("set aside", image)(error)),
        }
    }

    /// The absolute path of a file in the VM's state directory.
    pub(crate) fn path_of(&self, image: &str) -> String {
        if Backing::decode(image).is_in_place() { image.to_owned() } else { format!("{}/{image}", self.path) }
    }

    /// Lists the file names directly in the VM's state directory.
    pub(crate) fn names(&self) -> Result<Vec<String>, VolumeError> {
        let entries = Dir::read_from(&self.dir).map_err(self.refused("list", ""))?;
        let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        names.collect::<Result<_, Errno>>().map_err(self.refused("list", ""))
    }

    /// Creates a sparse file without a name. The kernel removes it when it is closed, also after a crash.
    pub(crate) fn create_unnamed(&self, size: u64) -> Result<File, VolumeError> {
        let refused = self.refused("create a file in", "");
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = openat(&self.dir, ".", flags, PRIVATE_FILE).map_err(&refused)?;
        disable_copy_on_write(&file);
        ftruncate(&file, size).map_err(&refused)?;
        Ok(file.into())
    }

    /// Gives a name directly in the VM's state directory to a file from [`Self::create_unnamed`]. Fails if the name is
    /// taken.
    pub(crate) fn link_unnamed(&self, file: &File, name: &str) -> Result<(), VolumeError> {
        let source = format!("/proc/self/fd/{}", file.as_raw_fd());
        let linked = linkat(CWD, source, &self.dir, name, AtFlags::SYMLINK_FOLLOW);
        linked.and_then(|()| fsync(&self.dir)).map_err(self.refused("create", name))?;
        self.sync_parents(name)
    }

    /// The VM's directory, its tenant's directory and the directory of all VMs may be new.
    pub(crate) fn sync_parents(&self, name: &str) -> Result<(), VolumeError> {
        for above in Path::new(&self.path).ancestors().skip(1).take(3) {
            let synced =
                openat(CWD, above, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).and_then(fsync);
            synced.map_err(self.refused("create", name))?;
        }
        Ok(())
    }

    /// Renames a file, and creates the directories of its new name. Fails if that name is taken.
    pub(crate) fn rename(&self, from: &str, to: &str, owner: Option<Owner>) -> Result<(), VolumeError> {
        self.rename_into(from, self, to, owner)
    }

    /// Like [`Self::rename`], but the new name may be in another VM's directory.
    pub(crate) fn rename_into(
        &self,
        from: &str,
        other: &Self,
        to: &str,
        owner: Option<Owner>,
    ) -> Result<(), VolumeError> {
        let refused = self.refused("rename", from);
        let (Some(old_dir), old_name) = self.parent(from)? else { return Err(refused(Errno::NOENT)) };
        let (dir, name) = other.make_parent(to, owner)?;
        renameat_with(&old_dir, old_name, &dir, name, RenameFlags::NOREPLACE).map_err(&refused)?;
        fsync(&dir).and_then(|()| fsync(&old_dir)).map_err(&refused)
    }
}

fn unlink(dir: &OwnedFd, name: &str) -> Result<(), Errno> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::NOENT) => Ok(()),
        other => other,
    }
}

/// Sets the owner of a disk image. Without an owner, the file stays root's.
fn set_owner(file: &OwnedFd, owner: Option<Owner>) -> Result<(), Errno> {
    let Some(Owner { user, group, .. }) = owner else { return Ok(()) };
    fchown(file, Some(Uid::from_raw(user)), Some(Gid::from_raw(group)))
}

/// Disables copy-on-write, as microvm.nix does, because it fragments images on btrfs. Other file systems do not need
/// it.
pub(crate) fn disable_copy_on_write(file: &impl AsFd) {
    let set =
        ioctl_getflags(file.as_fd()).and_then(|flags| ioctl_setflags(file.as_fd(), flags | IFlags::NOCOW));
    if let Err(error) = set {
        tracing::debug!(%error, "cannot disable copy-on-write");
    }
}
