//! Copies and reads sparse images, with reflinks where the file system has them.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::copies::{CopyError, Extent, ImageReader, ProgressSink};
use blixard_model::VolumeName;
use reflink_copy::ReflinkBlockBuilder;
use rustix::fs::{Advice, FallocateFlags, Mode, OFlags};

use super::image_in;
use super::sparse::DataRanges;
use crate::disk::{blocking, failed, names, set_mode, sync};
use crate::image::disable_copy_on_write;
use crate::import::RESERVE_MIB;
use crate::places::{Amount, Room};

/// A clone locks its source, and takes time for each extent. So a guest's writes wait for at most this much.
const CLONE_BYTES: u64 = 4 << 20;
/// A multiple of every file system's block size.
pub(super) const CHUNK: usize = 1 << 20;
pub(super) const CHUNK_BYTES: u64 = CHUNK as u64;
pub(super) const BLOCK_BYTES: usize = 4096;
/// A copy is synced after this much, so that a guest's own sync never waits behind much of it.
pub(super) const SYNC_BYTES: u64 = 32 << 20;
/// Each queue and buffer between an image and its export's client holds a few of these.
const EXTENT_BYTES: u64 = 256 << 10;
const SPACE_INTERVAL: Duration = Duration::from_millis(100);

/// Explains that a write has found no space. The kernel has the same error for a lack of inodes.
pub(super) fn no_space(path: &Path) -> CopyError {
    let room = path.ancestors().find_map(|above| Room::at(above).ok());
    let lack = room.and_then(|room| room.check(path, Amount::default(), RESERVE_MIB).err());
    lack.unwrap_or_else(|| CopyError::NoSpace {
        path: path.display().to_string(),
        reserve_mib: RESERVE_MIB,
        needed_mib: None,
    })
}

/// Fails unless `bytes` more leave the reserve free.
pub(super) fn check_space(dir: &Path, bytes: u64) -> Result<(), CopyError> {
    match check_room(dir, Amount { bytes, inodes: 0 }) {
        Err(CopyError::NoSpace { path, reserve_mib, .. }) if bytes <= SYNC_BYTES => {
            Err(CopyError::NoSpace { path, reserve_mib, needed_mib: None })
        }
        checked => checked,
    }
}

pub(super) fn check_room(dir: &Path, needed: Amount) -> Result<(), CopyError> {
    Room::at(dir).map_err(failed("inspect", dir))?.check(dir, needed, RESERVE_MIB)
}

/// Cancels another program's work before it fills the disk, which would pause the guests.
pub(crate) fn within_space<'a, T: Send + 'a>(
    dir: &Path,
    work: impl Future<Output = Result<T, CopyError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, CopyError>> {
    let dir = dir.to_owned();
    while_there_is_room(move || check_space(&dir, 0), work)
}

/// Cancels work as soon as `check` fails. That also explains a failure of the work.
pub(super) fn while_there_is_room<'a, T: Send + 'a>(
    check: impl Fn() -> Result<(), CopyError> + Clone + Send + Sync + 'static,
    work: impl Future<Output = Result<T, CopyError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, CopyError>> {
    Box::pin(async move {
        let watch = async {
            loop {
                blocking(check.clone()).await?;
                tokio::time::sleep(SPACE_INTERVAL).await;
            }
        };
        tokio::select! {
            full = watch => full,
            done = work => done.or_else(|error| check().and(Err(error))),
        }
    })
}

/// Opens a volume's file in a work directory or a snapshot.
pub(super) fn open(dir: &Path, volume: &VolumeName) -> Result<File, CopyError> {
    let path = image_in(dir, volume);
    File::open(&path).map_err(|cause| match cause.kind() {
        ErrorKind::NotFound => CopyError::Missing { volume: volume.clone(), path: dir.display().to_string() },
        _ => failed("open", &path)(cause),
    })
}

/// Creates a sparse file that a confined program can write.
pub(crate) fn create(path: &Path, size: u64) -> Result<File, CopyError> {
    let created = OpenOptions::new().read(true).write(true).create_new(true).open(path);
    let file = created.map_err(failed("create", path))?;
    disable_copy_on_write(&file);
    file.set_len(size).map_err(failed("create", path))?;
    set_mode(path, 0o666).map(|()| file)
}

pub(super) fn open_writable(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path)
}

/// Turns a range into a hole.
pub(crate) fn punch(file: &File, offset: u64, length: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)?)
}

