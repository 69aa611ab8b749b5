//! An in-memory volume store.
//!
//! An image is modelled as a text and a size. The fake passes the same [`contract`] as the real implementation.

pub mod contract;
mod import;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::model::Creation;
use blixard_core::ports::volumes::{ImageOrigin, Import, ImportWriter, VolumeError, VolumeImage, Volumes};
use blixard_model::definition::Account;
use blixard_model::{Epoch, VmId, VolumeId, VolumeName};
use parking_lot::{Mutex, MutexGuard};

use contract::{Content, Fixture};

/// In-memory volumes. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct FakeVolumes {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// File contents by VM and path.
    files: BTreeMap<(VmId, String), Content>,
    /// The managed images: path, whether ephemeral, and volume instance.
    known: BTreeMap<(VmId, VolumeName), (String, bool, Epoch)>,
}

impl FakeVolumes {
    /// Lists the files in the VM's directory.
    pub fn files(&self, vm: &VmId) -> Vec<String> {
        self.state().files.keys().filter(|(of, _)| of == vm).map(|(_, path)| path.clone()).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

fn entry(image: &VolumeImage) -> Option<(String, bool, Epoch)> {
    match image.origin {
        ImageOrigin::Local { instance, .. } => Some((image.image.clone(), false, instance)),
        ImageOrigin::Ephemeral { instance } => Some((image.image.clone(), true, instance)),
        ImageOrigin::Shared { .. } => None,
    }
}

impl State {
    fn retire_stale_images(&mut self, vm: &VmId, images: &[VolumeImage]) {
        let known: Vec<_> = self.known.iter().filter(|((of, _), _)| of == vm).collect();
        let known: Vec<_> = known.into_iter().map(|((_, name), one)| (name.clone(), one.clone())).collect();
        for (name, (path, ephemeral, instance)) in known {
            let wanted = images.iter().find(|image| image.name == name);
            let same = wanted.filter(|image| entry(image) == Some((path.clone(), ephemeral, instance)));
            let size_mib = self.files.get(&(vm.clone(), path.clone())).map(|file| file.size_mib);
            if same.is_some_and(|image| !ephemeral || size_mib <= Some(image.size_mib)) {
                continue;
            }
            let blocks = wanted.is_some() || images.iter().any(|image| image.image == path);
            if !ephemeral && !blocks {
                continue;
            }
            let file = self.files.remove(&(vm.clone(), path.clone()));
            if !ephemeral && let Some(file) = file {
                self.files.insert((vm.clone(), format!("{name}.life-{instance}")), file);
            }
            self.known.remove(&(vm.clone(), name));
        }
    }

    /// Returns the volumes that it created. On failure it removes them again.
    fn prepare(&mut self, vm: &VmId, images: &[VolumeImage]) -> Result<Vec<VolumeName>, VolumeError> {
        let mut made = Vec::new();
        for image in images {
            match self.prepare_one(vm, image) {
                Ok(true) => made.push(image.name.clone()),
                Ok(false) => {}
                Err(error) => {
                    for volume in made {
                        if let Some((path, ..)) = self.known.remove(&(vm.clone(), volume)) {
                            self.files.remove(&(vm.clone(), path));
                        }
                    }
                    return Err(error);
                }
            }
        }
        Ok(made)
    }

    /// Returns whether the image was newly created.
    fn prepare_one(&mut self, vm: &VmId, image: &VolumeImage) -> Result<bool, VolumeError> {
        let made = match &image.origin {
            ImageOrigin::Shared { .. } => return Ok(false),
            ImageOrigin::Local { made, .. } => *made,
            ImageOrigin::Ephemeral { .. } => Creation::Reserved,
        };
        let (volume, path) = (image.name.clone(), image.image.clone());
        let known = self.known.contains_key(&(vm.clone(), volume.clone()));
        match self.files.get_mut(&(vm.clone(), path.clone())) {
            Some(file) if known => {
                file.size_mib = file.size_mib.max(image.size_mib);
                Ok(false)
            }
            Some(_) if matches!(image.origin, ImageOrigin::Local { .. }) => {
                Err(VolumeError::NotImported { volume: VolumeId { vm: vm.clone(), name: volume }, path })
            }
            Some(_) => Err(VolumeError::Foreign { volume, image: path }),
            None if made == Creation::Created => Err(VolumeError::Missing { volume, image: path }),
            None => {
                let file = Content { text: String::new(), size_mib: image.size_mib };
                self.files.insert((vm.clone(), path), file);
                self.known.extend(entry(image).map(|entry| ((vm.clone(), volume), entry)));
                Ok(true)
            }
        }
    }
}

#[async_trait]
impl Volumes for FakeVolumes {
    async fn prepare(
        &self,
        vm: VmId,
        _: Option<Account>,
        images: Vec<VolumeImage>,
    ) -> Result<Vec<VolumeName>, VolumeError> {
        let mut state = self.state();
        state.retire_stale_images(&vm, &images);
        let (imported, others) = state.split_imported(&vm, images)?;
        let made = state.prepare(&vm, &others)?;
        for image in &imported {
            state.adopt_import(&vm, image);
        }
        Ok(made)
    }

    async fn import(&self, import: Import) -> Result<Box<dyn ImportWriter>, VolumeError> {
        import::begin(self.clone(), import)
    }

    async fn end(&self, vm: VmId) -> Result<(), VolumeError> {
        self.state().retire_stale_images(&vm, &[]);
        Ok(())
    }

    async fn delete(&self, vm: VmId, volume: VolumeName, instance: Epoch) -> Result<(), VolumeError> {
        let mut state = self.state();
        let aside = format!("{volume}.life-{instance}");
        let key = (vm.clone(), volume);
        let known = state.known.get(&key).filter(|(_, ephemeral, at)| !ephemeral && *at == instance).cloned();
        let path = known.map_or(aside, |(path, ..)| {
            state.known.remove(&key);
            path
        });
        state.files.remove(&(vm, path));
        Ok(())
    }

    async fn forget(&self, vm: VmId) -> Result<(), VolumeError> {
        self.state().known.retain(|(of, _), _| *of != vm);
        Ok(())
    }
}

impl Fixture for FakeVolumes {
    fn read(&self, vm: &VmId, path: &str) -> Option<Content> {
        self.state().files.get(&(vm.clone(), path.to_owned())).cloned()
    }

    fn write(&self, vm: &VmId, path: &str, text: &str) {
        let mut state = self.state();
        let file = state.files.entry((vm.clone(), path.to_owned())).or_default();
        text.clone_into(&mut file.text);
    }

    fn lose(&self, vm: &VmId, path: &str) {
        self.state().files.remove(&(vm.clone(), path.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_satisfies_volumes_contract() {
        let fake = FakeVolumes::default();
        contract::keeps(&fake, &fake).await.unwrap();
    }
}
