//! Reads and writes the subset of qcow2 that backups and overlays use: version 3, clusters of 4 KiB, and no optional feature.
//!
//! QEMU's `docs/interop/qcow2.rst` defines the format. The name of a backing file is written, but never read.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

pub(crate) const BLOCK: usize = 4096;
pub(crate) const BLOCK_BYTES: u64 = BLOCK as u64;
/// The entries in one block of a table.
pub(crate) const ENTRIES: usize = BLOCK / 8;
/// The part of a disk that one L2 table describes.
pub(crate) const SECTION: usize = ENTRIES * BLOCK;
pub(crate) const SECTION_BYTES: u64 = SECTION as u64;
/// QEMU limits the size of its tables, which with these clusters allows a little less than 8 TiB.
pub(crate) const SIZE_MAX: u64 = 8000 << 30;

const MAGIC: &[u8] = b"QFI\xfb\0\0\0\x03";
const CLUSTER_BITS: u64 = 12;
pub(super) const OFFSET: u64 = 0x00ff_ffff_ffff_f000;
pub(super) const READS_AS_ZERO: u64 = 1;
pub(crate) const UNSHARED: u64 = 1 << 63;

/// A file that may be in a repository.
pub(crate) trait ReadAt: Send {
    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
}

impl ReadAt for File {
    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is not a plain qcow2 file")
}

/// How many of `max` bytes from `offset` are before `end`.
pub(crate) fn length_before(end: u64, offset: u64, max: usize) -> usize {
    usize::try_from(end.saturating_sub(offset)).map_or(max, |left| left.min(max))
}

pub(super) fn read_table(file: &impl ReadAt, offset: u64, count: usize) -> io::Result<Vec<u64>> {
    let mut bytes = vec![0; count * 8];
    file.fill(&mut bytes, offset)?;
    Ok(bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
}

pub(super) fn write_table(file: &File, offset: u64, entries: &[u64]) -> io::Result<()> {
    let words: Vec<_> = entries.iter().map(|entry| entry.to_be_bytes()).collect();
    file.write_all_at(words.as_flattened(), offset)
}

/// Adjacent bytes of a section.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) range: Range<usize>,
    /// Their offset in the file. `None` for zeros.
    pub(crate) source: Option<u64>,
}

/// One file of a chain. Its contents are untrusted.
pub(crate) struct Layer<F> {
    pub(crate) file: F,
    /// The size of the disk.
    pub(crate) size: u64,
    /// The offset of the L1 table. `None` in a raw file.
    directory: Option<u64>,
    /// One block of that table, and its first section.
    cached: (u64, Vec<u64>),
}

impl<F: ReadAt> Layer<F> {
    pub(crate) const fn raw(file: F, size: u64) -> Self {
        Self { file, size, directory: None, cached: (u64::MAX, Vec::new()) }
    }

    pub(crate) fn qcow2(file: F) -> io::Result<Self> {
        let [magic, _, cluster_bits, size, sections, directory, _, _, _, 0] = read_table(&file, 0, 10)?[..]
        else {
            return Err(invalid());
        };
        // The upper half of `sections` is the method of encryption.
        let is_plain = magic.to_be_bytes() == MAGIC
            && cluster_bits & 0xffff_ffff == CLUSTER_BITS
            && (size.div_ceil(SECTION_BYTES)..=1 << 22).contains(&sections)
            && directory & !OFFSET == 0;
        if is_plain {
            Ok(Self { directory: Some(directory), ..Self::raw(file, size) })
        } else {
            Err(invalid())
        }
    }

    pub(crate) const fn sections(&self) -> u64 {
        self.size.div_ceil(SECTION_BYTES)
    }

