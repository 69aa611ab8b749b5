//! Backups that cost their change. docs/design/backups.md explains why they are complete.
//!
//! ```text
//! <work>/files/                  what restic reads: the new files, and placeholders for the earlier ones
//! <work>/backup.json             exists once those are complete
//! <VM>/chain/backup.json         the last uploaded backup
//! <VM>/chain/<volume>.hashes     the hashes of its blocks, and `.digests` those of their sections
//! ```

mod changes;
mod delta;
mod download;
mod hashes;
pub(super) mod manifest;
pub(crate) mod medium;
pub(crate) mod qcow2;
mod shares;
mod staging;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use blixard_core::data::state::{Image, Uploaded};
use blixard_core::fencing::assignment::data::Upload;
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::volumes::VolumeError;
use blixard_core::time::UnixMillis;
use blixard_model::VolumeName;
use blixard_model::codec::HasBacking;
use serde::{Deserialize, Serialize};

use super::shares::files_in;
use super::{DiskCopies, file, repository_of};
use crate::disk::{blocking, failed, make_dir, read_json, remove, remove_except, set_mode, sync, write_json};
use crate::places::MountTable;
use crate::restic::{MountedShare, NewBackup};
use changes::Attempt;
use delta::NeedsBase;
use manifest::{MANIFEST, Manifest};

pub(super) const CHAIN: &str = "chain";
const RECORD: &str = "backup.json";
const FILES: &str = "files";
/// A scan also finds the writes that have bypassed the hypervisor.
const SCAN_INTERVAL_MS: u64 = 7 * 24 * 3_600_000;

/// What the host knows about one backup. Its operation names the hypervisor's mark.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    url: String,
    manifest: Manifest,
    /// When all volumes were last read in full.
    scanned: UnixMillis,
    /// The ID of the backup that has the earlier files.
    parent: Option<String>,
    /// The highest sequence number of the earlier backups.
    #[serde(default)]
    previous: u64,
    /// Set once it is uploaded.
    result: Option<PhaseResult>,
}

impl Record {
    fn uploaded(&self) -> Option<&Uploaded> {
        self.result.as_ref()?.uploaded.as_ref()
    }
}

fn needs_base(error: &CopyError) -> Option<&NeedsBase> {
    let CopyError::Volume(VolumeError::Disk { cause, .. }) = error else { return None };
    cause.get_ref()?.downcast_ref()
}

/// Gives each file its recorded time, and creates the placeholders. restic must be unable to read their zeros.
fn lay_out(manifest: &Manifest, dir: &Path) -> io::Result<()> {
    for chain in manifest.volumes.values() {
        for (age, part) in chain.files.iter().rev().enumerate() {
            let file =
                File::options().write(true).create_new(age > 0).mode(0o600).open(dir.join(&part.name))?;
            if age > 0 {
                file.set_len(part.size_bytes)?;
            } else {
                file.set_permissions(Permissions::from_mode(0o644))?;
            }
            file.set_modified(UNIX_EPOCH + Duration::from_millis(part.modified_ms))?;
            file.sync_all()?;
        }
    }
    manifest.shares.keys().try_for_each(|name| std::fs::create_dir(files_in(dir, name)))?;
    write_json(&dir.join(MANIFEST), manifest)
}

