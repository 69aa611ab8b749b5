//! Volumes outside a VM's directory: images and shares at absolute paths, and the directories of relative shares.
//!
//! ```text
//! <state>/shares/<tenant>/<vm>/<volume>.<instance>   a relative share; `<volume>.new` while it is created or imported
//! <state>/places/<hash of a path>                    where an absolute path led at its last use
//! ```
//!
//! Nothing at an absolute path is removed, except by a restore that has kept a copy.

mod script;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use blixard_core::host::shares::{SHARES_DIR, share_name, shares_dir};
use blixard_core::model::Creation;
use blixard_core::ports::copies::CopyError;
use blixard_core::ports::volumes::{ImageOrigin, VolumeError, VolumeImage};
use blixard_model::Backing;
use blixard_model::codec::HasBacking;
use blixard_types::spec::paths_overlap;
use blixard_types::{Epoch, Sha256Hash, VmId, VolumeName};
use serde::{Deserialize, Serialize};

pub(crate) use self::script::Script;
use crate::disk::{failed, make_dir, read_json, sync, write_json};
use crate::image::{Owner, VmDir};
use crate::import::import_name;
use crate::register::Entry;
use crate::{DiskVolumes, Work};

/// The absolute paths in a host's configuration.
#[derive(Debug, Clone, Default)]
pub struct ListedPaths {
    /// The directories below which images are used in place.
    pub images: BTreeSet<String>,
    /// The writable shared directories, and the shared volumes.
    pub written: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct Place {
    /// The path without links.
    real: String,
    mount: String,
}

pub(crate) fn refused(path: &str, reason: impl Into<String>) -> VolumeError {
    VolumeError::Place { path: Backing::decode(path).path().to_owned(), reason: reason.into() }
}

fn of_volume(error: CopyError) -> VolumeError {
    match error {
        CopyError::Volume(error) => error,
        other => refused("a share", other.to_string()),
    }
}

pub(crate) fn short_hash(text: &str) -> String {
    Sha256Hash::of(text.as_bytes()).0.map(|byte| format!("{byte:02x}")).into_iter().take(12).collect()
}

pub(crate) fn home(state_dir: &Path, vm: &VmId) -> PathBuf {
    shares_dir(&state_dir.to_string_lossy(), vm).into()
}

pub(crate) fn make_home(state_dir: &Path, vm: &VmId) -> Result<PathBuf, VolumeError> {
    let home = home(state_dir, vm);
    make_dir(&state_dir.join("shares"), &home).map(|()| home).map_err(of_volume)
}

impl ListedPaths {
    /// `real` has the path, the directories of images and the written paths, each without links.
    fn check(&self, image: &str, real: &[String]) -> Result<(), String> {
        let (own, rest) = real.split_first().ok_or("it cannot be resolved")?;
        let (images, written) = rest.split_at_checked(self.images.len()).unwrap_or_default();
        let backing = Backing::decode(image);
        let share = backing.is_directory().then_some(backing.path());
        let is_listed = match share {
            Some(path) => self.written.contains(path),
            None => images.iter().any(|above| Path::new(own).starts_with(above)),
        };
        if !is_listed {
            return Err(format!("it leads to {own}, which the host's configuration does not list"));
        }
        let mut others =
            self.written.iter().zip(written).filter(|(listed, _)| Some(listed.as_str()) != share);
        others.find(|(_, other)| paths_overlap(own, other)).map_or(Ok(()), |(listed, _)| {
            Err(format!("it overlaps {listed}, to which other VMs may write; remove that from the host's configuration"))
        })
    }
}

impl DiskVolumes {
    /// Checks that an absolute path may hold this volume, and that nothing else uses it. Returns whether it has data.
    pub(crate) async fn claim(
        &self,
        vm: &VmId,
        name: &VolumeName,
        image: &str,
        had_data: bool,
    ) -> Result<bool, VolumeError> {
        let listed = self.listed.images.iter().chain(&self.listed.written).map(String::as_str);
        let lines =
            self.script.on_host(&["locate", image].into_iter().chain(listed).collect::<Vec<_>>()).await?;
        let [mount, contents, real, ..] = lines.as_slice() else {
            return Err(refused(image, "it cannot be resolved"));
        };
        self.listed
            .check(image, lines.get(2..).unwrap_or_default())
            .map_err(|reason| refused(image, reason))?;
        let (dir, has_data) = (self.state_dir.join("places"), contents == "used");
        let known = |image: &str| read_json::<Place>(&dir.join(short_hash(image)));
        if let Some(old) = known(image).filter(|old| had_data && !has_data && old.mount != *mount) {
            let remedy = "mount that, or run `blixard volume forget` if the data is lost";
            return Err(refused(image, format!("its data is on the file system at {}; {remedy}", old.mount)));
        }
        let mut others = self
            .local_volumes()
            .into_iter()
            .filter(|(id, volume)| (&id.vm, &id.name) != (vm, name) && volume.backing().is_in_place());
        if let Some((id, _)) =
            others.find(|(_, own)| known(&own.image).is_some_and(|other| paths_overlap(&other.real, real)))
        {
            return Err(refused(image, format!("it leads to {real}, which belongs to volume {id}")));
        }
        let place = Place { real: real.clone(), mount: mount.clone() };
        let recorded = make_dir(&dir, &dir).and_then(|()| {
            write_json(&dir.join(short_hash(image)), &place).map_err(failed("write to", &dir))
        });
        recorded.map(|()| has_data).map_err(of_volume)
    }

