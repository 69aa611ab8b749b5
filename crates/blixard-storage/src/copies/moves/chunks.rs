//! Reads and writes an image in chunks.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::data::state::Image;
use blixard_core::ports::copies::CopyError;
use blixard_model::{Sha256Hash, VmId, VolumeName};

use crate::copies::file::{
    BLOCK_BYTES, CHUNK, CHUNK_BYTES, is_zero, read_chunk, reopen_direct, write_sparse,
};
use crate::copies::sparse::DataRanges;
use crate::disk::{blocking, failed};
use crate::image::VmDir;
use crate::register::Register;

/// The digest of a chunk that is all zeros, whether or not it is a hole.
const ZEROS: Sha256Hash = Sha256Hash([0; 32]);

/// An open image of a VM.
#[derive(Debug)]
pub(super) struct Chunks {
    pub(super) file: File,
    /// Reads the disk itself, and fills no page cache.
    direct: Option<File>,
    ranges: DataRanges,
    pub(super) path: PathBuf,
}

impl Chunks {
    /// Fails unless the register has this instance of the volume.
    pub(super) fn open(
        state_dir: &Path,
        vm: &VmId,
        name: &VolumeName,
        image: &Image,
    ) -> Result<Self, CopyError> {
        let (vm_dir, register) = (VmDir::make(state_dir, vm)?, Register::read(state_dir, vm)?);
        let is_own = register.get(name).is_some_and(|entry| entry.instance == image.instance);
        let path = vm_dir.path_of(&image.image);
        let file = match vm_dir.open(&image.image)? {
            Some(file) if is_own => file,
            _ => return Err(CopyError::Missing { volume: name.clone(), path }),
        };
        Ok(Self { direct: reopen_direct(&file), ranges: DataRanges::default(), file, path: path.into() })
    }

    /// The size, and the disk space that the image uses.
    pub(super) fn sizes(&self) -> Result<(u64, u64), CopyError> {
        let found = self.file.metadata().map_err(failed("inspect", &self.path))?;
        Ok((found.len(), found.blocks() * 512))
    }

    /// Runs blocking I/O.
    pub(super) async fn with<T: Send + 'static>(
        self: &Arc<Self>,
        action: &'static str,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, CopyError> {
        let image = Arc::clone(self);
        blocking(move || work(&image).map_err(failed(action, &image.path))).await
    }

    /// Calls `read` with the data of a chunk, unless that is all zeros.
    fn inspect<T>(
        &self,
        chunk: u64,
        memory: &mut [u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<Option<T>> {
        let (offset, size) = (chunk.saturating_mul(CHUNK_BYTES), self.file.metadata()?.len());
        let range = self.ranges.next(&self.file, offset, size, CHUNK_BYTES)?;
        let Some(range) = range.filter(|range| range.start == offset) else { return Ok(None) };
        let bytes = read_chunk(&self.file, self.direct.as_ref(), &range, memory)?;
        Ok((!bytes.chunks(BLOCK_BYTES).all(is_zero)).then(|| read(bytes)))
    }

    /// The first chunk from `chunk` on that is not all zeros.
    pub(super) fn next(&self, mut chunk: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        let (size, mut memory) = (self.file.metadata()?.len(), vec![0; CHUNK + BLOCK_BYTES]);
        while let Some(range) = self.ranges.next(&self.file, chunk * CHUNK_BYTES, size, CHUNK_BYTES)? {
            chunk = range.start / CHUNK_BYTES;
            if let Some(data) = self.inspect(chunk, &mut memory, <[u8]>::to_vec)? {
                return Ok(Some((chunk, data)));
            }
            chunk += 1;
        }
        Ok(None)
    }

    pub(super) fn digests(&self, chunks: &[u64]) -> io::Result<Vec<Sha256Hash>> {
        let mut memory = vec![0; CHUNK + BLOCK_BYTES];
        let (size, mut hole) = (self.file.metadata()?.len(), 0..0);
        let digest = |&chunk: &u64| {
            let offset = chunk.saturating_mul(CHUNK_BYTES);
            if !hole.contains(&offset) {
                let data = self.ranges.next(&self.file, offset, size, CHUNK_BYTES)?;
                hole = offset..data.map_or(size, |data| data.start);
            }
            if hole.contains(&offset) {
                return Ok(ZEROS);
            }
            Ok(self.inspect(chunk, &mut memory, blixard_core::hash::sha256)?.unwrap_or(ZEROS))
        };
        chunks.iter().map(digest).collect()
    }

    /// Writes the blocks of a chunk that are not zero.
    pub(super) fn write(&self, chunk: u64, data: &[u8]) -> io::Result<()> {
        let (offset, size) = (chunk.saturating_mul(CHUNK_BYTES), self.file.metadata()?.len());
        if data.len() > CHUNK || offset.saturating_add(data.len() as u64) > size {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        write_sparse(&self.file, data, offset)
    }
}
