//! Volumes and their data: operations, snapshots, backups, moves and trials.

pub(crate) mod apply;
pub mod backups;
pub(crate) mod command;
pub(crate) mod error;
pub mod rules;
pub mod state;
