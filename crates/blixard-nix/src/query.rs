//! Store queries through `nix-store`, whose plain output is the most stable across Nix versions.

use std::collections::BTreeSet;
use std::path::Path;

use blixard_core::ports::nix::NixCommandError;
use blixard_model::{PathRecord, Sha256Hash, StorePath};

use crate::batches::batches;
use crate::command::NixCommand;
use crate::dump_db;

#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreQueries<'a> {
    nix_store: &'a Path,
}

impl<'a> StoreQueries<'a> {
    pub(crate) fn new(nix_store: &'a Path) -> Self {
        Self { nix_store }
    }

    /// Returns the paths that are not in the store, in input order.
    pub(crate) async fn missing(self, paths: Vec<StorePath>) -> Result<Vec<StorePath>, NixCommandError> {
        let missing = self.invalid(&paths).await?;
        Ok(paths.into_iter().filter(|path| missing.contains(path)).collect())
    }

    /// Returns the paths that are in the store, in input order. The other queries fail for any other path.
    pub(crate) async fn present(self, paths: Vec<StorePath>) -> Result<Vec<StorePath>, NixCommandError> {
        let missing = self.invalid(&paths).await?;
        Ok(paths.into_iter().filter(|path| !missing.contains(path)).collect())
    }

    async fn invalid(self, paths: &[StorePath]) -> Result<BTreeSet<StorePath>, NixCommandError> {
        let command = self.command("--check-validity").args(["--print-invalid"]);
        Ok(printed_paths(&command, paths).await?.into_iter().collect())
    }

    pub(crate) async fn has(self, path: &StorePath) -> Result<bool, NixCommandError> {
        Ok(self.missing(vec![path.clone()]).await?.is_empty())
    }

    /// Copies a directory into the store, under its own name.
    pub(crate) async fn add(self, dir: &Path) -> Result<StorePath, NixCommandError> {
        let command = self.command("--add").args([dir.to_string_lossy()]).by_daemon();
        let output = succeed(&command).await?;
        output.trim().parse::<StorePath>().map_err(|cause| command.unexpected(cause.to_string()))
    }

    /// Returns the NAR hash of a path that is in the Nix store.
    pub(crate) async fn nar_hash(self, path: &StorePath) -> Result<Sha256Hash, NixCommandError> {
        let command = self.command("--query --hash").args([path.as_str()]);
        let output = succeed(&command).await?;
        output.trim().parse().map_err(|cause: blixard_model::HashError| command.unexpected(cause.to_string()))
    }

    /// Returns the given store paths and everything that they reference, directly or indirectly. Like Nix, it lists
    /// each path after those that it references.
    pub(crate) async fn requisites(self, roots: &[StorePath]) -> Result<Vec<StorePath>, NixCommandError> {
        let mut paths = printed_paths(&self.command("--query --requisites"), roots).await?;
        let mut seen = BTreeSet::new();
        paths.retain(|path| seen.insert(path.clone()));
        Ok(paths)
    }

    /// Like [`Self::requisites`], but skips the paths that are not in the store, such as a dangling root's target.
    pub(crate) async fn closure_of_present(
        self,
        paths: Vec<StorePath>,
    ) -> Result<Vec<StorePath>, NixCommandError> {
        self.requisites(&self.present(paths).await?).await
    }

    /// All outputs of these derivations.
    pub(crate) async fn outputs(self, drvs: &[StorePath]) -> Result<Vec<StorePath>, NixCommandError> {
        printed_paths(&self.command("--query --outputs"), drvs).await
    }

    /// Returns the Nix database records of the given store paths, which must exist.
    pub(crate) async fn records(self, paths: &[StorePath]) -> Result<Vec<PathRecord>, NixCommandError> {
        let mut records = Vec::new();
        for command in batched(&self.command("--dump-db"), paths) {
            let parsed = dump_db::parse(&succeed(&command).await?);
            records.extend(parsed.map_err(|cause| command.unexpected(cause.to_string()))?);
        }
        Ok(records)
    }

    /// Returns the store paths that no GC root reaches, including unregistered leftovers.
    pub(crate) async fn dead(self) -> Result<Vec<StorePath>, NixCommandError> {
        let command = self.command("--gc --print-dead").by_daemon();
        Ok(succeed(&command).await?.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Returns all GC roots and their targets.
    pub(crate) async fn all_roots(self) -> Result<Vec<(String, StorePath)>, NixCommandError> {
        let command = self.command("--gc --print-roots").by_daemon();
        let root = |line: &str| {
            let (link, path) = line.rsplit_once(" -> ")?;
            Some((unquoted(link), path.parse().ok()?))
        };
        Ok(succeed(&command).await?.lines().filter_map(root).collect())
    }

    /// Deletes a store path, whether or not it is registered in the Nix database. Fails if a GC root or a running build
    /// needs it.
    pub(crate) async fn delete(self, path: &StorePath) -> Result<(), NixCommandError> {
        succeed(&self.command("--delete").by_daemon().args([path.as_str()])).await.map(drop)
    }

    /// Deletes store paths. Each must be listed before the paths that it references. Fails if a GC root or a running
    /// build needs one.
    pub(crate) async fn delete_all(self, paths: &[StorePath]) -> Result<(), NixCommandError> {
        for command in batched(&self.command("--delete").by_daemon(), paths) {
            succeed(&command).await?;
        }
        Ok(())
    }

    /// Runs garbage collection.
    pub(crate) async fn collect(self) -> Result<(), NixCommandError> {
        succeed(&self.command("--gc").by_daemon()).await.map(drop)
    }

    fn command(self, flags: &str) -> NixCommand {
        NixCommand::new(self.nix_store, flags).args(flags.split(' '))
    }
}

/// Removes the quoting from a GC root's path in Nix's output. Nix 2.34 and later print the path like C++'s
/// `std::quoted`: in double quotes, with a backslash before each `"` and `\`. Older versions and Lix print it as it is.
fn unquoted(link: &str) -> String {
    let Some(inner) = link.strip_circumfix('"', '"') else {
        return link.to_owned();
    };
    let mut characters = inner.chars();
    let next =
        || characters.next().and_then(|first| if first == '\\' { characters.next() } else { Some(first) });
    std::iter::from_fn(next).collect()
}

async fn succeed(command: &NixCommand) -> Result<String, NixCommandError> {
    String::from_utf8(command.run_checked().await?).map_err(|cause| command.unexpected(cause.to_string()))
}

/// Repeats the command for each batch of paths. Without paths there is no command, which matters for `--dump-db`: it
/// would print the whole database.
fn batched(command: &NixCommand, paths: &[StorePath]) -> Vec<NixCommand> {
    let with_paths = |batch: &[StorePath]| command.clone().args(batch.iter().map(StorePath::as_str));
    batches(paths, StorePath::as_str).into_iter().map(with_paths).collect()
}

/// Runs the command on all paths, and parses each line of its output as a store path.
async fn printed_paths(command: &NixCommand, paths: &[StorePath]) -> Result<Vec<StorePath>, NixCommandError> {
    let mut printed = Vec::new();
    for command in batched(command, paths) {
        for line in succeed(&command).await?.lines() {
            printed.push(line.parse::<StorePath>().map_err(|cause| command.unexpected(cause.to_string()))?);
        }
    }
    Ok(printed)
}
