//! Building in the local Nix store, querying it, and its GC roots.

use async_trait::async_trait;
use blixard_model::{Manifest, ManifestError, Sha256Hash, StorePath};

use super::{GuestContents, NixCommandError, ProgressSink};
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
#[async_trait]
pub trait NixStore: Send + Sync + 'static {
    /// Builds all outputs of these derivations, and their dependencies.
    async fn build(&self, drvs: Vec<StorePath>, progress: ProgressSink) -> Result<(), BuildError>;

    /// Returns the paths that the store does not have, in input order.
    async fn missing(&self, paths: Vec<StorePath>) -> Result<Vec<StorePath>, NixCommandError>;

    /// The NAR hash that the store has recorded for a path, `None` if it does not have the path.
    async fn nar_hash(&self, path: StorePath) -> Result<Option<Sha256Hash>, NixCommandError>;

    /// The closures of these store paths, in input order.
    async fn closures(&self, roots: Vec<StorePath>) -> Result<Vec<Manifest>, ClosureError>;

    /// Checks that the file `below`, relative to a store path, is an executable program.
    async fn check_program(&self, path: StorePath, below: &'static str) -> Result<(), ProgramError>;

    /// The packages and units that a runner exposes about its guest, if any. Reads only the paths in `closure`.
    async fn guest_contents(&self, runner: StorePath, closure: Vec<StorePath>) -> Option<GuestContents>;

    /// The closure of a store path: the path and everything that it references.
    async fn closure(&self, root: StorePath) -> Result<Manifest, ClosureError> {
        let listed = self.closures(vec![root.clone()]).await?;
        listed.into_iter().next().ok_or(ClosureError::NotValid { path: root })
    }

    /// Durably creates or updates a GC root. On return, the path is protected.
    async fn add_root(&self, name: RootName, path: StorePath) -> Result<(), RootError> {
        self.add_roots(vec![(name, path)]).await
    }

    /// Durably creates or updates GC roots. On return, their paths are protected. After a failure, some may exist.
    async fn add_roots(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError>;

    /// Creates GC roots for paths that may not exist yet. Each path is protected as soon as it exists. A garbage
    /// collection that is already running may not see these roots.
    async fn reserve_roots(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError>;

    /// Creates a GC root for a path that the Blixard root `holder` already protects, without spawning a process. A root
    /// that already protects the path is left unchanged. `holder` may be removed as soon as this returns, provided that
    /// it was created before this call.
    async fn share_root(
        &self,
        name: RootName,
        path: StorePath,
        holder: RootName,
    ) -> Result<Sharing, RootError>;

    /// Removes a GC root. Succeeds if it does not exist.
    async fn remove_root(&self, name: RootName) -> Result<(), RootError>;

    /// All Blixard GC roots, with their targets.
    async fn roots(&self) -> Result<Vec<(RootName, StorePath)>, RootError>;
}
