//! Answers the cluster's questions about the paths that hold this host's volumes.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::data::state::{Image, Images};
use blixard_core::ports::copies::CopyError;
use blixard_core::ports::meter::{Inodes, Space};
use blixard_core::ports::places::{PlaceUsage, Places, ShareSize};
use blixard_core::ports::volumes::{Loss, VolumeError};
use blixard_model::codec::HasBacking;
use blixard_model::{Backing, VmId, VolumeId, VolumeName, chain};

use super::mounts::MountTable;
use super::script::check_nested;
use super::survey::has_data;
use super::{PLACES, data_path, refused};
use crate::DiskVolumes;
use crate::import::import_name;
use crate::register::{Entry, Register};

fn no_data(path: &str, vm: &VmId) -> VolumeError {
    let remedy = format!(
        "run `blixard backup restore {vm}`, or `blixard volume forget {vm}` to start without the data"
    );
    refused(path, format!("it is empty, so the data was not moved there; {remedy}"))
}

fn space_at(path: &str) -> Option<Space> {
    let found = rustix::fs::statvfs(path).ok()?;
    Some(Space {
        available_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        size_bytes: found.f_blocks.saturating_mul(found.f_frsize),
        inodes: Inodes::of(found.f_favail, found.f_files),
    })
}

impl DiskVolumes {
    /// Records a volume of an earlier release, unless its file system is absent.
    async fn adopt_released(&self, volume: VolumeId, image: &str) -> Result<(), VolumeError> {
        if !Backing::decode(image).is_in_place() {
            let vm = volume.vm.clone();
            let adopt = move |state_dir: &Path| {
                let register = Register::read(state_dir, &volume.vm)?;
                match register.get(&volume.name) {
                    Some(entry) if !register.has_origin(&volume.name) => {
                        let path = data_path(state_dir, &volume, entry);
                        // Its VM may be running.
                        let account = path.symlink_metadata().ok().map(|found| found.uid());
                        let lent_to = if entry.backing().is_directory() { None } else { account };
                        register.record_origin(&volume.name, &path, lent_to)
                    }
                    _ => Ok(()),
                }
            };
            return self.with_vm_lock(&vm, adopt).await;
        }
        let _claiming = self.claiming.lock().await;
        let Some(place) = self.place(image).filter(|place| place.fingerprint.is_none()) else {
            return Ok(());
        };
        let survey = self.survey(image).await?;
        if place.loss(&survey).is_none() { self.adopt_place(image, &survey) } else { Ok(()) }
    }

    /// Returns whether the volume was waiting for that.
    async fn accept_one(&self, volume: VolumeId, entry: Entry) -> Result<bool, VolumeError> {
        let vm = volume.vm.clone();
        if !entry.backing().is_in_place() {
            let accept = move |state_dir: &Path| {
                let register = Register::read(state_dir, &volume.vm)?;
                let path = data_path(state_dir, &volume, &entry);
                if !register.is_replaced(&volume.name, &path) {
                    return Ok(false);
                }
                if !has_data(&path) {
                    return Err(no_data(&path.to_string_lossy(), &volume.vm));
                }
                register.record_origin(&volume.name, &path, None).map(|()| true)
            };
            return self.with_vm_lock(&vm, accept).await;
        }
        let _claiming = self.claiming.lock().await;
        let survey = self.survey(&entry.image).await?;
        match self.place(&entry.image).and_then(|place| place.loss(&survey)) {
            None => Ok(false),
            Some(loss) if loss == Loss::Locked || !survey.exists => {
                Err(VolumeError::Lost { volume, path: entry.backing().path().to_owned(), loss })
            }
            Some(_) if !survey.has_data => Err(no_data(&entry.image, &vm)),
            Some(_) => self.adopt_place(&entry.image, &survey).map(|()| true),
        }
    }

    fn usage_now(&self) -> Vec<PlaceUsage> {
        if !self.state_dir.join(PLACES).exists() {
            return Vec::new();
        }
        let mounts = MountTable::read().unwrap_or_default();
        let placed = self.placed_volumes();
        let usage = |(volume, image): &(VolumeId, String)| {
            let real = self.place(image)?.real;
            let neighbours = self.neighbours((volume, image), &placed, self.listed.written.iter());
            let overlap = neighbours.iter().find(|other| other.overlaps(&real, &mounts));
            Some(PlaceUsage {
                volume: volume.clone(),
                path: Backing::decode(image).path().to_owned(),
                space: space_at(&real),
                overlaps: overlap.map(|other| other.path().to_owned()),
            })
        };
        placed.iter().filter_map(usage).collect()
    }

