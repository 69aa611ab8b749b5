//! Snapshots whose copy is deferred, for updates on a file system without reflinks.
//!
//! Such a snapshot has a note instead of a volume's image. Its data is the volume's own image, which stays unchanged while the
//! guest runs on an [overlay](crate::overlay), with an overlay of the snapshot's own on top if it has one.
//!
//! ```text
//! <snapshot>/<volume>.deferred    the note
//! <snapshot>/<volume>.qcow2       the writes of a generation that has failed
//! <snapshot>/reserve              space for the files of a revert, in case that generation fills the disk
//! ```
//! To *settle* a volume is to make the deferred copies, and then to merge its overlay. Everything but an update does that
//! before it uses an image or a snapshot. After a successful update no note is left, so nothing is copied.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::data::state::{Image, SnapshotKey};
use blixard_core::ports::copies::{CopyError, Job, ProgressSink};
use blixard_core::ports::mirror::DiskFiles;
use blixard_core::ports::volumes::{VolumeError, VolumeImage};
use blixard_model::{VmId, VolumeName, chain};
use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use super::backup::qcow2;
use super::capture::{await_ready, open_unless_lost};
use super::file::{self, Pair};
use super::install::{copy, is_other_file_system, take_from_vm};
use super::{DiskCopies, copies_dir, image_in, unreported};
use crate::disk::{
    blocking, disk_error, failed, make_dir, names, read_json, remove, set_mode, sync, write_json,
};
use crate::image::VmDir;
use crate::import::keep_replaced;
use crate::register::{Entry, Kind, Register};
use crate::{DiskVolumes, overlay};

/// A file in a VM's directory of copies that exists while a merge may have paused its guest.
const MERGING: &str = "merging";
const RESERVE: &str = "reserve";
/// A revert needs a few directories and notes, and the old generation an overlay for its boot.
const RESERVE_BYTES: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Note {
    volume: Image,
    /// Whether the snapshot goes with its update. Any other is copied as soon as no update needs the overlay.
    is_temporary: bool,
}

fn note_in(dir: &Path, volume: &VolumeName) -> PathBuf {
    dir.join(format!("{volume}.deferred"))
}

fn writes_in(dir: &Path, volume: &VolumeName) -> PathBuf {
    dir.join(format!("{volume}.qcow2"))
}

pub(super) fn is_deferred(dir: &Path, volume: &VolumeName) -> bool {
    note_in(dir, volume).exists()
}

fn write_note(dir: &Path, name: &VolumeName, volume: &Image, is_temporary: bool) -> Result<(), CopyError> {
    write_json(&note_in(dir, name), &Note { volume: volume.clone(), is_temporary })
        .map_err(failed("write to", dir))
}

/// Notes in a work directory that the copy of a volume is its own image.
pub(super) fn defer(work: &Path, name: &VolumeName, volume: &Image) -> Result<(), CopyError> {
    remove(&image_in(work, name))?;
    write_note(work, name, volume, true)
}

/// Sets space aside in a snapshot's directory. An update does not depend on it, and some file systems cannot allocate.
pub(super) fn reserve_space(dir: &Path) {
    let allocate = |file| Ok(fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES)?);
    if let Err(error) = File::create(dir.join(RESERVE)).and_then(allocate) {
        tracing::debug!(%error, "cannot reserve space for a revert");
    }
}

/// Frees the space that [`reserve_space`] has set aside.
pub(super) fn release_space(dir: &Path) -> Result<(), CopyError> {
    remove(&dir.join(RESERVE))
}

/// Installs the deferred copy in `work`, which is the image itself. The overlay becomes a part of the snapshot `kept`.
pub(super) fn revert(
    vm_dir: &VmDir,
    (name, volume): (&VolumeName, &Image),
    work: &Path,
    kept: &Path,
) -> Result<(), CopyError> {
    write_note(kept, name, volume, false)?;
    keep_writes(vm_dir, name, kept)?;
    remove(&note_in(work, name)).and_then(|()| sync(work))
}

