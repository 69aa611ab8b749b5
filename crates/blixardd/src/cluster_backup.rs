//! Backups: the file format, its encryption, the RPC that creates a backup, and the restore.

mod encryption;
mod format;
mod install;
mod last;
mod restore;
pub(crate) mod schedule;
mod service;

pub(crate) use install::{CLUSTER_FILES, move_durably, record_recovery};
pub(crate) use last::LastBackup;
#[cfg(test)]
pub(crate) use restore::apply;
pub(crate) use restore::{RestoreError, RestoreOptions, restore};
pub(crate) use service::BackupApi;

#[cfg(test)]
mod tests;
