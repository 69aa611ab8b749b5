//! Keys and certificates in `pki/` in the data directory. The directory has mode 0700. Files have mode 0600 and are
//! written atomically.
//!
//! ```text
//! ca.crt    the CA certificate                  every node
//! ca.key    the CA key                          servers only
//! node.pem  this node's key and certificate     one file, so that renewal replaces both atomically
//! next.key  a key awaiting its certificate      while joining or renewing
//! cluster-*.key  cluster and API keys, by fingerprint  servers only
//! rotation/ the next CA and this node's key     while the CA is being rotated
//! ```

mod recovery;
mod rotation;

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use blixard_model::Sha256Hash;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::authority::{Authority, AuthorityError, Root};
use crate::cluster_key::ClusterKey;
use crate::credentials::{Credentials, CredentialsError, NodeKey};
use crate::peer::PeerIdentity;

const ROOT: &str = "ca.crt";
const AUTHORITY_KEY: &str = "ca.key";
const NODE: &str = "node.pem";
const NEXT_KEY: &str = "next.key";

/// The directory of keys and certificates.
#[derive(Debug, Clone)]
pub struct KeyFiles(PathBuf);

/// Why a key or certificate cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot {step} the key or certificate file {}", .path.display())]
    Step {
        /// The file operation that failed, as a verb phrase for the error message.
        step: &'static str,
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
    #[error("{} contains no certificate", .0.display())]
    NoCertificate(PathBuf),
    #[error("{} is damaged", .0.display())]
    Damaged(PathBuf),
    #[error("the cluster key in {} is damaged", .0.display())]
    ClusterKey(PathBuf),
    #[error("cannot use the node's key or certificate in {}", .path.display())]
    Credentials {
        path: PathBuf,
        #[source]
        cause: CredentialsError,
    },
    #[error("cannot use the CA key or certificate in {}", .path.display())]
    Authority {
        path: PathBuf,
        #[source]
        cause: AuthorityError,
    },
}

impl KeyFiles {
    /// The `pki` directory in `data_dir`. It is created on the first write.
    pub fn below(data_dir: &Path) -> Self {
        Self(data_dir.join("pki"))
    }

    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// Whether a CA key or node certificate file exists, valid or not.
    pub fn exist(&self) -> bool {
        [AUTHORITY_KEY, NODE].iter().any(|name| self.path(name).exists())
    }

    /// Reads the CA certificate, if it exists.
    pub fn root(&self) -> Result<Option<Root>, FileError> {
        self.read_root(ROOT)
    }

    fn read_root(&self, name: &str) -> Result<Option<Root>, FileError> {
        let Some(text) = self.read(name)? else { return Ok(None) };
        let der = certificate(&text).ok_or_else(|| FileError::NoCertificate(self.path(name)))?;
        let authority = |cause| FileError::Authority { path: self.path(name), cause };
        Root::new(der).map(Some).map_err(|error| authority(error.into()))
    }

    /// Reads the CA, if this node has its key.
    pub fn authority(&self) -> Result<Option<Authority>, FileError> {
        self.root()?.map_or(Ok(None), |root| self.read_authority(root, AUTHORITY_KEY))
    }

    fn read_authority(&self, root: Root, name: &str) -> Result<Option<Authority>, FileError> {
        let Some(key) = self.read(name)? else { return Ok(None) };
        let authority = Authority::load(root, &key);
        authority.map(Some).map_err(|cause| FileError::Authority { path: self.path(name), cause })
    }

    /// Reads this node's key and certificate, if they exist.
    pub fn credentials(&self) -> Result<Option<Credentials>, FileError> {
        let (Some(root), Some(text)) = (self.root()?, self.read(NODE)?) else { return Ok(None) };
        let der = certificate(&text).ok_or_else(|| FileError::NoCertificate(self.path(NODE)))?;
        // While the CA is being replaced, this node's certificate may already come from the new CA.
        let identity = PeerIdentity::of(&der.as_slice().into()).ok();
        let is_issuer = |next: &Root| identity.is_some_and(|identity| next.has_issued(&identity));
        let root = self.next_roots()?.into_iter().find(is_issuer).unwrap_or(root);
        let credentials = NodeKey::from_pem(&text).and_then(|key| Credentials::new(&key, &der, &root));
        credentials.map(Some).map_err(|cause| FileError::Credentials { path: self.path(NODE), cause })
    }

