//! Reads and corrupts a node's log from outside the node.

use std::collections::BTreeMap;

use blixard_raft::inspect;

use crate::disk::Disk;

/// Removes the vote from a log, as if it had never been written.
pub(crate) fn forget_the_vote(disk: &Disk) {
    // A log that was never written has no vote.
    let _: Option<()> = inspect::forget_the_vote(disk.log());
}

/// Returns the log's entries as stored on disk.
pub(crate) fn log(disk: &Disk) -> BTreeMap<u64, Vec<u8>> {
    let entries = inspect::entries(disk.log());
    entries.into_iter().flatten().collect()
}
