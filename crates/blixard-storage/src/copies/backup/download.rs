//! Turns a backup into raw images. Anyone who has a repository's password can write its files, so none is trusted.
//!
//! Each downloaded file is freed while it is applied, so the data is on the disk only once. A repetition continues where the
//! last attempt stopped.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Add as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{CopyError, Job, RepositoryAccess};
use blixard_core::ports::sandbox::Privilege;
use blixard_model::VolumeName;
use blixard_model::codec::HasBacking;
use rustix::fs::{Mode, OFlags};

use super::hashes::{Scan, checksum};
use super::manifest::{Chain, MANIFEST, Manifest, Part};
use super::qcow2::{Layer, Run, SECTION, SECTION_BYTES};
use super::staging::{StagedShare, Staging};
use crate::copies::shares::{files_in, record_in, shares_of};
use crate::copies::sparse::DataRanges;
use crate::copies::{DiskCopies, file, image_in, repository_of};
use crate::disk::{
    Pulse, blocking, cancellable, failed, make_dir, read_json, remove, set_mode, sync, write_json,
};
use crate::places::Amount;
use crate::restic::RestoreTarget;

pub(super) const DOWNLOAD: &str = "download";
/// A file in the work directory that exists once the download is durable.
const DOWNLOADED: &str = "downloaded";
/// A file in the work directory with the warning for the operation.
const WARNING: &str = "warning";

fn damaged(reason: String) -> CopyError {
    CopyError::Damaged { reason }
}

fn open(dir: &Path, part: &Part) -> Result<File, CopyError> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(dir.join(&part.name), flags, Mode::empty()).ok().map(File::from);
    let is_whole =
        |file: &File| file.metadata().is_ok_and(|found| found.is_file() && found.len() == part.size_bytes);
    file.filter(is_whole).ok_or_else(|| damaged(format!("its file {} is missing or incomplete", part.name)))
}

impl DiskCopies {
    pub(crate) async fn manifest_of(
        &self,
        repository: &RepositoryAccess,
        id: &str,
    ) -> Result<Manifest, CopyError> {
        Manifest::parse(&self.restic.read(repository, id, MANIFEST).await?)
    }

    /// Fills the work directory, and checks that a restore can install it.
    pub(crate) async fn download(&self, job: &Job, id: &str) -> Result<PhaseResult, CopyError> {
        let work = self.work_dir(job);
        let attempt = async |staging| {
            self.download_with(job, id, staging).await?;
            self.finish_copy(job).await
        };
        match attempt(Staging::BesideShares).await {
            // Without reflinks, the share's file system needs room for the changed files twice.
            Err(first @ (CopyError::NoSpace { .. } | CopyError::NoInodes { .. }))
                if shares_of(job).any(|(name, _)| record_in(&work, name).exists()) =>
            {
                self.fresh_work_dir(job).await?;
                attempt(Staging::InWorkDirectory).await.map_err(|_| first)?;
            }
            result => result?,
        }
        Ok(PhaseResult { warning: read_json(&work.join(WARNING)).flatten(), ..PhaseResult::default() })
    }

    /// Has restic write the backup's files, and makes them durable.
    async fn fetch_files(&self, job: &Job, id: &str, manifest: &Manifest) -> Result<(), CopyError> {
        let work = self.work_dir(job);
        let dir = work.join(DOWNLOAD);
        make_dir(&self.root(), &dir).and_then(|()| set_mode(&dir, 0o777))?;
        let snapshots = self.staged_shares(job).await?;
        let mut staged = Vec::new();
        for share in &snapshots {
            make_dir(&dir, &files_in(&dir, &share.stored_name))?;
            staged.push((files_in(Path::new(""), &share.stored_name), share.snapshot.clone()));
        }
        let missing = |part: &Part| {
            let present = dir.join(&part.name).symlink_metadata().map_or(0, |found| found.blocks() * 512);
            Amount::file(part.size_bytes.saturating_sub(present))
        };
        // What an earlier attempt has downloaded of a share is unknown.
        let shares = manifest.shares.iter().filter(|(name, _)| !files_in(&dir, name).exists());
        let shares = shares.map(|(_, share)| Amount { bytes: share.bytes, inodes: share.files });
        // The size of a raw base includes its holes.
        let images = manifest.parts().filter(|part| !part.is_raw()).map(missing);
        file::check_room(&work, images.chain(shares).fold(Amount::default(), Amount::add))?;
        let privilege = if manifest.shares.is_empty() { Privilege::None } else { Privilege::OwnsFiles };
        let target = RestoreTarget { dir: &dir, shares: &staged, privilege };
        let watched = snapshots.clone();
        let watched = move || watched.iter().try_for_each(StagedShare::check_room);
        let restored = file::within_space(&work, self.restic.restore(repository_of(job)?, id, target, job));
        file::while_there_is_room(watched, restored).await?;
        let manifest = manifest.clone();
        blocking(move || {
            for part in manifest.parts() {
                open(&dir, part)?.sync_all().map_err(failed("sync", &dir))?;
            }
            if !manifest.shares.is_empty() {
                for path in snapshots.iter().map(|share| &share.snapshot).chain([&dir]) {
                    let synced = File::open(path).and_then(|opened| Ok(rustix::fs::syncfs(opened)?));
                    synced.map_err(failed("sync", path))?;
                }
            }
            set_mode(&dir, 0o755).and_then(|()| sync(&dir))?;
            write_json(&work.join(DOWNLOADED), &()).map_err(failed("write to", &work))
        })
        .await
    }

