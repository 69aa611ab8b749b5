//! Remembers the store paths whose GC roots Blixard has removed, and deletes only their closures.
//!
//! Each path is an empty file with the path's base name. The directory must be outside Nix's `gcroots`, where such a
//! file would be a root.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use blixard_core::ports::nix::NixCommandError;
use blixard_core::store::gc_roots::{RootName, generation_of};
use blixard_model::StorePath;

use crate::query::StoreQueries;

const STALE_AFTER: Duration = Duration::from_hours(1);

/// The directory that records the store paths whose GC roots Blixard has removed. If `None`, nothing is recorded.
#[derive(Debug, Clone)]
pub(crate) struct ReleasedPaths(pub(crate) Option<PathBuf>);

impl ReleasedPaths {
    pub(crate) fn add(&self, root: &RootName, path: &StorePath) -> io::Result<()> {
        let Some(dir) = &self.0 else { return Ok(()) };
        fs::create_dir_all(dir)?;
        let record = fs::File::create(dir.join(path.basename()))?;
        // A deleted generation is stale at once.
        if generation_of(root).is_some() { record.set_modified(UNIX_EPOCH) } else { Ok(()) }
    }

    /// Like [`Self::list`], without the sources and builds that were released recently.
    pub(crate) fn stale(&self) -> Vec<StorePath> {
        self.list().into_iter().filter(|path| self.age(path) >= Some(STALE_AFTER)).collect()
    }

    /// Drops the records of the store paths that no longer exist.
    pub(crate) fn prune(&self) {
        self.list();
    }

    fn age(&self, path: &StorePath) -> Option<Duration> {
        self.0.as_ref()?.join(path.basename()).metadata().ok()?.modified().ok()?.elapsed().ok()
    }

    /// Lists the store paths whose GC roots Blixard has removed, and drops the records of those that are no longer in
    /// the store.
    pub(crate) fn list(&self) -> Vec<StorePath> {
        let entries = self.0.iter().flat_map(fs::read_dir).flatten().flatten();
        let present = |entry: fs::DirEntry| {
            let path: StorePath = format!("/nix/store/{}", entry.file_name().to_str()?).parse().ok()?;
            if path.as_path().symlink_metadata().is_ok() {
                return Some(path);
            }
            // Ignore a failure to delete the record: it is harmless, and the next call tries again.
            let _ = fs::remove_file(entry.path());
            None
        };
        entries.filter_map(present).collect()
    }
}

/// Returns the garbage in the closures of the `released` store paths, with each path before those that it references.
/// Paths that other garbage refers to are left out, because Nix cannot delete them alone.
pub(crate) async fn own_garbage(
    queries: StoreQueries<'_>,
    released: Vec<StorePath>,
    dead: &BTreeSet<StorePath>,
) -> Result<Vec<StorePath>, NixCommandError> {
    let mut paths = queries.closure_of_present(released).await?;
    let released_closure: BTreeSet<&StorePath> = paths.iter().collect();
    let foreign = dead.iter().filter(|path| !released_closure.contains(path)).cloned().collect();
    let needed: BTreeSet<StorePath> = queries.closure_of_present(foreign).await?.into_iter().collect();
    paths.retain(|path| dead.contains(path) && !needed.contains(path));
    paths.reverse();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generation_is_stale_at_once() {
        let (dir, path) = (tempfile::tempdir().unwrap(), blixard_fakes::nix::fake_store_path("web"));
        let released = ReleasedPaths(Some(dir.path().to_owned()));
        for (root, is_stale) in
            [("uploads/1/web", false), ("vms/shop/web/1", true), ("builds/1/shop/web", false)]
        {
            released.add(&RootName(root.to_owned()), &path).unwrap();
            assert_eq!(released.age(&path) >= Some(STALE_AFTER), is_stale, "{root}");
        }
    }
}
