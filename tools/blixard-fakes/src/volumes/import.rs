//! Imports into [`FakeVolumes`]. A disk's content is the text written at offset 0.

use async_trait::async_trait;
use blixard_core::model::Creation;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::volumes::{
    IMPORT_SUFFIX, ImageOrigin, Import, ImportWriter, VolumeError, VolumeImage,
};
use blixard_model::{VmId, VolumeId, VolumeName};

use super::contract::Content;
use super::{FakeVolumes, State, entry};

fn import_name(volume: &VolumeName) -> String {
    format!("{volume}{IMPORT_SUFFIX}")
}

pub(super) fn begin(volumes: FakeVolumes, import: Import) -> Result<Box<dyn ImportWriter>, VolumeError> {
    volumes.state().check_vacant(&import)?;
    Ok(Box::new(Writer { volumes, import, text: String::new() }))
}

struct Writer {
    volumes: FakeVolumes,
    import: Import,
    text: String,
}

#[async_trait]
impl ImportWriter for Writer {
    async fn write(&mut self, offset: u64, data: Vec<u8>) -> Result<(), VolumeError> {
        if offset == 0 {
            self.text = String::from_utf8_lossy_owned(data);
        }
        Ok(())
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<String, VolumeError>> {
        Box::pin(async move {
            let Self { volumes, import, text } = *self;
            let mut state = volumes.state();
            state.check_vacant(&import)?;
            let VolumeId { vm, name } = import.volume;
            let path = import_name(&name);
            state.keep_replaced(&vm, &name, &path);
            state.files.insert((vm, path.clone()), Content { text, size_mib: import.size >> 20 });
            Ok(path)
        })
    }
}

impl State {
    fn check_vacant(&self, import: &Import) -> Result<(), VolumeError> {
        let VolumeId { vm, name } = &import.volume;
        let known = self.known.get(&(vm.clone(), name.clone())).filter(|(_, ephemeral, _)| !ephemeral);
        let mut paths = known.map(|(path, ..)| path.clone()).into_iter().chain([import_name(name)]);
        match paths.find(|path| self.files.contains_key(&(vm.clone(), path.clone()))) {
            Some(path) if !import.replace => Err(VolumeError::Exists { volume: import.volume.clone(), path }),
            _ => Ok(()),
        }
    }

    fn keep_replaced(&mut self, vm: &VmId, volume: &VolumeName, path: &str) {
        let Some(file) = self.files.remove(&(vm.clone(), path.to_owned())) else { return };
        let (key, mut number) = (|number: u32| (vm.clone(), format!("{volume}.replaced-{number}")), 1);
        while self.files.contains_key(&key(number)) {
            number += 1;
        }
        self.files.insert(key(number), file);
    }

    /// Splits the images into those with a pending imported disk and the rest.
    pub(super) fn split_imported(
        &self,
        vm: &VmId,
        images: Vec<VolumeImage>,
    ) -> Result<(Vec<VolumeImage>, Vec<VolumeImage>), VolumeError> {
        let files = self.files.keys().filter(|(of, _)| of == vm).map(|(_, path)| path);
        let files = files.filter(|path| images.iter().all(|image| image.image != **path));
        let mut waiting: Vec<VolumeName> =
            files.filter_map(|path| path.strip_suffix(IMPORT_SUFFIX)?.parse().ok()).collect();
        let (imported, others): (Vec<_>, Vec<_>) = images.into_iter().partition(|image| {
            matches!(image.origin, ImageOrigin::Local { .. }) && waiting.contains(&image.name)
        });
        waiting.retain(|name| imported.iter().all(|image| image.name != *name));
        let starts_empty = |image: &&VolumeImage| {
            matches!(image.origin, ImageOrigin::Local { made, .. } if made != Creation::Created)
                && !self.known.contains_key(&(vm.clone(), image.name.clone()))
        };
        if let (Some(name), Some(empty)) = (waiting.pop(), others.iter().find(starts_empty)) {
            let path = import_name(&name);
            return Err(VolumeError::UnmatchedImport { imported: name, empty: empty.name.clone(), path });
        }
        Ok((imported, others))
    }

    pub(super) fn adopt_import(&mut self, vm: &VmId, image: &VolumeImage) {
        let Some(mut file) = self.files.remove(&(vm.clone(), import_name(&image.name))) else { return };
        file.size_mib = file.size_mib.max(image.size_mib);
        self.keep_replaced(vm, &image.name, &image.image);
        self.files.insert((vm.clone(), image.image.clone()), file);
        self.known.extend(entry(image).map(|entry| ((vm.clone(), image.name.clone()), entry)));
    }
}
