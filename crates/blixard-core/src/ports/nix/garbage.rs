//! Garbage collection and disk use of the local Nix store.

use async_trait::async_trait;

use super::NixCommandError;
use crate::store::gc_roots::RootName;

/// Store paths that no GC root reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Garbage {
    pub paths: u64,
    /// The total NAR size of the unreachable store paths, in bytes.
    pub bytes: u64,
}

/// The local store's garbage collector.
#[async_trait]
pub trait GarbageCollector: Send + Sync + 'static {
    /// The store paths that Nix could collect as garbage if these Blixard GC roots were removed.
    async fn dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError>;

    /// Runs a garbage collection.
    async fn collect(&self) -> Result<(), NixCommandError>;

    /// Like `dead`, but measures only the garbage in the closures of paths that have or had a Blixard GC root.
    async fn own_dead(&self, without: Vec<RootName>) -> Result<Garbage, NixCommandError>;

    /// Deletes the unreachable store paths in closures that have or had a Blixard GC root, and no others. `own_dead`
    /// measures the same paths.
    async fn collect_own(&self) -> Result<Garbage, NixCommandError>;

    /// Like `collect_own`, but keeps the sources and builds that were released within the last hour, because a plan
    /// or a failed deployment is usually followed by a deployment that needs them.
    async fn collect_stale(&self) -> Result<Garbage, NixCommandError>;

    /// The NAR size of all paths that Blixard's GC roots keep, apart from these roots. A path counts once.
    async fn kept_bytes(&self, without: Vec<RootName>) -> Option<u64>;

    /// The free space of the store's file system.
    fn free_bytes(&self) -> Option<u64>;
}
