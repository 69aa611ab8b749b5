//! The files of a CA rotation, in `pki/rotation/`. Their names start with the new CA's fingerprint, so a rotation that
//! replaces an unfinished one overwrites nothing.
//!
//! ```text
//! FINGERPRINT.crt       the new CA certificate, trusted in addition to ca.crt
//! FINGERPRINT.key       the new CA key; servers only
//! FINGERPRINT.node.key  the node's key for its certificate from the new CA
//! ```

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::{AUTHORITY_KEY, FileError, KeyFiles, pem, unless_missing};
use crate::authority::{Authority, Root};
use crate::credentials::NodeKey;

const DIRECTORY: &str = "rotation";

impl KeyFiles {
    /// Reads all CA certificates that this node trusts.
    pub fn trusted_roots(&self) -> Result<Vec<Root>, FileError> {
        Ok(self.root()?.into_iter().chain(self.next_roots()?).collect())
    }

    pub(super) fn next_roots(&self) -> Result<Vec<Root>, FileError> {
        let rotation = self.rotation();
        let listed = fs::read_dir(rotation.dir()).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = unless_missing(listed, "read", rotation.dir())?;
        let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
        let names = names.filter(|name| Path::new(name).extension().is_some_and(|ending| ending == "crt"));
        names.filter_map(|name| rotation.read_root(&name).transpose()).collect()
    }

    /// Adds a CA certificate to the trusted ones.
    pub fn trust(&self, root: &Root) -> Result<(), FileError> {
        self.write_next(&name(root, "crt"), &pem("CERTIFICATE", root.der()))
    }

    /// Stores the key of the CA that will replace the current one. This does not make the new CA trusted.
    pub fn save_next_authority(&self, authority: &Authority) -> Result<(), FileError> {
        self.write_next(&name(authority.root(), "key"), &authority.key_pem())
    }

    /// Reads the CA with this certificate, if this node has its key. It may be the current CA or its replacement.
    pub fn authority_of(&self, root: &Root) -> Result<Option<Authority>, FileError> {
        match self.rotation().read_authority(root.clone(), &name(root, "key"))? {
            Some(next) => Ok(Some(next)),
            None => Ok(self.authority()?.filter(|current| current.root() == root)),
        }
    }

    /// Returns this node's key for a certificate from the new CA, and generates the key if necessary. The node's
    /// current key is never reused, because a backup may contain it.
    pub fn rotation_key(&self, root: &Root) -> Result<NodeKey, FileError> {
        self.rotation().read_or_generate_key(&name(root, "node.key"))
    }

    /// Makes `root` the only CA, and deletes the keys of all others. After a crash the files are consistent, and
    /// another call completes the change.
    pub fn retire_all_but(&self, root: &Root) -> Result<(), FileError> {
        let authority = self.authority_of(root)?;
        if self.root()?.as_ref() != Some(root) {
            // A key that does not match `ca.crt` would stop the daemon from starting.
            let key = self.path(AUTHORITY_KEY);
            unless_missing(fs::remove_file(&key).and_then(|()| self.sync()), "remove", &key)?;
            self.save_root(root)?;
        }
        if let Some(authority) = authority {
            self.write(AUTHORITY_KEY, &authority.key_pem())?;
        }
        let rotation = self.path(DIRECTORY);
        unless_missing(fs::remove_dir_all(&rotation).and_then(|()| self.sync()), "remove", &rotation)
    }

    fn rotation(&self) -> Self {
        Self(self.path(DIRECTORY))
    }

    /// Writes a file in `pki/rotation/`, and syncs `pki/` so that this subdirectory survives a crash too.
    fn write_next(&self, name: &str, text: &str) -> Result<(), FileError> {
        self.rotation().write(name, text)?;
        self.sync().map_err(|cause| FileError::Step {
            step: "write",
            path: self.rotation().path(name),
            cause,
        })
    }

    fn sync(&self) -> io::Result<()> {
        File::open(self.dir())?.sync_all()
    }
}

fn name(root: &Root, ending: &str) -> String {
    format!("{}.{ending}", data_encoding::HEXLOWER.encode(&root.fingerprint().0))
}
