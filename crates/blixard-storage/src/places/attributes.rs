//! ACLs and `user.*` attributes. restic and cp drop them without an error where a file system has none.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::XattrFlags;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::capacity::unnamed_file;

const ACL: &str = "system.posix_acl_access";
const ACL_PREFIX: &[u8] = b"system.posix_acl_";
const USER_PREFIX: &[u8] = b"user.";
/// The kernel's limit for one value, and for the list of names.
const BYTES_MAX: usize = 64 << 10;

/// The kinds of attribute that some files have, or that a file system supports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) acls: bool,
    pub(crate) user: bool,
}

/// Reads the attributes of many files with one buffer.
pub(crate) struct AttributeReader(Vec<u8>);

impl Attributes {
    pub(crate) const ALL: Self = Self { acls: true, user: true };

    pub(crate) fn supported_at(directory: &Path) -> Self {
        let is_supported =
            |name: &str| rustix::fs::getxattr(directory, name, &mut [0; 0][..]) != Err(Errno::OPNOTSUPP);
        Self { acls: is_supported(ACL), user: is_supported("user.blixard") }
    }

    pub(crate) const fn and(self, other: Self) -> Self {
        Self { acls: self.acls || other.acls, user: self.user || other.user }
    }

    /// Names the first of these kinds that a file system lacks.
    pub(crate) const fn lacking_in(self, supported: Self) -> Option<&'static str> {
        if self.acls && !supported.acls {
            Some("ACLs")
        } else if self.user && !supported.user {
            Some("extended attributes")
        } else {
            None
        }
    }
}

impl AttributeReader {
    pub(crate) fn new() -> Self {
        Self(vec![0; BYTES_MAX])
    }

    /// The names of those that a copy keeps.
    fn names(&mut self, path: &Path) -> Vec<Vec<u8>> {
        let length = rustix::fs::llistxattr(path, self.0.as_mut_slice()).unwrap_or_default();
        let names = self.0.get(..length).unwrap_or_default().split(|byte| *byte == 0);
        let kept = names.filter(|name| name.starts_with(ACL_PREFIX) || name.starts_with(USER_PREFIX));
        kept.map(<[u8]>::to_vec).collect()
    }

    /// The kinds that a file has, and the bytes of its `user.*` attributes.
    pub(crate) fn of(&mut self, path: &Path) -> (Attributes, usize) {
        let (user, acls): (Vec<_>, Vec<_>) =
            self.names(path).into_iter().partition(|name| name.starts_with(USER_PREFIX));
        let size = |name: &Vec<u8>| {
            name.len()
                + rustix::fs::lgetxattr(path, OsStr::from_bytes(name), &mut [0; 0][..]).unwrap_or_default()
        };
        (Attributes { acls: !acls.is_empty(), user: !user.is_empty() }, user.iter().map(size).sum())
    }

    /// Fails if a file in `directory` cannot hold the `user.*` attributes of `path`. ext4 has one block for them.
    pub(crate) fn try_in(&mut self, path: &Path, directory: &Path) -> io::Result<()> {
        let Ok(probe) = unnamed_file(directory) else { return Ok(()) };
        for name in self.names(path).iter().filter(|name| name.starts_with(USER_PREFIX)) {
            let name = OsStr::from_bytes(name);
            let length = rustix::fs::lgetxattr(path, name, self.0.as_mut_slice())?;
            let value = self.0.get(..length).unwrap_or_default();
            rustix::fs::fsetxattr(&probe, name, value, XattrFlags::empty())?;
        }
        Ok(())
    }
}
