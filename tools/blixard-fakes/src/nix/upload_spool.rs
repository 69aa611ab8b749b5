//! The fake upload spool. A source enters the store once it is complete and its hash matches.

use async_trait::async_trait;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::sources::{ContentSource, IncomingSource, TakeError, UploadSpool};
use blixard_model::{PathRecord, Sha256Hash};

use super::{FakeNix, ready};

/// Maximum size of an upload, in bytes.
pub const FAKE_UPLOAD_MAX: usize = 1 << 20;

struct Incoming {
    nix: FakeNix,
    source: ContentSource,
    nar: Vec<u8>,
}

#[async_trait]
impl UploadSpool for FakeNix {
    async fn take(&self, source: ContentSource) -> Result<Box<dyn IncomingSource>, TakeError> {
        let incoming: Box<dyn IncomingSource> =
            Box::new(Incoming { nix: self.clone(), source, nar: Vec::new() });
        Ok(incoming)
    }
}

#[async_trait]
impl IncomingSource for Incoming {
    async fn piece(&mut self, bytes: &[u8]) -> Result<(), TakeError> {
        self.nar.extend_from_slice(bytes);
        if self.nar.len() > FAKE_UPLOAD_MAX {
            let (path, mib) = (self.source.path().clone(), (FAKE_UPLOAD_MAX >> 20) as u64);
            return Err(TakeError::TooLarge { path, mib });
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> BoxFuture<'static, Result<(), TakeError>> {
        let (wanted, found) = (self.source.nar_hash(), Sha256Hash::of(&self.nar));
        let path = self.source.path().clone();
        if wanted != found {
            return ready(Err(TakeError::WrongHash { path, wanted, found }));
        }
        let nar_size = self.nar.len() as u64;
        self.nix.add_record(PathRecord { path, nar_hash: found, nar_size, references: [].into() });
        ready(Ok(()))
    }
}
