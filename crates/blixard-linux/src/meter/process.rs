//! Reads the memory and disk I/O of one process from its directory in `/proc`.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{setfsgid, setfsuid};
use rustix::process::{dumpable_behavior, set_dumpable_behavior};

use super::{text, value};

/// Whether shared memory counts as memory of a process.
#[derive(Debug, Clone, Copy)]
pub(super) enum SharedPages {
    Count,
    Skip,
}

pub(super) fn resident_bytes(process: &Path, shared: SharedPages) -> Option<u64> {
    let key = match shared {
        SharedPages::Count => "VmRSS:",
        SharedPages::Skip => "RssAnon:",
    };
    Some(value(&text(&process.join("status")).ok()?, key)? * 1024)
}

/// Bytes read and written, including those of children that have exited.
pub(super) fn disk_bytes(process: &Path) -> Option<[u64; 2]> {
    let file = process.join("io");
    let counters = match text(&file) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => text_as_owner(process, &file)?,
        other => other.ok()?,
    };
    Some([value(&counters, "read_bytes:")?, value(&counters, "write_bytes:")?])
}

/// Reads a file with the file system IDs of the process's account. Any other reader needs `CAP_SYS_PTRACE`, which the
/// daemon's unit does not grant. The IDs change only for the calling thread.
fn text_as_owner(process: &Path, file: &Path) -> Option<String> {
    let (owner, dumpable) = (process.metadata().ok()?, dumpable_behavior().ok()?);
    let (group, user) = (setfsgid(owner.gid().into()), setfsuid(owner.uid().into()));
    let read = text(file);
    setfsuid(user);
    setfsgid(group);
    // A change of IDs disables the daemon's core dumps.
    let _ = set_dumpable_behavior(dumpable);
    read.ok()
}
