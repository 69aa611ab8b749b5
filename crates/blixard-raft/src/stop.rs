//! Records the first fatal error of a node.
//!
//! openraft reports storage failures with its own messages, so the original error is kept here.

use std::io;
use std::sync::{Arc, OnceLock};

use blixard_model::chain;

/// The first fatal error of a Raft node. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct StopCause(Arc<OnceLock<String>>);

impl StopCause {
    /// Records and logs a fatal error unless an earlier one is recorded, and converts it for openraft.
    pub(crate) fn fail(&self, error: &(dyn std::error::Error + 'static)) -> io::Error {
        let reason = chain(error);
        if self.0.set(reason.clone()).is_ok() {
            tracing::error!(%reason, "stopping the Raft node after a fatal error");
        }
        io::Error::other(reason)
    }

    /// The Raft node's recorded fatal error, or else `fallback`.
    pub(crate) fn or(&self, fallback: &dyn std::fmt::Display) -> String {
        self.0.get().map_or_else(|| fallback.to_string(), String::clone)
    }
}
