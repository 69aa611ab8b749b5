//! Lists closures from the store's database.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::ports::nix::{ClosureError, NixCommandError};
use blixard_model::{Manifest, PathRecord, StorePath};

use crate::query::StoreQueries;

/// Returns the closures of `roots` in the same order. The Nix store is queried once for all of them.
pub(crate) async fn closures(
    queries: StoreQueries<'_>,
    roots: Vec<StorePath>,
) -> Result<Vec<Manifest>, ClosureError> {
    let records = match records(queries, &roots).await {
        Ok(records) => records,
        Err(error) => return Err(classify_error(queries, roots, error).await),
    };
    let records = records.into_iter().map(|record| (record.path.clone(), record)).collect();
    roots.into_iter().map(|root| manifest(&records, root)).collect()
}

/// Builds the list of all store paths in the closure of `root`, by following the references in `records`.
fn manifest(records: &BTreeMap<StorePath, PathRecord>, root: StorePath) -> Result<Manifest, ClosureError> {
    let mut needed = BTreeSet::new();
    let mut open = vec![&root];
    while let Some(path) = open.pop() {
        // Skip a referenced store path that has no record. `Manifest::new` reports it as an error.
        if let Some(record) = records.get(path)
            && needed.insert(&record.path)
        {
            open.extend(&record.references);
        }
    }
    let closure = needed.into_iter().filter_map(|path| records.get(path)).cloned().collect();
    Manifest::new(root.clone(), closure).map_err(|cause| ClosureError::Manifest { root, cause })
}

async fn records(queries: StoreQueries<'_>, roots: &[StorePath]) -> Result<Vec<PathRecord>, NixCommandError> {
    let mut paths = queries.requisites(roots).await?;
    paths.sort();
    queries.records(&paths).await
}

/// Classifies a failed closure query. A closure's root path may be missing, or may have been garbage-collected in the
/// meantime.
async fn classify_error(
    queries: StoreQueries<'_>,
    roots: Vec<StorePath>,
    error: NixCommandError,
) -> ClosureError {
    let missing = queries.missing(roots).await.unwrap_or_default();
    match missing.into_iter().next() {
        Some(path) => ClosureError::NotValid { path },
        None => ClosureError::Command(error),
    }
}
