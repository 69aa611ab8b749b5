//! The kind of a volume's storage, as its stored `image` encodes it.
//!
//! An `image` that ends with a slash is the directory of a share, and its stored size is always 1 MiB.

use crate::Spec;
use crate::spec::{Share, Volume};

use crate::Backing;

/// The stored size of every directory. Placement and quotas count it, so replaying a log depends on it.
pub const DIRECTORY_SIZE_MIB: u64 = 1;

impl<'a> Backing<'a> {
    /// Reads the `image` of a spec, a record, a manifest or an API message.
    pub fn decode(image: &'a str) -> Self {
        image.strip_suffix('/').map_or_else(|| Self::image(image), Self::directory)
    }

    pub fn encode(self) -> String {
        if self.is_directory() { format!("{}/", self.path()) } else { self.path().to_owned() }
    }

    /// The size of a volume with this stored size. That of a directory is unknown.
    pub const fn size_mib(self, stored_mib: u64) -> Option<u64> {
        if self.is_directory() { None } else { Some(stored_mib) }
    }
}

/// A stored description of a volume or a share.
pub trait HasBacking {
    fn backing(&self) -> Backing<'_>;
}

impl HasBacking for Volume {
    fn backing(&self) -> Backing<'_> {
        Backing::decode(&self.image)
    }
}

impl HasBacking for Share {
    fn backing(&self) -> Backing<'_> {
        Backing::directory(&self.source)
    }
}

/// The paths of the local volumes that are a [`Backing::HostImage`].
pub fn host_images(spec: &Spec) -> impl Iterator<Item = &str> {
    spec.places().filter(|image| !Backing::decode(image).is_directory())
}