fn keep_writes(vm_dir: &VmDir, name: &VolumeName, kept: &Path) -> Result<(), CopyError> {
    let Some(writes) = vm_dir.open(&overlay::name_of(name))? else { return Ok(()) };
    let path = writes_in(kept, name);
    take_from_vm(&writes, kept, &path)?;
    match vm_dir.move_out(&overlay::name_of(name), &path) {
        Err(error) if is_other_file_system(&error) => {
            remove(&path)?;
            let size = writes.metadata().map_err(failed("inspect", &path))?.len();
            copy(writes, &file::create(&path, size)?, &path)?;
            sync(kept)?;
            Ok(vm_dir.remove(&overlay::name_of(name))?)
        }
        moved => moved.map_err(CopyError::from).and_then(|()| sync(kept)),
    }
}

/// The snapshots and work directories that need the image of a volume.
pub(crate) fn dependents(state_dir: &Path, vm: &VmId, volume: &VolumeName) -> Vec<PathBuf> {
    let below = |kind| {
        let parent = copies_dir(state_dir, vm).join(kind);
        names(&parent).unwrap_or_default().into_iter().map(move |name| parent.join(name))
    };
    below("work").chain(below("snapshots")).filter(|dir| is_deferred(dir, volume)).collect()
}

/// The VM's volumes that have an overlay or a deferred copy.
fn unsettled(state_dir: &Path, vm: &VmId) -> Result<Vec<(VolumeName, Entry)>, VolumeError> {
    let vm_dir = state_dir.join("vms").join(vm.to_string());
    let is_unsettled = |(name, entry): &(VolumeName, Entry)| {
        entry.kind == Kind::Local
            && (vm_dir.join(overlay::name_of(name)).exists() || !dependents(state_dir, vm, name).is_empty())
    };
    Ok(Register::read(state_dir, vm)?.all().into_iter().filter(is_unsettled).collect())
}

/// Makes the deferred copy of one volume in a snapshot. The guest may run on an overlay meanwhile.
async fn copy_now(
    state_dir: &Path,
    vm: &VmId,
    (dir, name): (&Path, &VolumeName),
    progress: &ProgressSink,
) -> Result<(), CopyError> {
    let (note, writes, image) = (note_in(dir, name), writes_in(dir, name), image_in(dir, name));
    let unreadable = || CopyError::Missing { volume: name.clone(), path: dir.display().to_string() };
    let Note { volume, .. } = read_json(&note).ok_or_else(unreadable)?;
    release_space(dir)?;
    // A snapshot is lost with its volume's image, which must not prevent a restore from a backup.
    if let Some(source) = open_unless_lost(state_dir, vm, name, &volume)?
        && !image.exists()
    {
        let partial = dir.join(format!("{name}.partial"));
        remove(&partial)?;
        let pair = Pair::new(source, &partial)?;
        let copied = async {
            file::check_space(dir, pair.allocated)?;
            file::copy_all(vec![pair], Arc::clone(progress)).await
        };
        copied.await.inspect_err(|_| drop(remove(&partial)))?;
        let (writes, image) = (writes.clone(), image.clone());
        blocking(move || {
            if writes.exists() {
                let target = File::options().write(true).open(&partial).map_err(failed("open", &partial))?;
                let merged = File::open(&writes).and_then(|file| overlay::apply(&file, &target));
                merged.map_err(failed("merge", &writes))?;
            }
            set_mode(&partial, 0o644).and_then(|()| sync(&partial))?;
            fs::rename(&partial, &image).map_err(failed("rename", &partial))
        })
        .await?;
    }
    let dir = dir.to_owned();
    blocking(move || {
        sync(&dir).and_then(|()| remove(&writes)).and_then(|()| remove(&note)).and_then(|()| sync(&dir))
    })
    .await
}

impl DiskVolumes {
    /// Makes a volume's deferred copies.
    async fn copy_dependents(
        &self,
        vm: &VmId,
        name: &VolumeName,
        progress: &ProgressSink,
    ) -> Result<(), CopyError> {
        for dir in dependents(&self.state_dir, vm, name) {
            copy_now(&self.state_dir, vm, (&dir, name), progress).await?;
        }
        Ok(())
    }

