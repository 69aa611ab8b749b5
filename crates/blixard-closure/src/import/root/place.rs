//! Unpacks missing paths into the store directory.
//!
//! Tracks unfinished trees and the paths that are in place. Out of scope: Nix's database.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use blixard_core::store::disk_reserve::Space;
use blixard_model::{PathRecord, STORE_DIR};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags};
use rustix::mount::MountFlags;

use super::leftover;
use crate::import::unfinished_suffix;
use crate::nar::unpack::{UnpackError, Unpacker};

/// The state of a store path's import after one frame from the daemon.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Landing {
    /// The import of the store path has no result yet.
    InProgress,
    /// The store path with this manifest index was written to the store.
    Landed(u32),
    /// The data received for the store path with this manifest index was invalid.
    Refused(u32, String),
}

/// An error that aborts the import.
#[derive(Debug)]
pub(super) enum PlaceError {
    /// The daemon sent a frame that is invalid in the current state of the import.
    Order(&'static str),
    /// Writing to the store directory failed.
    Write(io::Error),
}

/// The state of the paths that are being imported.
pub(super) struct Places<'a> {
    store: &'a OwnedFd,
    missing: BTreeMap<u32, &'a PathRecord>,
    landed: BTreeMap<u32, &'a PathRecord>,
    streams: BTreeMap<u8, StreamState<'a>>,
}

enum StreamState<'a> {
    /// A store path is being unpacked.
    Making { path: u32, record: &'a PathRecord, unpacker: Box<Unpacker<'a>> },
    /// The incoming data is discarded, because its store path is already in place or was rejected.
    Skipping { path: u32, landed: bool },
}

impl<'a> Places<'a> {
    pub(super) fn new(store: &'a OwnedFd, missing: BTreeMap<u32, &'a PathRecord>) -> Self {
        Self { store, missing, landed: BTreeMap::new(), streams: BTreeMap::new() }
    }

    /// Returns the manifest indices of the paths that are still missing.
    pub(super) fn missing(&self) -> impl Iterator<Item = u32> {
        self.missing.keys().copied()
    }

    /// Reuses valid trees that a killed import or a crashed build left under a path's final name, and removes invalid
    /// ones.
    pub(super) fn take_leftovers(&mut self) -> io::Result<()> {
        let records: Vec<_> = self.missing.iter().map(|(&path, &record)| (path, record)).collect();
        for (path, record) in records {
            let at = record.path.as_path();
            if fs::symlink_metadata(at).is_err() {
                continue;
            }
            if leftover::is_reusable(at, record) {
                self.missing.remove(&path);
                self.landed.insert(path, record);
            } else {
                remove(at)?;
            }
        }
        Ok(())
    }

    pub(super) fn begin(&mut self, stream_id: u8, path: u32) -> Result<Landing, PlaceError> {
        if self.streams.contains_key(&stream_id) {
            return Err(PlaceError::Order("a path began before the previous one ended"));
        }
        let state = match self.missing.get(&path) {
            Some(&record) => {
                remove(&unfinished(stream_id, record)).map_err(PlaceError::Write)?;
                let unpacker =
                    Box::new(Unpacker::new(self.store, &unfinished_name(stream_id, record), record.nar_size));
                StreamState::Making { path, record, unpacker }
            }
            // Another peer has delivered this store path in the meantime.
            None if self.landed.contains_key(&path) => StreamState::Skipping { path, landed: true },
            None => return Err(PlaceError::Order("received a path that is not missing")),
        };
        self.streams.insert(stream_id, state);
        Ok(Landing::InProgress)
    }

