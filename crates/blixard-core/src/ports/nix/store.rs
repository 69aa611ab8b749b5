//! Building in the local Nix store, querying it, and its GC roots.

use blixard_model::{Manifest, ManifestError, Sha256Hash, StorePath};

use super::{GuestContents, NixCommandError, ProgressSink};
use crate::ports::BoxFuture;
use crate::store::gc_roots::RootName;

/// Why a derivation was not built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    #[error("building {drv} failed: {message}")]
    Failed {
        /// The first derivation that failed.
        drv: String,
        message: String,
        log_tail: Vec<String>,
    },
    /// A Nix build exceeded its time limit, or printed nothing for too long.
    #[error("building {} was stopped: {message}", .drv.as_deref().unwrap_or("a derivation"))]
    TimeLimit {
        /// The derivation whose build was stopped, if Nix names it.
        drv: Option<String>,
        message: String,
    },
    #[error("the build was stopped: its logs exceed {mib} MiB")]
    OutputLimit { mib: u64 },
    /// The build was stopped, because the disk of the Nix store reached the minimum space that must stay free.
    #[error("the build was stopped: only {mib} MiB is left on the disk of the Nix store")]
    DiskFull { mib: u64 },
    /// A Nix build filled the disk of the store or of the build directory before it could be stopped.
    #[error("building {drv} failed because a disk is full: {said}")]
    NoSpace {
        drv: String,
        /// The log line that reports the full disk.
        said: String,
    },
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

/// Why a closure cannot be listed.
#[derive(Debug, thiserror::Error)]
pub enum ClosureError {
    #[error("{path} is not in the store")]
    NotValid { path: StorePath },
    #[error("the Nix store's records of {root} do not form a closure")]
    Manifest {
        root: StorePath,
        #[source]
        cause: ManifestError,
    },
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

/// Why a store path does not contain a runnable program.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// The program does not exist, or is a dangling symlink.
    #[error("the program does not exist")]
    Missing,
    /// The program is a symlink to a path outside the Nix store, which other nodes may not have.
    #[error("the program links to a path outside the Nix store")]
    Elsewhere,
    #[error("the program is not a regular file")]
    NoFile,
    #[error("the program is not executable")]
    NotExecutable,
}

/// Why a GC root could not be created, listed or removed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} the garbage collector root {root}")]
pub struct RootError {
    pub action: &'static str,
    /// The path of the GC root's symlink.
    pub root: String,
    #[source]
    pub cause: std::io::Error,
}

/// Whether [`NixStore::share_root`] could protect a store path by reusing an existing GC root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// The store path is protected from garbage collection.
    Shared,
    /// The existing GC root does not protect the store path. Use [`NixStore::add_roots`] instead.
    NotHeld,
}

/// The local Nix store.
pub trait NixStore: Send + Sync + 'static {
    /// Builds all outputs of these derivations, and their dependencies.
    fn build(&self, drvs: Vec<StorePath>, progress: ProgressSink) -> BoxFuture<'_, Result<(), BuildError>>;

    /// Returns the paths that the store does not have, in input order.
    fn missing(&self, paths: Vec<StorePath>) -> BoxFuture<'_, Result<Vec<StorePath>, NixCommandError>>;

    /// The NAR hash that the store has recorded for a path, `None` if it does not have the path.
    fn nar_hash(&self, path: StorePath) -> BoxFuture<'_, Result<Option<Sha256Hash>, NixCommandError>>;

    /// The closures of these store paths, in input order.
    fn closures(&self, roots: Vec<StorePath>) -> BoxFuture<'_, Result<Vec<Manifest>, ClosureError>>;

    /// Checks that the file `below`, relative to a store path, is an executable program.
    fn check_program(&self, path: StorePath, below: &'static str) -> BoxFuture<'_, Result<(), ProgramError>>;

    /// The packages and units that a runner exposes about its guest, if any. Reads only the paths in `closure`.
    fn guest_contents(
        &self,
        runner: StorePath,
        closure: Vec<StorePath>,
    ) -> BoxFuture<'_, Option<GuestContents>>;

    /// The closure of a store path: the path and everything that it references.
    fn closure(&self, root: StorePath) -> BoxFuture<'_, Result<Manifest, ClosureError>> {
        Box::pin(async move {
            let listed = self.closures(vec![root.clone()]).await?;
            listed.into_iter().next().ok_or(ClosureError::NotValid { path: root })
        })
    }

    /// Durably creates or updates a GC root. On return, the path is protected.
    fn add_root(&self, name: RootName, path: StorePath) -> BoxFuture<'_, Result<(), RootError>> {
        self.add_roots(vec![(name, path)])
    }

    /// Durably creates or updates GC roots. On return, their paths are protected. After a failure, some may exist.
    fn add_roots(&self, roots: Vec<(RootName, StorePath)>) -> BoxFuture<'_, Result<(), RootError>>;

    /// Creates GC roots for paths that may not exist yet. Each path is protected as soon as it exists. A garbage
    /// collection that is already running may not see these roots.
    fn reserve_roots(&self, roots: Vec<(RootName, StorePath)>) -> BoxFuture<'_, Result<(), RootError>>;

    /// Creates a GC root for a path that the Blixard root `holder` already protects, without spawning a process. A root
    /// that already protects the path is left unchanged. `holder` may be removed as soon as this returns, provided that
    /// it was created before this call.
    fn share_root(
        &self,
        name: RootName,
        path: StorePath,
        holder: RootName,
    ) -> BoxFuture<'_, Result<Sharing, RootError>>;

    /// Removes a GC root. Succeeds if it does not exist.
    fn remove_root(&self, name: RootName) -> BoxFuture<'_, Result<(), RootError>>;

    /// All Blixard GC roots, with their targets.
    fn roots(&self) -> BoxFuture<'_, Result<Vec<(RootName, StorePath)>, RootError>>;
}