    /// Returns false if a hypervisor has the volume open.
    async fn merge_stopped(&self, vm: &VmId, name: &VolumeName, entry: &Entry) -> Result<bool, CopyError> {
        let (id, name) = (vm.clone(), name.clone());
        let volume = Image { image: entry.image.clone(), size_mib: 0, instance: entry.instance };
        let merge = move |state_dir: &Path| {
            let vm_dir = VmDir::make(state_dir, &id)?;
            Ok(match open_unless_lost(state_dir, &id, &name, &volume)? {
                Some(image) => overlay::merge(&vm_dir, &name, &image)?,
                // It would damage any other image.
                None => keep_replaced(&vm_dir, &name, &overlay::name_of(&name)).map(|()| true)?,
            })
        };
        self.with_vm_lock(vm, move |state_dir| Ok(merge(state_dir))).await?
    }

    /// Settles the selected volumes of a VM that does not run.
    pub(crate) async fn settle_stopped(
        &self,
        vm: &VmId,
        select: impl Fn(&VolumeName, &Entry) -> Result<bool, VolumeError>,
    ) -> Result<(), VolumeError> {
        for (name, entry) in unsettled(&self.state_dir, vm)? {
            if !select(&name, &entry)? {
                continue;
            }
            let _settling = self.settling.of(vm).lock_owned().await;
            let refused = disk_error("merge the overlay of", entry.image.as_ref());
            let merged = async {
                self.copy_dependents(vm, &name, &unreported()).await?;
                self.merge_stopped(vm, &name, &entry).await
            };
            if !merged.await.map_err(|error| refused(std::io::Error::other(error)))? {
                return Err(refused(std::io::ErrorKind::ResourceBusy.into()));
            }
        }
        Ok(())
    }

    /// Settles the volumes that a start would change, or use without their overlay.
    pub(crate) async fn settle_for_start(
        &self,
        vm: &VmId,
        images: &[VolumeImage],
    ) -> Result<(), VolumeError> {
        let select = |name: &VolumeName, entry: &Entry| {
            let wanted = images.iter().find(|wanted| wanted.name == *name || wanted.image == entry.image);
            let Some(wanted) = wanted else { return Ok(false) };
            let vm_dir = VmDir::make(&self.state_dir, vm)?;
            Ok(Entry::of(wanted).as_ref() != Some(entry)
                || wanted.name != *name
                || dependents(&self.state_dir, vm, name).is_empty()
                || vm_dir.exists(&crate::import::import_name(name))?
                || !wanted.may_have_overlay
                || wanted.size_mib << 20 > qcow2::SIZE_MAX)
        };
        self.settle_stopped(vm, select).await?;
        let has_grown = |name: &VolumeName, _: &Entry| {
            let Some(wanted) = images.iter().find(|wanted| wanted.name == *name) else { return Ok(false) };
            overlay::is_too_small(&VmDir::make(&self.state_dir, vm)?, wanted)
        };
        // A disk without room for a copy must not keep the guest from running at its earlier size.
        if let Err(error) = self.settle_stopped(vm, has_grown).await {
            tracing::warn!(%vm, error = chain(&error), "a volume gets its new size only at a later start");
        }
        Ok(())
    }
}

impl DiskCopies {
    /// Settles all volumes of a VM, whose guest may run.
    pub(super) async fn settle(&self, vm: &VmId, progress: &ProgressSink) -> Result<(), CopyError> {
        let volumes = &self.volumes;
        let _settling = volumes.settling.of(vm).lock_owned().await;
        let marker = self.dir_of(vm).join(MERGING);
        let mut merged = unsettled(&volumes.state_dir, vm)?;
        for (name, _) in &merged {
            volumes.copy_dependents(vm, name, progress).await?;
        }
        // The guest may still be paused, although the overlay of this volume is gone.
        let interrupted = read_json::<VolumeName>(&marker);
        let register = Register::read(&volumes.state_dir, vm)?.all();
        merged.retain(|(name, _)| Some(name) != interrupted.as_ref());
        merged.splice(..0, register.into_iter().filter(|(name, _)| Some(name) == interrupted.as_ref()));
        for (name, entry) in merged {
            let is_interrupted = Some(&name) == interrupted.as_ref();
            let id = vm.clone();
            let overlay = overlay::name_of(&name);
            // A start that has found a deferred copy creates its overlay under this lock.
            let has_overlay =
                volumes.with_vm_lock(vm, move |state_dir| VmDir::make(state_dir, &id)?.exists(&overlay));
            if !has_overlay.await? && !is_interrupted {
                continue;
            }
            match self.merge_running(vm, &name, &entry.image, progress).await {
                Err(CopyError::NoSocket) if !volumes.started.lock().contains(vm) => {
                    if !volumes.merge_stopped(vm, &name, &entry).await? {
                        return Err(CopyError::NoSocket);
                    }
                }
                result => result?,
            }
            remove(&marker)?;
        }
        Ok(())
    }