/// Syncs a file, and removes it from the page cache.
pub(super) fn flush(file: &File) -> io::Result<()> {
    file.sync_data()?;
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

/// `None` if the file system has no direct I/O.
fn open_direct(path: &Path) -> Option<File> {
    let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).ok().map(File::from)
}

pub(super) fn reopen_direct(file: &File) -> Option<File> {
    open_direct(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())))
}

/// QEMU's cache mode for the file system of an image. Going through the page cache would delay the guests' synced writes,
/// and cost more CPU time.
pub(super) fn cache_mode(image: &Path) -> &'static str {
    if open_direct(image).is_some_and(|file| has_whole_blocks(&file)) { "none" } else { "writeback" }
}

/// QEMU refuses direct I/O to an image that ends within a block, as an imported one may.
pub(super) fn has_whole_blocks(image: &File) -> bool {
    image.metadata().is_ok_and(|found| found.len().is_multiple_of(BLOCK_BYTES as u64))
}

/// Makes the files of a work directory durable, and writable only for the daemon.
pub(super) fn finish(dir: &Path) -> Result<(), CopyError> {
    for path in names(dir)?.into_iter().map(|name| dir.join(name)).filter(|path| !path.is_dir()) {
        set_mode(&path, 0o644).and_then(|()| sync(&path))?;
    }
    sync(dir)
}

fn read(file: &File, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
}

pub(super) fn is_zero(block: &[u8]) -> bool {
    [0; BLOCK_BYTES].starts_with(block)
}

/// The runs of blocks that are not zero, each with its position in a file that has `bytes` at `offset`.
fn runs(bytes: &[u8], offset: u64) -> impl DoubleEndedIterator<Item = (u64, &[u8])> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for (index, block) in bytes.chunks(BLOCK_BYTES).enumerate().filter(|(_, block)| !is_zero(block)) {
        let start = index * BLOCK_BYTES;
        match runs.last_mut() {
            Some(run) if run.end == start => run.end += block.len(),
            _ => runs.push(start..start + block.len()),
        }
    }
    runs.into_iter().map(move |run| (offset + run.start as u64, bytes.get(run).unwrap_or_default()))
}

/// Writes the blocks that are not zero.
pub(super) fn write_sparse(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    runs(bytes, offset).try_for_each(|(at, run)| file.write_all_at(run, at))
}

/// Reads at most one chunk, and a whole one through `direct`. `memory` must have a block to spare, for the alignment.
pub(super) fn read_chunk<'a>(
    file: &File,
    direct: Option<&File>,
    range: &Range<u64>,
    memory: &'a mut [u8],
) -> io::Result<&'a [u8]> {
    let aligned = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let length = usize::try_from(range.end - range.start).map_err(io::Error::other)?;
    let bytes = memory.get_mut(aligned..aligned + length).unwrap_or_default();
    let source = if length == CHUNK { direct.unwrap_or(file) } else { file };
    source.read_exact_at(bytes, range.start)?;
    Ok(bytes)
}

/// An image, and its copy of the same size.
#[derive(Debug)]
pub(super) struct Pair {
    source: File,
    ranges: DataRanges,
    target: File,
    pub(super) path: PathBuf,
    pub(super) size: u64,
    /// The disk space that the image uses.
    pub(super) allocated: u64,
}

impl Pair {
    /// Creates the empty copy.
    pub(super) fn new(source: File, path: &Path) -> Result<Self, CopyError> {
        let size = source.metadata().map_err(failed("inspect the source of", path))?.len();
        Self::of(source, create(path, size)?, path)
    }

    pub(super) fn of(source: File, target: File, path: &Path) -> Result<Self, CopyError> {
        let found = source.metadata().map_err(failed("inspect the source of", path))?;
        let size = target.metadata().map_err(failed("inspect", path))?.len();
        let allocated = found.blocks() * 512;
        Ok(Self { source, ranges: DataRanges::default(), target, path: path.to_owned(), size, allocated })
    }

    fn clone_range(&self, range: &Range<u64>) -> io::Result<()> {
        let Some(length) = NonZeroU64::new(range.end - range.start) else { return Ok(()) };
        let clone = ReflinkBlockBuilder::new(&self.source, &self.target, length);
        clone.from_offset(range.start).to_offset(range.start).reflink_block()
    }

    /// Whether the file system has reflinks. It clones the beginning, and removes it again.
    pub(super) fn can_clone(&self) -> bool {
        let cloned = self.clone_range(&(0..self.size.min(CHUNK_BYTES)));
        cloned.and_then(|()| self.target.set_len(0)).and_then(|()| self.target.set_len(self.size)).is_ok()
    }

