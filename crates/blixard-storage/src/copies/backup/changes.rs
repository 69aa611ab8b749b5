//! Finds the changes of a VM's volumes since its last backup, as of one instant.
//!
//! A volume is scanned unless its hypervisor still has the last backup's mark. The guest writes during the scan, so a mark is
//! set first. The hypervisor then copies the blocks that have changed since either mark.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, iter};

use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::mirror::ChangeTarget;
use blixard_model::VolumeName;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::delta::{Delta, Parent, hash_files};
use super::manifest::{Chain, Part, part_name};
use super::qcow2::{self, BLOCK_BYTES, SIZE_MAX};
use super::{CHAIN, FILES};
use crate::copies::capture::{MARKER, await_ready, open_image};
use crate::copies::file::{self, CHUNK_BYTES, Pair};
use crate::copies::shares::is_share_copy;
use crate::copies::sparse::DataRanges;
use crate::copies::{DiskCopies, image_in, rbd};
use crate::disk::{blocking, cancellable, failed, make_dir, remove, remove_except};

const SCAN_MARK: &str = "scan";
/// Space for the blocks that change between the reservation and the start of the copy.
const MARGIN_BYTES: u64 = 32 << 20;

pub(super) struct Attempt<'a> {
    pub(super) copies: &'a DiskCopies,
    pub(super) job: &'a Job,
    /// The volumes that a hypervisor has open. `None` if the work directory has a copy of each.
    pub(super) attached: Option<&'a BTreeSet<VolumeName>>,
    /// The chains that may continue, and the mark of their last backup.
    pub(super) chains: BTreeMap<VolumeName, Chain>,
    pub(super) mark: Option<String>,
    pub(super) must_scan: bool,
    /// Whether the copies in the work directory are freed while they are read.
    pub(super) consumes_copies: bool,
    /// The volume that an error concerns.
    pub(super) current: Option<VolumeName>,
}

struct Volume {
    name: VolumeName,
    chain: Chain,
    /// Its file, unless it is in Ceph.
    image: Option<Arc<File>>,
    /// Its name for the hypervisor, and the mark after which the changes are still missing.
    disk: Option<(String, String)>,
    /// The hypervisor must copy at least this much.
    changed_bytes: u64,
}

impl Volume {
    fn changes_in(&self, work: &Path) -> PathBuf {
        work.join(format!("{}.changes", self.name))
    }

    fn part_name(&self) -> String {
        part_name(&self.name, self.chain.files.len())
    }

    fn needs_scan(&self) -> bool {
        self.disk.as_ref().is_none_or(|(_, since)| since == SCAN_MARK)
    }
}

