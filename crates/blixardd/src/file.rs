//! Small JSON files in the data directory. They are written atomically and readable only by root.

use std::cmp::Ordering;
use std::fs::{self};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The advice for data in a newer format.
pub(crate) const NEWER_DATA_HINT: &str =
    "The data is not damaged: install the newer version again, and do not remove the node or its data";

/// Reads the file if it exists and has this format version.
pub(crate) fn read<T: DeserializeOwned>(path: &Path, version: u32) -> io::Result<Option<T>> {
    /// Read first, because another version may have other fields.
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }

    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(cause),
    };
    let found = serde_json::from_str::<Versioned>(&text)?.version;
    match found.cmp(&version) {
        Ordering::Equal => Ok(Some(serde_json::from_str(&text)?)),
        Ordering::Greater => Err(io::Error::other(format!(
            "it was written by a newer version of Blixard (format version {found}, this program reads {version}). \
             {NEWER_DATA_HINT}"
        ))),
        Ordering::Less => Err(io::Error::other(format!("unknown format version {found}"))),
    }
}

/// Writes the file atomically and durably.
pub(crate) fn write(path: &Path, content: &impl Serialize) -> io::Result<()> {
    let mut file = AtomicWriteFile::options().preserve_mode(false).mode(0o600).open(path)?;
    file.write_all(&serde_json::to_vec_pretty(content)?)?;
    file.commit()
}
