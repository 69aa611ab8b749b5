//! Prints the index and hash of each entry in a node's log file.

use std::path::Path;

use anyhow::Context as _;
use blixard_model::Sha256Hash;
use blixard_raft::inspect;

pub(crate) fn print(file: &Path) -> anyhow::Result<()> {
    let entries = inspect::entries_of(file).with_context(|| format!("cannot read {}", file.display()))?;
    for (index, record) in entries {
        println!("{index} {}", Sha256Hash::of(&record));
    }
    Ok(())
}
