//! Writes the blocks of one volume that differ from its last backup. A base is the difference from an empty disk.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use blixard_model::{Sha256Hash, VolumeName};
use reflink_copy::ReflinkBlockBuilder;

use super::hashes::{Hash, Scan, ZERO, checksum, hash, read_list, write_list};
use super::qcow2::{
    self, BLOCK, BLOCK_BYTES, ENTRIES, Layer, OFFSET, READS_AS_ZERO, Run, SECTION, SECTION_BYTES, UNSHARED,
};
use crate::copies::file::{self, SYNC_BYTES};
use crate::disk::Pulse;

/// The cause of an error after which the volume needs a new base.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NeedsBase(&'static str);

fn damaged_hashes() -> io::Error {
    io::Error::other(NeedsBase("the hashes of its last backup are damaged"))
}

/// The files with a volume's hashes, and with the digests of their sections.
pub(super) fn hash_files(dir: &Path, volume: &VolumeName) -> [PathBuf; 2] {
    ["hashes", "digests"].map(|kind| dir.join(format!("{volume}.{kind}")))
}

/// The last backup of a volume.
pub(super) struct Parent {
    pub(super) hash_files: [PathBuf; 2],
    pub(super) checksum: Option<Sha256Hash>,
    /// How large the delta may become.
    pub(super) room_bytes: u64,
}

pub(super) struct Delta {
    file: File,
    size: u64,
    /// The end of the data in the file, and how much of it is synced.
    end: u64,
    synced: u64,
    room_bytes: u64,
    old_hashes: Option<File>,
    /// These two have only the changed sections. In memory, they would take 3 GB for a volume of 500 GB.
    new_hashes: File,
    tables: File,
    digests: Vec<Hash>,
    is_changed: Vec<bool>,
    digests_path: PathBuf,
}

impl Delta {
    /// `file` is empty. `work` gets the new hashes.
    pub(super) fn new(
        file: File,
        size: u64,
        work: &Path,
        volume: &VolumeName,
        parent: Option<Parent>,
    ) -> io::Result<Self> {
        let (mut digests, mut old_hashes, mut room_bytes) = (Vec::new(), None, u64::MAX);
        if let Some(parent) = parent {
            let [hashes, stored] = parent.hash_files;
            digests = fs::read(stored).unwrap_or_default().as_chunks().0.to_vec();
            (old_hashes, room_bytes) = (File::open(hashes).ok(), parent.room_bytes);
            if Some(checksum(&digests)) != parent.checksum {
                return Err(damaged_hashes());
            }
        }
        digests.resize(usize::try_from(size.div_ceil(SECTION_BYTES)).map_err(io::Error::other)?, ZERO);
        let [hashes, digests_path] = hash_files(work, volume);
        Ok(Self {
            file,
            size,
            end: BLOCK_BYTES,
            synced: 0,
            room_bytes,
            old_hashes,
            new_hashes: File::create_new(hashes)?,
            tables: File::create_new(work.join(format!("{volume}.tables")))?,
            is_changed: vec![false; digests.len()],
            digests,
            digests_path,
        })
    }

    /// Compares a whole raw image. A copy that nothing else uses shares its blocks with the delta, or is freed meanwhile.
    pub(super) fn scan(&mut self, image: &File, is_own_copy: bool, pulse: &Pulse) -> io::Result<()> {
        let mut scan = Scan::new(image)?;
        for section in 0..self.size.div_ceil(SECTION_BYTES) {
            let (offset, data) = (section * SECTION_BYTES, scan.read(section)?);
            let whole = Run { range: 0..SECTION, source: data.map(|_| offset) };
            self.update(section, data.unwrap_or_default(), &[whole], is_own_copy.then_some(image))?;
            if is_own_copy && data.is_some() {
                drop(file::punch(image, offset, SECTION_BYTES));
            }
            pulse(offset, self.size)?;
        }
        Ok(())
    }

    /// Compares the blocks that a hypervisor has copied, and frees them. They replace scanned ones. Returns their size.
    pub(super) fn merge(&mut self, changes: File, pulse: &Pulse) -> io::Result<u64> {
        let (mut layer, mut data, mut bytes) = (Layer::qcow2(changes)?, vec![0; SECTION], 0);
        for section in 0..self.size.div_ceil(SECTION_BYTES) {
            let runs = layer.runs(section)?;
            for Run { range, source } in &runs {
                let length = range.len().next_multiple_of(BLOCK);
                bytes += range.len() as u64;
                if let Some((source, blocks)) = source.zip(data.get_mut(range.start..range.start + length)) {
                    let (payload, rest) = blocks.split_at_mut(range.len());
                    rest.fill(0);
                    layer.file.read_exact_at(payload, source)?;
                    drop(file::punch(&layer.file, source, length as u64));
                }
            }
            self.update(section, &data, &runs, None)?;
            pulse(section * SECTION_BYTES, self.size)?;
        }
        Ok(bytes)
    }

