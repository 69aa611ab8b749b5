//! Overlays: qcow2 files that take a guest's writes, so that the image below stays as it was.
//!
//! A runner opens `.<volume>.overlay` in its directory instead of the image whenever that file exists. So the volume's data is
//! the image with the overlay on top, and the image alone is not current until the overlay is merged and removed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use blixard_core::ports::volumes::{VolumeError, VolumeImage};
use blixard_model::VolumeName;
use rustix::fs::FlockOperation;

use crate::copies::backup::qcow2::{self, BLOCK_BYTES, BackingFile, Layer, SECTION_BYTES};
use crate::copies::file::punch;
use crate::disk::disk_error;
use crate::image::{Owner, VmDir};

pub(crate) fn name_of(volume: &VolumeName) -> String {
    format!(".{volume}.overlay")
}

fn failed(action: &'static str, vm_dir: &VmDir, name: &str) -> impl Fn(io::Error) -> VolumeError + use<> {
    disk_error(action, Path::new(&vm_dir.path_of(name)))
}

/// Fails if the volume's image is not current.
pub(crate) fn check_merged(vm_dir: &VmDir, volume: &VolumeName) -> Result<(), VolumeError> {
    let name = name_of(volume);
    if vm_dir.exists(&name)? {
        let cause = io::Error::other("the overlay is not merged yet");
        return Err(failed("use the image below", vm_dir, &name)(cause));
    }
    Ok(())
}

/// Whether the volume has an overlay that lacks the size which the guest should get.
pub(crate) fn is_too_small(vm_dir: &VmDir, wanted: &VolumeImage) -> Result<bool, VolumeError> {
    let overlay = vm_dir.open(&name_of(&wanted.name))?;
    Ok(overlay.is_some_and(|file| Layer::qcow2(file).is_ok_and(|layer| layer.size < wanted.size_mib << 20)))
}

/// Creates the empty overlay of an image unless it exists, and gives it to the VM's account.
pub(crate) fn prepare(vm_dir: &VmDir, wanted: &VolumeImage, owner: Option<Owner>) -> Result<(), VolumeError> {
    let name = name_of(&wanted.name);
    if !vm_dir.exists(&name)? {
        let size = vm_dir.size_of(&wanted.image)?.unwrap_or_default().next_multiple_of(512);
        // QEMU would take a name with a colon for a protocol.
        let path = Path::new(".").join(&wanted.image);
        let below = BackingFile { name: &path.to_string_lossy(), format: "raw" };
        let file = vm_dir.create_unnamed(0)?;
        qcow2::complete(&file, BLOCK_BYTES, size, Some(below), std::iter::empty())
            .and_then(|()| file.sync_all())
            .map_err(failed("create", vm_dir, &name))?;
        vm_dir.link_unnamed(&file, &name)?;
    }
    vm_dir.adopt(&VolumeImage { image: name, size_mib: 0, ..wanted.clone() }, owner)
}

/// Writes the blocks of an overlay to an image, and syncs that.
pub(crate) fn apply(overlay: &File, image: &File) -> io::Result<()> {
    let mut layer = Layer::qcow2(overlay.try_clone()?)?;
    if image.metadata()?.len() < layer.size {
        image.set_len(layer.size)?;
    }
    for section in 0..layer.sections() {
        for run in layer.runs(section)? {
            let offset = section * SECTION_BYTES + run.range.start as u64;
            let Some(source) = run.source else {
                punch(image, offset, run.range.len() as u64)?;
                continue;
            };
            let mut bytes = vec![0; run.range.len()];
            // QEMU may have written only the beginning of its last block.
            let stored = qcow2::length_before(overlay.metadata()?.len(), source, bytes.len());
            overlay.read_exact_at(bytes.get_mut(..stored).unwrap_or_default(), source)?;
            image.write_all_at(&bytes, offset)?;
        }
    }
    image.sync_all()
}

/// Merges and removes a volume's overlay. Returns false, and changes nothing, if a hypervisor has the image open.
pub(crate) fn merge(vm_dir: &VmDir, volume: &VolumeName, image: &File) -> Result<bool, VolumeError> {
    let name = name_of(volume);
    // QEMU locks its files, and does not start while this lock is held.
    match rustix::fs::fcntl_lock(image, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => return Ok(false),
        locked => locked.map_err(|error| failed("lock the image of", vm_dir, &name)(error.into()))?,
    }
    let Some(overlay) = vm_dir.open(&name)? else { return Ok(true) };
    apply(&overlay, image).map_err(failed("merge", vm_dir, &name))?;
    vm_dir.remove(&name)?;
    // A QEMU that has opened the overlay, but not yet the image, must fail instead of writing to a file without a name.
    overlay.set_len(0).map_err(failed("remove", vm_dir, &name))?;
    Ok(true)
}
