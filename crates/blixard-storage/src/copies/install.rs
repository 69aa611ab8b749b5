//! Makes the copies in a work directory the images of a VM that does not run. After a crash, a repetition continues where
//! it stopped. No image is ever removed.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_core::data::state::{Image, Images};
use blixard_core::fencing::assignment::data::Kept;
use blixard_core::model::Creation;
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::volumes::{VolumeError, VolumeImage};
use blixard_model::codec::HasBacking;
use blixard_model::{VmId, VolumeName};

use super::capture::open_unless_lost;
use super::deferred::{self, is_deferred};
use super::file::{self, Pair};
use super::shares::has_share;
use super::{DiskCopies, image_in, unformatted};
use crate::VmVolumes;
use crate::disk::{failed, make_dir, remove, set_mode, sync, write_json};
use crate::image::VmDir;
use crate::import::keep_replaced;
use crate::places::Purpose;

/// A file in the work directory. Once it exists, a copy that is missing has been installed.
const BEGUN: &str = "installing";

struct Installation {
    work: VmVolumes,
    copies: PathBuf,
    /// The directory of the snapshot that keeps the replaced images.
    kept: Option<(PathBuf, Kept)>,
}

pub(super) fn is_other_file_system(error: &VolumeError) -> bool {
    matches!(error, VolumeError::Disk { cause, .. } if cause.kind() == ErrorKind::CrossesDevices)
}

pub(super) fn copy(source: File, target: &File, path: &Path) -> Result<(), CopyError> {
    let pair = Pair::of(source, target.try_clone().map_err(failed("open", path))?, path)?;
    let mut offset = 0;
    while offset < pair.size {
        offset = pair.copy_from(offset)?;
    }
    target.sync_all().map_err(failed("sync", path))
}

/// Copies a file from another file system into a VM's directory, where it gets its name only when it is complete.
pub(super) fn copy_in(
    source: File,
    vm_dir: &VmDir,
    volume: &VolumeName,
    image: &str,
) -> Result<(), CopyError> {
    let (vm_dir, image) = vm_dir.containing_dir(image)?;
    let path = PathBuf::from(vm_dir.path_of(""));
    let target = vm_dir.create_unnamed(source.metadata().map_err(failed("inspect", &path))?.len())?;
    copy(source, &target, &path)?;
    let new = format!(".{volume}.new");
    vm_dir.remove(&new).and_then(|()| vm_dir.link_unnamed(&target, &new))?;
    Ok(vm_dir.rename(&new, image, None)?)
}

/// Gives a file the owner of the snapshot `dir`, where it will be at `path`. The VM's account may pass to another VM.
pub(super) fn take_from_vm(file: &File, dir: &Path, path: &Path) -> Result<(), CopyError> {
    let owner = fs::metadata(dir).map_err(failed("inspect", dir))?;
    std::os::unix::fs::fchown(file, Some(owner.uid()), Some(owner.gid()))
        .map_err(failed("change the owner of", path))
}

/// A file in the snapshot of a restore. It says that the volume's own data was lost before the restore.
pub(super) fn lost_marker(kept: &Path, volume: &VolumeName) -> PathBuf {
    kept.join(format!("{volume}.lost"))
}

/// Makes the copy in a work directory or a snapshot a VM's image, whose path must be free.
pub(super) fn move_image_in(
    dir: &Path,
    vm_dir: &VmDir,
    volume: &VolumeName,
    image: &str,
) -> Result<(), CopyError> {
    let path = image_in(dir, volume);
    set_mode(&path, 0o600)?;
    match vm_dir.move_in(&path, image) {
        Err(error) if is_other_file_system(&error) => {
            copy_in(file::open(dir, volume)?, vm_dir, volume, image)?;
            remove(&path)?;
        }
        moved => moved?,
    }
    sync(dir)
}

impl Installation {
    fn run(&mut self, volumes: &Images) -> Result<PhaseResult, CopyError> {
        let marker = self.copies.join(BEGUN);
        if !marker.exists() {
            for name in volumes.keys() {
                if !has_share(&self.copies, name) && !is_deferred(&self.copies, name) {
                    file::open(&self.copies, name)?;
                }
            }
            fs::write(&marker, "").map_err(failed("create", &marker)).and_then(|()| sync(&self.copies))?;
        }
        for volume in volumes.iter().filter(|(name, _)| is_deferred(&self.copies, name)) {
            let no_snapshot =
                || failed("install", &self.copies)(std::io::Error::other("no snapshot keeps the overlay"));
            let (kept, _) = self.kept.as_ref().ok_or_else(no_snapshot)?;
            deferred::revert(&self.work.vm_dir, volume, &self.copies, kept)?;
        }
        let images: Vec<_> =
            volumes.iter().map(|(name, image)| unformatted(name, image, Creation::Created)).collect();
        self.work.clear_conflicts(&images)?;
        for wanted in &images {
            if wanted.backing().is_directory() || image_in(&self.copies, &wanted.name).exists() {
                // An imported disk would replace the restored image at the next start.
                let import = crate::import::import_name(&wanted.name);
                if self.work.register.entries().all(|(_, entry)| entry.image != import) {
                    keep_replaced(&self.work.vm_dir, &wanted.name, &import)?;
                }
                if wanted.backing().is_directory() {
                    self.work.prepare_share(wanted, false)?;
                } else {
                    self.make_room(wanted)?;
                    self.place(wanted)?;
                }
            }
        }
        let Some((dir, kept)) = &self.kept else { return Ok(PhaseResult::default()) };
        file::finish(dir)?;
        let is_kept = |name| image_in(dir, name).exists() || has_share(dir, name) || is_deferred(dir, name);
        let missing = kept.volumes.iter().filter(|&name| !is_kept(name)).cloned().collect();
        Ok(PhaseResult { missing, ..PhaseResult::default() })
    }