    async fn download_with(&self, job: &Job, id: &str, staging: Staging) -> Result<(), CopyError> {
        let work = self.work_dir(job);
        let dir = work.join(DOWNLOAD);
        let manifest: Manifest = if let Some(known) = read_json(&work.join(MANIFEST)) {
            known
        } else {
            let manifest = self.manifest_of(repository_of(job)?, id).await?;
            self.fresh_work_dir(job).await?;
            if let Some(replaced) = &job.order.replaces {
                let warning = self.stage_shares(job, &manifest, replaced, staging).await?;
                write_json(&work.join(WARNING), &warning).map_err(failed("write to", &work))?;
            }
            write_json(&work.join(MANIFEST), &manifest).map_err(failed("write to", &work))?;
            manifest
        };
        if !work.join(DOWNLOADED).exists() {
            self.fetch_files(job, id, &manifest).await?;
        }
        for (name, image) in job.order.volumes.clone() {
            if image.backing().is_directory() {
                self.take_share(job, &manifest, &name).await?;
                continue;
            }
            let chain = manifest.volumes.get(job.order.stored_name(&name));
            let chain = chain.filter(|chain| chain.size_bytes <= image.size_mib << 20).cloned();
            let chain =
                chain.ok_or_else(|| damaged(format!("it has no volume {name} of the listed size")))?;
            let work_dir = work.clone();
            let assembled =
                cancellable(&job.progress, move |pulse| assemble(&chain, &work_dir, &name, pulse));
            file::within_space(&work, assembled).await?;
        }
        blocking(move || remove(&dir)).await
    }
}

/// Applies a downloaded chain to the volume's image in the work directory, and checks the result.
pub(super) fn assemble(
    chain: &Chain,
    work: &Path,
    volume: &VolumeName,
    pulse: &Pulse,
) -> Result<(), CopyError> {
    let (path, position) = (image_in(work, volume), work.join(format!("{volume}.position")));
    let image = file::open_writable(&path).or_else(|_| file::create(&path, 0))?;
    let (first, mut section): (usize, u64) = read_json(&position).unwrap_or_default();
    for (index, part) in chain.files.iter().enumerate().skip(first) {
        let applied = part.layer(open(&work.join(DOWNLOAD), part)?).and_then(|mut layer| {
            // A volume of a version 1 backup may have shrunk.
            layer.size = layer.size.min(chain.size_bytes);
            image.set_len(layer.size)?;
            loop {
                let used = apply_some(&mut layer, part, &image, &mut section, pulse)?;
                let is_done = section >= layer.sections();
                file::flush(&image)?;
                write_json(&position, &if is_done { (index + 1, 0) } else { (index, section) })?;
                if is_done {
                    return layer.file.set_len(0);
                }
                for (offset, length) in used {
                    drop(file::punch(&layer.file, offset, length));
                }
            }
        });
        applied.map_err(|cause| match cause.kind() {
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                damaged(format!("its file {} is invalid", part.name))
            }
            _ => failed("write", &path)(cause),
        })?;
        section = 0;
    }
    image.set_len(chain.size_bytes).map_err(failed("write", &path))?;
    let Some(expected) = chain.checksum else { return Ok(()) };
    let mut scan = Scan::new(&image).map_err(failed("read", &path))?;
    let digest =
        |section| pulse(section * SECTION_BYTES, chain.size_bytes).and_then(|()| scan.digest(section));
    let digests: io::Result<Vec<_>> = (0..chain.size_bytes.div_ceil(SECTION_BYTES)).map(digest).collect();
    if checksum(&digests.map_err(failed("read", &path))?) == expected {
        Ok(())
    } else {
        Err(damaged(format!("volume {volume} does not match its checksum")))
    }
}

/// Applies the next sections. Returns the offset and the length of each range of the file that they have used.
fn apply_some(
    layer: &mut Layer<File>,
    part: &Part,
    image: &File,
    section: &mut u64,
    pulse: &Pulse,
) -> io::Result<Vec<(u64, u64)>> {
    let (mut used, mut memory, ranges) = (Vec::new(), vec![0; SECTION], DataRanges::default());
    let mut left = (part.size_bytes / 64).clamp(4 << 20, 64 << 20);
    while left > 0 && *section < layer.sections() {
        let start = *section * SECTION_BYTES;
        let is_hole = part.is_raw()
            && ranges
                .next(&layer.file, start, layer.size, SECTION_BYTES)?
                .is_none_or(|data| data.start >= start + SECTION_BYTES);
        for Run { range, source } in if is_hole { Vec::new() } else { layer.runs(*section)? } {
            let (offset, length) = (start + range.start as u64, range.len() as u64);
            let bytes = memory.get_mut(range).unwrap_or_default();
            let Some(source) = source else {
                file::punch(image, offset, length)
                    .or_else(|_| image.write_all_at(&vec![0; bytes.len()], offset))?;
                continue;
            };
            layer.file.read_exact_at(bytes, source)?;
            if part.is_raw() {
                file::write_sparse(image, bytes, offset)?;
            } else {
                image.write_all_at(bytes, offset)?;
            }
            used.push((source, length));
            left = left.saturating_sub(length);
        }
        *section += 1;
        pulse(start, layer.size)?;
    }
    Ok(used)
}
