//! The node's signing key, created on first use in a file that only root can read.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use blixard_core::deploy::state::signature::NodeKey;
use blixard_core::ports::Entropy;
use blixard_core::ports::signer::Signer;
use ed25519_dalek::{Signer as _, SigningKey};

/// Name of the signing key's file, relative to the data directory.
const FILE: &str = "signing-key";

/// The signing key could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    #[error("cannot access the node's signing key {}", .file.display())]
    File {
        file: PathBuf,
        #[source]
        cause: io::Error,
    },
    #[error("invalid signing key {}: expected 32 bytes", .0.display())]
    NoKey(PathBuf),
}

/// A `Signer` whose key is stored in a file.
pub struct FileSigner(SigningKey);

impl FileSigner {
    /// Reads the node's signing key, or creates it if the file does not exist. An invalid key is never replaced.
    pub fn open(data_dir: &Path, entropy: &dyn Entropy) -> Result<Self, SignerError> {
        let file = data_dir.join(FILE);
        let failed = |cause| SignerError::File { file: file.clone(), cause };
        let bytes = match fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => make(&file, entropy).map_err(failed)?,
            read => read.map_err(failed)?,
        };
        let secret: [u8; 32] = bytes.try_into().map_err(|_| SignerError::NoKey(file.clone()))?;
        Ok(Self(SigningKey::from_bytes(&secret)))
    }
}

/// Creates the signing key and makes it durable before its first use, so that signatures remain verifiable after a
/// crash.
fn make(file: &Path, entropy: &dyn Entropy) -> io::Result<Vec<u8>> {
    let secret = [entropy.id(), entropy.id()].concat();
    let mut out = AtomicWriteFile::options().preserve_mode(false).mode(0o600).open(file)?;
    out.write_all(&secret)?;
    out.commit()?;
    Ok(secret)
}

impl Signer for FileSigner {
    fn key(&self) -> NodeKey {
        NodeKey(self.0.verifying_key().to_bytes())
    }

    fn sign(&self, bytes: &[u8]) -> [u8; 64] {
        self.0.sign(bytes).to_bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use blixard_core::deploy::state::signature::{BuilderSignature, verify};
    use blixard_model::NodeId;

    use super::*;

    struct Same;

    impl Entropy for Same {
        fn id(&self) -> [u8; 16] {
            [7; 16]
        }
    }

    #[test]
    fn key_is_created_once_with_mode_0600() {
        let dir = tempfile::tempdir().unwrap();
        let first = FileSigner::open(dir.path(), &Same).unwrap();
        let again = FileSigner::open(dir.path(), &Same).unwrap();
        assert_eq!(first.key(), again.key());
        assert_eq!(fs::metadata(dir.path().join(FILE)).unwrap().mode() & 0o777, 0o600);
        let signature = BuilderSignature { node: NodeId(1), signature: first.sign(b"statement") };
        assert!(verify(again.key(), b"statement", &signature) && !verify(again.key(), b"other", &signature));
    }

    #[test]
    fn invalid_key_file_is_rejected_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "short").unwrap();
        assert!(matches!(FileSigner::open(dir.path(), &Same), Err(SignerError::NoKey(_))));
        assert_eq!(fs::read(dir.path().join(FILE)).unwrap(), b"short");
    }
}
