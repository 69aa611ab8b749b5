//! Manages Blixard's GC roots: durable symlinks to store paths, in a directory below Nix's `gcroots`.
//!
//! A symlink is created under a name that starts with `.new-` and then renamed. Leftovers of a crash are never listed,
//! and are removed by the next change to the same root. This module does not check that targets are valid.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::nix::{RootError, Sharing};
use blixard_core::store::gc_roots::RootName;
use blixard_model::StorePath;
use parking_lot::Mutex;

use crate::batches::batches;
use crate::command::NixCommand;
use crate::released::ReleasedPaths;

/// Maximum length of one component of a GC root's name: `NAME_MAX` on Linux.
const COMPONENT_MAX: usize = 255;

/// Maximum number of path components in a GC root's name.
const DEPTH_MAX: usize = 8;

/// A GC root's name, split into its directories and its file name. It cannot leave the roots directory.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RootFile {
    dirs: Vec<String>,
    file: String,
}

impl RootFile {
    fn parse(name: &RootName) -> io::Result<Self> {
        let mut dirs: Vec<String> = name.0.split('/').map(str::to_owned).collect();
        let safe = dirs.len() <= DEPTH_MAX && dirs.iter().all(|part| is_component(part));
        match dirs.pop() {
            Some(file) if safe => Ok(Self { dirs, file }),
            _ => {
                Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid GC root name {:?}", name.0)))
            }
        }
    }
}

/// Whether `part` is a valid component of a GC root's name. Allows lower-case letters, digits, `-`, `_` and `.`. A
/// leading `.` is reserved for temporary files.
fn is_component(part: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    (1..=COMPONENT_MAX).contains(&part.len()) && !part.starts_with('.') && part.bytes().all(allowed)
}

/// The directory of Blixard's GC roots. Changes are serialized, so that removing an empty subdirectory cannot race with
/// creating a root in it.
#[derive(Debug, Clone)]
pub(crate) struct RootsDir {
    dir: PathBuf,
    changing: Arc<Mutex<()>>,
}

impl RootsDir {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, changing: Arc::default() }
    }

    /// Creates or replaces the symlinks of these GC roots, and syncs each directory once.
    pub(crate) async fn add(&self, roots: Vec<(RootName, StorePath)>) -> Result<(), RootError> {
        let Self { dir, changing } = self.clone();
        let added = blocking(move || {
            let _one_at_a_time = changing.lock();
            Ok(add_all(&dir, &roots))
        });
        let added = added.await.unwrap_or_else(|cause| Err((String::new(), cause)));
        added.map_err(|(name, cause)| self.error("add", &name, cause))
    }

    /// Adds a second GC root for a store path that the root `holder` already protects. Returns `Shared` only if
    /// `holder` points to `path` both before and after the new root is added.
    pub(crate) async fn share(
        &self,
        name: RootName,
        path: StorePath,
        holder: RootName,
    ) -> Result<Sharing, RootError> {
        let holder = RootFile::parse(&holder).map_err(|cause| self.error("read", &holder.0, cause))?;
        self.change("add", name, move |dir, root| share(dir, root, &path, &holder)).await
    }

    /// Removes a GC root's symlink and any directories that become empty, and records the root's target.
    pub(crate) async fn release(&self, name: RootName, released: ReleasedPaths) -> Result<(), RootError> {
        self.change("remove", name.clone(), move |dir, root| remove(dir, &name, root, &released)).await
    }

    /// Lists all GC root symlinks, sorted by name.
    pub(crate) async fn list(&self) -> Result<Vec<(RootName, StorePath)>, RootError> {
        let dir = self.dir.clone();
        let listed = blocking(move || {
            let mut roots = Vec::new();
            list(&dir, "", 0, &mut roots)?;
            roots.sort();
            Ok(roots)
        });
        listed.await.map_err(|cause| self.error("list", "", cause))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn error(&self, action: &'static str, name: &str, cause: io::Error) -> RootError {
        let root = self.dir.join(name).to_string_lossy().into_owned();
        RootError { action, root, cause }
    }

    async fn change<T: Send + 'static>(
        &self,
        action: &'static str,
        name: RootName,
        step: impl FnOnce(&Path, &RootFile) -> io::Result<T> + Send + 'static,
    ) -> Result<T, RootError> {
        let Self { dir, changing } = self.clone();
        let root = RootFile::parse(&name);
        let changed = blocking(move || {
            let _one_at_a_time = changing.lock();
            step(&dir, &root?)
        });
        changed.await.map_err(|cause| self.error(action, &name.0, cause))
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn add_all(dir: &Path, roots: &[(RootName, StorePath)]) -> Result<(), (String, io::Error)> {
    let mut changed = BTreeMap::new();
    for (name, path) in roots {
        let added = RootFile::parse(name).and_then(|root| add(dir, &root, path));
        changed.insert(added.map_err(|cause| (name.0.clone(), cause))?, name);
    }
    for (within, name) in changed {
        sync(&within).map_err(|cause| (name.0.clone(), cause))?;
    }
    Ok(())
}

fn share(dir: &Path, root: &RootFile, path: &StorePath, holder: &RootFile) -> io::Result<Sharing> {
    if !leads_to(dir, holder, path)? {
        return Ok(Sharing::NotHeld);
    }
    if root == holder {
        // The requested GC root is the existing one, so nothing is added. Check that its target exists, because a
        // dangling root protects nothing.
        return Ok(if path.as_path().try_exists()? { Sharing::Shared } else { Sharing::NotHeld });
    }
    sync(&add(dir, root, path)?)?;
    Ok(if leads_to(dir, holder, path)? { Sharing::Shared } else { Sharing::NotHeld })
}

fn leads_to(dir: &Path, root: &RootFile, path: &StorePath) -> io::Result<bool> {
    let Some(within) = reach(dir, &root.dirs)? else { return Ok(false) };
    let link = within.join(&root.file);
    Ok(is_link(&link)? && target(&link)?.as_ref() == Some(path))
}

/// Creates a GC root's symlink and returns its directory, which the caller must sync.
fn add(dir: &Path, root: &RootFile, path: &StorePath) -> io::Result<PathBuf> {
    make_base(dir)?;
    let mut within = dir.to_owned();
    for part in &root.dirs {
        make_dir(&mut within, part)?;
    }
    let unfinished = unfinished(&within, root);
    remove_file(&unfinished)?;
    symlink(path.as_path(), &unfinished)?;
    if let Err(error) = fs::rename(&unfinished, within.join(&root.file)) {
        remove_file(&unfinished)?;
        return Err(error);
    }
    Ok(within)
}

fn remove(dir: &Path, name: &RootName, root: &RootFile, released: &ReleasedPaths) -> io::Result<()> {
    let Some(within) = reach(dir, &root.dirs)? else { return Ok(()) };
    remove_file(&unfinished(&within, root))?;
    let link = within.join(&root.file);
    if is_link(&link)? {
        // Record the root's target if possible, but remove the root even if the disk is too full for that. A garbage
        // collection of the whole store still finds an unrecorded path.
        if let Ok(Some(path)) = target(&link) {
            let _ = released.add(name, &path);
        }
        remove_file(&link)?;
        sync(&within)?;
    }
    remove_empty(dir, within)
}

/// Removes empty directories from `within` up to, but excluding, `dir`.
fn remove_empty(dir: &Path, mut within: PathBuf) -> io::Result<()> {
    while within != dir {
        match fs::remove_dir(&within) {
            Ok(()) => (),
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => return Ok(()),
            Err(error) => return Err(error),
        }
        within.pop();
        sync(&within)?;
    }
    Ok(())
}

fn list(dir: &Path, prefix: &str, depth: usize, roots: &mut Vec<(RootName, StorePath)>) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let Some(part) = entry.file_name().into_string().ok().filter(|part| is_component(part)) else {
            continue;
        };
        let name = format!("{prefix}{part}");
        let kind = entry.file_type()?;
        if kind.is_dir() && depth + 1 < DEPTH_MAX {
            list(&entry.path(), &format!("{name}/"), depth + 1, roots)?;
        } else if kind.is_symlink() {
            if let Some(path) = target(&entry.path())? {
                roots.push((RootName(name), path));
            } else {
                tracing::warn!(root = name, "GC root does not point to a store path");
            }
        }
    }
    Ok(())
}

