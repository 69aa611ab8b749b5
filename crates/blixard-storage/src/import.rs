//! Imports of existing disks, in two steps.
//!
//! First the disk is written to a file without a name, which is linked as `<volume>.import` once it is complete. That
//! step never touches the volume's image, so it cannot race with a start, and it works before the VM exists. The next
//! start then renames the file to the image's name and registers it. No step removes a file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::model::Creation;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::volumes::{
    IMPORT_SUFFIX, ImageOrigin, Import, ImportWriter, VolumeError, VolumeImage,
};
use blixard_model::codec::HasBacking;
use blixard_model::{VolumeName, chain};

use crate::image::VmDir;
use crate::places::data_path;
use crate::register::{Kind, Register};
use crate::{DiskVolumes, VmVolumes};

/// Disk space that an import or a copy leaves free for the Raft log and for running VMs.
pub(crate) const RESERVE_MIB: u64 = 256;

pub(crate) fn import_name(volume: &VolumeName) -> String {
    format!("{volume}{IMPORT_SUFFIX}")
}

pub(crate) async fn begin(
    volumes: DiskVolumes,
    import: Import,
) -> Result<Box<dyn ImportWriter>, VolumeError> {
    let checked = import.clone();
    let created = volumes.with_vm_lock(&import.volume.vm, move |state_dir| {
        let vm_dir = VmDir::make(state_dir, &checked.volume.vm)?;
        check_vacant(state_dir, &vm_dir, &checked)?;
        Ok((vm_dir.create_unnamed(checked.size)?, vm_dir.path_of("")))
    });
    let (file, directory) = created.await?;
    Ok(Box::new(Writer { volumes, import, file: Arc::new(file), directory }))
}

/// Fails if the volume already has a disk image or a pending imported disk, unless the caller asked to replace it.
fn check_vacant(state_dir: &Path, vm_dir: &VmDir, import: &Import) -> Result<(), VolumeError> {
    if import.replace {
        return Ok(());
    }
    let register = Register::read(state_dir, &import.volume.vm)?;
    let entry = register.get(&import.volume.name).filter(|entry| entry.kind == Kind::Local);
    let exists = |path| Err(VolumeError::Exists { volume: import.volume.clone(), path });
    if let Some(share) = entry.filter(|entry| entry.backing().is_directory()) {
        return exists(data_path(state_dir, &import.volume, share).display().to_string());
    }
    let image = entry.map(|entry| entry.image.clone());
    for name in image.into_iter().chain([import_name(&import.volume.name)]) {
        if vm_dir.exists(&name)? {
            return exists(vm_dir.path_of(&name));
        }
    }
    Ok(())
}

/// Renames the file, if it exists, to the first free `<volume>.replaced-<n>`.
pub(crate) fn keep_replaced(vm_dir: &VmDir, volume: &VolumeName, file: &str) -> Result<(), VolumeError> {
    if !vm_dir.exists(file)? {
        return Ok(());
    }
    let (vm_dir, file) = vm_dir.containing_dir(file)?;
    let (taken, mut number) = (vm_dir.names()?, 1);
    let name = |number: u32| format!("{volume}.replaced-{number}");
    while taken.contains(&name(number)) {
        number += 1;
    }
    vm_dir.rename(file, &name(number), None)?;
    tracing::warn!(kept = vm_dir.path_of(&name(number)), "a new image replaces a file, which is kept");
    Ok(())
}

struct Writer {
    volumes: DiskVolumes,
    import: Import,
    file: Arc<File>,
    /// The VM's state directory, for error messages.
    directory: String,
}

impl Writer {
    /// Runs blocking I/O on the disk that is being imported. It does not hold the VM's lock, so a slow import delays no
    /// start.
    async fn with_file(
        &self,
        work: impl FnOnce(&File) -> io::Result<()> + Send + 'static,
    ) -> Result<(), VolumeError> {
        let file = Arc::clone(&self.file);
        let done = tokio::task::spawn_blocking(move || work(&file)).await;
        done.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(|cause| {
            let path = self.directory.clone();
            match cause.kind() {
                io::ErrorKind::StorageFull => VolumeError::NoSpace { path, reserve_mib: RESERVE_MIB },
                _ => VolumeError::Disk { action: "write the imported disk to", path, cause },
            }
        })
    }
}

