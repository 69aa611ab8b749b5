//! Opens this server's Raft log, and detects a lost log with a marker file.
//!
//! A server that lost its log has forgotten its votes and acknowledgements. If it continued under the same ID,
//! committed writes could be lost.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::consensus::Consensus;
use blixard_model::NodeId;
use blixard_pki::KeyFiles;
use blixard_raft::{NodeStopped, OpenError, Place, RaftNode, RaftOptions};
use blixard_server::StateStore;
use futures_util::StreamExt;

use super::RunError;
use crate::config::Config;
use crate::file::ignore_missing;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, check_certificate, lost_log_hint};
use crate::transport::mesh::Mesh;

const LOG: &str = "log";
/// Name of the file that marks that this node's Raft log has been created.
pub(crate) const MARKER: &str = "log.begun";
const MARKER_TEXT: &str =
    "This server has begun a log. It does not start without it: see `log` beside this file.\n";
/// The files and directories of the Raft log. The marker is moved first, because a marker without a log means that the
/// log is lost.
const LOG_FILES: [&str; 3] = [MARKER, LOG, "checkpoints"];

/// Whether the data directory contains a Raft log.
pub(super) fn is_below(data_dir: &Path) -> bool {
    fs::metadata(data_dir.join(LOG)).is_ok_and(|log| log.len() > 0)
}

/// Fails if this server once had a log that is now missing.
pub(super) fn check_not_lost(data_dir: &Path, member: Option<&NodeFile>) -> Result<(), IdentityError> {
    if is_below(data_dir) || !data_dir.join(MARKER).exists() {
        return Ok(());
    }
    let node = member.map_or(FIRST_NODE, |member| member.node);
    Err(IdentityError::LogLost { node, data_dir: data_dir.to_owned() })
}

/// Durably writes the file that marks that the Raft log has been created.
pub(crate) fn write_marker(data_dir: &Path) -> io::Result<()> {
    let marker = data_dir.join(MARKER);
    if marker.exists() {
        return Ok(());
    }
    fs::write(&marker, MARKER_TEXT)?;
    File::open(marker)?.sync_all()?;
    File::open(data_dir)?.sync_all()
}

pub(super) fn move_aside(data_dir: &Path, aside: &Path) -> io::Result<()> {
    LOG_FILES.iter().try_for_each(|name| ignore_missing(fs::rename(data_dir.join(name), aside.join(name))))
}

/// Opens the Raft log. If this server is the only voter, it is the leader on return. Otherwise this returns without
/// waiting for a leader.
pub(super) async fn open(
    config: &Config,
    member: Option<&NodeFile>,
    state_store: &Arc<StateStore>,
    mesh: &Mesh,
) -> Result<RaftNode, RunError> {
    let node = member.map_or(FIRST_NODE, |member| member.node);
    let data_dir = &config.storage.data_dir;
    check_certificate(node, data_dir)?;
    let mut options = RaftOptions::new(node, data_dir);
    options.transport = Arc::new(mesh.transport());
    options.admitted_at = KeyFiles::below(data_dir).admission()?;
    options.place = Place::OwnThread;
    options.elections = config.fencing.elections();
    let opened = RaftNode::open(options, state_store.clone()).await;
    let raft = opened.map_err(|source| explain(source, node, data_dir))?;
    tracing::info!("opened the Raft log");
    if let Err(error) = write_marker(data_dir) {
        tracing::warn!(%error, "cannot write the log marker file; will retry at the next start");
    }
    // If this server is the only voter, as after a recovery, apply the whole Raft log before serving. Removed nodes
    // are then rejected from the first TLS handshake on.
    let is_only_voter =
        if member.is_some() { raft.is_only_voter().await? } else { bootstrap_raft(&raft, node).await? };
    if is_only_voter {
        lead(&raft).await?;
    }
    Ok(raft)
}

/// Adds the advice that fits an error in opening the Raft log. Discarding the data is suggested only if the log is
/// damaged.
fn explain(source: OpenError, node: NodeId, data_dir: &Path) -> RunError {
    if source.is_newer() {
        RunError::Newer(source)
    } else if source.is_damage() {
        RunError::Damaged { hint: lost_log_hint(node, data_dir), source }
    } else {
        source.into()
    }
}

/// Bootstraps a single-node Raft group unless one exists. Returns whether this node is the only voter.
pub(super) async fn bootstrap_raft(raft: &RaftNode, node: NodeId) -> Result<bool, RunError> {
    raft.initialize_single().await?;
    // The Raft status is published asynchronously, and lists no voters until then.
    let mut raft_statuses = raft.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if let Some(reason) = raft_status.stopped {
            return Err(NodeStopped { reason }.into());
        }
        if !raft_status.voters.is_empty() {
            return Ok(is_alone(raft, node));
        }
    }
    Err(NodeStopped { reason: "it stopped before its voters were known".to_owned() }.into())
}

pub(super) fn is_alone(raft: &RaftNode, node: NodeId) -> bool {
    raft.raft_status().voters == [node] && raft.is_admitted()
}

/// Waits until this node is the leader and has applied its whole log.
pub(super) async fn lead(raft: &RaftNode) -> Result<(), RunError> {
    let mut raft_statuses = raft.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if raft_status.leads() {
            return Ok(raft.recovered().await?);
        }
        if let Some(reason) = raft_status.stopped {
            return Err(NodeStopped { reason }.into());
        }
    }
    Err(NodeStopped { reason: "it stopped before becoming leader".to_owned() }.into())
}

#[cfg(test)]
mod released_data;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_refuses_to_start_with_lost_log() {
        let (dir, aside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data_dir = dir.path();
        // The node has joined, but never opened a log.
        check_not_lost(data_dir, None).unwrap();
        fs::write(data_dir.join(LOG), "entries").unwrap();
        write_marker(data_dir).unwrap();
        check_not_lost(data_dir, None).unwrap();
        // An empty file would be mistaken for a new log.
        fs::write(data_dir.join(LOG), "").unwrap();
        check_not_lost(data_dir, None).unwrap_err();
        fs::remove_file(data_dir.join(LOG)).unwrap();
        let refused = check_not_lost(data_dir, None).unwrap_err();
        assert!(refused.is_final());
        assert!(refused.to_string().contains("blixard node remove 1"), "{refused}");
        // Moving the log aside allows a fresh start.
        move_aside(data_dir, aside.path()).unwrap();
        check_not_lost(data_dir, None).unwrap();
    }
}
