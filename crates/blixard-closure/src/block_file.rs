//! Reads and hashes a regular file in blocks.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use blixard_core::store::delta::{BLOCK_BYTES, BLOCKS_PER_REQUEST};
use rustix::fs::{Mode, OFlags};
use twox_hash::XxHash3_64;

/// An open file. It stays readable if garbage collection removes its path.
pub(crate) struct BlockFile {
    file: File,
    pub(crate) size: u64,
    pub(crate) executable: bool,
}

impl BlockFile {
    /// Returns `None` for anything but a regular file. A store path may be a link to a file outside the store.
    pub(crate) fn open(path: &Path) -> io::Result<Option<Self>> {
        let metadata = path.symlink_metadata()?;
        if !metadata.is_file() {
            return Ok(None);
        }
        let file =
            rustix::fs::open(path, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?
                .into();
        Ok(Some(Self { file, size: metadata.len(), executable: metadata.mode() & 0o100 != 0 }))
    }

    /// Appends blocks to `out`, with one read for each consecutive run. The file's last block is padded with zeros.
    pub(crate) fn read(&self, numbers: &[u32], out: &mut Vec<u8>) -> io::Result<()> {
        for run in numbers.chunk_by(|number, next| number.checked_add(1) == Some(*next)) {
            let offset = u64::from(run.first().copied().unwrap_or_default()) * BLOCK_BYTES as u64;
            let (start, length) = (out.len(), run.len() * BLOCK_BYTES);
            let present =
                usize::try_from(self.size.saturating_sub(offset)).map_or(length, |left| left.min(length));
            if length - present >= BLOCK_BYTES {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "a block is past the end of the file",
                ));
            }
            out.resize(start + length, 0);
            self.file.read_exact_at(out.get_mut(start..start + present).unwrap_or_default(), offset)?;
        }
        Ok(())
    }

    /// The hash only finds equal blocks. A collision is caught by the NAR hash, so it need not be cryptographic.
    pub(crate) fn hashes(&self, blocks: Range<u32>) -> io::Result<Vec<u64>> {
        let (mut hashes, mut buffer) = (Vec::with_capacity(blocks.len()), Vec::new());
        for numbers in blocks.collect::<Vec<_>>().chunks(BLOCKS_PER_REQUEST) {
            buffer.clear();
            self.read(numbers, &mut buffer)?;
            hashes.extend(buffer.chunks(BLOCK_BYTES).map(XxHash3_64::oneshot));
        }
        Ok(hashes)
    }
}
