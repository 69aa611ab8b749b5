//! Index of the store paths that the binary cache may serve, by hash.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_core::ports::nix::NixStore;
use blixard_core::store::gc_roots::RootName;
use blixard_model::{PathRecord, StorePath, chain};
use tokio::sync::Mutex;

use super::route::HASH_DIGITS;

/// The closures of this node's GC roots. Rebuilt when the set of roots changes.
pub(super) struct PathIndex {
    store: Arc<dyn NixStore>,
    listed: Mutex<Listed>,
}

#[derive(Default)]
struct Listed {
    roots: Vec<(RootName, StorePath)>,
    paths: BTreeMap<String, PathRecord>,
}

impl PathIndex {
    pub(super) fn new(store: Arc<dyn NixStore>) -> Self {
        Self { store, listed: Mutex::default() }
    }

    /// Returns the path with this hash if it may be served, or an error if the store query fails.
    pub(super) async fn find(&self, hash: &str) -> Result<Option<PathRecord>, String> {
        // Holding the lock makes a burst of requests rebuild the index only once after the GC roots change.
        let mut listed = self.listed.lock().await;
        let roots = self.store.roots().await.map_err(|error| chain(&error))?;
        if roots != listed.roots {
            *listed = self.list(roots).await?;
        }
        Ok(listed.paths.get(hash).cloned())
    }

    async fn list(&self, roots: Vec<(RootName, StorePath)>) -> Result<Listed, String> {
        // A GC root that is being added or removed may point to a path that is not in the store.
        let mut targets: Vec<StorePath> = roots.iter().map(|(_, path)| path.clone()).collect();
        targets.sort();
        targets.dedup();
        let missing = self.store.missing(targets.clone()).await.map_err(|error| chain(&error))?;
        targets.retain(|path| !missing.contains(path));
        let manifests = self.store.closures(targets).await.map_err(|error| chain(&error))?;
        let records = manifests.iter().flat_map(blixard_model::Manifest::records);
        let keyed = records.filter_map(|record| {
            let hash = record.path.basename().get(..HASH_DIGITS)?;
            Some((hash.to_owned(), record.clone()))
        });
        Ok(Listed { paths: keyed.collect(), roots })
    }
}
