//! Writes a restored cluster to the data directory.
//!
//! The new files are prepared in a staging directory, and the old ones are moved aside. The log is the first file to
//! leave and the last to arrive. After a crash in between, the daemon reports a lost log instead of starting with
//! mixed files, and the restore can be repeated.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use blixard_core::cluster::recovery::{CannotRecover, Recovery};
use blixard_core::ports::consensus::ReplicatedMachine as _;
use blixard_core::time::UnixMillis;
use blixard_pki::{Authority, ClusterKey, FileError, KeyFiles, NodeKey, Subject};
use blixard_raft::{RaftNode, RaftOptions};
use blixard_server::StateStore;

use super::restore::Cause;
use crate::compose::write_log_marker;
use crate::identity::{NodeFile, prepare_data_dir};

const STAGING: &str = "restore.tmp";
/// The files that tie a data directory to a cluster. The Raft log is listed first.
pub(crate) const CLUSTER_FILES: [&str; 6] =
    ["log", "checkpoints", "pki", "node.json", "directory.json", "join.json"];

/// The private keys in a backup.
pub(super) struct Keys {
    pub(super) authority: Option<Authority>,
    pub(super) cluster: Vec<ClusterKey>,
}

pub(super) fn install(
    data_dir: &Path,
    state_store: &StateStore,
    recovery: &Recovery,
    keys: &Keys,
    now: UnixMillis,
) -> Result<(), Cause> {
    let staging = data_dir.join(STAGING);
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    prepare_data_dir(&staging)?;
    stage(&staging, state_store, recovery, keys, now)?;
    write_log_marker(data_dir)?;
    if CLUSTER_FILES.iter().any(|name| data_dir.join(name).exists()) {
        let aside = data_dir.join(format!("before-restore-{}", now.0));
        prepare_data_dir(&aside)?;
        CLUSTER_FILES.iter().try_for_each(|name| move_durably(name, data_dir, &aside))?;
    }
    CLUSTER_FILES.iter().rev().try_for_each(|name| move_durably(name, &staging, data_dir))?;
    Ok(fs::remove_dir(staging)?)
}

fn stage(
    staging: &Path,
    state_store: &StateStore,
    recovery: &Recovery,
    keys: &Keys,
    now: UnixMillis,
) -> Result<(), Cause> {
    let node = recovery.survivor;
    let (identity, applied, serial) =
        state_store.read(|state| (state.identity, state.applied, state.registry.highest_serial));
    let cluster = identity.ok_or(CannotRecover::NoCluster)?.cluster;
    RaftNode::create_from_state(&RaftOptions::new(node, staging), applied, &state_store.checkpoint()())?;
    // Write `node.json`, which makes the daemon ignore a join token in its configuration.
    NodeFile { version: NodeFile::VERSION, node, cluster, servers: Vec::new() }.write(staging)?;
    let files = KeyFiles::below(staging);
    for key in &keys.cluster {
        files.save_cluster_key(key)?;
    }
    let Some(authority) = &keys.authority else { return Ok(()) };
    let key = NodeKey::generate()?;
    let certificate =
        authority.issue(&key.signing_request()?, Subject { node, cluster, serial, server: true }, now)?;
    files.save_authority(authority)?;
    files.save_credentials(&key, &certificate)?;
    Ok(record_recovery(&files, state_store, recovery)?)
}

/// Stores the notice for the servers that the recovery has replaced.
pub(crate) fn record_recovery(
    files: &KeyFiles,
    state_store: &StateStore,
    recovery: &Recovery,
) -> Result<(), FileError> {
    let name = state_store.read(|state| state.nodes.get(&recovery.survivor).map(|node| node.name.clone()));
    name.map_or(Ok(()), |name| files.record_recovery(recovery.incarnation, name))
}

/// Moves a file or directory, if it exists.
pub(crate) fn move_durably(name: &str, from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from.join(name), to.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => [to, from].into_iter().try_for_each(|dir| File::open(dir)?.sync_all()),
    }
}
