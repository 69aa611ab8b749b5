//! Finds the blocks that the committed transactions of a jbd2 journal replace.
//!
//! An image is from one instant, and a commit is written after its blocks, so the checksums need not be read.

use std::collections::BTreeMap;
use std::io;

use super::{Ext4, ReadAt, damaged, locate, to_usize, unsupported};

const MAGIC: [u8; 4] = [0xc0, 0x3b, 0x39, 0x98];
const DESCRIPTOR: u64 = 1;
const COMMIT: u64 = 2;
const REVOCATION: u64 = 5;

const HAS_REVOCATIONS: u64 = 0x1;
const WIDE: u64 = 0x2;
const CHECKSUMS_2: u64 = 0x8;
const CHECKSUMS_3: u64 = 0x10;

const ESCAPED: u64 = 1;
const SAME_UUID: u64 = 2;
const LAST: u64 = 8;

/// A big-endian number.
fn number(bytes: &[u8], at: usize, length: usize) -> u64 {
    bytes.iter().skip(at).take(length).fold(0, |sum, &byte| sum << 8 | u64::from(byte))
}

/// The newer contents of a block.
pub(super) struct Copy {
    block: u64,
    /// Whether they begin with the journal's own magic number, which is stored as zeros.
    is_escaped: bool,
}

impl Copy {
    pub(super) fn read(&self, system: &Ext4<impl ReadAt>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; to_usize(system.block_bytes)];
        system.disk.fill(&mut bytes, self.block * system.block_bytes)?;
        if self.is_escaped
            && let Some(start) = bytes.first_chunk_mut()
        {
            *start = MAGIC;
        }
        Ok(bytes)
    }
}

pub(super) fn replay(system: &Ext4<impl ReadAt>) -> io::Result<BTreeMap<u64, Copy>> {
    let extents = system.extents(&system.inode(system.field(0xe0, 4))?)?;
    let on_disk = |index| locate(&extents, index).map(|(block, _)| block).ok_or_else(damaged);
    let header =
        Some(system.block(on_disk(0)?)?).filter(|header| header.starts_with(&MAGIC)).ok_or_else(damaged)?;
    let [length, first, mut sequence, start, features] =
        [0x10, 0x14, 0x18, 0x1c, 0x28].map(|at| number(&header, at, 4));
    if features & !(HAS_REVOCATIONS | WIDE | CHECKSUMS_2 | CHECKSUMS_3) != 0 {
        return Err(unsupported("its journal has fast or asynchronous commits"));
    }
    let bytes_if = |feature, bytes: usize| if features & feature == 0 { 0 } else { bytes };
    let tag_bytes = (8 + bytes_if(WIDE, 4) + bytes_if(CHECKSUMS_2, 2)).max(bytes_if(CHECKSUMS_3, 16));
    // The journal is a ring. One that starts at 0 is empty.
    let mut ring = (start..length).chain(first..start).take_while(|_| start != 0).map(on_disk);
    let (mut replayed, mut written, mut revoked) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    while let Some(block) = ring.next() {
        let bytes = system.block(block?)?;
        match number(&bytes, 4, 4) {
            _ if !bytes.starts_with(&MAGIC) || number(&bytes, 8, 4) != sequence & 0xffff_ffff => break,
            DESCRIPTOR => {
                let mut at = 12;
                while at + tag_bytes + bytes_if(CHECKSUMS_2 | CHECKSUMS_3, 4) <= bytes.len() {
                    let target = number(&bytes, at + 8, bytes_if(WIDE, 4)) << 32 | number(&bytes, at, 4);
                    let flags = number(&bytes, at + 6, 2);
                    let block = ring.next().ok_or_else(damaged)??;
                    written.insert(target, Copy { block, is_escaped: flags & ESCAPED != 0 });
                    at += tag_bytes + if flags & SAME_UUID == 0 { 16 } else { 0 };
                    if flags & LAST != 0 {
                        break;
                    }
                }
            }
            REVOCATION => {
                let records = bytes.get(16..to_usize(number(&bytes, 12, 4))).ok_or_else(damaged)?;
                revoked.extend(records.chunks(4 + bytes_if(WIDE, 4)).map(|record| number(record, 0, 8)));
            }
            COMMIT => {
                replayed.extend(std::mem::take(&mut written));
                // A revoked block may hold a file's data by now, also if an earlier transaction has written it.
                for block in revoked.drain(..) {
                    replayed.remove(&block);
                }
                sequence += 1;
            }
            _ => break,
        }
    }
    Ok(replayed)
}