    pub(super) fn unpack(
        &mut self,
        stream_id: u8,
        step: impl FnOnce(&mut Unpacker<'a>) -> Result<(), UnpackError>,
    ) -> Result<Landing, PlaceError> {
        let state =
            self.streams.get_mut(&stream_id).ok_or(PlaceError::Order("received data outside a path"))?;
        let StreamState::Making { path, record, unpacker } = state else { return Ok(Landing::InProgress) };
        match step(unpacker) {
            Ok(()) => Ok(Landing::InProgress),
            Err(UnpackError::Write(cause)) => Err(PlaceError::Write(cause)),
            Err(UnpackError::Bad(reason)) => {
                let (path, unfinished) = (*path, unfinished(stream_id, record));
                self.streams.insert(stream_id, StreamState::Skipping { path, landed: false });
                remove(&unfinished).map_err(PlaceError::Write)?;
                Ok(Landing::Refused(path, reason))
            }
        }
    }

    pub(super) fn end(&mut self, stream_id: u8) -> Result<Landing, PlaceError> {
        match self.streams.remove(&stream_id).ok_or(PlaceError::Order("a path ended that never began"))? {
            StreamState::Skipping { landed: false, .. } => Ok(Landing::InProgress),
            StreamState::Skipping { path, landed: true } => Ok(Landing::Landed(path)),
            StreamState::Making { path, record, unpacker } => self.land(stream_id, path, record, *unpacker),
        }
    }

    fn land(
        &mut self,
        stream_id: u8,
        path: u32,
        record: &'a PathRecord,
        unpacker: Unpacker<'a>,
    ) -> Result<Landing, PlaceError> {
        let unfinished = unfinished(stream_id, record);
        let reason = match unpacker.finish() {
            Ok(unpacked) if unpacked == (record.nar_hash, record.nar_size) => None,
            Ok((hash, size)) => Some(format!(
                "{} has {size} bytes and hash {hash}; expected {} bytes and hash {}",
                record.path, record.nar_size, record.nar_hash
            )),
            Err(UnpackError::Bad(reason)) => Some(reason),
            Err(UnpackError::Write(cause)) => {
                let _ = remove(&unfinished);
                return Err(PlaceError::Write(cause));
            }
        };
        if let Some(reason) = reason {
            remove(&unfinished).map_err(PlaceError::Write)?;
            return Ok(Landing::Refused(path, reason));
        }
        if self.landed.contains_key(&path) {
            remove(&unfinished).map_err(PlaceError::Write)?;
        } else {
            fs::rename(unfinished, record.path.as_path()).map_err(PlaceError::Write)?;
            self.missing.remove(&path);
            self.landed.insert(path, record);
        }
        Ok(Landing::Landed(path))
    }

    pub(super) fn abort(&mut self, stream_id: u8) -> Result<Landing, PlaceError> {
        if let Some(StreamState::Making { record, .. }) = self.streams.remove(&stream_id) {
            remove(&unfinished(stream_id, record)).map_err(PlaceError::Write)?;
        }
        Ok(Landing::InProgress)
    }

    /// Syncs the store's file system.
    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(self.store)?)
    }

    /// Returns the records of the paths that are in place but not yet registered.
    pub(super) fn landed(&self) -> Vec<&'a PathRecord> {
        self.landed.values().copied().collect()
    }

    /// Removes partly unpacked store paths. Complete ones stay for the next import to reuse.
    pub(super) fn clean_up(&mut self) {
        for (stream_id, state) in std::mem::take(&mut self.streams) {
            if let StreamState::Making { record, .. } = state {
                let _ = remove(&unfinished(stream_id, record));
            }
        }
    }
}

/// The temporary name of a store path that is being unpacked. It starts with the path's hash part, so the path's
/// temporary root also protects the unfinished tree.
fn unfinished_name(stream_id: u8, record: &PathRecord) -> String {
    format!("{}{}", record.path.basename(), unfinished_suffix(stream_id))
}

fn unfinished(stream_id: u8, record: &PathRecord) -> PathBuf {
    Path::new(STORE_DIR).join(unfinished_name(stream_id, record))
}

/// Removes `path` if it exists, without following symlinks.
fn remove(path: &Path) -> io::Result<()> {
    let removed = fs::symlink_metadata(path).and_then(|metadata| {
        if metadata.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
    });
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Opens the store directory and, if needed, remounts it writable for this process. NixOS mounts it read-only.
pub(super) fn open_store() -> io::Result<OwnedFd> {
    if rustix::fs::statvfs(STORE_DIR)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        rustix::mount::mount_bind(STORE_DIR, STORE_DIR)?;
        rustix::mount::mount_remount(STORE_DIR, MountFlags::BIND, "")?;
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(STORE_DIR, flags, Mode::empty())?)
}

pub(super) fn space(store: &OwnedFd) -> io::Result<Space> {
    let stat = rustix::fs::fstatvfs(store)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Ok(Space { whole: bytes(stat.f_blocks), free: bytes(stat.f_bavail) })
}