impl DiskCopies {
    /// Writes a backup's files.
    pub(super) async fn prepare_backup(
        &self,
        job: &Job,
        attached: &BTreeSet<VolumeName>,
        upload: &Upload,
    ) -> Result<(), CopyError> {
        let (repository, work, now) = (repository_of(job)?, self.work_dir(job), job.order.key.started);
        let url = repository.repository.url.clone();
        let last: Option<Record> = read_json(&self.dir_of(&job.vm).join(CHAIN).join(RECORD));
        let parent = last.as_ref().and_then(|last| Some(last.uploaded()?.id.as_str()));
        let listed = self.restic.open(repository, &job.vm.to_string(), upload, parent).await?;
        let mark = last.as_ref().map(|last| last.manifest.operation.clone());
        let with_listed_id = |last: Record| {
            let id = &last.uploaded()?.id;
            Some((listed.iter().find(|backup| backup.has_had_id(id))?.id.clone(), last))
        };
        let (parent, last) = last.filter(|last| last.url == url).and_then(with_listed_id).unzip();
        let scanned =
            last.as_ref().map(|last| last.scanned).filter(|at| now.0.abs_diff(at.0) < SCAN_INTERVAL_MS);
        let (mut chains, shares) = last.map_or_default(|last| (last.manifest.volumes, last.manifest.shares));
        let mut images = job.clone();
        images.order.volumes.retain(|_, volume| !volume.backing().is_directory());
        let has_shares = images.order != job.order;
        let copies_first = has_shares || self.pauses_for(job, attached).await.is_some();
        if has_shares {
            chains.clear();
        }
        if copies_first {
            self.capture(job, attached).await?;
        }
        let (shares, rereads) = self.count_shares(job, &shares).await?;
        let mut attempt = Attempt {
            copies: self,
            job: &images,
            attached: if copies_first { None } else { Some(attached) },
            consumes_copies: has_shares,
            chains,
            mark,
            must_scan: scanned.is_none(),
            current: None,
        };
        make_dir(&self.root(), &work)?;
        let volumes = loop {
            let error = match file::within_space(&self.root(), attempt.run()).await {
                Ok(volumes) => break volumes,
                Err(error) => error,
            };
            // A trim marks all free space as changed, and the hypervisor needs room for that. A scan finds the real change.
            if matches!(error, CopyError::NoSpace { .. }) && !attempt.must_scan && attempt.attached.is_some()
            {
                tracing::info!(vm = %job.vm, "scanning the volumes, because their changed blocks do not fit");
                attempt.must_scan = true;
                continue;
            }
            let ended = attempt.current.take().and_then(|volume| attempt.chains.remove_entry(&volume));
            let Some((reason, (volume, _))) = needs_base(&error).zip(ended) else { return Err(error) };
            tracing::info!(vm = %job.vm, %volume, %reason, "beginning a new base for a volume");
        };
        let parent = if rereads { None } else { parent };
        let mut manifest = Manifest::new(job.order.key.to_string(), volumes);
        manifest.shares = shares;
        let previous = listed.last().map_or(0, |newest| newest.sequence);
        let record =
            Record { url, manifest, scanned: scanned.unwrap_or(now), parent, previous, result: None };
        blocking(move || {
            let files = work.join(FILES);
            lay_out(&record.manifest, &files).map_err(failed("write to", &files))?;
            set_mode(&files.join(MANIFEST), 0o644).and_then(|()| sync(&files.join(MANIFEST)))?;
            write_json(&work.join(RECORD), &record).map_err(failed("write to", &work))
        })
        .await
    }

    pub(super) async fn upload(&self, job: &Job, upload: &Upload) -> Result<PhaseResult, CopyError> {
        let (work, kept) = (self.work_dir(job), self.dir_of(&job.vm).join(CHAIN));
        let mut record: Record = read_json(&work.join(RECORD))
            .ok_or_else(|| failed("read", &work.join(RECORD))(io::ErrorKind::InvalidData.into()))?;
        if record.result.is_none() {
            let mut shares = Vec::new();
            for (name, share) in &record.manifest.shares {
                let from = self.open_work_share(job, name).await?.path;
                let name = files_in(Path::new(""), name);
                shares.push(MountedShare { from, name, files: share.files, excluded: &share.devices });
            }
            let earlier = record.manifest.volumes.values().flat_map(|chain| chain.files.iter().rev().skip(1));
            let backup = NewBackup {
                host: &job.vm.to_string(),
                dir: &work.join(FILES),
                parent: record.parent.as_deref(),
                previous: record.previous,
                reused: earlier.map(|part| part.size_bytes).collect(),
                shares,
                job: Some(job),
            };
            let result = self.restic.back_up(repository_of(job)?, &backup, upload).await;
            if matches!(result, Err(CopyError::Incomplete)) {
                remove(&kept.join(RECORD))?;
            }
            let mut result = result?;
            if upload.history.reports_medium
                && let Some(uploaded) = &mut result.uploaded
            {
                let mounts = MountTable::read().unwrap_or_default();
                let path = |volume: &Image| self.volumes.file_system_path(volume.backing());
                let paths: Vec<_> = job.order.volumes.values().map(path).collect();
                uploaded.medium = medium::of(&repository_of(job)?.repository, &paths, &mounts);
            }
            record.result = Some(result);
        }
        let (root, is_extra, vm) = (self.root(), upload.history.is_extra, job.vm.clone());
        blocking(move || {
            if !is_extra && let Err(error) = make_dir(&root, &kept).and_then(|()| keep(&record, &work, &kept)) {
                tracing::warn!(%vm, error = blixard_model::chain(&error), "the next backup may need a new base");
            }
            Ok(record.result.unwrap_or_default())
        })
        .await
    }
}

/// Makes an uploaded backup the parent of the next. Until its record is replaced, updated hashes count as damaged.
fn keep(record: &Record, work: &Path, kept: &Path) -> Result<(), CopyError> {
    write_json(&work.join(RECORD), record).map_err(failed("write to", work))?;
    remove(&work.join(FILES))?;
    let mut used = vec![kept.join(RECORD)];
    for (volume, chain) in &record.manifest.volumes {
        delta::keep_hashes(work, kept, volume, chain.files.len() == 1).map_err(failed("write to", kept))?;
        used.extend(delta::hash_files(kept, volume));
    }
    write_json(&kept.join(RECORD), record).map_err(failed("write to", kept))?;
    remove_except(kept, |path| used.contains(path))
}
