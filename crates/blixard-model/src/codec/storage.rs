//! The kind of a volume's storage, as the `image` of a record encodes it.
//!
//! An `image` that ends with a slash is the directory of a share, and its stored size is always 1 MiB.

use crate::Backing;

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

/// A stored description of a volume.
pub trait HasBacking {
    fn backing(&self) -> Backing<'_>;
}