impl Attempt<'_> {
    /// Writes one file for each volume, and returns the chains that end with them.
    pub(super) async fn run(&mut self) -> Result<BTreeMap<VolumeName, Chain>, CopyError> {
        let (job, work) = (self.job, self.copies.work_dir(self.job));
        let mut volumes = self.plan().await?;
        self.clear(&volumes).await?;
        let mut deltas = Vec::new();
        for volume in &volumes {
            self.current = Some(volume.name.clone());
            deltas.push(self.begin(volume).await?);
        }
        self.copy_changes(&mut volumes).await?;
        let mut chains = BTreeMap::new();
        for (volume, mut delta) in volumes.into_iter().zip(deltas) {
            self.current = Some(volume.name.clone());
            let (changes, name, modified_ms) =
                (volume.changes_in(&work), volume.part_name(), job.order.key.started.0);
            let path = work.join(FILES).join(&name);
            let Volume { mut chain, disk, changed_bytes, .. } = volume;
            let finish = cancellable(&job.progress, move |pulse| {
                let unwritable = failed("write", &path);
                if disk.is_some() {
                    let file = file::open_writable(&changes).map_err(&unwritable)?;
                    // QEMU ignores a failure to write its tables when it closes the file.
                    if delta.merge(file, pulse).map_err(&unwritable)? < changed_bytes {
                        return Err(CopyError::Mirror { reason: "its changes are incomplete".to_owned() });
                    }
                    // Truncating frees the space even if the hypervisor has kept the file open.
                    File::create(&changes).map_err(&unwritable)?;
                }
                let below = chain.files.last().map_or("", |below| &below.name);
                chain.checksum = Some(delta.finish(below).map_err(&unwritable)?);
                let size_bytes = path.metadata().map_err(unwritable)?.len();
                chain.files.push(Part { name, size_bytes, modified_ms });
                Ok(chain)
            });
            chains.insert(volume.name, finish.await?);
        }
        Ok(chains)
    }

    async fn plan(&self) -> Result<Vec<Volume>, CopyError> {
        let Self { copies, job, .. } = *self;
        let (guest, mut volumes) = (copies.guest(&job.vm), Vec::new());
        for (name, ordered) in &job.order.volumes {
            let (image, size_bytes) = match (self.attached, job.order.rbd.get(name)) {
                (None, _) => sized(file::open(&copies.work_dir(job), name)?, &ordered.image)?,
                (Some(_), None) => {
                    sized(open_image(&copies.volumes.state_dir, &job.vm, name, ordered)?, &ordered.image)?
                }
                (Some(_), Some(image)) => (None, copies.rbd_size(image).await?),
            };
            if size_bytes > SIZE_MAX {
                return Err(CopyError::TooLarge { volume: name.clone(), limit_gib: SIZE_MAX >> 30 });
            }
            let can_continue = |last: &&Chain| last.room_bytes().is_some() && last.size_bytes <= size_bytes;
            let last = self.chains.get(name).filter(can_continue);
            let (files, checksum) = last.map_or_default(|last| (last.files.clone(), last.checksum));
            let path = if image.is_some() { ordered.image.clone() } else { rbd::disk_of(name) };
            let disk =
                self.attached.is_some_and(|all| all.contains(name)).then(|| (path, SCAN_MARK.to_owned()));
            let chain = Chain { image: ordered.image.clone(), size_bytes, files, checksum };
            volumes.push(Volume { name: name.clone(), chain, image, disk, changed_bytes: 0 });
        }
        let images: Vec<String> = volumes.iter().filter_map(|volume| Some(volume.disk.clone()?.0)).collect();
        if !images.is_empty() {
            copies.mirrors.mark(guest.clone(), images, SCAN_MARK.to_owned(), self.mark.clone()).await?;
        }
        for Volume { name, chain, disk, .. } in &mut volumes {
            let continues = !chain.files.is_empty()
                && self.chains.get(name).is_some_and(|last| last.size_bytes == chain.size_bytes);
            if let (Some((image, since)), Some(mark)) = (disk, &self.mark)
                && continues
                && !self.must_scan
                && copies.mirrors.changed_bytes(guest.clone(), image.clone(), mark.clone()).await?.is_some()
            {
                since.clone_from(mark);
            }
        }
        Ok(volumes)
    }

    /// Removes the files of an earlier attempt, and copies the volumes in Ceph that must be scanned.
    async fn clear(&self, volumes: &[Volume]) -> Result<(), CopyError> {
        let (mut job, root, work) = (self.job.clone(), self.copies.root(), self.copies.work_dir(self.job));
        if let Some(attached) = self.attached {
            let is_copied = |volume: &Volume| volume.image.is_none() && volume.needs_scan();
            let is_wanted =
                |name: &VolumeName| volumes.iter().any(|volume| volume.name == *name && is_copied(volume));
            job.order.volumes.retain(|name, _| is_wanted(name));
            self.copies.capture(&job, attached).await?;
        }
        blocking(move || {
            let images: Vec<_> = job.order.volumes.keys().map(|name| image_in(&work, name)).collect();
            remove_except(&work, |path| images.contains(path) || is_share_copy(path))?;
            make_dir(&root, &work.join(FILES))
        })
        .await
    }

    async fn begin(&self, volume: &Volume) -> Result<Delta, CopyError> {
        let (work, name, size) =
            (self.copies.work_dir(self.job), volume.name.clone(), volume.chain.size_bytes);
        let parent = volume.chain.room_bytes().map(|room_bytes| Parent {
            hash_files: hash_files(&self.copies.dir_of(&self.job.vm).join(CHAIN), &name),
            checksum: volume.chain.checksum,
            room_bytes,
        });
        let mut image = if self.consumes_copies { None } else { volume.image.clone() };
        let mut copy = image_in(&work, &name);
        if let (Some(source), None) = (&image, &parent) {
            copy.set_extension("clone");
            if self.clone_for_base(source, &copy).await? {
                image = None;
            }
        }
        let (path, needs_scan) = (work.join(FILES).join(volume.part_name()), volume.needs_scan());
        tracing::info!(vm = %self.job.vm, volume = %name, delta = volume.chain.files.len(), scans = needs_scan, "backing up a volume");
        cancellable(&self.job.progress, move |pulse| {
            let unwritable = failed("write", &path);
            let mut delta =
                Delta::new(file::create(&path, 0)?, size, &work, &name, parent).map_err(&unwritable)?;
            let scanned = match image {
                _ if !needs_scan => Ok(()),
                Some(image) => delta.scan(&image, false, pulse),
                None => file::open_writable(&copy).and_then(|file| delta.scan(&file, true, pulse)),
            };
            scanned.map(|()| delta).map_err(unwritable)
        })
        .await
    }

    /// With reflinks, a base needs no space. Returns whether the image was cloned, and otherwise checks the space.
    async fn clone_for_base(&self, image: &File, path: &Path) -> Result<bool, CopyError> {
        let pair = Arc::new(Pair::new(image.try_clone().map_err(failed("create", path))?, path)?);
        let step = |pair: &Pair, offset| pair.clone_from(offset).map_err(failed("clone", &pair.path));
        if file::in_steps(std::slice::from_ref(&pair), &self.job.progress, step).await.is_ok() {
            return Ok(true);
        }
        blocking(move || {
            file::check_space(&pair.path, pair.allocated).and_then(|()| remove(&pair.path)).map(|()| false)
        })
        .await
    }

    async fn copy_changes(&self, volumes: &mut [Volume]) -> Result<(), CopyError> {
        let Self { copies, job, .. } = *self;
        let (guest, work, mut targets) = (copies.guest(&job.vm), copies.work_dir(job), Vec::new());
        // The guest keeps writing while much space is reserved, so a second and shorter round follows.
        for is_first in [true, false] {
            for volume in &mut *volumes {
                let Some((image, since)) = volume.disk.clone() else { continue };
                let (path, size, source) =
                    (volume.changes_in(&work), volume.chain.size_bytes, volume.image.clone());
                let changed =
                    copies.mirrors.changed_bytes(guest.clone(), image.clone(), since.clone()).await?;
                let restarted = || CopyError::Mirror { reason: "the VM has restarted".to_owned() };
                let changed = changed.ok_or_else(restarted)?.min(size);
                // The last unit of a bitmap may reach beyond its disk.
                volume.changed_bytes = changed.saturating_sub(size.wrapping_neg() % (64 << 10));
                if is_first {
                    let file = file::create(&path, 0)?;
                    qcow2::complete(&file, BLOCK_BYTES, size, None, iter::empty())
                        .map_err(failed("write", &path))?;
                    let file = file::reopen_direct(&file).unwrap_or(file).into();
                    targets.push(ChangeTarget { image, file, since });
                }
                blocking(move || reserve(&path, source.as_deref(), size, changed)).await?;
            }
        }
        let (count, marker) = (targets.len(), copies.dir_of(&job.vm).join(MARKER));
        if count == 0 {
            return Ok(());
        }
        tokio::fs::write(&marker, "").await.map_err(failed("create", &marker))?;
        copies.mirrors.copy_changes(guest.clone(), targets, job.order.key.to_string()).await?;
        await_ready(&job.progress, || copies.mirrors.changes_progress(guest.clone(), count)).await?;
        copies.mirrors.remove(guest).await?;
        remove(&marker)
    }
}