#[async_trait]
impl ImportWriter for Writer {
    async fn write(&mut self, offset: u64, data: Vec<u8>) -> Result<(), VolumeError> {
        self.with_file(move |file| {
            let space = rustix::fs::fstatvfs(file)?;
            if space.f_bavail.saturating_mul(space.f_frsize) < (RESERVE_MIB << 20) + data.len() as u64 {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all_at(&data, offset)
        })
        .await
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<String, VolumeError>> {
        Box::pin(async move {
            self.with_file(File::sync_all).await?;
            let Self { volumes, import, file, .. } = *self;
            let vm = import.volume.vm.clone();
            let linked = volumes.with_vm_lock(&vm, move |state_dir| {
                // Open the VM's directory again: the host agent may have removed it during the import, because it
                // looked empty and the VM is not known yet.
                let vm_dir = VmDir::make(state_dir, &import.volume.vm)?;
                check_vacant(state_dir, &vm_dir, &import)?;
                let name = import_name(&import.volume.name);
                keep_replaced(&vm_dir, &import.volume.name, &name)?;
                vm_dir.link_unnamed(&file, &name)?;
                Ok(vm_dir.path_of(&name))
            });
            linked.await
        })
    }
}

impl VmVolumes {
    /// Splits a VM's volumes into those that have a pending imported disk, and the others.
    ///
    /// An import before the first deployment cannot be checked against a spec. If its name turns out to be wrong, the
    /// VM must not start with an empty volume in its place.
    pub(crate) fn split_imported(
        &self,
        images: Vec<VolumeImage>,
    ) -> Result<(Vec<VolumeImage>, Vec<VolumeImage>), VolumeError> {
        let mut files = self.vm_dir.names()?;
        // Ignore files that are the VM's own disk images, because a spec may give an image a name that looks like that
        // of an imported disk.
        files.retain(|file| images.iter().all(|image| image.image != *file));
        files.retain(|file| self.register.entries().all(|(_, entry)| entry.image != *file));
        let waiting = files.iter().filter_map(|file| file.strip_suffix(IMPORT_SUFFIX)?.parse().ok());
        let mut waiting: Vec<VolumeName> = waiting.collect();
        let (imported, others): (Vec<_>, Vec<_>) = images.into_iter().partition(|image| {
            matches!(image.origin, ImageOrigin::Local { .. }) && waiting.contains(&image.name)
        });
        waiting.retain(|name| imported.iter().all(|image| image.name != *name));
        let starts_empty = |image: &&VolumeImage| {
            matches!(image.origin, ImageOrigin::Local { made, .. } if made != Creation::Created)
                && !image.backing().is_in_place()
                && self.register.get(&image.name).is_none()
        };
        if let (Some(name), Some(empty)) = (waiting.pop(), others.iter().find(starts_empty)) {
            let path = self.vm_dir.path_of(&import_name(&name));
            return Err(VolumeError::UnmatchedImport { imported: name, empty: empty.name.clone(), path });
        }
        Ok((imported, others))
    }

    /// Makes the imported disks the images of their volumes. After a failure all of the disks are pending imports
    /// again.
    pub(crate) fn adopt_imports(&mut self, images: &[VolumeImage]) -> Result<(), VolumeError> {
        for (done, image) in images.iter().enumerate() {
            let Err(error) = self.adopt_import(image) else { continue };
            for image in images.iter().take(done).filter(|volume| !volume.backing().is_directory()) {
                if let Err(error) = self.vm_dir.rename(&image.image, &import_name(&image.name), None) {
                    tracing::error!(image = image.image, error = chain(&error), "cannot undo an import");
                }
            }
            return Err(error);
        }
        let mut shares = images.iter().filter(|volume| volume.backing().is_directory());
        shares.try_for_each(|volume| self.vm_dir.remove(&import_name(&volume.name)))
    }

    /// Makes one imported disk the image of its volume. The rename is the last step, so that the next start repeats an
    /// adoption that a crash interrupted.
    fn adopt_import(&mut self, wanted: &VolumeImage) -> Result<(), VolumeError> {
        if wanted.backing().is_directory() {
            return self.prepare_share(wanted, true).map(drop);
        }
        let (waiting, mut magic) = (import_name(&wanted.name), [0; 5]);
        if self.vm_dir.open(&waiting)?.is_some_and(|file| file.read_exact_at(&mut magic, 257).is_ok())
            && magic == *b"ustar"
        {
            let reason = "a directory was imported, but the volume is a disk; remove this file";
            return Err(crate::places::refused(&self.vm_dir.path_of(&waiting), reason));
        }
        self.vm_dir.adopt(&VolumeImage { image: waiting.clone(), ..wanted.clone() }, self.owner)?;
        self.vm_dir.remove_link(&wanted.image)?;
        keep_replaced(&self.vm_dir, &wanted.name, &wanted.image)?;
        self.register_image(wanted)?;
        self.vm_dir.rename(&waiting, &wanted.image, self.owner)?;
        tracing::info!(image = self.vm_dir.path_of(&wanted.image), "adopted an imported disk");
        Ok(())
    }
}
