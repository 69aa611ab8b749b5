//! Volumes and their data: operations, snapshots, backups and moves.

pub(crate) mod backups;
pub(crate) mod leader;
pub(crate) mod service;
pub(crate) mod status;
