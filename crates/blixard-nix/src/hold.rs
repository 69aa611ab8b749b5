//! Makes a running garbage collection respect a new root.
//!
//! The collector reads the roots directory once, at its start, so it misses later symlinks. It does honour new
//! temporary roots until it finishes, and the next collection sees the symlink. After the symlink is created, a Nix
//! process therefore adds a temporary root and checks that the path is still valid. See `LocalStore::addTempRoot` in
//! Nix's `src/libstore/gc.cc`, which a build goal calls before checking validity.

use std::io;
use std::path::Path;

use blixard_model::StorePath;

use crate::batches::batches;
use crate::command::NixCommand;

/// Registers the store paths with a running garbage collector and checks that they are still valid, using one process
/// per batch.
pub(crate) async fn hold(nix: &Path, paths: &[StorePath]) -> io::Result<()> {
    for batch in batches(paths, StorePath::as_str) {
        let command = NixCommand::new(nix, "build")
            .args(["build", "--no-link"])
            .args(batch.iter().map(StorePath::as_str))
            .args(["--extra-experimental-features", "nix-command flakes"])
            .args(["--log-format", "internal-json"])
            // If a path has been garbage-collected, fail instead of downloading it from a binary cache.
            .args(["--option", "substitute", "false"]);
        command.run_checked().await.map_err(io::Error::other)?;
    }
    Ok(())
}

pub(crate) fn gone(path: &StorePath) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path} is not in the store"))
}
