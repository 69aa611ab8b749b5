//! What the `rules` modules of all subjects share. Rules are checks and decisions that read the state and change nothing.
//!
//! `apply` uses them, so their results are part of the log's format. A change of a result needs a new
//! [`crate::model::Feature`]. Planners and servers use the same rules to refuse a request before they propose it.

/// A command is rejected for the first reason, and a dry run lists them all.
pub fn refuse_first<E>(reasons: Vec<E>) -> Result<(), E> {
    reasons.into_iter().next().map_or(Ok(()), Err)
}
