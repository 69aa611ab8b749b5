//! A simulated file system. Contents are durable after a file sync, and names after a directory sync.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use blixard_raft::{DiskFile, Files, NewFile};

use super::{Disk, DiskContents, Inner, Keep, Part, Which};

#[derive(Debug, Default)]
pub(super) struct Tree {
    pub(super) contents: BTreeMap<u64, DiskContents>,
    next: u64,
    names: BTreeMap<PathBuf, u64>,
    /// Names that survive a crash.
    synced: BTreeMap<PathBuf, u64>,
    directories: BTreeSet<PathBuf>,
}

impl Tree {
    fn of(&self, path: &Path) -> Result<(u64, &DiskContents), io::Error> {
        let file = self.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        let contents = self.contents.get(file).ok_or(io::ErrorKind::NotFound)?;
        Ok((*file, contents))
    }

    fn check_directory(&self, path: &Path) -> Result<(), io::Error> {
        if self.directories.contains(path) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn sync_names(&mut self, directory: &Path) {
        self.synced.retain(|path, _| path.parent() != Some(directory));
        let here = self.names.iter().filter(|(path, _)| path.parent() == Some(directory));
        self.synced.extend(here.map(|(path, file)| (path.clone(), *file)));
    }

    /// Each unsynced change to a name survives or is lost independently.
    pub(super) fn crash(&mut self, keep: Keep) {
        let touched: BTreeSet<PathBuf> = self.names.keys().chain(self.synced.keys()).cloned().collect();
        for path in touched {
            if self.names.get(&path) != self.synced.get(&path) && keep.keeps(place(&path)) {
                match self.names.get(&path) {
                    Some(file) => self.synced.insert(path, *file),
                    None => self.synced.remove(&path),
                };
            }
        }
        self.names.clone_from(&self.synced);
        let kept: BTreeSet<u64> = self.names.values().copied().collect();
        self.contents.retain(|file, _| kept.contains(file));
        self.contents.values_mut().for_each(|contents| contents.crash(keep));
    }
}

fn place(path: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    path.hash(&mut hasher);
    hasher.finish()
}

/// A handle to a disk's files, valid until the next power loss.
#[derive(Debug)]
pub(super) struct DiskFiles {
    pub(super) disk: Disk,
    pub(super) powered: u64,
}

impl DiskFiles {
    fn part(&self, file: u64) -> Part {
        Part { disk: self.disk.clone(), powered: self.powered, which: Which::File(file) }
    }

    fn lock(&self) -> Result<parking_lot::MutexGuard<'_, Inner>, io::Error> {
        self.disk.as_of(self.powered)
    }
}

impl Files for DiskFiles {
    fn make_directory(&self, path: &Path) -> io::Result<()> {
        let directories = path.ancestors().map(Path::to_owned);
        self.lock()?.tree.directories.extend(directories);
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.tree.check_directory(path)?;
        inner.sync()?;
        inner.tree.sync_names(path);
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let inner = self.lock()?;
        inner.tree.check_directory(path)?;
        Ok(inner.tree.names.keys().filter(|name| name.parent() == Some(path)).cloned().collect())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn NewFile>> {
        let mut inner = self.lock()?;
        inner.tree.check_directory(path.parent().unwrap_or(path))?;
        inner.grow()?;
        let tree = &mut inner.tree;
        tree.next += 1;
        let file = tree.next;
        tree.contents.insert(file, DiskContents::default());
        tree.names.insert(path.to_owned(), file);
        Ok(Box::new(Open { file: self.part(file), at: 0 }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send + Sync>> {
        let (file, _) = self.lock()?.tree.of(path)?;
        Ok(Box::new(Open { file: self.part(file), at: 0 }))
    }

    fn open_at_offsets(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let (file, _) = self.lock()?.tree.of(path)?;
        Ok(Box::new(self.part(file)))
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        Ok(self.lock()?.tree.of(path)?.1.bytes().len() as u64)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.step()?;
        let file = inner.tree.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        inner.tree.names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.lock()?;
        inner.step()?;
        inner.tree.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(())
    }
}

/// An open file. It stays usable until the next power loss, even if it is renamed or removed.
struct Open {
    file: Part,
    at: u64,
}

impl Read for Open {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.file.size()?.saturating_sub(self.at)).unwrap_or(usize::MAX);
        let length = left.min(out.len());
        self.file.read(self.at, out.split_at_mut(length).0)?;
        self.at += length as u64;
        Ok(length)
    }
}

impl Write for Open {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let end = self.at + data.len() as u64;
        self.file.set_size(end)?;
        self.file.write(self.at, data)?;
        self.at = end;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Open {
    fn sync(&mut self) -> io::Result<()> {
        self.file.sync()
    }
}