    /// The parts of a section that this file replaces.
    pub(crate) fn runs(&mut self, section: u64) -> io::Result<Vec<Run>> {
        let (length, mut runs) =
            (length_before(self.size, section * SECTION_BYTES, SECTION), Vec::<Run>::new());
        if length == 0 {
            return Ok(runs);
        }
        let Some(directory) = self.directory else {
            return Ok(vec![Run { range: 0..length, source: Some(section * SECTION_BYTES) }]);
        };
        let first = section - section % ENTRIES as u64;
        if self.cached.0 != first {
            let count = length_before(self.sections(), first, ENTRIES);
            self.cached = (first, read_table(&self.file, directory + first * 8, count)?);
        }
        let table = self.cached.1.get(length_before(section, first, ENTRIES)).ok_or_else(invalid)? & OFFSET;
        if table == 0 {
            return Ok(runs);
        }
        for (start, entry) in (0..length).step_by(BLOCK).zip(read_table(&self.file, table, ENTRIES)?) {
            if entry & !(OFFSET | READS_AS_ZERO | UNSHARED) != 0 {
                return Err(invalid());
            }
            let (source, end) =
                ((entry & READS_AS_ZERO == 0).then_some(entry & OFFSET), length.min(start + BLOCK));
            match runs.last_mut() {
                _ if source == Some(0) => {}
                Some(last)
                    if last.range.end == start
                        && last.source.map(|at| at + last.range.len() as u64) == source =>
                {
                    last.range.end = end;
                }
                _ => runs.push(Run { range: start..end, source }),
            }
        }
        Ok(runs)
    }
}

/// The file that has the blocks which a qcow2 file lacks.
#[derive(Clone, Copy)]
pub(crate) struct BackingFile<'a> {
    pub(crate) name: &'a str,
    /// At most 8 bytes.
    pub(crate) format: &'a str,
}

/// Completes a file whose data is in the blocks from 1 to the offset `end`. `tables` has the sections with their L2 tables.
///
/// All tables follow the data, so that restic finds the same chunks in two bases.
pub(crate) fn complete(
    file: &File,
    mut end: u64,
    size: u64,
    below: Option<BackingFile<'_>>,
    tables: impl Iterator<Item = io::Result<(u64, Vec<u64>)>>,
) -> io::Result<()> {
    const COUNTS: u64 = BLOCK_BYTES / 2;
    const NAME_OFFSET: u64 = 128;
    let (directory, sections) = (end, size.div_ceil(SECTION_BYTES));
    end += (sections * 8).next_multiple_of(BLOCK_BYTES);
    for table in tables {
        let (section, entries) = table?;
        write_table(file, end, &entries)?;
        write_table(file, directory + section * 8, &[end | UNSHARED])?;
        end += BLOCK_BYTES;
    }
    // Each block is used once, including those that count the uses.
    let index_blocks = |counting: u64| counting.div_ceil(ENTRIES as u64);
    let total = |counting| end / BLOCK_BYTES + counting + index_blocks(counting);
    let mut counting = 1;
    while counting * COUNTS < total(counting) {
        counting += 1;
    }
    let index = end + counting * BLOCK_BYTES;
    for number in 0..counting {
        let (at, used) =
            (end + number * BLOCK_BYTES, length_before(total(counting), number * COUNTS, BLOCK / 2));
        file.write_all_at(&[0, 1].repeat(used), at)?;
        write_table(file, index + number * 8, &[at])?;
    }
    file.set_len(total(counting) * BLOCK_BYTES)?;
    let name_offset = if below.is_some() { NAME_OFFSET } else { 0 };
    // Fields of 32 bits share a word. The last one has the width of a count, and the header's length.
    let header = [
        name_offset,
        below.map_or(0, |below| below.name.len() as u64) << 32 | CLUSTER_BITS,
        size,
        sections,
        directory,
        index,
        index_blocks(counting) << 32,
        0,
        0,
        0,
        0,
        4 << 32 | 0x68,
    ];
    file.write_all_at(MAGIC, 0).and_then(|()| write_table(file, 8, &header))?;
    if let Some(BackingFile { name, format }) = below {
        // The extension that names the backing file's format.
        write_table(file, 0x68, &[0xe279_2aca << 32 | format.len() as u64])?;
        file.write_all_at(format.as_bytes(), 0x70)?;
        file.write_all_at(name.as_bytes(), NAME_OFFSET)?;
    }
    Ok(())
}
