//! Volumes outside a VM's directory: images and shares at absolute paths, and the directories of relative shares.
//!
//! ```text
//! <state>/shares/<tenant>/<vm>/<volume>.<instance>   a relative share; `<volume>.new` while it is created or imported
//! <state>/places/<hash of a path>                    what was at an absolute path at its last use
//! ```
//!
//! Nothing at an absolute path is removed, except by a restore that has kept a copy.

mod attributes;
mod capacity;
mod claim;
mod fingerprint;
mod helper;
mod listing;
mod mounts;
mod owners;
mod restore;
mod script;
mod survey;
mod watch;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_core::data::state::Image;
use blixard_core::host::shares::{SHARES_DIR, share_name, shares_dir};
use blixard_core::model::Creation;
use blixard_core::ports::copies::CopyError;
use blixard_core::ports::volumes::{ImageOrigin, Loss, VolumeError, VolumeImage};
use blixard_model::codec::HasBacking;
use blixard_model::{Backing, Sha256Hash, VmId, VolumeId, VolumeName};
use data_encoding::HEXLOWER;

use self::owners::OtherOwners;
use crate::disk::{disk_error, make_dir, sync};
use crate::image::{Owner, VmDir};
use crate::import::import_name;
use crate::register::{Entry, Register};
use crate::{DiskVolumes, VmVolumes};

pub(crate) use self::attributes::{AttributeReader, Attributes};
pub(crate) use self::capacity::{Amount, Room, clone_file, has_reflinks, is_on_zfs};
pub(crate) use self::claim::{Claimed, Purpose};
pub(crate) use self::fingerprint::Fingerprint;
pub use self::helper::inspect_files;
pub(crate) use self::listing::{FileError, shown};
pub use self::mounts::MountTable;
pub(crate) use self::script::{Script, Transfer};
pub(crate) use self::survey::{ADMIN_SNAPSHOTS, Layout, has_data};

pub(crate) const PLACES: &str = "places";
pub(crate) const SHARES: &str = "shares";

/// The absolute paths in a host's configuration.
#[derive(Debug, Clone, Default)]
pub struct ListedPaths {
    /// The directories below which images are used in place.
    pub images: BTreeSet<String>,
    /// The writable shared directories, and the shared volumes.
    pub written: BTreeSet<String>,
}

pub(crate) fn refused(path: &str, reason: impl Into<String>) -> VolumeError {
    VolumeError::Place { path: Backing::decode(path).path().to_owned(), reason: reason.into() }
}

fn to_volume_error(error: CopyError) -> VolumeError {
    match error {
        CopyError::Volume(error) => error,
        other => refused("a share", other.to_string()),
    }
}

pub(crate) fn short_hash(text: &str) -> String {
    HEXLOWER.encode(&Sha256Hash::of(text.as_bytes()).0[..12])
}

fn place_file(state_dir: &Path, image: &str) -> PathBuf {
    state_dir.join(PLACES).join(short_hash(image))
}

pub(crate) fn vm_shares_dir(state_dir: &Path, vm: &VmId) -> PathBuf {
    shares_dir(&state_dir.to_string_lossy(), vm).into()
}

pub(crate) fn create_vm_shares_dir(state_dir: &Path, vm: &VmId) -> Result<PathBuf, VolumeError> {
    let vm_shares = vm_shares_dir(state_dir, vm);
    make_dir(&state_dir.join(SHARES), &vm_shares).map(|()| vm_shares).map_err(to_volume_error)
}

/// The image or the directory of a registered volume.
pub(crate) fn data_path(state_dir: &Path, volume: &VolumeId, entry: &Entry) -> PathBuf {
    match entry.backing() {
        backing if backing.is_in_place() => backing.path().into(),
        backing if backing.is_directory() => {
            vm_shares_dir(state_dir, &volume.vm).join(share_name(&volume.name, entry.instance))
        }
        _ => state_dir.join("vms").join(volume.vm.to_string()).join(&entry.image),
    }
}

/// Fails if something else has taken the place of an image or a relative share in the state directory.
pub(crate) fn check_origin(
    state_dir: &Path,
    register: &Register,
    vm: &VmId,
    name: &VolumeName,
) -> Result<(), VolumeError> {
    let Some(entry) = register.get(name) else { return Ok(()) };
    let volume = VolumeId { vm: vm.clone(), name: name.clone() };
    let path = data_path(state_dir, &volume, entry);
    if !entry.backing().is_in_place() && register.is_replaced(&volume.name, &path) {
        if let Err(error) = register.record_replacement(&volume.name) {
            tracing::warn!(%volume, %error, "cannot record that a volume's data was replaced");
        }
        return Err(VolumeError::Lost { volume, path: path.display().to_string(), loss: Loss::Replaced });
    }
    Ok(())
}

impl DiskVolumes {
    /// A registered volume whose data, or whose record of an absolute path, is not in this state directory, but still in
    /// `other`.
    pub fn left_in(&self, other: &Path) -> Option<VolumeId> {
        let is_left = |volume: &VolumeId| {
            let register = Register::read(&self.state_dir, &volume.vm).ok();
            let Some(entry) = register.as_ref().and_then(|register| register.get(&volume.name)) else {
                return false;
            };
            let exists_in = |state_dir| {
                if entry.backing().is_in_place() {
                    place_file(state_dir, &entry.image).exists()
                } else {
                    data_path(state_dir, volume, entry).exists()
                }
            };
            !exists_in(&self.state_dir) && exists_in(other)
        };
        self.local_volumes().into_iter().map(|(volume, _)| volume).find(is_left)
    }

