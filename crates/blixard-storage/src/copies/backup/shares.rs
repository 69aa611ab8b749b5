//! The shares in a backup, which restic stores file by file as `<volume>.files`.
//!
//! It must read every owner's files, and compare inodes and change times. Neither suits a placeholder, so each image in such a
//! backup is a new base.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_core::ports::copies::{CopyError, Job};
use blixard_model::VolumeName;

use super::download::DOWNLOAD;
use super::manifest::{Manifest, StoredShare};
use crate::DiskCopies;
use crate::copies::shares::{Frozen, files_in, record_in, shares_of};
use crate::disk::{Pulse, cancellable, failed, read_json};
use crate::places::{AttributeReader, Attributes, FileError};

#[derive(Default)]
struct Census {
    files: u64,
    bytes: u64,
    devices: Vec<PathBuf>,
    attributes: Attributes,
    /// Whether a file was last changed while the previous snapshot was taken. That may have its time, but not its data.
    has_racy_file: bool,
}

/// Walks a directory that nothing changes, and follows no link.
fn census(root: &Path, window: &[i64], pulse: &Pulse) -> io::Result<Census> {
    let mut reader = AttributeReader::new();
    let mut found = Census { attributes: reader.of(root).0, ..Census::default() };
    let mut pending = vec![PathBuf::new()];
    let unreadable =
        |path: &Path, cause| io::Error::other(FileError::of("read", path.as_os_str().as_bytes())(cause));
    while let Some(dir) = pending.pop() {
        pulse(found.bytes, 0)?;
        for entry in fs::read_dir(root.join(&dir)).map_err(|cause| unreadable(&dir, cause))? {
            let entry = entry.map_err(|cause| unreadable(&dir, cause))?;
            let path = dir.join(entry.file_name());
            let metadata = entry.metadata().map_err(|cause| unreadable(&path, cause))?;
            found.attributes = found.attributes.and(reader.of(&entry.path()).0);
            if metadata.is_dir() {
                pending.push(path);
            } else if metadata.is_file() {
                found.files += 1;
                found.bytes += metadata.len().min(metadata.blocks() * 512) / metadata.nlink().max(1);
                found.has_racy_file |=
                    matches!(window, [first, last] if (first - 1..=*last).contains(&metadata.ctime()));
            } else if metadata.rdev() != 0 {
                found.devices.push(path);
            }
        }
    }
    Ok(found)
}

impl DiskCopies {
    /// Describes the captured shares. Also returns whether restic must read all files again.
    pub(super) async fn count_shares(
        &self,
        job: &Job,
        last: &BTreeMap<VolumeName, StoredShare>,
    ) -> Result<(BTreeMap<VolumeName, StoredShare>, bool), CopyError> {
        let (work, mut shares, mut rereads) = (self.work_dir(job), BTreeMap::new(), false);
        for (name, share) in shares_of(job) {
            let root = self.open_work_share(job, name).await?.path;
            let before = last.get(name).map_or_default(|previous| previous.window.clone());
            let volume = name.clone();
            let unreadable = |cause: io::Error| CopyError::Files { volume, reason: cause.to_string() };
            let counted =
                cancellable(&job.progress, move |pulse| census(&root, &before, pulse).map_err(unreadable));
            let Census { files, bytes, devices, attributes, has_racy_file } = counted.await?;
            let window = read_json::<Frozen>(&record_in(&work, name)).map_or_default(|frozen| frozen.window);
            let devices = devices.iter().map(|path| path.display().to_string()).collect();
            let image = share.image.clone();
            let stored = StoredShare { image, files, bytes, devices, window, attributes: Some(attributes) };
            shares.insert(name.clone(), stored);
            rereads |= has_racy_file;
        }
        Ok((shares, rereads))
    }

    /// Moves a downloaded share to the work directory, and checks that it is complete.
    pub(super) async fn take_share(
        &self,
        job: &Job,
        manifest: &Manifest,
        name: &VolumeName,
    ) -> Result<(), CopyError> {
        let (work, stored) = (self.work_dir(job), job.order.stored_name(name));
        let from = files_in(&work.join(DOWNLOAD), stored);
        let is_staged = record_in(&work, name).exists();
        let to = if is_staged { self.open_work_share(job, name).await?.path } else { files_in(&work, name) };
        let expected = manifest.shares.get(stored).map(|previous| previous.files);
        let reason = format!("files of the share {name} are missing");
        cancellable(&job.progress, move |pulse| {
            // The repository may have a link in its place.
            if !is_staged && from.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                fs::rename(&from, &to).map_err(failed("rename", &from))?;
            }
            let is_whole =
                to.exists() && Some(census(&to, &[], pulse).map_err(failed("read", &to))?.files) == expected;
            if is_whole { Ok(()) } else { Err(CopyError::Damaged { reason }) }
        })
        .await
    }
}
