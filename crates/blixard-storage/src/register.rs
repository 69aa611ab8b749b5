//! The volume register: one file per volume, readable only by root, which records the disk image that Blixard created
//! for it.

mod origin;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use blixard_core::data::state::DataId;
use blixard_core::ports::volumes::{ImageOrigin, VolumeError, VolumeImage};
use blixard_model::codec::HasBacking;
use blixard_model::definition::FileSystem;
use blixard_model::{Backing, Epoch, VmId, VolumeName};
use serde::{Deserialize, Serialize};

use crate::disk::{disk_error, ignore_missing, read_json, write_atomically, write_json};

/// The record that Blixard created the disk image of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Entry {
    pub(crate) image: String,
    pub(crate) kind: Kind,
    #[serde(rename = "life")]
    pub(crate) instance: Epoch,
    /// The file system and label of an ephemeral volume. The volume is recreated if either changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) format: Option<(FileSystem, Option<String>)>,
}

impl HasBacking for Entry {
    fn backing(&self) -> Backing<'_> {
        Backing::decode(&self.image)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Local,
    Ephemeral,
}

/// The format version of an entry in the volume register. Entries of version 1 have no `version` key.
const VERSION: u32 = 1;

impl Entry {
    fn parse(text: &str) -> Result<Self, Error> {
        /// Only the file's format version. It is parsed first, because another version may have other fields.
        #[derive(Deserialize)]
        struct Versioned {
            version: Option<u32>,
        }

        match serde_json::from_str::<Versioned>(text)?.version {
            Some(found) if found > VERSION => Err(Error::other(format!(
                "it was written by a newer version of Blixard (format version {found}, this program reads \
                 {VERSION}). The volume is not damaged: install the newer version again"
            ))),
            _ => Ok(serde_json::from_str(text)?),
        }
    }

    /// Returns the volume register's entry for a disk image, or `None` for a shared volume.
    pub(crate) fn of(image: &VolumeImage) -> Option<Self> {
        let (kind, instance) = match image.origin {
            ImageOrigin::Local { instance, .. } => (Kind::Local, instance),
            ImageOrigin::Ephemeral { instance } => (Kind::Ephemeral, instance),
            ImageOrigin::Shared { .. } => return None,
        };
        let format =
            if kind == Kind::Ephemeral { image.fs_type.map(|fs| (fs, image.label.clone())) } else { None };
        Some(Self { image: image.image.clone(), kind, instance, format })
    }
}

/// The records of the disk images that Blixard created for one VM.
#[derive(Debug)]
pub(crate) struct Register {
    dir: PathBuf,
    entries: BTreeMap<VolumeName, Entry>,
}

impl Register {
    /// Reads the records of a VM's disk images. An unreadable entry is an error, because its image would otherwise
    /// appear not to have been created by Blixard.
    pub(crate) fn read(state_dir: &Path, vm: &VmId) -> Result<Self, VolumeError> {
        let dir = state_dir.join("volumes").join(vm.tenant().as_str()).join(vm.name().as_str());
        let mut entries = BTreeMap::new();
        let files = match fs::read_dir(&dir) {
            Ok(files) => files,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self { dir, entries }),
            Err(error) => return Err(disk_error("read", &dir)(error)),
        };
        for file in files {
            let path = file.map_err(disk_error("read", &dir))?.path();
            let name = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".json")?.parse().ok());
            // Skips temporary files left by a crash.
            let Some(name) = name else { continue };
            let text = fs::read_to_string(&path).map_err(disk_error("read", &path))?;
            let entry = Entry::parse(&text).map_err(disk_error("read", &path))?;
            entries.insert(name, entry);
        }
        Ok(Self { dir, entries })
    }

    pub(crate) fn get(&self, name: &VolumeName) -> Option<&Entry> {
        self.entries.get(name)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&VolumeName, &Entry)> {
        self.entries.iter()
    }

    /// Copies the VM's volume records, so that the caller can modify the register while iterating.
    pub(crate) fn all(&self) -> Vec<(VolumeName, Entry)> {
        self.entries.iter().map(|(name, entry)| (name.clone(), entry.clone())).collect()
    }

    /// Durably records that Blixard created a volume's disk image.
    pub(crate) fn add(&mut self, name: &VolumeName, entry: Entry) -> Result<(), VolumeError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.dir);
        created.map_err(disk_error("create", &self.dir))?;
        let path = self.file(name);
        let text = serde_json::to_vec(&entry).map_err(Error::other).map_err(disk_error("write", &path))?;
        write_atomically(&path, &text).map_err(disk_error("write", &path))?;
        self.entries.insert(name.clone(), entry);
        self.sync()
    }

    /// Records which data a registered image holds. It has a file of its own, because older daemons reject new keys.
    pub(crate) fn set_identity(&self, name: &VolumeName, identity: DataId) -> Result<(), VolumeError> {
        let Some(entry) = self.get(name) else { return Ok(()) };
        let path = self.identity_file(name);
        let text = format!("{} {identity}", entry.instance.0);
        write_atomically(&path, text.as_bytes()).map_err(disk_error("write", &path))
    }

    pub(crate) fn identity(&self, name: &VolumeName) -> Option<DataId> {
        let text = fs::read_to_string(self.identity_file(name)).ok()?;
        text.strip_prefix(&format!("{} ", self.get(name)?.instance.0))?.parse().ok()
    }

    fn identity_file(&self, name: &VolumeName) -> PathBuf {
        self.dir.join(format!("{name}.identity"))
    }

    /// Records the measured size of a share, so that the host's capacity includes it from the daemon's start on.
    pub(crate) fn set_share_mib(&self, name: &VolumeName, size_mib: u64) -> Result<(), VolumeError> {
        if self.get(name).is_none() || self.share_mib(name) == Some(size_mib) {
            return Ok(());
        }
        write_json(&self.size_file(name), &size_mib).map_err(disk_error("write to", &self.dir))
    }

    pub(crate) fn share_mib(&self, name: &VolumeName) -> Option<u64> {
        read_json(&self.size_file(name))
    }

    fn size_file(&self, name: &VolumeName) -> PathBuf {
        self.dir.join(format!("{name}.size"))
    }

    pub(crate) fn drop_entry(&mut self, name: &VolumeName) -> Result<(), VolumeError> {
        let paths = [self.identity_file(name), self.origin_file(name), self.size_file(name), self.file(name)];
        for path in paths {
            ignore_missing(fs::remove_file(&path)).map_err(disk_error("remove", &path))?;
        }
        self.sync()?;
        self.entries.remove(name);
        if self.entries.is_empty() {
            // Removing the directory fails harmlessly if it still contains files that Blixard did not create.
            let _ = fs::remove_dir(&self.dir);
        }
        Ok(())
    }

    /// Removes all volume records of the VM.
    pub(crate) fn remove(self) -> Result<(), VolumeError> {
        ignore_missing(fs::remove_dir_all(&self.dir)).map_err(disk_error("remove", &self.dir))
    }

    fn file(&self, name: &VolumeName) -> PathBuf {
        self.dir.join(format!("{name}.json"))
    }

    /// Syncs the directory and its parents, which may also be new.
    fn sync(&self) -> Result<(), VolumeError> {
        for dir in self.dir.ancestors().take(4) {
            File::open(dir).and_then(|dir| dir.sync_all()).map_err(disk_error("write", dir))?;
        }
        Ok(())
    }
}