    async fn check_live_copy(&self, image: &str) -> Result<(), CopyError> {
        let backing = Backing::decode(image);
        let path = self.file_system_path(backing);
        let layout = self.script.file_system(&path).await?;
        let shown = backing.path().to_owned();
        if backing.is_directory() {
            if backing.is_in_place() {
                check_nested(&path, &layout)?;
            } else if layout.mount.kind == "btrfs" {
                // The share becomes a subvolume.
                return Ok(());
            }
            return layout.snapshot.map(drop).ok_or(CopyError::NotFreezable { path: shown });
        }
        if layout.mount.kind == "zfs" || self.script.can_clone_in(&path).await? {
            return Ok(());
        }
        Err(CopyError::NotClonable { path: shown })
    }

    /// The space that the shares in the state directory took when they were last measured.
    pub fn shares_mib(&self) -> u64 {
        let shares =
            self.local_volumes().into_iter().filter(|(_, image)| image.backing().is_managed_directory());
        shares.filter_map(|(id, _)| Register::read(&self.state_dir, &id.vm).ok()?.share_mib(&id.name)).sum()
    }
}

#[async_trait]
impl Places for DiskVolumes {
    async fn adopt(&self) {
        let volumes = self.clone();
        let local = tokio::task::spawn_blocking(move || volumes.local_volumes()).await;
        for (volume, image) in local.unwrap_or_default() {
            if let Err(error) = self.adopt_released(volume.clone(), &image.image).await {
                tracing::warn!(%volume, error = chain(&error), "cannot record where a volume's data is");
            }
        }
    }

    async fn accept(&self, vm: VmId, volumes: Images) -> Result<Vec<VolumeName>, VolumeError> {
        let mut accepted = Vec::new();
        for (name, entry) in Register::read(&self.state_dir, &vm)?.all() {
            let is_current = volumes.get(&name).is_some_and(|volume| volume.instance == entry.instance);
            if is_current && self.accept_one(VolumeId { vm: vm.clone(), name: name.clone() }, entry).await? {
                tracing::info!(%vm, volume = %name, "accepted the data that is at a volume's path");
                accepted.push(name);
            }
        }
        Ok(accepted)
    }

    async fn usage(&self) -> Vec<PlaceUsage> {
        // The thread keeps the lock, so a hung file server blocks only one.
        let measuring = Arc::clone(&self.measuring).lock_owned().await;
        let volumes = self.clone();
        let measure = move || {
            let _measuring = measuring;
            volumes.usage_now()
        };
        tokio::task::spawn_blocking(measure).await.unwrap_or_default()
    }

    async fn measure(&self, volume: VolumeId, share: Image) -> Result<ShareSize, VolumeError> {
        let path = self.share_path(&volume.vm, &volume.name, &share);
        let size = self.script.measure(&path).await?;
        if share.backing().is_managed_directory() {
            let VolumeId { vm, name } = volume.clone();
            let record =
                move |state_dir: &Path| Register::read(state_dir, &vm)?.set_share_mib(&name, size.mib);
            // A full disk must not hide the size of the share that has filled it.
            if let Err(error) = self.with_vm_lock(&volume.vm, record).await {
                tracing::warn!(%volume, error = chain(&error), "cannot record the size of a share");
            }
        }
        Ok(size)
    }

    async fn live_copy_obstacle(&self, image: String) -> Option<CopyError> {
        self.check_live_copy(&image).await.err()
    }

    async fn is_occupied(&self, volume: VolumeId, image: String) -> bool {
        let directory = self.state_dir.join("vms").join(volume.vm.to_string());
        if directory.join(import_name(&volume.name)).symlink_metadata().is_ok() {
            return true;
        }
        match Backing::decode(&image) {
            backing if backing.is_in_place() => self.survey(&image).await.is_ok_and(|survey| survey.has_data),
            // Each instance of a relative share has a directory of its own.
            backing if backing.is_directory() => false,
            _ => has_data(&directory.join(&image)),
        }
    }

    async fn start_obstacle(&self, image: String) -> Option<String> {
        let survey = self.survey(&image).await.ok()?;
        let backing = Backing::decode(&image);
        // A share that holds no state need not be listed as writable.
        if backing.is_directory() && survey.has_directory {
            return None;
        }
        if let Err(obstacle) = self.listed.check_usable(backing, &survey) {
            return Some(obstacle);
        }
        if let Some(flaw) = survey.image_flaw {
            return Some(flaw);
        }
        let directory = std::path::Path::new(&image).parent()?;
        let is_read_only =
            rustix::fs::access(directory, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ROFS);
        (is_read_only && !backing.is_directory()).then(|| crate::image::READ_ONLY.to_owned())
    }
}
