//! Deployments in progress: replicas, waves, surges, renames and rollbacks.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod error;
pub mod frozen;
pub mod rules;
pub(crate) mod state;
