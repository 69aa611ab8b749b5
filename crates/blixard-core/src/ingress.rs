//! Domains, their guards and their certificates.

pub(crate) mod apply;
pub(crate) mod command;
pub(crate) mod error;
pub(crate) mod rules;
pub mod state;