    async fn merge_running(
        &self,
        vm: &VmId,
        name: &VolumeName,
        image: &str,
        progress: &ProgressSink,
    ) -> Result<(), CopyError> {
        let disk = DiskFiles { image: image.to_owned(), overlay: overlay::name_of(name) };
        await_ready(progress, || self.mirrors.merge(self.guest(vm), disk.clone())).await?;
        let dir = self.dir_of(vm);
        make_dir(&self.root(), &dir)?;
        write_json(&dir.join(MERGING), name).map_err(failed("write to", &dir))?;
        let vm_dir = VmDir::make(&self.volumes.state_dir, vm)?;
        let overlay = disk.overlay.clone();
        let remove_overlay = Box::pin(async move {
            blocking(move || Ok(vm_dir.remove(&overlay)?)).await.map_err(std::io::Error::other)
        });
        Ok(self.mirrors.end_merge(self.guest(vm), disk, remove_overlay).await?)
    }

    /// Settles a VM whose guest an earlier daemon may have left paused.
    pub(super) async fn resume_merge(&self, vm: &VmId) -> Result<(), CopyError> {
        if self.dir_of(vm).join(MERGING).exists() { self.settle(vm, &unreported()).await } else { Ok(()) }
    }

    /// Settles a VM unless an update still needs its overlays.
    pub(super) async fn settle_after_update(&self, vm: &VmId) -> Result<(), CopyError> {
        let state_dir = &self.volumes.state_dir;
        let is_needed = unsettled(state_dir, vm)?.iter().any(|(name, _)| {
            let is_temporary =
                |dir: &PathBuf| read_json(&note_in(dir, name)).is_some_and(|note: Note| note.is_temporary);
            dependents(state_dir, vm, name).iter().any(is_temporary)
        });
        if is_needed { Ok(()) } else { self.settle(vm, &unreported()).await }
    }

    /// Makes a snapshot's copies, if they were deferred. The overlays stay until the VM is settled.
    pub(super) async fn settle_snapshot(
        &self,
        vm: &VmId,
        snapshot: &SnapshotKey,
        progress: &ProgressSink,
    ) -> Result<(), CopyError> {
        let dir = self.snapshot_dir(vm, snapshot);
        for name in names(&dir)?.iter().filter_map(|file| file.strip_suffix(".deferred")?.parse().ok()) {
            let _settling = self.volumes.settling.of(vm).lock_owned().await;
            if is_deferred(&dir, &name) {
                copy_now(&self.volumes.state_dir, vm, (&dir, &name), progress).await?;
            }
        }
        Ok(())
    }

    /// Defers the copies of a snapshot that are still the VM's images, if the job may. Returns their volumes.
    pub(super) async fn defer_revert(
        &self,
        job: &Job,
        snapshot: &Path,
    ) -> Result<BTreeSet<VolumeName>, CopyError> {
        let mut deferred = BTreeSet::new();
        if job.order.defers_copy {
            let _settling = self.volumes.settling.of(&job.vm).lock_owned().await;
            for (name, volume) in job.order.volumes.iter().filter(|(name, _)| is_deferred(snapshot, name)) {
                open_unless_lost(&self.volumes.state_dir, &job.vm, name, volume)?.ok_or_else(|| {
                    CopyError::Missing { volume: name.clone(), path: self.guest(&job.vm).directory }
                })?;
                defer(&self.work_dir(job), name, volume)?;
                deferred.insert(name.clone());
            }
        }
        Ok(deferred)
    }
}
