//! `[storage]`: the data directory, and the disk use of old generations.

use std::path::PathBuf;

use blixard_core::model::GENERATIONS_KEPT;
use serde::Deserialize;

use super::{InvalidKey, ensure};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Storage {
    /// Directory for the replicated log, its checkpoints, and the node's identity.
    pub(crate) data_dir: PathBuf,
    /// The number of generations that each VM keeps while this server leads.
    pub(crate) keep_generations: usize,
    /// Released closures are deleted while the Nix store has less free space than this.
    pub(crate) gc_below_mib: u64,
}

impl Default for Storage {
    fn default() -> Self {
        Self { data_dir: "/var/lib/blixard".into(), keep_generations: GENERATIONS_KEPT, gc_below_mib: 10_240 }
    }
}

impl Storage {
    pub(crate) fn gc_below_bytes(&self) -> u64 {
        self.gc_below_mib.saturating_mul(1 << 20)
    }

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        let is_valid = (1..=GENERATIONS_KEPT).contains(&self.keep_generations);
        ensure(is_valid, "storage.keep_generations", format!("must be between 1 and {GENERATIONS_KEPT}"))
    }
}
