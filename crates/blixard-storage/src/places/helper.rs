//! The program `blixardd inspect-files`, for the work on paths that the daemon's own sandbox forbids.
//!
//! Its argument is a [`Request`], and its output the result, both as JSON.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::listing::list;
use super::owners::{self, OtherOwners};
use super::restore::{self, Restore};
use super::survey;

/// The directories that a confined request sees in its working directory.
pub(super) const FROM: &str = "from";
pub(super) const TO: &str = "to";

/// The first three run unconfined.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// What is at a path.
    Survey { path: PathBuf, is_share: bool, others: Vec<String> },
    /// How a directory can be copied.
    Layout { path: PathBuf, finds_subvolumes: bool },
    /// Whether a directory has reflinks.
    CanClone { path: PathBuf },
    /// Estimates a restore. Standard input may be a file that receives notes.
    CheckRestore { preserved: BTreeSet<String> },
    /// Does the part of a restore that precedes rsync. Standard input may be the notes of the check.
    PrepareRestore { preserved: BTreeSet<String> },
    /// Finds a path that cannot be copied.
    CheckPaths { preserved: BTreeSet<String> },
    /// Prepares a writable snapshot for restic.
    Seed,
    /// Changes the owner of a share's files.
    Give { user: u32, group: u32, others: OtherOwners, preserved: BTreeSet<String> },
}

fn respond<T: Serialize, E: ToString>(result: Result<T, E>) -> io::Result<()> {
    let mut output = io::BufWriter::new(io::stdout().lock());
    serde_json::to_writer(&mut output, &result.map_err(|error| error.to_string()))?;
    io::Write::flush(&mut output)
}

/// Executes one request.
pub fn inspect_files(request: &str) -> io::Result<()> {
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let notes = input.metadata()?.is_file().then_some(&input);
    let restore = |preserved| Restore { source: Path::new(FROM), share: Path::new(TO), preserved };
    match &serde_json::from_str(request)? {
        Request::Survey { path, is_share, others } => respond(survey::survey(path, *is_share, others)),
        Request::Layout { path, finds_subvolumes } => respond(survey::layout(path, *finds_subvolumes)),
        Request::CanClone { path } => respond(io::Result::Ok(survey::can_clone_in(path))),
        Request::CheckRestore { preserved } => respond(restore(preserved).check(notes)),
        Request::PrepareRestore { preserved } => respond(restore(preserved).prepare(notes)),
        Request::CheckPaths { preserved } => respond(list(Path::new(FROM), preserved).map(drop)),
        Request::Seed => respond(restore::seed(Path::new(TO))),
        Request::Give { user, group, others, preserved } => {
            respond(owners::chown(Path::new(TO), (*user, *group), *others, preserved))
        }
    }
}
