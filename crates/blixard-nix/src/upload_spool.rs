//! Receives uploaded sources. Each is spooled to a directory until its hash is verified, and then passed to Nix as a
//! binary cache with one path.
//!
//! The NAR is not parsed here: Nix unpacks it, verifies it again and registers it as a content-addressed path.

use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use async_trait::async_trait;
use blixard_core::hash::Hasher;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::nix::NixCommandError;
use blixard_core::ports::sources::{ContentSource, IncomingSource, TakeError};
use blixard_core::store::disk_reserve::Space;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::OnceCell;

use crate::command::NixCommand;

/// File name of an uploaded archive (NAR) in its temporary directory. It cannot be `nar`, because Nix creates a
/// directory of that name there.
const NAR: &str = "source.nar";

type SpaceOf = fn(&Path) -> io::Result<Space>;

/// The directory that holds all uploads in progress.
#[derive(Debug)]
pub(crate) struct SpoolRoot {
    nix: PathBuf,
    dir: PathBuf,
    bytes_max: u64,
    /// Measures the file system that contains a directory.
    space: SpaceOf,
    taken: AtomicU64,
    /// Total bytes of uploads that are on disk but not yet in the Nix store.
    pending_bytes: AtomicU64,
    /// Set once the unfinished uploads left by a previous daemon process have been removed.
    swept: OnceCell<()>,
}

impl SpoolRoot {
    pub(crate) fn new(nix: PathBuf, dir: PathBuf, bytes_max: u64) -> Self {
        let (taken, pending_bytes, swept) = (AtomicU64::new(0), AtomicU64::new(0), OnceCell::new());
        Self { nix, dir, bytes_max, space, taken, pending_bytes, swept }
    }

    /// Removes the unfinished uploads left by a previous daemon process, which can be gigabytes. Otherwise the first
    /// upload does this.
    pub(crate) fn sweep(&self) {
        match remove(&self.dir) {
            Ok(()) => drop(self.swept.set(())),
            Err(error) => {
                tracing::warn!(dir = %self.dir.display(), %error, "cannot remove leftover uploads");
            }
        }
    }

    pub(crate) async fn take(
        self: &Arc<Self>,
        source: ContentSource,
    ) -> Result<Box<dyn IncomingSource>, TakeError> {
        let failed = |cause| self.failed(&source, cause);
        self.swept.get_or_try_init(|| async { remove(&self.dir) }).await.map_err(failed)?;
        let number = self.taken.fetch_add(1, Ordering::Relaxed);
        let spool = Spool::make(Arc::clone(self), number).map_err(failed)?;
        let nar = spool.dir.join(NAR);
        let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(nar);
        let file = tokio::fs::File::from_std(file.map_err(failed)?);
        Ok(Box::new(Incoming { source, spool, file, hasher: Hasher::default() }))
    }

    fn failed(&self, source: &ContentSource, cause: io::Error) -> TakeError {
        let dir = self.dir.display().to_string();
        TakeError::Spool { path: source.path().clone(), dir, cause }
    }

    /// Copies an uploaded source from its spool directory into the Nix store.
    async fn register(&self, source: &ContentSource, spool: &Path) -> Result<(), NixCommandError> {
        let cache = format!("file://{}", spool.display());
        let command = NixCommand::new(&self.nix, "copy")
            .args(["copy", "--from", &cache, source.path().as_str()])
            .args(["--extra-experimental-features", "nix-command"])
            .args(["--log-format", "internal-json"]);
        command.run_checked().await.map(drop)
    }
}

/// One upload's directory, removed on drop.
#[derive(Debug)]
struct Spool {
    root: Arc<SpoolRoot>,
    dir: PathBuf,
    bytes: u64,
}

impl Spool {
    fn make(root: Arc<SpoolRoot>, number: u64) -> io::Result<Self> {
        let dir = root.dir.join(number.to_string());
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok(Self { root, dir, bytes: 0 })
    }

    /// Adds `bytes` to this upload's size, and returns the total of all uploads.
    fn count(&mut self, bytes: u64) -> u64 {
        self.bytes = self.bytes.saturating_add(bytes);
        self.root.pending_bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.root.pending_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Err(error) = remove(&self.dir) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot remove an upload; it remains until the next start");
        }
    }
}

/// Measures the file system that contains `dir`.
pub(crate) fn space(dir: &Path) -> io::Result<Space> {
    let stat = rustix::fs::statvfs(dir)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(Space { whole: bytes(stat.f_blocks), free: bytes(stat.f_bavail) })
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

struct Incoming {
    source: ContentSource,
    spool: Spool,
    file: tokio::fs::File,
    hasher: Hasher,
}

impl Incoming {
    async fn complete(self) -> Result<(), TakeError> {
        let Self { source, spool, mut file, hasher } = self;
        let Spool { root, dir, bytes } = &spool;
        let wanted = source.nar_hash();
        let found = hasher.finish();
        if found != wanted {
            return Err(TakeError::WrongHash { path: source.path().clone(), wanted, found });
        }
        let failed = |cause| root.failed(&source, cause);
        file.flush().await.map_err(failed)?;
        drop(file);
        describe(dir, &source, *bytes).map_err(failed)?;
        Ok(root.register(&source, dir).await?)
    }
}

#[async_trait]
impl IncomingSource for Incoming {
    async fn piece(&mut self, bytes: &[u8]) -> Result<(), TakeError> {
        let length = bytes.len() as u64;
        let pending_bytes = self.spool.count(length);
        let Spool { root, dir, bytes: so_far } = &self.spool;
        let failed = |cause| root.failed(&self.source, cause);
        if *so_far > root.bytes_max {
            let mib = root.bytes_max >> 20;
            return Err(TakeError::TooLarge { path: self.source.path().clone(), mib });
        }
        // Check the free disk space, because Nix will write a second copy of this upload, and of concurrent ones, to
        // the store.
        let space = (root.space)(dir).map_err(failed)?;
        if !space.takes(pending_bytes.saturating_add(length)) {
            let (dir, mib) = (root.dir.display().to_string(), space.reserve() >> 20);
            return Err(TakeError::InsufficientCapacity { path: self.source.path().clone(), dir, mib });
        }
        self.hasher.update(bytes);
        self.file.write_all(bytes).await.map_err(failed)
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<(), TakeError>> {
        Box::pin(self.complete())
    }
}

/// Writes the metadata that makes the directory a binary cache. The `CA` (content address) field lets Nix verify the
/// store path without a signature.
fn describe(dir: &Path, source: &ContentSource, nar_size: u64) -> io::Result<()> {
    let path = source.path();
    let digest = path.basename().split('-').next().unwrap_or_default();
    let hash = nix_derivation::nixbase32::encode(&source.nar_hash().0);
    let narinfo = format!(
        "StorePath: {path}\nURL: {NAR}\nCompression: none\nNarHash: sha256:{hash}\nNarSize: {nar_size}\n\
         References: \nCA: fixed:r:sha256:{hash}\n"
    );
    fs::write(dir.join("nix-cache-info"), format!("StoreDir: {}\n", blixard_model::STORE_DIR))?;
    fs::write(dir.join(format!("{digest}.narinfo")), narinfo)
}

#[cfg(test)]
mod tests;
