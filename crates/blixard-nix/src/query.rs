//! Store queries through `nix-store`, whose plain output is the most stable across Nix versions.

use std::collections::BTreeSet;
use std::path::Path;

use blixard_core::ports::nix::NixCommandError;
use blixard_types::{PathRecord, Sha256Hash, StorePath};

use crate::batches::batches;
use crate::command::NixCommand;
use crate::dump_db;
use crate::internal_json::Interpreter;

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
        let mut missing = BTreeSet::new();
        for batch in batches(&paths, StorePath::as_str) {
            let command = self
                .command("--check-validity")
                .args(["--check-validity", "--print-invalid"])
                .args(batch.iter().map(StorePath::as_str));
            missing.extend(store_paths(&command, &succeed(&command).await?)?);
        }
        Ok(paths.into_iter().filter(|path| missing.contains(path)).collect())
    }

    pub(crate) async fn has(self, path: &StorePath) -> Result<bool, NixCommandError> {
        Ok(self.missing(vec![path.clone()]).await?.is_empty())
    }

    /// Returns the NAR hash of a path that is in the Nix store.
    pub(crate) async fn nar_hash(self, path: &StorePath) -> Result<Sha256Hash, NixCommandError> {
        let command = self.command("--query --hash").args(["--query", "--hash", path.as_str()]);
        let output = succeed(&command).await?;
        output.trim().parse().map_err(|cause: blixard_types::HashError| command.unexpected(cause.to_string()))
    }

    /// Returns the given store paths and everything that they reference, directly or indirectly.
    pub(crate) async fn requisites(self, roots: &[StorePath]) -> Result<Vec<StorePath>, NixCommandError> {
        let command = self
            .command("--query --requisites")
            .args(["--query", "--requisites"])
            .args(roots.iter().map(StorePath::as_str));
        store_paths(&command, &succeed(&command).await?)
    }

    /// All outputs of these derivations.
    pub(crate) async fn outputs(self, drvs: &[StorePath]) -> Result<Vec<StorePath>, NixCommandError> {
        let command = self
            .command("--query --outputs")
            .args(["--query", "--outputs"])
            .args(drvs.iter().map(StorePath::as_str));
        store_paths(&command, &succeed(&command).await?)
    }

    /// Returns the Nix database records of the given store paths, which must exist. Without arguments, `--dump-db`
    /// would print the whole database.
    pub(crate) async fn records(self, paths: &[StorePath]) -> Result<Vec<PathRecord>, NixCommandError> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let command = self.command("--dump-db").args(["--dump-db"]).args(paths.iter().map(StorePath::as_str));
        dump_db::parse(&succeed(&command).await?).map_err(|cause| command.unexpected(cause.to_string()))
    }

    /// Returns the store paths that no GC root reaches, including unregistered leftovers.
    pub(crate) async fn dead(self) -> Result<Vec<StorePath>, NixCommandError> {
        let command = self.command("--gc --print-dead").by_daemon().args(["--gc", "--print-dead"]);
        Ok(succeed(&command).await?.lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Returns all GC roots and their targets.
    pub(crate) async fn all_roots(self) -> Result<Vec<(String, StorePath)>, NixCommandError> {
        let command = self.command("--gc --print-roots").by_daemon().args(["--gc", "--print-roots"]);
        let root = |line: &str| {
            let (link, path) = line.rsplit_once(" -> ")?;
            Some((unquoted(link), path.parse().ok()?))
        };
        Ok(succeed(&command).await?.lines().filter_map(root).collect())
    }

    /// Deletes a store path, whether or not it is registered in the Nix database. Fails if a GC root or a running build
    /// needs it.
    pub(crate) async fn delete(self, path: &StorePath) -> Result<(), NixCommandError> {
        succeed(&self.command("--delete").by_daemon().args(["--delete", path.as_str()])).await.map(drop)
    }

    /// Deletes store paths. Each must be listed before the paths that it references. Fails if a GC root or a running
    /// build needs one.
    pub(crate) async fn delete_all(self, paths: &[StorePath]) -> Result<(), NixCommandError> {
        for batch in batches(paths, StorePath::as_str) {
            let command = self.command("--delete").by_daemon().args(["--delete"]);
            succeed(&command.args(batch.iter().map(StorePath::as_str))).await?;
        }
        Ok(())
    }

    /// Runs garbage collection.
    pub(crate) async fn collect(self) -> Result<(), NixCommandError> {
        succeed(&self.command("--gc").by_daemon().args(["--gc"])).await.map(drop)
    }

    fn command(self, verb: &str) -> NixCommand {
        NixCommand::new(self.nix_store, verb)
    }
}

/// Removes the quoting from a GC root's path in Nix's output. Nix 2.34 and later print the path like C++'s
/// `std::quoted`: in double quotes, with a backslash before each `"` and `\`. Older versions and Lix print it as it is.
fn unquoted(link: &str) -> String {
    let Some(inner) = link.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return link.to_owned();
    };
    let mut characters = inner.chars();
    let next =
        || characters.next().and_then(|first| if first == '\\' { characters.next() } else { Some(first) });
    std::iter::from_fn(next).collect()
}

/// Runs the command and returns its output. A non-zero exit status is an error.
async fn succeed(command: &NixCommand) -> Result<String, NixCommandError> {
    let mut nix_log = Interpreter::default();
    let finished = command
        .run(|line| {
            nix_log.line(line);
        })
        .await?;
    if !finished.status.success() {
        return Err(command.failed(format!("{}: {}", finished.status, nix_log.stderr_tail())));
    }
    String::from_utf8(finished.stdout).map_err(|cause| command.unexpected(cause.to_string()))
}

fn store_paths(command: &NixCommand, output: &str) -> Result<Vec<StorePath>, NixCommandError> {
    output
        .lines()
        .map(|line| {
            line.parse().map_err(|cause: blixard_types::StorePathError| command.unexpected(cause.to_string()))
        })
        .collect()
}
