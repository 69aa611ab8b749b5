//! Secrets, and the keys that encrypt them.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod error;
pub mod formats;
pub(crate) mod rules;
pub(crate) mod state;
