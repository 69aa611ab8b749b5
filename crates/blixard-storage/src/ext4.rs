//! Reads an ext4 file system whose image is only available in pieces. The kernel's "ext4 Data Structures" defines it.
//!
//! A copy of a running guest has its newest metadata in the journal, so that is replayed in memory.

mod journal;
pub(crate) mod program;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, Read};

use crate::copies::backup::qcow2::{ReadAt, length_before};
use crate::tree::{Status, Tree};

const ROOT: u64 = 2;
/// The last field that is read ends here.
const INODE_BYTES: u64 = 0x8c;

const NEEDS_RECOVERY: u64 = 0x4;
const META_GROUPS: u64 = 0x10;
const EXTENTS: u64 = 0x40;
const WIDE: u64 = 0x80;
/// The incompatible features that do not change where data is, or that mark each inode which uses them.
const HARMLESS: u64 = 0x2 | 0x100 | 0x200 | 0x400 | 0x2000 | 0x4000 | 0x8000 | 0x1_0000 | 0x2_0000;

fn damaged() -> io::Error {
    io::Error::other("its file system is damaged; restore it under another name, and run e2fsck on an export")
}

fn unsupported(reason: &str) -> io::Error {
    io::Error::other(format!(
        "{reason}; `blixard volume export` writes the whole image, for a backup after `backup restore --as`"
    ))
}

/// A little-endian number. Bytes beyond the end count as 0.
pub(crate) fn number(bytes: &[u8], at: usize, length: usize) -> u64 {
    bytes.iter().skip(at).take(length).rev().fold(0, |sum, &byte| sum << 8 | u64::from(byte))
}

pub(crate) fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// The beginning of an inode, up to [`INODE_BYTES`].
struct Inode(Vec<u8>);

impl Inode {
    fn mode(&self) -> u64 {
        number(&self.0, 0, 2)
    }

    fn size(&self) -> u64 {
        number(&self.0, 0x6c, 4) << 32 | number(&self.0, 4, 4)
    }

    /// The UID and the GID.
    fn owner(&self) -> [u64; 2] {
        [(0x78, 2), (0x7a, 0x18)].map(|(high, low)| number(&self.0, high, 2) << 16 | number(&self.0, low, 2))
    }

    /// The seconds are signed. A large inode has two more bits, for the years after 2038.
    fn modified_s(&self) -> i64 {
        let seconds = (number(&self.0, 0x10, 4) << 32).cast_signed() >> 32;
        let epoch =
            if 0x80 + number(&self.0, 0x80, 2) >= INODE_BYTES { number(&self.0, 0x88, 1) & 3 } else { 0 };
        seconds + (epoch << 32).cast_signed()
    }

    /// The root of its extents, or a short link.
    fn inline(&self) -> &[u8] {
        self.0.get(0x28..0x64).unwrap_or_default()
    }
}

/// A file's written extents by their first block: the block on the disk, and their length.
type Extents = BTreeMap<u64, (u64, u64)>;

/// The disk's block for a file's block, and how many follow it.
fn locate(extents: &Extents, block: u64) -> Option<(u64, u64)> {
    let (first, (start, length)) = extents.range(..=block).next_back()?;
    (block < first + length).then(|| (start + block - first, first + length - block))
}

struct Ext4<D> {
    disk: D,
    superblock: Vec<u8>,
    block_bytes: u64,
    replayed: BTreeMap<u64, journal::Copy>,
}

impl<D: ReadAt> Ext4<D> {
    fn open(disk: D) -> io::Result<Self> {
        let mut system = Self { disk, superblock: Vec::new(), block_bytes: 1024, replayed: BTreeMap::new() };
        system.superblock = system.read(1024, 1024)?;
        if system.field(0x38, 2) != 0xef53 || !system.has(EXTENTS) {
            return Err(unsupported("it has no ext4 file system"));
        }
        if system.has(!(NEEDS_RECOVERY | META_GROUPS | EXTENTS | WIDE | HARMLESS))
            || system.field(0x18, 4) > 5
        {
            return Err(unsupported("its file system has an unsupported feature"));
        }
        system.block_bytes <<= system.field(0x18, 4);
        if system.has(NEEDS_RECOVERY) {
            system.replayed = journal::replay(&system)?;
            system.superblock = system.read(1024, 1024)?;
        }
        Ok(system)
    }

