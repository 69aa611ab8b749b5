//! Plans a delta transfer: which local file is the base, which blocks it lacks, and whether to compress them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use blixard_model::{Manifest, PathRecord, StorePath, VmId};

use super::gc_roots::generation_of;
use crate::store::gc_roots::RootName;

/// The block size of erofs, which aligns compressed data to its blocks.
pub const BLOCK_BYTES: usize = 4096;
/// Smaller store paths are always sent whole.
pub const FILE_BYTES_MIN: u64 = 8 << 20;
pub const HASHES_PER_REQUEST: u32 = 4096;
pub const BLOCKS_PER_REQUEST: usize = 64;
/// Only the first 8 GiB of a base are used, which limits its index to 24 MiB.
pub const BASE_BLOCKS_MAX: u32 = 2 << 20;
/// Listing a closure starts Nix, so only this many are searched for a base.
const RUNNERS_MAX: usize = 4;

/// The runners whose closures may contain a base, best first: the VM's own newest generation, then those of its
/// tenant's other VMs, then those of other tenants.
pub fn base_runners(vm: &VmId, roots: Vec<(RootName, StorePath)>) -> Vec<StorePath> {
    let mut found: Vec<_> =
        roots.into_iter().filter_map(|(name, path)| Some((generation_of(&name)?, path))).collect();
    found.sort_by_key(|((id, generation), _)| (id != vm, id.tenant() != vm.tenant(), Reverse(*generation)));
    let mut vms = BTreeSet::new();
    let mut runners = BTreeSet::new();
    found.retain(|((id, _), runner)| vms.insert(id.clone()) && runners.insert(runner.clone()));
    found.into_iter().take(RUNNERS_MAX).map(|(_, runner)| runner).collect()
}

/// The large paths of a closure, best base first: those with the wanted path's name, then those closest in size.
pub fn base_paths(wanted: &PathRecord, closure: &Manifest) -> Vec<StorePath> {
    fn name(record: &PathRecord) -> Option<&str> {
        Some(record.path.basename().split_once('-')?.1)
    }
    let mut large: Vec<_> =
        closure.records().iter().filter(|record| record.nar_size >= FILE_BYTES_MIN).collect();
    large.sort_by_key(|record| (name(record) != name(wanted), record.nar_size.abs_diff(wanted.nar_size)));
    large.into_iter().map(|record| record.path.clone()).collect()
}

/// A block's hash and its number. The hash is an array, so that an entry takes 12 bytes instead of 16.
pub type IndexEntry = ([u8; 8], u32);

/// Finds the blocks of a base file by their hash.
#[derive(Debug, Default)]
pub struct BaseIndex(Vec<IndexEntry>);

impl BaseIndex {
    pub fn new(mut entries: Vec<IndexEntry>) -> Self {
        entries.sort_unstable_by_key(|&(hash, _)| u64::from_le_bytes(hash));
        Self(entries)
    }

    pub fn find(&self, hash: u64) -> Option<u32> {
        let at = self.0.binary_search_by_key(&hash, |&(hash, _)| u64::from_le_bytes(hash)).ok()?;
        Some(self.0.get(at)?.1)
    }
}

/// Consecutive blocks of the new file that need at most one request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// For each block, its number in the base, or `None` if it is the next of `missing`.
    pub sources: Vec<Option<u32>>,
    /// The numbers of the blocks to request.
    pub missing: Vec<u32>,
}

/// Divides the blocks from number `first` on into batches.
pub fn batches(first: u32, sources: impl IntoIterator<Item = Option<u32>>) -> Vec<Batch> {
    let mut full = Vec::new();
    let mut batch = Batch::default();
    for (source, number) in sources.into_iter().zip(first..) {
        if source.is_none() {
            if batch.missing.len() == BLOCKS_PER_REQUEST {
                full.push(std::mem::take(&mut batch));
            }
            batch.missing.push(number);
        }
        batch.sources.push(source);
    }
    full.push(batch);
    full
}

/// The recent rate at which a peer has delivered blocks while the receiver was waiting for them.
#[derive(Debug, Default)]
pub struct LinkSpeed {
    bytes: u128,
    waited_us: u128,
}

impl LinkSpeed {
    /// Bytes per microsecond, or MB/s. One core compresses several times faster, so compression cannot make a link
    /// look this slow.
    const SLOW: u128 = 30;
    /// A few responses measure the round trip, not the rate.
    const SAMPLE_BYTES: u128 = 512 << 10;
    const WINDOW_BYTES: u128 = 16 << 20;

    pub fn record(&mut self, bytes: usize, waited: Duration) {
        self.bytes += bytes as u128;
        self.waited_us += waited.as_micros();
        if self.bytes > Self::WINDOW_BYTES {
            (self.bytes, self.waited_us) = (self.bytes / 2, self.waited_us / 2);
        }
    }

    pub fn gains_from_compression(&self) -> bool {
        self.bytes >= Self::SAMPLE_BYTES && self.bytes < self.waited_us * Self::SLOW
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::Sha256Hash;

    use super::*;
    use crate::fixture::store_path as path;

    #[test]
    fn own_newest_generation_is_the_first_base() {
        let roots = [
            ("vms/blog/web/30", "c"),
            ("vms/shop/db/20", "b"),
            ("vms/shop/db2/1", "b"),
            ("vms/shop/web/9", "old"),
            ("vms/shop/web/10", "a"),
            ("uploads/1/x", "x"),
        ];
        let roots = roots.map(|(name, runner)| (RootName(name.to_owned()), path(runner)));
        assert_eq!(base_runners(&"shop/web".parse().unwrap(), roots.into()), ["a", "b", "c"].map(path));
    }

    #[test]
    fn base_with_the_same_name_beats_a_closer_size() {
        let record = |name, mib: u64| PathRecord {
            path: path(name),
            nar_hash: Sha256Hash::of(b""),
            nar_size: mib << 20,
            references: [].into(),
        };
        let root =
            PathRecord { references: ["disk", "initrd", "qemu"].map(path).into(), ..record("runner", 1) };
        let closure = Manifest::new(
            path("runner"),
            vec![record("disk", 300), record("initrd", 20), record("qemu", 600), root],
        );
        assert_eq!(base_paths(&record("disk", 600), &closure.unwrap()), ["disk", "qemu", "initrd"].map(path));
    }

    #[test]
    fn batches_cover_all_blocks_within_the_request_limit() {
        let sources: Vec<_> = (0..260).map(|number| (number % 2 == 1).then_some(number)).collect();
        let batches = batches(1000, sources.clone());
        let requests: Vec<_> = batches.iter().map(|batch| (batch.missing[0], batch.missing.len())).collect();
        assert_eq!(requests, [(1000, 64), (1128, 64), (1256, 2)]);
        assert_eq!(batches.into_iter().flat_map(|batch| batch.sources).collect::<Vec<_>>(), sources);
    }

    #[test]
    fn compression_follows_the_recent_speed() {
        let mut link = LinkSpeed::default();
        for (responses, each_ms, expected) in [(1, 20, false), (1000, 20, true), (100, 2, false)] {
            (0..responses).for_each(|_| link.record(256 << 10, Duration::from_millis(each_ms)));
            assert_eq!(link.gains_from_compression(), expected, "{responses}");
        }
    }
}
