//! Recognizes the images and the relative shares in the state directory.
//!
//! `<volume>.origin` has the fingerprints of the data and of the volume's entry. Every release rewrites the entry when it
//! installs other data, and a copy of the whole state directory has new entries too. In both cases the record no longer
//! applies, so only data that was replaced alone is noticed. A replacement that was already noticed is remembered.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_core::ports::volumes::VolumeError;
use blixard_model::VolumeName;
use serde::{Deserialize, Serialize};

use super::Register;
use crate::disk::{disk_error, read_json, write_json};
use crate::places::Fingerprint;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Origin {
    entry: Fingerprint,
    data: Fingerprint,
    /// The account of a VM that may be running. A runner may create its image again, as for a scratch disk.
    lent_to: Option<u32>,
    #[serde(default)]
    was_replaced: bool,
}

fn fingerprint(path: &Path) -> Option<Fingerprint> {
    Fingerprint::of(path).ok().flatten()
}

/// Whether the file was put here with its contents. The last change of a runner's own image is a write after its creation.
/// A copy either keeps an earlier modification time, or gets its owner and its name after its last write.
fn is_copy(path: &Path) -> bool {
    let Ok(file) = path.symlink_metadata() else { return false };
    let has_earlier_time =
        matches!((file.modified(), file.created()), (Ok(modified), Ok(created)) if modified <= created);
    has_earlier_time || (file.mtime(), file.mtime_nsec()) < (file.ctime(), file.ctime_nsec())
}

impl Register {
    pub(super) fn origin_file(&self, name: &VolumeName) -> PathBuf {
        self.dir.join(format!("{name}.origin"))
    }

    fn origin(&self, name: &VolumeName) -> Option<Origin> {
        let entry = fingerprint(&self.file(name))?;
        read_json::<Origin>(&self.origin_file(name))
            .filter(|origin| origin.was_replaced || origin.entry.is_same(&entry) == Some(true))
    }

    fn write_origin(&self, name: &VolumeName, origin: &Origin) -> Result<(), VolumeError> {
        write_json(&self.origin_file(name), origin).map_err(disk_error("write to", &self.dir))
    }

    /// Keeps the record in force until other data is installed or accepted.
    pub(crate) fn record_replacement(&self, name: &VolumeName) -> Result<(), VolumeError> {
        let Some(origin) = self.origin(name).filter(|origin| !origin.was_replaced) else { return Ok(()) };
        self.write_origin(name, &Origin { was_replaced: true, ..origin })
    }

    /// Gives a renamed volume the record that it has in `earlier` under its old name.
    pub(crate) fn inherit_origin(
        &self,
        name: &VolumeName,
        earlier: &Self,
        old_name: &VolumeName,
    ) -> Result<(), VolumeError> {
        match earlier.origin(old_name).zip(fingerprint(&self.file(name))) {
            Some((origin, entry)) => self.write_origin(name, &Origin { entry, ..origin }),
            None => Ok(()),
        }
    }

    pub(crate) fn has_origin(&self, name: &VolumeName) -> bool {
        self.origin(name).is_some()
    }

    /// Whether something else than the volume's data is at its path.
    pub(crate) fn is_replaced(&self, name: &VolumeName, path: &Path) -> bool {
        self.origin(name).zip(fingerprint(path)).is_some_and(|(origin, found)| {
            let owner = path.symlink_metadata().ok().map(|found| found.uid());
            let is_runners = origin.lent_to.is_some_and(|account| Some(account) == owner) && !is_copy(path);
            origin.data.is_same(&found) == Some(false) && !is_runners
        })
    }

    /// Records that whatever is at the path now is the volume's data.
    pub(crate) fn record_origin(
        &self,
        name: &VolumeName,
        path: &Path,
        lent_to: Option<u32>,
    ) -> Result<(), VolumeError> {
        let Some((entry, data)) = fingerprint(&self.file(name)).zip(fingerprint(path)) else { return Ok(()) };
        let origin = Origin { entry, data, lent_to, was_replaced: false };
        if self.origin(name).as_ref() == Some(&origin) {
            return Ok(());
        }
        self.write_origin(name, &origin)
    }