    /// Clones the next range with data. Returns where to continue.
    pub(super) fn clone_from(&self, offset: u64) -> io::Result<u64> {
        let Some(range) = self.ranges.next(&self.source, offset, self.size, CLONE_BYTES)? else {
            return Ok(self.size);
        };
        self.clone_range(&range).map(|()| range.end)
    }

    /// Clones or copies the next part of an image that nothing writes to. Returns where to continue.
    pub(super) fn copy_from(&self, offset: u64) -> Result<u64, CopyError> {
        if let Ok(end) = self.clone_from(offset) {
            return Ok(end);
        }
        check_space(&self.path, SYNC_BYTES)?;
        self.copy_chunks(offset).map_err(failed("write", &self.path))
    }

    fn copy_chunks(&self, mut offset: u64) -> io::Result<u64> {
        // Whole chunks bypass the page cache, which costs more CPU time than the copy itself.
        let (direct_source, direct_target) = (reopen_direct(&self.source), reopen_direct(&self.target));
        let chunk_target = direct_target.as_ref().unwrap_or(&self.target);
        let mut memory = vec![0; CHUNK + BLOCK_BYTES];
        for _ in 0..SYNC_BYTES / CHUNK_BYTES {
            let Some(range) = self.ranges.next(&self.source, offset, self.size, CHUNK_BYTES)? else {
                return Ok(self.size);
            };
            let bytes = read_chunk(&self.source, direct_source.as_ref(), &range, &mut memory)?;
            for (at, run) in runs(bytes, range.start) {
                let target = if run.len() == CHUNK { chunk_target } else { &self.target };
                target.write_all_at(run, at)?;
            }
            offset = range.end;
        }
        flush(&self.target).map(|()| offset)
    }
}

/// Calls `step` until it has passed the end of each image. Dropping the future stops after the current step.
pub(super) async fn in_steps(
    pairs: &[Arc<Pair>],
    progress: &ProgressSink,
    step: fn(&Pair, u64) -> Result<u64, CopyError>,
) -> Result<(), CopyError> {
    let (mut done, total) = (0, pairs.iter().map(|pair| pair.size).sum());
    for pair in pairs {
        let mut offset = 0;
        while offset < pair.size {
            let pair = Arc::clone(pair);
            offset = blocking(move || step(&pair, offset)).await?;
            progress(done + offset, total);
        }
        done += pair.size;
    }
    Ok(())
}

pub(super) async fn copy_all(pairs: Vec<Pair>, progress: ProgressSink) -> Result<(), CopyError> {
    in_steps(&pairs.into_iter().map(Arc::new).collect::<Vec<_>>(), &progress, Pair::copy_from).await
}

/// Reads an image for an export.
pub(super) struct Reader {
    file: Arc<(File, DataRanges)>,
    path: PathBuf,
    size: u64,
    offset: u64,
    /// The rest of the current chunk, in descending order.
    pending: Vec<Extent>,
}

impl Reader {
    pub(super) fn new(file: File, path: PathBuf) -> Result<Self, CopyError> {
        let size = file.metadata().map_err(failed("inspect", &path))?.len();
        Ok(Self { file: Arc::new((file, DataRanges::default())), path, size, offset: 0, pending: Vec::new() })
    }
}

#[async_trait]
impl ImageReader for Reader {
    fn size(&self) -> u64 {
        self.size
    }

    fn seek(&mut self, offset: u64) {
        self.offset = offset;
        self.pending.clear();
    }

    async fn next(&mut self) -> Result<Option<Extent>, CopyError> {
        while self.pending.is_empty() && self.offset < self.size {
            let (file, offset, size, unreadable) =
                (Arc::clone(&self.file), self.offset, self.size, failed("read", &self.path));
            (self.offset, self.pending) = blocking(move || {
                let (file, ranges) = &*file;
                let Some(range) = ranges.next(file, offset, size, EXTENT_BYTES).map_err(&unreadable)? else {
                    return Ok((size, Vec::new()));
                };
                let bytes = read(file, &range).map_err(&unreadable)?;
                let extent = |(offset, run): (u64, &[u8])| Extent { offset, data: run.to_vec() };
                Ok((range.end, runs(&bytes, range.start).rev().map(extent).collect()))
            })
            .await?;
        }
        Ok(self.pending.pop())
    }
}