    /// Does the part of a start that needs other programs. It changes no volume's contents.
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
                return Err(refused(
                    &wanted.image,
                    format!("it is used in place, and takes no import; remove {}", vm_dir.path_of(&file)),
                ));
            }
            return self.claim(vm, &wanted.name, &wanted.image, made == Creation::Created).await.map(drop);
        }
        let home = make_home(&self.state_dir, vm)?;
        let mut dir = home.join(share_name(&wanted.name, instance));
        if import.is_some() || !dir.exists() {
            dir.set_extension("new");
            self.script.on_path("create", &dir).await?;
        }
        if let Some(archive) = import {
            let extracted = async { Ok(self.script.extract(archive, &dir).await?) };
            if let Err(error) = crate::copies::file::within_space(&home, extracted).await {
                return self.script.remove(&dir).await.and(Err(of_volume(error)));
            }
        }
        if let Some(Owner { user, group, .. }) = owner.filter(|_| wanted.is_9p) {
            self.script.on_host(&["give", &dir.to_string_lossy(), &format!("{user}:{group}")]).await?;
        }
        Ok(())
    }

    /// The directory of a share that holds state.
    pub(crate) fn share_path(&self, vm: &VmId, name: &VolumeName, image: &str, instance: Epoch) -> PathBuf {
        let backing = Backing::decode(image);
        if backing.is_in_place() {
            backing.path().into()
        } else {
            home(&self.state_dir, vm).join(share_name(name, instance))
        }
    }
}

impl Work {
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
                return Err(VolumeError::Missing {
                    volume: wanted.name.clone(),
                    image: dir.display().to_string(),
                });
            }
            if is_import || !dir.exists() {
                let kept = if dir.exists() { fs::rename(&dir, replaced(&dir)) } else { Ok(()) };
                let renamed = kept.and_then(|()| fs::rename(dir.with_extension("new"), &dir));
                renamed
                    .map_err(failed("create", &dir))
                    .and_then(|()| sync(&self.shares))
                    .map_err(of_volume)?;
            }
        }
        Entry::of(wanted)
            .filter(|_| is_new)
            .map(|entry| self.register.add(&wanted.name, entry))
            .transpose()?;
        Ok(is_new && made == Creation::Reserved)
    }
}

/// The first free `<volume>.replaced-<n>` beside a relative share.
pub(crate) fn replaced(dir: &Path) -> PathBuf {
    let mut paths = (1..u32::MAX).map(|number| dir.with_extension(format!("replaced-{number}")));
    paths.find(|path| !path.exists()).unwrap_or_default()
}
