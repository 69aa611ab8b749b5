//! The files of a backup: a manifest, and for each volume a base and a chain of deltas.
//!
//! ```text
//! manifest.json  data.0.qcow2  data.1.qcow2  data.2.qcow2
//! ```
//! In version 1, the base is the raw file `data.0.img`, and there is no checksum.

use std::collections::BTreeMap;
use std::io;

use blixard_core::data::state::{Image, Images};
use blixard_core::ports::copies::CopyError;
use blixard_model::definition::DIRECTORY_SIZE_MIB;
use blixard_model::{Epoch, Sha256Hash, VolumeName};
use serde::{Deserialize, Serialize};

use super::qcow2::{Layer, ReadAt};
use crate::places::Attributes;

pub(crate) const MANIFEST: &str = "manifest.json";
const VERSION: u32 = 2;
/// A week of hourly backups. The time that `qemu-img` needs grows faster than the chain.
const DELTAS_MAX: usize = 168;
/// Deltas may always grow to this size. Beyond it, they may have half the size of their base.
const DELTAS_FREE_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Manifest {
    version: u32,
    /// The operation whose copies are the ends of the chains.
    pub(crate) operation: String,
    pub(crate) volumes: BTreeMap<VolumeName, Chain>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) shares: BTreeMap<VolumeName, StoredShare>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredShare {
    /// Its source, with a trailing slash.
    pub(crate) image: String,
    /// The number of its regular files, and the space that they use.
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// These are left out, because no restore may create one.
    pub(crate) devices: Vec<String>,
    /// The seconds in which its snapshot began and ended.
    pub(crate) window: Vec<i64>,
    /// The kinds that its files have. Release 0.3.0 omits and ignores this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) attributes: Option<Attributes>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Chain {
    /// The path of the volume's image in its VM's directory.
    pub(crate) image: String,
    pub(crate) size_bytes: u64,
    /// The base, and then the deltas.
    pub(crate) files: Vec<Part>,
    /// Covers the whole disk.
    pub(crate) checksum: Option<Sha256Hash>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) size_bytes: u64,
    /// restic recognizes a file by its name, its size and this time.
    #[serde(default)]
    pub(crate) modified_ms: u64,
}

pub(crate) fn part_name(volume: &VolumeName, index: usize) -> String {
    format!("{volume}.{index}.qcow2")
}

impl Manifest {
    pub(crate) const fn new(operation: String, volumes: BTreeMap<VolumeName, Chain>) -> Self {
        Self { version: VERSION, operation, volumes, shares: BTreeMap::new() }
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.volumes.values().flat_map(|chain| &chain.files)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, CopyError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let invalid = || CopyError::Damaged { reason: format!("its {MANIFEST} is invalid") };
        let Versioned { version } = serde_json::from_slice(bytes).map_err(|_| invalid())?;
        if version > VERSION {
            return Err(CopyError::NewerBackup { version });
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|_| invalid())?;
        let is_valid = |(volume, chain): (&VolumeName, &Chain)| {
            let name = |index| {
                if version < 2 && index == 0 { format!("{volume}.0.img") } else { part_name(volume, index) }
            };
            (1..=DELTAS_MAX + 1).contains(&chain.files.len())
                && (version < 2 || chain.checksum.is_some())
                && chain.files.iter().enumerate().all(|(index, part)| part.name == name(index))
        };
        if manifest.volumes.iter().all(is_valid) { Ok(manifest) } else { Err(invalid()) }
    }

    pub(crate) fn images(&self) -> Images {
        let image = |path: &str, size_mib| Image { image: path.to_owned(), size_mib, instance: Epoch(0) };
        let disk = |chain: &Chain| image(&chain.image, chain.size_bytes.div_ceil(1 << 20));
        let disks = self.volumes.iter().map(|(name, chain)| (name.clone(), disk(chain)));
        let shares =
            self.shares.iter().map(|(name, share)| (name.clone(), image(&share.image, DIRECTORY_SIZE_MIB)));
        disks.chain(shares).collect()
    }
}

impl Chain {
    /// How large another delta may be. `None` if the chain is full.
    pub(crate) fn room_bytes(&self) -> Option<u64> {
        let (base, deltas) = self.files.split_first().filter(|(_, deltas)| deltas.len() < DELTAS_MAX)?;
        let budget = DELTAS_FREE_BYTES.max(base.size_bytes / 2);
        deltas.iter().try_fold(budget, |room, part| room.checked_sub(part.size_bytes))
    }
}

impl Part {
    pub(crate) fn is_raw(&self) -> bool {
        self.name.ends_with(".0.img")
    }

    pub(crate) fn layer<F: ReadAt>(&self, file: F) -> io::Result<Layer<F>> {
        if self.is_raw() { Ok(Layer::raw(file, self.size_bytes)) } else { Layer::qcow2(file) }
    }
}
