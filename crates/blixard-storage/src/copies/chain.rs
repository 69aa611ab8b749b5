//! The directory that restic backs up: for each volume a raw base and a chain of qcow2 deltas, and a manifest.
//!
//! ```text
//! manifest.json  data.0.img  data.1.qcow2  data.2.qcow2
//! ```
//! restic skips the files that it already has, so it reads and uploads only the newest delta. Yet each of its snapshots
//! has the whole directory, and needs no other. Files are never changed, and the manifest is written last.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use blixard_core::model::data::{Image, Images};
use blixard_core::ports::copies::{CopyError, Job};
use blixard_types::{Epoch, VolumeName};
use serde::{Deserialize, Serialize};

use super::{DiskCopies, file, image_in, qemu};
use crate::disk::{blocking, failed, make_dir, names, remove, set_mode, sync};

pub(super) const MANIFEST: &str = "manifest.json";
const VERSION: u32 = 1;
/// A restore reads every delta, so their number is limited.
const DELTAS_MAX: usize = 48;
/// Deltas may always grow to this size. Beyond it, they may have half the size of their base.
const DELTAS_FREE_BYTES: u64 = 16 << 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    version: u32,
    /// The operation whose copies are the ends of the chains.
    operation: String,
    pub(super) volumes: BTreeMap<VolumeName, Chain>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Chain {
    /// The path of the volume's image in its VM's directory.
    image: String,
    pub(super) size_bytes: u64,
    /// The base, and then the deltas.
    pub(super) files: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Part {
    pub(super) name: String,
    size_bytes: u64,
}

fn part_name(volume: &VolumeName, index: usize) -> String {
    if index == 0 { format!("{volume}.0.img") } else { format!("{volume}.{index}.qcow2") }
}

pub(super) fn format_of(index: usize) -> &'static str {
    if index == 0 { "raw" } else { "qcow2" }
}

impl Manifest {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, CopyError> {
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
            (1..=DELTAS_MAX + 1).contains(&chain.files.len())
                && chain.files.iter().enumerate().all(|(index, part)| part.name == part_name(volume, index))
        };
        if manifest.volumes.iter().all(is_valid) { Ok(manifest) } else { Err(invalid()) }
    }

    pub(super) fn images(&self) -> Images {
        let image = |chain: &Chain| Image {
            image: chain.image.clone(),
            size_mib: chain.size_bytes.div_ceil(1 << 20),
            instance: Epoch(0),
        };
        self.volumes.iter().map(|(name, chain)| (name.clone(), image(chain))).collect()
    }

    fn read(dir: &Path) -> Self {
        let manifest = fs::read(dir.join(MANIFEST)).ok().and_then(|bytes| Self::parse(&bytes).ok());
        manifest
            .filter(|manifest| manifest.volumes.values().all(|chain| chain.missing_in(dir).is_none()))
            .unwrap_or_default()
    }

    /// Also removes every file that the manifest does not list.
    fn write(&self, dir: &Path) -> Result<(), CopyError> {
        let path = dir.join(MANIFEST);
        let written = AtomicWriteFile::open(&path).and_then(|mut file| {
            file.write_all(&serde_json::to_vec_pretty(&Self { version: VERSION, ..self.clone() })?)?;
            file.commit()
        });
        written.map_err(failed("write", &path)).and_then(|()| set_mode(&path, 0o644))?;
        let is_listed = |name: &String| {
            name == MANIFEST
                || self.volumes.values().flat_map(|chain| &chain.files).any(|part| part.name == *name)
        };
        names(dir)?.iter().filter(|name| !is_listed(name)).try_for_each(|name| remove(&dir.join(name)))
    }
}

impl Chain {
    /// The first file that is not a regular one of its recorded size.
    pub(super) fn missing_in(&self, dir: &Path) -> Option<&str> {
        let is_there = |part: &Part| {
            fs::symlink_metadata(dir.join(&part.name))
                .is_ok_and(|found| found.is_file() && found.len() == part.size_bytes)
        };
        self.files.iter().find(|part| !is_there(part)).map(|part| part.name.as_str())
    }

    fn can_grow(&self, dir: &Path) -> bool {
        let Some((base, deltas)) = self.files.split_first() else { return false };
        let base_bytes = fs::metadata(dir.join(&base.name)).map_or(0, |found| found.blocks() * 512);
        deltas.len() < DELTAS_MAX
            && deltas.iter().map(|part| part.size_bytes).sum::<u64>() < DELTAS_FREE_BYTES.max(base_bytes / 2)
    }
}

fn size_of(path: &Path) -> Result<u64, CopyError> {
    Ok(fs::metadata(path).map_err(failed("inspect", path))?.len())
}

impl DiskCopies {
    /// Adds the copies in the job's work directory to the chains in `dir`, unless an earlier attempt has done that.
    pub(super) async fn extend_chain(&self, job: &Job, dir: &Path) -> Result<(), CopyError> {
        let (root, own, work, operation) =
            (self.root(), dir.to_owned(), self.work_dir(job), job.order.key.to_string());
        let (volumes, key) = (job.order.volumes.clone(), operation.clone());
        let mut manifest = blocking(move || {
            make_dir(&root, &own)?;
            let mut manifest = Manifest::read(&own);
            if manifest.operation != key {
                // A new base has the name of the old one, so the manifest must forget that first.
                manifest.volumes.retain(|name, chain| volumes.contains_key(name) && chain.can_grow(&own));
                manifest.operation.clear();
                manifest.write(&own)?;
            }
            Ok(manifest)
        })
        .await?;
        if manifest.operation == operation {
            return Ok(());
        }
        let (mut done, total) = (0, job.order.volumes.values().map(|image| image.size_mib << 20).sum());
        for (name, image) in &job.order.volumes {
            let mut files = manifest.volumes.remove(name).map(|chain| chain.files).unwrap_or_default();
            let progress = |share: u64| (job.progress)(done + (image.size_mib << 20) / 10_000 * share, total);
            let (size_bytes, part) = self.add_part(&work, dir, name, files.len(), progress).await?;
            files.push(part);
            manifest.volumes.insert(name.clone(), Chain { image: image.image.clone(), size_bytes, files });
            done += image.size_mib << 20;
        }
        let dir = dir.to_owned();
        blocking(move || Manifest { operation, ..manifest }.write(&dir).and_then(|()| remove(&work))).await
    }

    /// Returns the size of the volume, and its new file.
    async fn add_part(
        &self,
        work: &Path,
        dir: &Path,
        volume: &VolumeName,
        index: usize,
        progress: impl Fn(u64) + Send,
    ) -> Result<(u64, Part), CopyError> {
        let name = part_name(volume, index);
        let (copy, path): (PathBuf, PathBuf) = (image_in(work, volume), dir.join(&name));
        let size_bytes = size_of(&copy)?;
        if let Some(previous) = index.checked_sub(1) {
            file::create(&path, 0)?;
            let delta = qemu::Delta {
                copy: &copy,
                below: &part_name(volume, previous),
                format: format_of(previous),
                path: &path,
            };
            file::within_space(dir, qemu::delta(&self.programs, delta, progress)).await?;
        } else {
            fs::hard_link(&copy, &path).map_err(failed("create", &path))?;
        }
        blocking(move || {
            set_mode(&path, 0o644).and_then(|()| sync(&path))?;
            Ok((size_bytes, Part { name, size_bytes: size_of(&path)? }))
        })
        .await
    }
}
