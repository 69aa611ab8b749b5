//! The contexts file, `~/.config/blixard/contexts.json`. It is replaced atomically, and only if it could be parsed.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::LOCAL;
use crate::error::{ErrorKind, Failure, Result};

const VERSION: u64 = 1;
const FILE_MAX_BYTES: u64 = 1 << 20;

/// The contents of the contexts file.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the keys `version` and `contexts`")]
pub(crate) struct Contexts {
    version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(rename = "contexts")]
    pub(crate) entries: BTreeMap<String, Entry>,
}

/// One context. The URL's scheme is its kind. The URL is parsed only when the context is used, and unknown keys are
/// kept, so that the file can hold kinds that a later version adds.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(expecting = "an object with the key `url`")]
pub(crate) struct Entry {
    pub(crate) url: String,
    /// The API token of a `tls://` context. Its addresses are used, and `url` only shows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    #[serde(flatten)]
    pub(crate) unknown: Map<String, Value>,
}

impl Contexts {
    const EMPTY: Self = Self { version: VERSION, current: None, entries: BTreeMap::new() };

    pub(crate) fn current(&self) -> &str {
        self.current.as_deref().unwrap_or(LOCAL)
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Entry> {
        self.entries.get(name).ok_or_else(|| {
            let names: Vec<&str> =
                [LOCAL].into_iter().chain(self.entries.keys().map(String::as_str)).collect();
            Failure::new(ErrorKind::NotFound, format!("context `{name}` not found"))
                .hint(format!("the contexts are: {}", names.join(", ")))
                .hint("add one with `blixard context add NAME ssh://USER@HOST`")
        })
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).ok_or("it is not UTF-8")?;
        let text = text.trim_start_matches('\u{feff}');
        if text.trim().is_empty() {
            return Ok(Self::EMPTY);
        }
        let value: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        match value.get("version").and_then(Value::as_u64) {
            Some(VERSION) | None => serde_json::from_str(text).map_err(|error| error.to_string()),
            Some(other) => Err(format!("it has version {other}, but this blixard reads version {VERSION}")),
        }
    }
}

/// The path of the contexts file, or `None` if the user has no home directory.
pub(crate) struct ContextsFile(pub(crate) Option<PathBuf>);

impl ContextsFile {
    /// Follows the XDG Base Directory Specification, which ignores relative paths.
    pub(crate) fn locate(config_home: Option<OsString>, home: Option<OsString>) -> Self {
        let absolute = |value: Option<OsString>| value.map(PathBuf::from).filter(|path| path.is_absolute());
        let directory = absolute(config_home).or_else(|| Some(absolute(home)?.join(".config")));
        Self(directory.map(|directory| directory.join("blixard/contexts.json")))
    }

    pub(crate) fn read(&self) -> Result<Contexts> {
        // An inaccessible directory counts as empty, because `su` and `setpriv` keep another user's `HOME`.
        let Some(path) = self.0.as_deref().filter(|path| path.exists()) else { return Ok(Contexts::EMPTY) };
        let hint = "repair or delete the file; `--context local` works without it";
        let bytes = read_limited(path).map_err(|error| io_failure("read", path, error).hint(hint))?;
        Contexts::parse(&bytes).map_err(|problem| {
            let message = format!("invalid contexts file {}: {problem}", path.display());
            Failure::usage(message).hint(hint)
        })
    }

    /// Applies `change` to the file. A lock on the directory keeps concurrent commands from losing a change.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Contexts) -> Result<T>) -> Result<T> {
        let Some(path) = &self.0 else {
            return Err(Failure::usage("cannot determine the path of the contexts file")
                .hint("set HOME or XDG_CONFIG_HOME to an absolute path"));
        };
        let cannot_write = |error| {
            io_failure("write", path, error)
                .hint("make it writable, or set XDG_CONFIG_HOME to another directory")
        };
        let _lock = lock(path.parent().unwrap_or(path)).map_err(cannot_write)?;
        let old = self.read()?;
        let mut new = old.clone();
        let result = change(&mut new)?;
        if new != old {
            write(path, &new).map_err(cannot_write)?;
        }
        Ok(result)
    }
}

fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_MAX_BYTES + 1).read_to_end(&mut bytes)?;
    check_size(bytes.len()).map(|()| bytes)
}

fn check_size(bytes: usize) -> io::Result<()> {
    if bytes as u64 <= FILE_MAX_BYTES {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is larger than the limit of 1 MiB"))
}

fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let handle = File::open(directory)?;
    // NFS cannot lock a directory. The write is atomic without the lock.
    let _ = handle.lock();
    Ok(handle)
}

fn write(path: &Path, contexts: &Contexts) -> io::Result<()> {
    // Dotfile managers make the file a symbolic link, which must stay one.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let text = serde_json::to_string_pretty(contexts)? + "\n";
    check_size(text.len())?;
    let mut file = AtomicWriteFile::options().preserve_mode(false).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.commit()
}

fn io_failure(verb: &str, path: &Path, error: io::Error) -> Failure {
    let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
    Failure::new(if is_denied { ErrorKind::Permission } else { ErrorKind::Usage }, error)
        .context(format!("cannot {verb} the contexts file {}", path.display()))
}
