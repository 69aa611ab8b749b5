//! Checks and prepares the restore of a share's files. This runs confined, and rsync does the rest.

mod compare;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use self::compare::{Comparison, EqualFiles};
use self::plan::{Action, LARGE_BYTES, Plan, plan};
use super::attributes::{AttributeReader, Attributes};
use super::capacity::{Amount, clone_file, has_reflinks, unnamed_file};
use super::listing::{FileError, Item, Kind, Listing, below, is_locked, list};
use crate::disk::ignore_missing;

/// What making one directory equal to another would do to its file system.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Estimate {
    pub(crate) written: Amount,
    /// Nothing on a file system where a snapshot or a clone may share the deleted files.
    pub(crate) freed: Amount,
}

pub(super) struct Restore<'a> {
    pub(super) source: &'a Path,
    pub(super) share: &'a Path,
    pub(super) preserved: &'a BTreeSet<String>,
}

impl Restore<'_> {
    fn comparison(&self, equal: EqualFiles) -> Comparison<'_> {
        let listed_at = clock_gettime(ClockId::Realtime).tv_sec;
        Comparison { source: self.source, share: self.share, equal, listed_at }
    }

    /// Finds what would keep the restore from finishing, and changes nothing. `notes` is a file for [`Self::prepare`].
    pub(super) fn check(&self, notes: Option<&File>) -> Result<Estimate, FileError> {
        if unnamed_file(self.share).is_err_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem) {
            return Err(FileError::new(b"", "is on a read-only file system; mount it writable"));
        }
        if is_locked(self.share) {
            return Err(FileError::locked(b""));
        }
        let mut comparison = self.comparison(EqualFiles::default());
        let source = list(self.source, self.preserved)?;
        let present = list(self.share, self.preserved)?;
        self.check_attributes(&source)?;
        let plan =
            plan(&source, &present, |path, wanted, found| comparison.differing_bytes(path, wanted, found))?;
        if let Some(file) = notes {
            let mut writer = BufWriter::new(file);
            // Without the notes, the files are compared again.
            if serde_json::to_writer(&mut writer, &comparison.equal).is_ok() {
                drop(writer.flush());
            }
        }
        Ok(Estimate {
            written: plan.written(self.can_clone(&plan)),
            freed: if has_reflinks(self.share) { Amount::default() } else { plan.freed() },
        })
    }

    fn check_attributes(&self, source: &Listing) -> Result<(), FileError> {
        let supported = Attributes::supported_at(self.share);
        let mut reader = AttributeReader::new();
        let mut largest = (0, b"".as_slice());
        for path in [b"".as_slice()].into_iter().chain(source.keys().map(Vec::as_slice)) {
            let (attributes, bytes) = reader.of(&below(self.source, path));
            if let Some(kind) = attributes.lacking_in(supported) {
                let problem = format!("has {kind}, which this file system lacks; turn them on");
                return Err(FileError::new(path, problem));
            }
            largest = largest.max((bytes, path));
        }
        let (bytes, path) = largest;
        reader.try_in(&below(self.source, path), self.share).map_err(|cause| {
            let problem =
                format!("has {bytes} bytes of attributes, which this file system cannot store: {cause}");
            FileError::new(path, problem)
        })
    }

    fn can_clone(&self, plan: &Plan<'_>) -> bool {
        let mut written = plan.actions.iter().filter(|(_, item, action)| is_cloned(item, *action));
        written.next().is_some_and(|(path, ..)| {
            let source = compare::open(&below(self.source, path));
            source.and_then(|source| clone_file(&source, &unnamed_file(self.share)?)).is_ok()
        })
    }

    /// Deletes what must go, and clones large files. Afterwards a file has the source's modification time exactly if it
    /// has its contents, so rsync copies only the others. The guest must not run.
    pub(super) fn prepare(&self, notes: Option<&File>) -> Result<(), FileError> {
        let equal = notes.and_then(|file| serde_json::from_reader(BufReader::new(file)).ok());
        let mut comparison = self.comparison(equal.unwrap_or_default());
        let source = list(self.source, self.preserved)?;
        let present = list(self.share, self.preserved)?;
        let plan =
            plan(&source, &present, |path, wanted, found| comparison.differing_bytes(path, wanted, found))?;
        for (path, item) in &plan.deleted {
            let target = below(self.share, path);
            let deleted =
                if item.kind == Kind::Directory { fs::remove_dir(target) } else { fs::remove_file(target) };
            deleted.map_err(FileError::of("deleted", path))?;
        }
        let can_clone = self.can_clone(&plan);
        for &(path, wanted, action) in &plan.actions {
            let target = below(self.share, path);
            let (seconds, nanoseconds) = wanted.modified;
            let prepared = match action {
                _ if can_clone && is_cloned(wanted, action) => self.replace_with_clone(path, wanted),
                Action::Keep if present.get(path).is_some_and(|found| found.modified != wanted.modified) => {
                    set_modified(&target, wanted.modified)
                }
                Action::Rewrite(_) => set_modified(&target, (seconds ^ 1, nanoseconds)),
                Action::Keep | Action::Create | Action::Link => Ok(()),
            };
            prepared.map_err(FileError::of("written", path))?;
        }
        Ok(())
    }

    /// Leaves the file to rsync if it cannot be cloned.
    fn replace_with_clone(&self, path: &[u8], wanted: &Item) -> io::Result<()> {
        let target = below(self.share, path);
        // No link is on the way, because the plan has deleted whatever is no directory there.
        DirBuilder::new().recursive(true).mode(0o700).create(target.parent().unwrap_or(self.share))?;
        ignore_missing(fs::remove_file(&target))?;
        let clone = File::options().write(true).create_new(true).mode(0o600).open(&target)?;
        match clone_file(&compare::open(&below(self.source, path))?, &clone) {
            Ok(()) => set_modified(&target, wanted.modified),
            Err(_) => fs::remove_file(&target),
        }
    }
}

fn is_cloned(item: &Item, action: Action) -> bool {
    item.kind == Kind::File
        && item.size > LARGE_BYTES
        && matches!(action, Action::Create | Action::Rewrite(_))
}

fn set_modified(path: &Path, (seconds, nanoseconds): (i64, u32)) -> io::Result<()> {
    let times = Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: seconds, tv_nsec: nanoseconds.into() },
    };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Prepares a writable snapshot of a share, into which restic restores a backup. restic keeps the files that have the right
/// contents, but would not separate two names of one file. So each file keeps only the name that restic visits first.
pub(super) fn seed(snapshot: &Path) -> Result<(), FileError> {
    let listing = list(snapshot, &BTreeSet::new())?;
    let mut linked: Vec<_> =
        listing.iter().filter(|(_, item)| item.kind != Kind::Directory && item.links > 1).collect();
    linked.sort_by_key(|(path, _)| below(Path::new(""), path));
    let mut seen = BTreeSet::new();
    let mut further = linked.into_iter().filter(|(_, item)| !seen.insert(item.inode));
    further.try_for_each(|(path, _)| {
        fs::remove_file(below(snapshot, path)).map_err(FileError::of("deleted", path))
    })
}