    fn field(&self, at: usize, length: usize) -> u64 {
        number(&self.superblock, at, length)
    }

    fn has(&self, features: u64) -> bool {
        self.field(0x60, 4) & features != 0
    }

    /// Reads within one block, or across blocks that the journal does not replace.
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        if let Some(copy) = self.replayed.get(&(offset / self.block_bytes)) {
            let within = to_usize(offset % self.block_bytes);
            return Ok(copy.read(self)?.into_iter().skip(within).take(length).collect());
        }
        let mut bytes = vec![0; length];
        self.disk.fill(&mut bytes, offset).map(|()| bytes)
    }

    fn block(&self, block: u64) -> io::Result<Vec<u8>> {
        self.read(block * self.block_bytes, to_usize(self.block_bytes))
    }

    fn inode(&self, id: u64) -> io::Result<Inode> {
        let (per_group, width) = (self.field(0x28, 4), if self.has(WIDE) { self.field(0xfe, 2) } else { 32 });
        if id == 0 || per_group == 0 || !(32..=1024).contains(&width) {
            return Err(damaged());
        }
        let (group, per_block) = ((id - 1) / per_group, self.block_bytes / width);
        let index = group / per_block;
        let block = if self.has(META_GROUPS) && index >= self.field(0x104, 4).max(1) {
            // The descriptors follow their first group's copy of the superblock. With `sparse_super`, an even group has none.
            let first = index * per_block;
            let has_copy =
                self.field(0x64, 4) & 1 == 0 || [self.field(0x24c, 4), self.field(0x250, 4)].contains(&first);
            self.field(0x14, 4) + first * self.field(0x20, 3) + u64::from(has_copy)
        } else {
            1024 / self.block_bytes + 1 + index
        };
        let start = block.checked_mul(self.block_bytes).ok_or_else(damaged)?;
        let descriptor = self.read(start + group % per_block * width, to_usize(width))?;
        let table = number(&descriptor, 0x28, 2) << 32 | number(&descriptor, 8, 4);
        let size = self.field(0x58, 2);
        let offset = table * self.block_bytes + (id - 1) % per_group * size;
        self.read(offset, to_usize(size.clamp(128, INODE_BYTES))).map(Inode)
    }

    fn extents(&self, inode: &Inode) -> io::Result<Extents> {
        const ENCRYPTED: u64 = 0x800;
        const HAS_EXTENTS: u64 = 0x8_0000;
        if number(&inode.0, 0x20, 4) & (ENCRYPTED | HAS_EXTENTS) != HAS_EXTENTS {
            return Err(unsupported("a file is encrypted, or has no extents"));
        }
        let mut extents = Extents::new();
        self.add_extents(inode.inline(), number(inode.inline(), 6, 2).min(5), &mut extents, &mut 0)
            .map(|()| extents)
    }

    /// `next` is the first block after the previous extent. Checking it bounds the work for a hostile tree.
    fn add_extents(&self, node: &[u8], depth: u64, extents: &mut Extents, next: &mut u64) -> io::Result<()> {
        /// A longer extent is allocated, but reads as zeros.
        const WRITTEN_MAX: u64 = 1 << 15;
        if (number(node, 0, 2), number(node, 6, 2)) != (0xf30a, depth) {
            return Err(damaged());
        }
        for entry in node.chunks(12).skip(1).take(to_usize(number(node, 2, 2))) {
            let (first, length) = (number(entry, 0, 4), number(entry, 4, 2));
            if first < *next {
                return Err(damaged());
            }
            if depth > 0 {
                self.add_extents(&self.block(number(entry, 4, 6))?, depth - 1, extents, next)?;
            } else if length <= WRITTEN_MAX {
                extents.insert(first, (number(entry, 6, 2) << 32 | number(entry, 8, 4), length));
            }
            *next = (first + 1).max(*next);
        }
        Ok(())
    }

    fn contents(&self, inode: &Inode) -> io::Result<Contents<'_, D>> {
        Ok(Contents { system: self, extents: self.extents(inode)?, offset: 0, size: inode.size() })
    }

    fn link(&self, inode: &Inode) -> io::Result<Vec<u8>> {
        if let Some(short) = inode.inline().get(..to_usize(inode.size())).filter(|text| text.len() < 60) {
            return Ok(short.to_vec());
        }
        let mut target = Vec::new();
        self.contents(inode)?.take(self.block_bytes).read_to_end(&mut target).map(|_| target)
    }

    /// The inode of each name, without `.` and `..`. The blocks of an index look empty.
    fn entries(&self, directory: &Inode) -> io::Result<BTreeMap<Vec<u8>, u64>> {
        let (extents, mut entries) = (self.extents(directory)?, BTreeMap::new());
        let blocks = extents.iter().flat_map(|(first, (start, length))| {
            (0..*length).map(move |index| (first + index, start + index))
        });
        for (_, block) in blocks.take_while(|(index, _)| index * self.block_bytes < directory.size()) {
            let block = self.block(block)?;
            let mut rest = block.as_slice();
            while !rest.is_empty() {
                let entry = rest.split_off(..to_usize(number(rest, 4, 2))).ok_or_else(damaged)?;
                let name = entry.get(8..8 + to_usize(number(entry, 6, 1))).ok_or_else(damaged)?;
                if number(entry, 0, 4) != 0 && !matches!(name, b"." | b"..") {
                    entries.insert(name.to_vec(), number(entry, 0, 4));
                }
            }
        }
        Ok(entries)
    }
}