    fn make_room(&self, wanted: &VolumeImage) -> Result<(), CopyError> {
        let vm_dir = &self.work.vm_dir;
        crate::overlay::check_merged(vm_dir, &wanted.name)?;
        vm_dir.remove_link(&wanted.image)?;
        let Some(old) = vm_dir.open(&wanted.image)? else { return Ok(()) };
        let kept = self.kept.as_ref().filter(|(_, kept)| kept.volumes.contains(&wanted.name));
        let Some((dir, path)) =
            kept.map(|(dir, _)| (dir, image_in(dir, &wanted.name))).filter(|(_, path)| !path.exists())
        else {
            return Ok(keep_replaced(vm_dir, &wanted.name, &wanted.image)?);
        };
        take_from_vm(&old, dir, &path)?;
        match vm_dir.move_out(&wanted.image, &path) {
            Err(error) if is_other_file_system(&error) => {
                let (new, size) =
                    (self.copies.join("kept"), old.metadata().map_err(failed("inspect", &path))?.len());
                remove(&new)?;
                copy(old, &file::create(&new, size)?, &new)?;
                fs::rename(&new, &path).map_err(failed("rename", &new)).and_then(|()| sync(dir))?;
                Ok(vm_dir.remove(&wanted.image)?)
            }
            moved => moved.map_err(CopyError::from).and_then(|()| sync(dir)),
        }
    }

    fn place(&mut self, wanted: &VolumeImage) -> Result<(), CopyError> {
        self.work.register_image(wanted)?;
        move_image_in(&self.copies, &self.work.vm_dir, &wanted.name, &wanted.image)?;
        Ok(self.work.vm_dir.adopt(wanted, None)?)
    }
}

impl DiskCopies {
    pub(super) async fn install(
        &self,
        job: &Job,
        vm: &VmId,
        kept: Option<&Kept>,
    ) -> Result<PhaseResult, CopyError> {
        let work = self.work_dir(job);
        self.volumes.settle_stopped(vm, |name, _| Ok(!is_deferred(&work, name))).await?;
        let _settling = self.volumes.settling.of(vm).lock_owned().await;
        self.install_rbd(job, kept).await?;
        let (root, copies, mut volumes, id) =
            (self.root(), self.work_dir(job), job.order.volumes.clone(), vm.clone());
        volumes.retain(|name, _| !job.order.rbd.contains_key(name));
        let kept = kept.map(|kept| (self.snapshot_dir(vm, &kept.snapshot), kept.clone()));
        for (name, volume) in &volumes {
            let dir =
                kept.as_ref().filter(|(_, kept)| kept.volumes.contains(name)).map(|(dir, _)| dir.as_path());
            if volume.backing().is_directory() {
                self.install_share(job, vm, (name, volume), dir).await?;
            } else {
                self.claim_image(job, vm, (name, volume), dir).await?;
            }
        }
        let names: Vec<VolumeName> = volumes.keys().cloned().collect();
        let installed = self.volumes.with_vm_lock(vm, move |state_dir| {
            let work = VmVolumes::open(state_dir, id)?;
            let made = kept.as_ref().map_or(Ok(()), |(dir, _)| make_dir(&root, dir));
            Ok(made.and_then(|()| Installation { work, copies, kept }.run(&volumes)))
        });
        let result = installed.await??;
        for name in &names {
            self.volumes.record_origin(vm, name).await?;
        }
        Ok(result)
    }

    /// Checks the path of an image, and notes in the snapshot `kept` if it no longer has the volume's data.
    async fn claim_image(
        &self,
        job: &Job,
        vm: &VmId,
        (name, volume): (&VolumeName, &Image),
        kept: Option<&Path>,
    ) -> Result<(), CopyError> {
        let is_recognized = if volume.backing().is_in_place() {
            let purpose = Purpose::Restore { had_data: kept.is_some() };
            self.volumes.claim(vm, name, &volume.image, purpose).await?.is_recognized
        } else {
            !matches!(open_unless_lost(&self.volumes.state_dir, vm, name, volume), Ok(None))
        };
        match kept {
            // After the first attempt, the installation itself has replaced the image.
            Some(dir) if !is_recognized && !self.work_dir(job).join(BEGUN).exists() => {
                make_dir(&self.root(), dir)?;
                write_json(&lost_marker(dir, name), &()).map_err(failed("write to", dir))
            }
            _ => Ok(()),
        }
    }
}
