//! Moves the images of a VM that does not run to the names that a rename gives them. The old entry in the register goes last,
//! so after a crash a repetition continues where it stopped. No image is ever overwritten.

use std::path::Path;

use blixard_core::data::state::{Image, Rename};
use blixard_core::host::shares::share_name;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_model::codec::HasBacking;
use blixard_model::{Epoch, VolumeId};

use super::DiskCopies;
use super::install::{copy_in, is_other_file_system};
use crate::disk::{failed, sync};
use crate::image::VmDir;
use crate::import::{import_name, keep_replaced};
use crate::places;
use crate::register::{Entry, Kind, Register};

impl DiskCopies {
    pub(super) async fn rename(&self, job: &Job, rename: &Rename) -> Result<(), CopyError> {
        for vm in [&rename.from, &job.vm] {
            self.volumes.settle_stopped(vm, |_, _| Ok(true)).await?;
        }
        let source_lock = self.volumes.locks.of(&rename.from);
        let _source = if rename.from == job.vm { None } else { Some(source_lock.lock().await) };
        for (name, image) in job.order.volumes.clone() {
            let Some((old, instance)) = rename.volumes.get(&name).cloned() else { continue };
            let (from, to) =
                (VolumeId { vm: rename.from.clone(), name: old }, VolumeId { vm: job.vm.clone(), name });
            let work = move |state_dir: &Path| Ok(move_volume(state_dir, (&from, instance), &to, image));
            self.volumes.with_vm_lock(&job.vm, work).await??;
        }
        Ok(())
    }
}

fn move_volume(
    state_dir: &Path,
    (from, instance): (&VolumeId, Epoch),
    to: &VolumeId,
    image: Image,
) -> Result<(), CopyError> {
    let earlier = Register::read(state_dir, &from.vm)?;
    let found = earlier.get(&from.name).cloned();
    let Some(old) = found.filter(|entry| entry.instance == instance) else { return Ok(()) };
    let (source, target) = (VmDir::make(state_dir, &from.vm)?, VmDir::make(state_dir, &to.vm)?);
    let new = Entry { image: image.image, kind: Kind::Local, instance: image.instance, format: None };
    let mut register = Register::read(state_dir, &to.vm)?;
    for (name, entry) in register.all() {
        let is_own = (&name, &entry) == (&to.name, &new) || (&to.vm, &name) == (&from.vm, &from.name);
        if !is_own && (name == to.name || entry.image == new.image) {
            target.set_aside(&entry.image, &crate::life_name(&name, entry.instance))?;
            register.drop_entry(&name)?;
        }
    }
    register.add(&to.name, new.clone())?;
    register.inherit_origin(&to.name, &earlier, &from.name)?;
    let new_path = places::data_path(state_dir, to, &new);
    let is_replaced = earlier.is_replaced(&from.name, &places::data_path(state_dir, from, &old));
    let share = places::vm_shares_dir(state_dir, &from.vm).join(share_name(&from.name, instance));
    if share.exists() {
        let vm_shares = places::create_vm_shares_dir(state_dir, &to.vm)?;
        std::fs::rename(&share, vm_shares.join(share_name(&to.name, new.instance)))
            .map_err(failed("rename", &share))?;
        sync(&vm_shares)?;
    }
    let image = old.backing().is_managed_image().then_some((old.image, new.image));
    for (before, after) in image.into_iter().chain([(import_name(&from.name), import_name(&to.name))]) {
        let Some(file) = source.open(&before)? else { continue };
        if (&from.vm, &before) == (&to.vm, &after) {
            continue;
        }
        keep_replaced(&target, &to.name, &after)?;
        target.sync_parents(&after)?;
        match source.rename_into(&before, &target, &after, None) {
            Err(error) if is_other_file_system(&error) => {
                copy_in(file, &target, &to.name, &after)?;
                if !is_replaced {
                    register.record_origin(&to.name, &new_path, None)?;
                }
                source.remove(&before)?;
            }
            moved => moved?,
        }
    }
    Ok(Register::read(state_dir, &from.vm)?.drop_entry(&from.name)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn put(dir: &Path, volume: &VolumeId, image: &str, instance: u64) {
        let entry =
            Entry { image: image.to_owned(), kind: Kind::Local, instance: Epoch(instance), format: None };
        Register::read(dir, &volume.vm).unwrap().add(&volume.name, entry).unwrap();
        fs::write(VmDir::make(dir, &volume.vm).unwrap().path_of(image), instance.to_string()).unwrap();
    }

    #[test]
    fn replaced_image_is_still_noticed_after_a_rename() {
        for is_replaced in [false, true] {
            // tmpfs has fingerprints.
            let dir = tempfile::tempdir_in("/dev/shm").unwrap();
            let [from, to]: [VolumeId; 2] = ["db:data", "pg:data"].map(|name| name.parse().unwrap());
            put(dir.path(), &from, "data.img", 1);
            let path = dir.path().join("vms/default/db/data.img");
            Register::read(dir.path(), &from.vm).unwrap().record_origin(&from.name, &path, None).unwrap();
            if is_replaced {
                let other = path.with_extension("other");
                fs::write(&other, "").and_then(|()| fs::rename(other, path)).unwrap();
            }
            let image = Image { image: "data.img".to_owned(), size_mib: 1, instance: Epoch(3) };
            move_volume(dir.path(), (&from, Epoch(1)), &to, image).unwrap();
            let register = Register::read(dir.path(), &to.vm).unwrap();
            assert_eq!(places::check_origin(dir.path(), &register, &to.vm, &to.name).is_err(), is_replaced);
        }
    }

    #[test]
    fn rename_can_be_repeated_and_keeps_an_image_in_its_way() {
        for (to, image) in [("pg:data", "data.img"), ("db:state", "state.img"), ("db:state", "data.img")] {
            let dir = tempfile::tempdir().unwrap();
            let [from, to]: [VolumeId; 2] = ["db:data", to].map(|name| name.parse().unwrap());
            put(dir.path(), &from, "data.img", 1);
            put(dir.path(), &to, "state.img", 2);
            let image = Image { image: image.to_owned(), size_mib: 1, instance: Epoch(3) };
            for _ in 0..2 {
                move_volume(dir.path(), (&from, Epoch(1)), &to, image.clone()).unwrap();
            }
            let read =
                |file: &str| fs::read_to_string(dir.path().join(format!("vms/{}/{file}", to.vm))).unwrap();
            assert_eq!([read(&image.image), read(&format!("{}.life-2", to.name))], ["1", "2"]);
            assert_eq!(crate::DiskVolumes::new(dir.path()).local_volumes(), [(to, image)]);
        }
    }
}