    /// Records that whatever is at a registered volume's path now is its data.
    pub(crate) async fn record_origin(&self, vm: &VmId, name: &VolumeName) -> Result<(), VolumeError> {
        let register = Register::read(&self.state_dir, vm)?;
        let Some(entry) = register.get(name) else { return Ok(()) };
        if entry.backing().is_in_place() {
            return self.adopt_place(&entry.image, &self.survey(&entry.image).await?);
        }
        let volume = VolumeId { vm: vm.clone(), name: name.clone() };
        register.record_origin(name, &data_path(&self.state_dir, &volume, entry), None)
    }

    /// Does the part of a start that needs other programs. It changes no volume's contents, except for the owners of a 9p share.
    pub(crate) async fn stage(
        &self,
        vm: &VmId,
        owner: Option<Owner>,
        wanted: &VolumeImage,
    ) -> Result<(), VolumeError> {
        let ImageOrigin::Local { instance, made } = wanted.origin else { return Ok(()) };
        let (vm_dir, file) = (VmDir::make(&self.state_dir, vm)?, import_name(&wanted.name));
        let import = vm_dir.open(&file)?;
        if wanted.backing().is_in_place() {
            if import.is_some() {
                let reason =
                    format!("it is used in place, and takes no import; remove {}", vm_dir.path_of(&file));
                return Err(refused(&wanted.image, reason));
            }
            let purpose = if made == Creation::Created { Purpose::Use } else { Purpose::Create };
            self.claim(vm, &wanted.name, &wanted.image, purpose).await?;
            return self.change_owner(wanted, owner).await;
        }
        let vm_shares = create_vm_shares_dir(&self.state_dir, vm)?;
        let mut dir = vm_shares.join(share_name(&wanted.name, instance));
        if import.is_some() || !dir.exists() {
            dir.set_extension("new");
            self.script.on_path("create", &dir).await?;
        }
        let others = if import.is_some() { OtherOwners::Replace } else { OtherOwners::Refuse };
        if let Some(archive) = import {
            let extracted = async { Ok(self.script.extract(archive, &dir).await?) };
            if let Err(error) = crate::copies::file::within_space(&vm_shares, extracted).await {
                return self.script.remove(&dir).await.and(Err(to_volume_error(error)));
            }
        }
        let present = dir.metadata().ok().map(|found| (found.uid(), found.gid()));
        match owner {
            Some(owner) if wanted.is_9p && present != Some((owner.user, owner.group)) => {
                self.script.chown(&dir, owner, others).await
            }
            _ => Ok(()),
        }
    }

    /// A restore or a copy brings files that belong to the account of another VM.
    async fn change_owner(&self, wanted: &VolumeImage, owner: Option<Owner>) -> Result<(), VolumeError> {
        let Some((owner, mut place)) = owner.zip(self.place(&wanted.image)) else { return Ok(()) };
        if wanted.is_9p && place.account != Some(owner.user) {
            // The guest can still read the files, and an earlier release has started it without this step.
            let share = Path::new(wanted.backing().path());
            if let Err(error) = self.script.chown(share, owner, OtherOwners::Keep).await {
                tracing::warn!(%error, "cannot give the files of other VMs' accounts to this VM");
                return Ok(());
            }
            place.account = Some(owner.user);
            self.record_place(&wanted.image, &place)?;
        }
        Ok(())
    }

    /// The directory of a share that holds state.
    pub(crate) fn share_path(&self, vm: &VmId, name: &VolumeName, share: &Image) -> PathBuf {
        if share.backing().is_in_place() {
            share.backing().path().into()
        } else {
            vm_shares_dir(&self.state_dir, vm).join(share_name(name, share.instance))
        }
    }

    /// A path on the file system that holds a volume.
    pub(crate) fn file_system_path(&self, backing: Backing<'_>) -> PathBuf {
        if backing.is_in_place() {
            return backing.path().into();
        }
        self.state_dir.join(if backing.is_directory() { SHARES } else { "vms" })
    }
}

impl VmVolumes {
    /// Registers a staged share. Returns whether it is new.
    pub(crate) fn prepare_share(
        &mut self,
        wanted: &VolumeImage,
        is_import: bool,
    ) -> Result<bool, VolumeError> {
        let ImageOrigin::Local { instance, made } = wanted.origin else { return Ok(false) };
        let (name, is_new) = (share_name(&wanted.name, instance), self.register.get(&wanted.name).is_none());
        let dir = self.shares.join(&name);
        if wanted.backing().is_managed_directory() {
            if wanted.is_9p {
                let path = format!("{SHARES_DIR}/{name}");
                self.vm_dir.symlink(&wanted.name, wanted.backing().path(), &path, self.owner)?;
            }
            if !is_import && !dir.exists() && made == Creation::Created {
                let image = dir.display().to_string();
                return Err(VolumeError::Missing { volume: wanted.name.clone(), image });
            }
            if is_import || !dir.exists() {
                let kept = if dir.exists() { fs::rename(&dir, free_replaced_path(&dir)) } else { Ok(()) };
                let renamed = kept.and_then(|()| fs::rename(dir.with_extension("new"), &dir));
                renamed.map_err(disk_error("create", &dir))?;
                sync(&self.shares).map_err(to_volume_error)?;
            }
        }
        if is_new {
            self.register_image(wanted)?;
        }
        Ok(is_new && made == Creation::Reserved)
    }
}

/// The first free `<volume>.replaced-<n>` beside a relative share.
pub(crate) fn free_replaced_path(dir: &Path) -> PathBuf {
    let mut paths = (1..u32::MAX).map(|number| dir.with_extension(format!("replaced-{number}")));
    paths.find(|path| !path.exists()).unwrap_or_default()
}