    /// Returns the private key for this node's next certificate. The key is generated and stored on first use. A retry
    /// after an interruption therefore uses the same key.
    pub fn next_key(&self) -> Result<NodeKey, FileError> {
        self.read_or_generate_key(NEXT_KEY)
    }

    fn read_or_generate_key(&self, name: &str) -> Result<NodeKey, FileError> {
        let failed = |cause| FileError::Credentials { path: self.path(name), cause };
        if let Some(text) = self.read(name)? {
            return NodeKey::from_pem(&text).map_err(failed);
        }
        let key = NodeKey::generate().map_err(failed)?;
        self.write(name, &key.0.serialize_pem())?;
        Ok(key)
    }

    pub fn save_root(&self, root: &Root) -> Result<(), FileError> {
        self.write(ROOT, &pem("CERTIFICATE", root.der()))
    }

    /// Stores the CA. The key is written first, because the CA counts as present once both files exist.
    pub fn save_authority(&self, authority: &Authority) -> Result<(), FileError> {
        self.write(AUTHORITY_KEY, &authority.key_pem())?;
        self.save_root(authority.root())
    }

    /// Stores this node's key and certificate (DER).
    pub fn save_credentials(&self, key: &NodeKey, certificate: &[u8]) -> Result<(), FileError> {
        self.write(NODE, &(key.0.serialize_pem() + &pem("CERTIFICATE", certificate)))
    }

    /// Removes `next.key`, the private key for a requested certificate. Call this after that certificate is stored.
    pub fn remove_next_key(&self) -> Result<(), FileError> {
        let path = self.path(NEXT_KEY);
        unless_missing(fs::remove_file(&path), "remove", &path)
    }

    /// Reads the cluster key with this fingerprint, if this node has it.
    pub fn cluster_key(&self, fingerprint: Sha256Hash) -> Result<Option<ClusterKey>, FileError> {
        let name = cluster_key_name(fingerprint);
        let Some(text) = self.read(&name)? else { return Ok(None) };
        let key = ClusterKey::from_hex(&text).ok().filter(|key| key.fingerprint() == fingerprint);
        key.map(Some).ok_or_else(|| FileError::ClusterKey(self.path(&name)))
    }

    /// Stores a cluster key. Each key has its own file, so a key that loses a race never replaces the chosen one.
    pub fn save_cluster_key(&self, key: &ClusterKey) -> Result<(), FileError> {
        self.write(&cluster_key_name(key.fingerprint()), &(key.to_hex() + "\n"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn read(&self, name: &str) -> Result<Option<String>, FileError> {
        let path = self.path(name);
        unless_missing(fs::read_to_string(&path).map(Some), "read", &path)
    }

    /// Writes atomically and durably: temporary file, fsync, rename, fsync of the directory.
    fn write(&self, name: &str, text: &str) -> Result<(), FileError> {
        let path = self.path(name);
        let step = |step| {
            let path = path.clone();
            move |cause| FileError::Step { step, path, cause }
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)
            .map_err(step("create the directory of"))?;
        let mut file =
            AtomicWriteFile::options().preserve_mode(false).mode(0o600).open(&path).map_err(step("write"))?;
        file.write_all(text.as_bytes()).and_then(|()| file.commit()).map_err(step("write"))
    }
}

fn cluster_key_name(fingerprint: Sha256Hash) -> String {
    format!("cluster-{:.16}.key", data_encoding::HEXLOWER.encode(&fingerprint.0))
}

fn certificate(pem: &str) -> Option<Vec<u8>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).ok().map(|der| der.to_vec())
}

/// Encodes PEM with 64 characters per line (RFC 7468).
pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let body = data_encoding::BASE64.encode(der);
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in body.as_bytes().chunks(64) {
        text.push_str(&String::from_utf8_lossy(line));
        text.push('\n');
    }
    text + &format!("-----END {label}-----\n")
}

fn unless_missing<T: Default>(
    result: io::Result<T>,
    step: &'static str,
    path: &Path,
) -> Result<T, FileError> {
    match result {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result.map_err(|cause| FileError::Step { step, path: path.to_owned(), cause }),
    }
}
