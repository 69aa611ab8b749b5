//! Makes a running garbage collection respect a new root.
//!
//! The collector reads the roots directory once, at its start, so it misses later symlinks. It does honour new
//! temporary roots until it finishes, and the next collection sees the symlink. After the symlink is created, a Nix
//! process therefore adds a temporary root and checks that the path is still valid. See `LocalStore::addTempRoot` in
//! Nix's `src/libstore/gc.cc`, which a build goal calls before checking validity.

use std::io;
use std::path::Path;

use blixard_core::ports::nix::NixCommandError;
use blixard_types::StorePath;

use crate::batches::batches;
use crate::command::NixCommand;
use crate::internal_json::Interpreter;
use crate::query::StoreQueries;

/// Returns the first of the given paths that is not in the Nix store.
pub(crate) async fn first_gone(
    queries: StoreQueries<'_>,
    paths: Vec<StorePath>,
) -> io::Result<Option<StorePath>> {
    Ok(queries.missing(paths).await.map_err(io::Error::other)?.into_iter().next())
}

/// Registers the store paths with a running garbage collector and checks that they are still valid, using one process
/// per batch.
pub(crate) async fn hold(nix: &Path, paths: &[StorePath]) -> io::Result<()> {
    for batch in batches(paths, StorePath::as_str) {
        hold_batch(nix, batch).await?;
    }
    Ok(())
}

async fn hold_batch(nix: &Path, paths: &[StorePath]) -> io::Result<()> {
    let command = NixCommand::new(nix, "build")
        .args(["build", "--no-link"])
        .args(paths.iter().map(StorePath::as_str))
        .args(["--extra-experimental-features", "nix-command flakes"])
        .args(["--log-format", "internal-json"])
        // If a path has been garbage-collected, fail instead of downloading it from a binary cache.
        .args(["--option", "substitute", "false"]);
    let mut nix_log = Interpreter::default();
    let finished = command
        .run(|line| {
            nix_log.line(line);
        })
        .await
        .map_err(io::Error::other)?;
    if finished.status.success() {
        return Ok(());
    }
    let failed: NixCommandError = command.failed(format!("{}: {}", finished.status, nix_log.stderr_tail()));
    Err(io::Error::other(failed))
}

pub(crate) fn gone(path: &StorePath) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path} is not in the store"))
}