/// An image with its size in whole sectors, as a hypervisor counts it.
fn sized(image: File, name: &str) -> Result<(Option<Arc<File>>, u64), CopyError> {
    let size = image.metadata().map_err(failed("inspect", name.as_ref()))?.len();
    Ok((Some(Arc::new(image)), size.next_multiple_of(512)))
}

/// At most this much of the changed blocks is data. A guest's `fstrim` changes all of its free space.
fn data_among(image: &File, changed_bytes: u64) -> io::Result<u64> {
    let (found, ranges, mut offset, mut bytes) = (image.metadata()?, DataRanges::default(), 0, 0);
    if changed_bytes <= found.blocks() * 512 {
        return Ok(changed_bytes);
    }
    while let Some(range) = ranges.next(image, offset, found.len(), CHUNK_BYTES)? {
        (offset, bytes) = (range.end, bytes + CHUNK_BYTES);
    }
    Ok(bytes.min(changed_bytes))
}

/// Allocates the space for a copy of the changed blocks, with their tables.
fn reserve(path: &Path, image: Option<&File>, size: u64, changed_bytes: u64) -> Result<(), CopyError> {
    let unwritable = failed("reserve space for", path);
    let file = File::options().write(true).open(path).map_err(&unwritable)?;
    let found = file.metadata().map_err(&unwritable)?;
    let data =
        image.map_or(Ok(changed_bytes), |image| data_among(image, changed_bytes)).map_err(&unwritable)?;
    let tables = (size / 256).min((changed_bytes + MARGIN_BYTES) / 8);
    let bytes = found.len() + size.min(data + MARGIN_BYTES) + tables + CHUNK_BYTES;
    file::check_space(path, bytes.saturating_sub(found.blocks() * 512))?;
    match rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(cause) => Err(unwritable(cause.into())),
    }
}