/// Returns the symlink's target if it is a store path. The symlink may have been removed concurrently.
fn target(link: &Path) -> io::Result<Option<StorePath>> {
    match fs::read_link(link) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        target => Ok(target?.to_str().and_then(|text| text.parse().ok())),
    }
}

/// Creates the GC roots directory. The operator chooses it, so its parents may be symlinks.
fn make_base(dir: &Path) -> io::Result<()> {
    if !dir.try_exists()? {
        fs::create_dir_all(dir)?;
        if let Some(parent) = dir.parent() {
            sync(parent)?;
        }
    }
    Ok(())
}

/// Enters a subdirectory, creating it if needed. Never follows a symlink, which could be a root that points into the
/// store.
fn make_dir(within: &mut PathBuf, part: &str) -> io::Result<()> {
    let parent = within.clone();
    within.push(part);
    match fs::create_dir(&within) {
        Ok(()) => sync(&parent),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => check_dir(within),
        Err(error) => Err(error),
    }
}

/// Returns a GC root's parent directory, or `None` if it does not exist.
fn reach(dir: &Path, parts: &[String]) -> io::Result<Option<PathBuf>> {
    let mut within = dir.to_owned();
    for part in parts {
        within.push(part);
        match check_dir(&within) {
            Ok(()) => (),
            Err(error) if is_absence(&error) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(within))
}

fn check_dir(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.is_dir() { Ok(()) } else { Err(io::ErrorKind::NotADirectory.into()) }
}

fn is_link(path: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(metadata.is_symlink()),
        Err(error) if is_absence(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if is_absence(&error) => Ok(()),
        removed => removed,
    }
}

fn is_absence(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn unfinished(within: &Path, root: &RootFile) -> PathBuf {
    within.join(format!(".new-{}", root.file))
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes a running garbage collection respect new roots. Call it after their symlinks are created. One Nix process per
/// batch adds temporary roots, and checks that the paths are still valid.
///
/// The collector reads the roots directory once, at its start, so it misses later symlinks. It does honour new
/// temporary roots until it finishes, and the next collection sees the symlink. See `LocalStore::addTempRoot` in Nix's
/// `src/libstore/gc.cc`, which a build goal calls before checking validity.
pub(crate) async fn hold(nix: &Path, paths: &[StorePath]) -> io::Result<()> {
    for batch in batches(paths, StorePath::as_str) {
        let command = NixCommand::new(nix, "build")
            .args(["build", "--no-link"])
            .args(batch.iter().map(StorePath::as_str))
            .with_flakes_and_json_log()
            // If a path has been garbage-collected, fail instead of downloading it from a binary cache.
            .args(["--option", "substitute", "false"]);
        command.run_checked().await.map_err(io::Error::other)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
