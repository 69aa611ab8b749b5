//! Uploads of flake sources that the builder's store does not have.
//!
//! Defines which store path a source may have, and the guarantees of an accepted upload. Out of scope: who sends it.
//!
//! ```text
//! take ─▶ piece ─▶ piece ─▶ … ─▶ finish: hash verified, then registered
//!   └── dropped: nothing remains, and nothing was registered
//! ```

use async_trait::async_trait;
use blixard_model::{Sha256Hash, StorePath};

use super::BoxFuture;
use super::nix::NixCommandError;

/// A content-addressed source tree. Its store path is verified to be the one that its hash determines.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ContentSource {
    path: StorePath,
    nar_hash: Sha256Hash,
}

/// The store path of an uploaded source is not the one that its content hash determines.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path} is not the path of a source with the hash {nar_hash}")]
pub struct SourcePathMismatch {
    pub path: StorePath,
    pub nar_hash: Sha256Hash,
}

impl ContentSource {
    /// Creates a source after checking that its store path is the one derived from its NAR hash.
    pub fn new(path: StorePath, nar_hash: Sha256Hash) -> Result<Self, SourcePathMismatch> {
        if StorePath::of_source(nar_hash).as_ref() == Ok(&path) {
            Ok(Self { path, nar_hash })
        } else {
            Err(SourcePathMismatch { path, nar_hash })
        }
    }

    pub fn path(&self) -> &StorePath {
        &self.path
    }

    pub fn nar_hash(&self) -> Sha256Hash {
        self.nar_hash
    }
}

/// Why the upload of a flake source failed. Nothing of it is in the store in that case.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    #[error("the source {path} is larger than the limit of {mib} MiB")]
    TooLarge { path: StorePath, mib: u64 },
    #[error(
        "not enough space for the source {path}: it is written to {dir} and to the Nix store, and {mib} \
         MiB must stay free"
    )]
    InsufficientCapacity {
        path: StorePath,
        /// The directory that holds uploads in progress.
        dir: String,
        mib: u64,
    },
    #[error("the upload for {path} has the hash {found}, expected {wanted}")]
    WrongHash { path: StorePath, wanted: Sha256Hash, found: Sha256Hash },
    #[error("cannot write the source {path} to {dir}")]
    Spool {
        path: StorePath,
        dir: String,
        #[source]
        cause: std::io::Error,
    },
    /// Nix failed to import the source.
    #[error(transparent)]
    Command(#[from] NixCommandError),
}

/// The upload of a flake source, in progress. Dropping it discards everything.
#[async_trait]
pub trait IncomingSource: Send {
    /// Appends the next bytes of the uploaded source's NAR.
    async fn piece(&mut self, bytes: &[u8]) -> Result<(), TakeError>;

    /// Completes the upload. On success, the source is in the store and its hash is verified.
    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<(), TakeError>>;
}

/// Receives the flake source trees that clients upload.
#[async_trait]
pub trait UploadSpool: Send + Sync + 'static {
    /// Starts receiving one uploaded source tree.
    async fn take(&self, source: ContentSource) -> Result<Box<dyn IncomingSource>, TakeError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_path_must_match_hash() {
        // Values from Nix 2.26.3.
        let path: StorePath = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source".parse().unwrap();
        let hash: Sha256Hash = "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=".parse().unwrap();
        assert!(ContentSource::new(path.clone(), hash).is_ok());
        assert!(ContentSource::new(path, Sha256Hash::of(b"another")).is_err());
        let renamed = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-sourcerer".parse().unwrap();
        assert!(ContentSource::new(renamed, hash).is_err());
    }
}
