//! Small files: bounded reads of the operator's files, and JSON files in the data directory, which are written
//! atomically and readable only by root.

use std::cmp::Ordering;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use clap::builder::{PathBufValueParser, TypedValueParser};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The hint shown when stored data was written by a newer release.
pub(crate) const NEWER_DATA_HINT: &str =
    "The data is not damaged: install the newer version again, and do not remove the node or its data";

/// Maximum size of a configuration or token file.
const TEXT_MAX_BYTES: u64 = 1 << 20;

/// Parses the path of a file on the command line.
pub(crate) fn argument() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let problem = "standard input is not supported here; pass a file, or `./-` for a file named `-`";
        if path.as_os_str() == "-" { Err(problem) } else { Ok(path) }
    })
}

/// Reads a configuration or token file. It stops at the limit, because a device such as /dev/zero never ends.
pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(TEXT_MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_MAX_BYTES {
        let problem = "the file is larger than the limit of 1 MiB";
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, problem));
    }
    String::from_utf8(bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the file is not UTF-8 text"))
}

/// Reads a JSON file if it exists and has this format version.
pub(crate) fn read<T: DeserializeOwned>(path: &Path, version: u32) -> io::Result<Option<T>> {
    /// Only the file's format version. It is parsed first, because another version may have other fields.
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

/// Treats the removal or the renaming of a file that does not exist as a success.
pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Writes a JSON file atomically and durably.
pub(crate) fn write(path: &Path, content: &impl Serialize) -> io::Result<()> {
    let mut file = AtomicWriteFile::options().preserve_mode(false).mode(0o600).open(path)?;
    file.write_all(&serde_json::to_vec_pretty(content)?)?;
    file.commit()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn text_above_limit_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(TEXT_MAX_BYTES).unwrap();
        read_text(file.path()).unwrap();
        file.as_file().set_len(TEXT_MAX_BYTES + 1).unwrap();
        for path in [file.path(), Path::new("/dev/zero")] {
            assert_eq!(read_text(path).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        }
    }

    #[test]
    fn dash_is_no_file_name() {
        for words in ["--config -", "recover --from -", "recover --from backup --identity -"] {
            let parse = |words: &str| {
                crate::Arguments::try_parse_from(["blixardd"].into_iter().chain(words.split(' ')))
            };
            assert!(parse(words).unwrap_err().to_string().contains("standard input"), "{words}");
            parse(&format!("{}./-", words.trim_end_matches('-'))).unwrap();
        }
    }
}