    /// Records what a VM that has stopped has left at the path.
    pub(crate) fn end_loan(&self, name: &VolumeName, path: &Path) -> Result<(), VolumeError> {
        match self.origin(name) {
            Some(origin) if origin.lent_to.is_none() => Ok(()),
            Some(origin) if self.is_replaced(name, path) || !path.exists() => {
                self.write_origin(name, &Origin { lent_to: None, ..origin })
            }
            Some(_) => self.record_origin(name, path, None),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, SystemTime};

    use blixard_model::Epoch;

    use super::*;
    use crate::register::{Entry, Kind};

    fn replace(path: &Path) {
        let new = path.with_extension("new");
        fs::write(&new, "").and_then(|()| fs::rename(new, path)).unwrap();
    }

    fn nanoseconds(time: SystemTime) -> i64 {
        time.duration_since(SystemTime::UNIX_EPOCH).unwrap().subsec_nanos().into()
    }

    /// A temporary directory may be on a file system without fingerprints, but tmpfs has them.
    fn registered() -> (tempfile::TempDir, Register, VolumeName, PathBuf) {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut register = Register::read(dir.path(), &"db".parse().unwrap()).unwrap();
        let name = "data".parse().unwrap();
        let entry =
            Entry { image: "data.img".to_owned(), kind: Kind::Local, instance: Epoch(1), format: None };
        register.add(&name, entry).unwrap();
        let image = dir.path().join("data.img");
        replace(&image);
        (dir, register, name, image)
    }

    #[test]
    fn replacement_counts_only_without_a_new_entry() {
        let (_dir, mut register, name, image) = registered();
        register.record_origin(&name, &image, None).unwrap();
        assert!(!register.is_replaced(&name, &image));
        replace(&image);
        assert!(register.is_replaced(&name, &image));
        register.add(&name, register.get(&name).unwrap().clone()).unwrap();
        assert!(!register.is_replaced(&name, &image));
    }

    #[test]
    fn noticed_replacement_outlasts_a_new_entry() {
        let (_dir, mut register, name, image) = registered();
        register.record_origin(&name, &image, None).unwrap();
        replace(&image);
        register.record_replacement(&name).unwrap();
        register.add(&name, register.get(&name).unwrap().clone()).unwrap();
        assert!(register.is_replaced(&name, &image));
        register.record_origin(&name, &image, None).unwrap();
        assert!(!register.is_replaced(&name, &image));
    }

    #[test]
    fn copy_that_replaces_the_image_of_a_running_vm_is_noticed() {
        // The time of an old file, of a file written in the same clock tick, and of the copy's own last write.
        let times: [fn(SystemTime) -> SystemTime; 3] =
            [|_| SystemTime::UNIX_EPOCH, |created| created, |created| created + Duration::from_nanos(1)];
        for modified in times {
            let (_dir, register, name, image) = registered();
            register.record_origin(&name, &image, Some(image.metadata().unwrap().uid())).unwrap();
            replace(&image);
            let created = image.metadata().unwrap().created().unwrap();
            // The file system's clock must advance, or the copy would have been installed at its last write.
            while image.metadata().unwrap().ctime_nsec().abs_diff(nanoseconds(created)) < 2 {
                fs::File::open(&image).unwrap().set_modified(created).unwrap();
            }
            fs::File::open(&image).unwrap().set_modified(modified(created)).unwrap();
            register.end_loan(&name, &image).unwrap();
            assert!(register.is_replaced(&name, &image));
        }
    }

    #[test]
    fn runner_may_recreate_its_image_only_while_it_runs() {
        let (_dir, register, name, image) = registered();
        register.record_origin(&name, &image, Some(image.metadata().unwrap().uid())).unwrap();
        replace(&image);
        while is_copy(&image) {
            fs::write(&image, "the guest's data").unwrap();
        }
        register.end_loan(&name, &image).unwrap();
        assert!(!register.is_replaced(&name, &image));
        replace(&image);
        assert!(register.is_replaced(&name, &image));
    }
}
