//! Measures garbage in the Nix store, and deletes partial build outputs.
//!
//! Paths are only ever deleted through Nix's garbage collector. GC roots determine which generations are kept.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use blixard_core::ports::nix::{Garbage, NixCommandError};
use blixard_core::store::gc_roots::RootName;
use blixard_model::StorePath;

use crate::query::StoreQueries;
use crate::released::own_garbage;

/// Number of attempts to delete a cancelled build's partial outputs. They span five seconds, because nix-daemon needs a
/// moment to end a build after its client has exited.
const CLEANUP_ATTEMPTS: u32 = 20;
const CLEANUP_PAUSE: Duration = Duration::from_millis(250);

/// Deletes the partial outputs of these derivations and of their dependencies. Nix keeps the output of a
/// failed build in the store until the next collection, and Nix 2.34 also keeps that of an interrupted one.
pub(crate) async fn remove_unfinished(
    queries: StoreQueries<'_>,
    drvs: &[StorePath],
) -> Result<(), NixCommandError> {
    let mut drvs = queries.requisites(drvs).await?;
    drvs.retain(StorePath::is_derivation);
    drvs.sort();
    let outputs = queries.outputs(&drvs).await?;
    let exists = |path: &str| Path::new(path).symlink_metadata().is_ok();
    let mut result = Ok(());
    for _ in 0..CLEANUP_ATTEMPTS {
        // Check for the build's sandbox first: Nix moves the outputs out of a sandbox before it removes the sandbox.
        let sandbox_exists = drvs.iter().any(|drv| exists(&format!("{drv}.chroot")));
        let present = outputs.iter().filter(|path| exists(path.as_str())).cloned().collect();
        result = Ok(());
        for path in queries.missing(present).await? {
            result = result.and(queries.delete(&path).await);
        }
        if result.is_ok() && !sandbox_exists {
            break;
        }
        tokio::time::sleep(CLEANUP_PAUSE).await;
    }
    result
}

/// Measures the store paths that would be garbage without the given GC roots.
pub(crate) async fn dead(
    queries: StoreQueries<'_>,
    dir: &Path,
    without: &[RootName],
) -> Result<Garbage, NixCommandError> {
    let (dead, _) = dead_paths(queries, dir, without).await?;
    let paths = dead.len() as u64;
    Ok(Garbage { paths, bytes: bytes(queries, dead.into_iter().collect()).await? })
}

/// Measures the store paths that would be garbage without the given GC roots, but only within the closures of those
/// roots and of `released`. Also returns the paths, in the order in which they can be deleted.
pub(crate) async fn own_dead(
    queries: StoreQueries<'_>,
    dir: &Path,
    without: &[RootName],
    mut released: Vec<StorePath>,
) -> Result<(Vec<StorePath>, Garbage), NixCommandError> {
    let (dead, targets) = dead_paths(queries, dir, without).await?;
    released.extend(targets);
    let dead_paths = own_garbage(queries, released, &dead).await?;
    let garbage =
        Garbage { paths: dead_paths.len() as u64, bytes: bytes(queries, dead_paths.clone()).await? };
    Ok((dead_paths, garbage))
}

/// The store paths that would be garbage without the given GC roots, and the targets of those roots.
async fn dead_paths(
    queries: StoreQueries<'_>,
    dir: &Path,
    without: &[RootName],
) -> Result<(BTreeSet<StorePath>, Vec<StorePath>), NixCommandError> {
    let mut dead: BTreeSet<StorePath> = queries.dead().await?.into_iter().collect();
    let mut targets = Vec::new();
    if !without.is_empty() {
        let links: BTreeSet<String> =
            without.iter().map(|name| dir.join(&name.0).to_string_lossy().into_owned()).collect();
        let roots = queries.all_roots().await?;
        let (dropped, kept): (Vec<_>, Vec<_>) = roots.into_iter().partition(|(link, _)| links.contains(link));
        targets.extend(dropped.into_iter().map(|(_, path)| path));
        let needed = requisites(queries, kept.into_iter().map(|(_, path)| path).collect()).await?;
        dead.extend(
            requisites(queries, targets.iter().cloned().collect()).await?.difference(&needed).cloned(),
        );
    }
    Ok((dead, targets))
}

/// The size of the closures of these targets of GC roots.
pub(crate) async fn kept_bytes(
    queries: StoreQueries<'_>,
    targets: BTreeSet<StorePath>,
) -> Result<u64, NixCommandError> {
    bytes(queries, requisites(queries, targets).await?.into_iter().collect()).await
}

async fn requisites(
    queries: StoreQueries<'_>,
    targets: BTreeSet<StorePath>,
) -> Result<BTreeSet<StorePath>, NixCommandError> {
    Ok(queries.closure_of_present(targets.into_iter().collect()).await?.into_iter().collect())
}

/// Sums the sizes of the store paths, as NAR archives. Queries only these paths, because a dump of the whole Nix
/// database would exceed the output limit.
async fn bytes(queries: StoreQueries<'_>, paths: Vec<StorePath>) -> Result<u64, NixCommandError> {
    // Skip the paths that are on disk but not in the Nix database, because querying their size fails.
    let records = queries.records(&queries.present(paths).await?).await?;
    Ok(records.iter().map(|record| record.nar_size).sum())
}

#[cfg(test)]
mod tests;
