//! The versioned rules: checks and decisions that read the state and change nothing.
//!
//! `apply` uses them, so their results are part of the log's format. A change of a result needs a new
//! [`crate::model::Feature`]. Planners and servers use the same rules to refuse a request before they propose it.

mod access;
pub mod admission;
mod blocker;
pub(crate) mod claims;
pub(crate) mod data;
mod failover;
pub(crate) mod gitops;
pub mod groups;
pub(crate) mod host;
pub(crate) mod in_place;
mod ingress;
mod network;
pub(crate) mod order;
pub(crate) mod pinning;
mod placement;
mod places;
mod relocation;
mod rename;
pub mod retention;
pub mod retry;
mod rollback;
mod secrets;
pub(crate) mod settings;
mod surge;
pub mod switch;
pub mod upgrade;
pub mod volumes;

/// A command is rejected for the first reason, and a dry run lists them all.
pub fn refuse_first<E>(reasons: Vec<E>) -> Result<(), E> {
    reasons.into_iter().next().map_or(Ok(()), Err)
}
