//! File operations in the directories that only the daemon writes to.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use atomic_write_file::AtomicWriteFile;
use blixard_core::ports::copies::{CopyError, ProgressSink};
use blixard_core::ports::volumes::VolumeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn disk_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> VolumeError + use<> {
    let path = path.display().to_string();
    move |cause| VolumeError::Disk { action, path: path.clone(), cause }
}

/// A [`disk_error`] during a copy.
pub(crate) fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> CopyError + use<> {
    let error = disk_error(action, path);
    move |cause| error(cause).into()
}

pub(crate) fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CopyError> + Send + 'static,
) -> Result<T, CopyError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| Err(failed("update", Path::new("the copies"))(io::Error::other(panic))))
}

/// Reports the bytes that are done and their total. Fails once the work is cancelled.
pub(crate) type Pulse = dyn Fn(u64, u64) -> io::Result<()>;

/// Runs long blocking work, which ends at its next pulse when the future is dropped.
pub(crate) async fn cancellable<T: Send + 'static>(
    progress: &ProgressSink,
    work: impl FnOnce(&Pulse) -> Result<T, CopyError> + Send + 'static,
) -> Result<T, CopyError> {
    let progress = Arc::new(Arc::clone(progress));
    let weak = Arc::downgrade(&progress);
    let pulse = move |done, total| {
        weak.upgrade().map(|report| report(done, total)).ok_or_else(|| io::Error::other("it was cancelled"))
    };
    blocking(move || work(&pulse)).await
}

/// `None` if the file is missing or damaged.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Replaces a file atomically and durably.
pub(crate) fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = AtomicWriteFile::open(path)?;
    file.write_all(bytes)?;
    file.commit()
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write_atomically(path, &serde_json::to_vec_pretty(value)?)
}

pub(crate) fn set_mode(path: &Path, mode: u32) -> Result<(), CopyError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(failed("change the mode of", path))
}

pub(crate) fn sync(path: &Path) -> Result<(), CopyError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(failed("sync", path))
}

/// Durably creates `root`, which only its owner can enter, and the readable directories from there to `dir`.
pub(crate) fn make_dir(root: &Path, dir: &Path) -> Result<(), CopyError> {
    let missing: Vec<&Path> =
        dir.ancestors().take_while(|above| above.starts_with(root) && !above.is_dir()).collect();
    for dir in missing.into_iter().rev() {
        fs::create_dir_all(dir).map_err(failed("create", dir))?;
        set_mode(dir, if dir == root { 0o700 } else { 0o755 })?;
        dir.parent().map_or(Ok(()), sync)?;
    }
    Ok(())
}

/// Removes a file or a directory, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), CopyError> {
    let removed = fs::symlink_metadata(path)
        .and_then(|found| if found.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) });
    ignore_missing(removed).map_err(failed("remove", path))
}

/// Removes the entries of a directory that are not needed.
pub(crate) fn remove_except(dir: &Path, is_needed: impl Fn(&PathBuf) -> bool) -> Result<(), CopyError> {
    let paths = names(dir)?.into_iter().map(|name| dir.join(name));
    paths.filter(|path| !is_needed(path)).try_for_each(|path| remove(&path))
}

/// The names in a directory. A missing one has none.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>, CopyError> {
    let listed = fs::read_dir(dir)
        .and_then(|all| all.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect());
    match listed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(failed("list", dir)),
    }
}
