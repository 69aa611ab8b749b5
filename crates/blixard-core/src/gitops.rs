//! The Git repositories that the cluster deploys from, and its other automation.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod error;
pub(crate) mod rules;
pub mod state;
