//! The closures that this node is fetching. They have no GC root yet, but their blocks may be relayed.

use std::sync::{Arc, Weak};

use blixard_model::{ClosureRef, Manifest};
use parking_lot::Mutex;

/// Shared by a node's fetcher and its server.
#[derive(Debug, Clone, Default)]
pub struct Downloads(Arc<Mutex<Vec<Weak<Download>>>>);

#[derive(Debug)]
pub(crate) struct Download {
    closure: ClosureRef,
    manifest: Arc<Manifest>,
}

impl Downloads {
    /// Lists a closure until the result is dropped.
    pub(crate) fn add(&self, closure: ClosureRef, manifest: Arc<Manifest>) -> Arc<Download> {
        let download = Arc::new(Download { closure, manifest });
        let mut all = self.0.lock();
        all.retain(|download| download.strong_count() > 0);
        all.push(Arc::downgrade(&download));
        download
    }

    pub(crate) fn manifest(&self, closure: &ClosureRef) -> Option<Arc<Manifest>> {
        let all = self.0.lock();
        all.iter()
            .filter_map(Weak::upgrade)
            .find(|download| download.closure == *closure)
            .map(|download| Arc::clone(&download.manifest))
    }
}