    /// `data` has the section's bytes for the runs that are not zeros, and so has `shared` at the section's offset.
    fn update(&mut self, section: u64, data: &[u8], runs: &[Run], shared: Option<&File>) -> io::Result<()> {
        let index = usize::try_from(section).map_err(io::Error::other)?;
        let digest = self.digests.get_mut(index).ok_or(io::ErrorKind::InvalidInput)?;
        let is_changed = self.is_changed.get_mut(index).ok_or(io::ErrorKind::InvalidInput)?;
        if runs.iter().all(|run| run.source.is_none() && *digest == ZERO) {
            return Ok(());
        }
        let stored = if *is_changed { Some(&self.new_hashes) } else { self.old_hashes.as_ref() };
        let list = if *digest == ZERO { None } else { stored.and_then(|file| read_list(file, section).ok()) };
        let mut list = list.unwrap_or_else(|| vec![ZERO; ENTRIES]);
        if hash(list.as_flattened()) != *digest {
            return Err(damaged_hashes());
        }
        let mut table = if *is_changed {
            qcow2::read_table(&self.tables, section * BLOCK_BYTES, ENTRIES)?
        } else {
            vec![0; ENTRIES]
        };
        let (mut writes, mut differs) = (Vec::<(Range<usize>, u64)>::new(), false);
        for run in runs {
            let entries = list.iter_mut().zip(&mut table).skip(run.range.start / BLOCK);
            for (start, (known, entry)) in run.range.clone().step_by(BLOCK).zip(entries) {
                let found = run.source.and(data.get(start..start + BLOCK)).map_or(ZERO, hash);
                if found == std::mem::replace(known, found) {
                    continue;
                }
                differs = true;
                if found == ZERO {
                    *entry |= READS_AS_ZERO;
                    continue;
                }
                let at = Some(*entry & OFFSET).filter(|at| *at != 0).unwrap_or(self.end);
                (*entry, self.end) = (at | UNSHARED, self.end.max(at + BLOCK_BYTES));
                match writes.last_mut() {
                    Some((range, first)) if range.end == start && *first + range.len() as u64 == at => {
                        range.end += BLOCK;
                    }
                    _ => writes.push((start..start + BLOCK, at)),
                }
            }
        }
        if !differs {
            return Ok(());
        }
        (*digest, *is_changed) = (hash(list.as_flattened()), true);
        write_list(&self.new_hashes, section, &list)?;
        qcow2::write_table(&self.tables, section * BLOCK_BYTES, &table)?;
        for (range, at) in writes {
            let is_shared = shared.zip(NonZeroU64::new(range.len() as u64)).is_some_and(|(image, length)| {
                let from = section * SECTION_BYTES + range.start as u64;
                let clone = ReflinkBlockBuilder::new(image, &self.file, length);
                clone.from_offset(from).to_offset(at).reflink_block().is_ok()
            });
            if !is_shared {
                self.file.write_all_at(data.get(range).unwrap_or_default(), at)?;
            }
        }
        if self.end > self.room_bytes {
            return Err(io::Error::other(NeedsBase("its deltas would exceed half of their base")));
        }
        if self.end >= self.synced + SYNC_BYTES {
            self.synced = self.end;
            file::flush(&self.file)?;
        }
        Ok(())
    }

    /// Completes the file on top of the one named `below`. Returns the disk's checksum.
    pub(super) fn finish(self, below: &str) -> io::Result<Sha256Hash> {
        let changed = (0..).zip(&self.is_changed).filter(|(_, is_changed)| **is_changed);
        let tables = changed.map(|(section, _)| {
            Ok((section, qcow2::read_table(&self.tables, section * BLOCK_BYTES, ENTRIES)?))
        });
        let below = (!below.is_empty()).then_some(qcow2::BackingFile { name: below, format: "qcow2" });
        qcow2::complete(&self.file, self.end, self.size, below, tables)?;
        let digests = File::create_new(self.digests_path)?;
        digests.write_all_at(self.digests.as_flattened(), 0)?;
        self.tables.set_len(0)?;
        [self.file, self.new_hashes, digests].iter().try_for_each(File::sync_all)?;
        Ok(checksum(&self.digests))
    }
}

/// Updates a volume's kept hashes with those of an uploaded delta. It can be repeated after any interruption.
pub(super) fn keep_hashes(work: &Path, kept: &Path, volume: &VolumeName, is_base: bool) -> io::Result<()> {
    let ([new_hashes, new_digests], [hashes, digests]) = (hash_files(work, volume), hash_files(kept, volume));
    let (new_hashes, new_digests) = (File::open(new_hashes)?, fs::read(new_digests)?);
    let open = |path| File::options().write(true).create(true).truncate(is_base).open(path);
    let (hashes, stored) = (open(&hashes)?, open(&digests)?);
    let old = fs::read(&digests)?;
    let old = old.as_chunks().0.iter().chain(std::iter::repeat(&ZERO));
    let digests = new_digests.as_chunks::<16>().0.iter().zip(old);
    for (section, _) in (0..).zip(digests).filter(|(_, (new, old))| new != old) {
        write_list(&hashes, section, &read_list(&new_hashes, section)?)?;
    }
    hashes.sync_all()?;
    stored.write_all_at(&new_digests, 0).and_then(|()| stored.sync_all())
}