struct Contents<'a, D> {
    system: &'a Ext4<D>,
    extents: Extents,
    offset: u64,
    size: u64,
}

impl<D: ReadAt> Read for Contents<'_, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let unit = self.system.block_bytes;
        let (block, within, wanted) =
            (self.offset / unit, self.offset % unit, length_before(self.size, self.offset, buffer.len()));
        let bytes = if let Some((start, count)) = locate(&self.extents, block) {
            let replayed = self.system.replayed.range(start + 1..start + count).next();
            let end = replayed.map_or(start + count, |(next, _)| *next);
            self.system.read(start * unit + within, length_before((end - start) * unit, within, wanted))?
        } else {
            let end = self.extents.range(block + 1..).next().map_or(self.size, |(next, _)| next * unit);
            vec![0; length_before(end, self.offset, wanted)]
        };
        self.offset += bytes.len() as u64;
        bytes.as_slice().read(buffer)
    }
}

impl<D: ReadAt> Tree for Ext4<D> {
    type Node = u64;

    fn status(&self, id: &u64) -> io::Result<Status> {
        let inode = self.inode(*id)?;
        let modified_s = inode.modified_s();
        Ok(Status { mode: inode.mode(), owner: inode.owner(), size: inode.size(), modified_s })
    }

    fn children(&self, id: &u64) -> io::Result<BTreeMap<Vec<u8>, u64>> {
        self.entries(&self.inode(*id)?)
    }

    fn target(&self, id: &u64) -> io::Result<Vec<u8>> {
        self.link(&self.inode(*id)?)
    }

    fn position(&self, id: &u64) -> io::Result<u64> {
        Ok(self.extents(&self.inode(*id)?)?.values().next().map_or(0, |(start, _)| *start))
    }

    fn reader(&self, id: &u64) -> io::Result<impl Read> {
        self.contents(&self.inode(*id)?)
    }
}
