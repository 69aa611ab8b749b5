//! Content-addressed closures: the manifest that lists one, and the reference that pins it.
//!
//! Only the reference goes through the log. A manifest can come from any peer, because the reference contains its
//! digest.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{Sha256Hash, StorePath};

/// Prefix hashed into every closure digest, to separate it from other hashes.
const DIGEST_DOMAIN: &[u8] = b"blixard-closure-v1\0";

/// Identifies the whole Nix closure of a store path by its content. Under 600 bytes however large the closure is.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClosureRef {
    /// The closure's top-level store path: the runner, the package that starts a VM.
    pub root: StorePath,
    /// SHA-256 of the NAR of the closure's top-level store path.
    pub nar_hash: Sha256Hash,
    /// The hash of the list of all store paths in the closure, from [`Manifest::digest`].
    pub closure_digest: Sha256Hash,
    /// Number of store paths in the closure, including the top-level path.
    pub path_count: u64,
    /// Total NAR size of all store paths in the closure, in bytes.
    pub nar_size: u64,
}

/// The metadata of one store path in a closure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PathRecord {
    /// The store path that this record describes.
    pub path: StorePath,
    /// SHA-256 of the store path's Nix archive (NAR).
    pub nar_hash: Sha256Hash,
    /// Size of the store path's Nix archive (NAR), in bytes.
    pub nar_size: u64,
    /// The store paths that this path refers to, possibly including itself.
    pub references: BTreeSet<StorePath>,
}

/// The complete, sorted list of the store paths in one closure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    root: StorePath,
    records: Vec<PathRecord>,
}

/// Why a list of store paths does not form the closure of its top-level path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The closure lists the same store path twice.
    #[error("store path {path} is listed twice in the closure")]
    Duplicate {
        /// The store path that is listed twice.
        path: StorePath,
    },
    /// A store path refers to one that the closure does not list.
    #[error("store path {path} refers to {missing}, which is not listed in the closure")]
    Dangling {
        /// The store path that has the dangling reference.
        path: StorePath,
        /// The referenced store path that the closure does not list.
        missing: StorePath,
    },
    /// The closure does not list its own top-level store path.
    #[error("the root {root} is not listed in the closure")]
    NoRoot {
        /// The closure's top-level store path.
        root: StorePath,
    },
    /// A listed store path is not reachable from the closure's top-level path.
    #[error("store path {path} is not reachable from the root of the closure")]
    Unreachable {
        /// The store path that is not reachable.
        path: StorePath,
    },
    /// The total NAR size of the closure overflows 64 bits.
    #[error("the NAR sizes of the closure add up to more than 2^64 bytes")]
    SizeOverflow,
}

impl Manifest {
    /// Checks that the records are exactly the closure of `root`, and sorts them.
    ///
    /// # Errors
    /// When a path is missing, listed twice, or not part of the closure.
    pub fn new(root: StorePath, mut records: Vec<PathRecord>) -> Result<Self, ManifestError> {
        records.sort_by(|a, b| a.path.cmp(&b.path));
        if let Some(twice) = records.windows(2).find_map(|pair| match pair {
            [a, b] if a.path == b.path => Some(a.path.clone()),
            _ => None,
        }) {
            return Err(ManifestError::Duplicate { path: twice });
        }
        let manifest = Self { root, records };
        manifest.check_reachability()?;
        manifest.total_size().ok_or(ManifestError::SizeOverflow)?;
        Ok(manifest)
    }

    fn find(&self, path: &StorePath) -> Option<&PathRecord> {
        let at = self.records.binary_search_by(|record| record.path.cmp(path)).ok()?;
        self.records.get(at)
    }

    fn check_reachability(&self) -> Result<(), ManifestError> {
        let root = self.find(&self.root).ok_or_else(|| ManifestError::NoRoot { root: self.root.clone() })?;
        let mut reached = BTreeSet::from([&root.path]);
        let mut open = vec![root];
        while let Some(record) = open.pop() {
            for reference in &record.references {
                let next = self.find(reference).ok_or_else(|| ManifestError::Dangling {
                    path: record.path.clone(),
                    missing: reference.clone(),
                })?;
                if reached.insert(&next.path) {
                    open.push(next);
                }
            }
        }
        match self.records.iter().find(|record| !reached.contains(&record.path)) {
            Some(record) => Err(ManifestError::Unreachable { path: record.path.clone() }),
            None => Ok(()),
        }
    }

    fn total_size(&self) -> Option<u64> {
        self.records.iter().try_fold(0_u64, |sum, record| sum.checked_add(record.nar_size))
    }

    /// The records of the closure's store paths, sorted by path.
    pub fn records(&self) -> &[PathRecord] {
        &self.records
    }

    /// The hash that identifies the closure's content: SHA-256 over `"blixard-closure-v1\0"`, the number of records,
    /// and each record sorted by basename: length and bytes of the basename, NAR hash, NAR size, number of references,
    /// and each reference's length and basename, sorted. Numbers are u64, little-endian.
    pub fn digest(&self) -> Sha256Hash {
        let mut hasher = Sha256::new();
        hasher.update(DIGEST_DOMAIN);
        put_len(&mut hasher, self.records.len());
        for record in &self.records {
            put_text(&mut hasher, record.path.basename());
            hasher.update(record.nar_hash.0);
            hasher.update(record.nar_size.to_le_bytes());
            put_len(&mut hasher, record.references.len());
            for reference in &record.references {
                put_text(&mut hasher, reference.basename());
            }
        }
        Sha256Hash(hasher.finalize().into())
    }

    /// The compact reference that identifies this closure by its content.
    ///
    /// # Errors
    /// Never fails for a manifest from [`Manifest::new`], which has checked the root and the size.
    pub fn closure_ref(&self) -> Result<ClosureRef, ManifestError> {
        let root = self.find(&self.root).ok_or_else(|| ManifestError::NoRoot { root: self.root.clone() })?;
        Ok(ClosureRef {
            root: self.root.clone(),
            nar_hash: root.nar_hash,
            closure_digest: self.digest(),
            path_count: self.records.len() as u64,
            nar_size: self.total_size().ok_or(ManifestError::SizeOverflow)?,
        })
    }
}

fn put_len(hasher: &mut Sha256, length: usize) {
    hasher.update((length as u64).to_le_bytes());
}

fn put_text(hasher: &mut Sha256, text: &str) {
    put_len(hasher, text.len());
    hasher.update(text.as_bytes());
}

#[cfg(test)]
mod tests;
