//! Opening this server's copy of the log.
//!
//! Owns the mark that there is one. Who has lost its log has forgotten whom it voted for and what it has acknowledged:
//! if it went on as the same server, writes could be lost that a majority had.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::consensus::Consensus;
use blixard_raft::{NodeStopped, OpenError, Place, RaftNode, RaftOptions};
use blixard_server::Replica;
use blixard_types::NodeId;
use futures_util::StreamExt;

use super::RunError;
use crate::config::Config;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, cure_for_a_lost_log, is_certified};
use crate::net::cluster::Mesh;

const LOG: &str = "log";
/// Says that there is a log, since it was opened for the first time.
const MARK: &str = "log.begun";
const MARK_SAYS: &str =
    "This server has begun a log. It does not start without it: see `log` beside this file.\n";
/// What belongs to a log. The mark first: where it is and the log is not, the log is lost.
const LOG_FILES: [&str; 3] = [MARK, LOG, "checkpoints"];

/// Whether there is one below a data directory.
pub(super) fn is_below(data_dir: &Path) -> bool {
    fs::metadata(data_dir.join(LOG)).is_ok_and(|log| log.len() > 0)
}

/// Refuses to go on where one was begun that is not there.
pub(super) fn is_not_lost(data_dir: &Path, member: Option<&NodeFile>) -> Result<(), IdentityError> {
    if is_below(data_dir) || !data_dir.join(MARK).exists() {
        return Ok(());
    }
    let node = member.map_or(FIRST_NODE, |member| member.node);
    Err(IdentityError::LogLost { node, data_dir: data_dir.to_owned() })
}

/// Notes that there is one, so that it survives a crash.
fn mark(data_dir: &Path) -> io::Result<()> {
    let mark = data_dir.join(MARK);
    if mark.exists() {
        return Ok(());
    }
    fs::write(&mark, MARK_SAYS)?;
    File::open(mark)?.sync_all()?;
    File::open(data_dir)?.sync_all()
}

/// Moves it to another folder.
pub(super) fn put_aside(data_dir: &Path, aside: &Path) -> io::Result<()> {
    for name in LOG_FILES {
        match fs::rename(data_dir.join(name), aside.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Opens it. Who has joined waits for nobody: its leader comes to it. Who has founded its cluster and is
/// alone in it leads on return.
pub(super) async fn open(
    config: &Config,
    member: Option<&NodeFile>,
    replica: &Arc<Replica>,
    mesh: &Mesh,
) -> Result<RaftNode, RunError> {
    let node = member.map_or(FIRST_NODE, |member| member.node);
    is_certified(node, &config.storage.data_dir)?;
    let machine = Arc::clone(replica);
    let mut options = RaftOptions::new(node, &config.storage.data_dir);
    options.transport = Arc::new(mesh.transport());
    options.place = Place::OwnThread;
    options.elections = config.fencing.elections();
    if config.cluster.listen.is_none() {
        // Nobody hears that this server lives, and to say so wakes it: as seldom as is allowed.
        options.elections.heartbeat = options.elections.timeout_min * 9 / 10;
    }
    let opened = RaftNode::open(options, machine).await;
    let raft = opened.map_err(|cause| explain(cause, node, &config.storage.data_dir))?;
    tracing::info!("the log is open");
    if let Err(error) = mark(&config.storage.data_dir) {
        tracing::warn!(%error, "it cannot be noted that this server has a log; the next start tries again");
    }
    if member.is_some() {
        // Alone after a recovery: who was cut off is to be refused from the first handshake on.
        if raft.is_only_voter().await? {
            lead(&raft).await?;
        }
        return Ok(raft);
    }
    if founds_alone(&raft, node).await? {
        lead(&raft).await?;
    }
    Ok(raft)
}

/// Adds the advice that fits the error. Only damage may lead an operator to discard the data.
fn explain(cause: OpenError, node: NodeId, data_dir: &Path) -> RunError {
    if cause.is_newer() {
        RunError::Newer(cause)
    } else if cause.is_damage() {
        RunError::Damaged { hint: cure_for_a_lost_log(node, data_dir), cause }
    } else {
        cause.into()
    }
}

/// Makes sure that this node is in a cluster, of its own if in no other, and says whether it is alone there.
pub(super) async fn founds_alone(raft: &RaftNode, node: NodeId) -> Result<bool, RunError> {
    raft.initialize_single().await?;
    // What is told of a node follows what it does; until then nobody seems to vote.
    let mut standings = raft.standings();
    while let Some(raft_status) = standings.next().await {
        if let Some(reason) = raft_status.stopped {
            return Err(NodeStopped { reason }.into());
        }
        if !raft_status.voters.is_empty() {
            return Ok(is_alone(raft, node));
        }
    }
    Err(NodeStopped { reason: "it ended before it knew who votes".to_owned() }.into())
}

/// Whether this node is the only one that votes.
pub(super) fn is_alone(raft: &RaftNode, node: NodeId) -> bool {
    raft.raft_status().voters == [node]
}

/// Waits until this node leads and its state covers its log.
pub(super) async fn lead(raft: &RaftNode) -> Result<(), RunError> {
    let mut standings = raft.standings();
    while let Some(raft_status) = standings.next().await {
        if raft_status.leads() {
            return Ok(raft.recovered().await?);
        }
        if let Some(reason) = raft_status.stopped {
            return Err(NodeStopped { reason }.into());
        }
    }
    Err(NodeStopped { reason: "it ended before it led".to_owned() }.into())
}

#[cfg(test)]
mod released_data;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_does_not_go_on_without_the_log_that_it_has_begun() {
        let (dir, aside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let data_dir = dir.path();
        // It has joined, and never opened one.
        is_not_lost(data_dir, None).unwrap();
        fs::write(data_dir.join(LOG), "entries").unwrap();
        mark(data_dir).unwrap();
        is_not_lost(data_dir, None).unwrap();
        // An empty file would be taken for a log that begins.
        fs::write(data_dir.join(LOG), "").unwrap();
        is_not_lost(data_dir, None).unwrap_err();
        fs::remove_file(data_dir.join(LOG)).unwrap();
        let refused = is_not_lost(data_dir, None).unwrap_err();
        assert!(refused.is_final());
        assert!(refused.to_string().contains("blixard node remove 1"), "{refused}");
        // Who gives its cluster up begins anew.
        put_aside(data_dir, aside.path()).unwrap();
        is_not_lost(data_dir, None).unwrap();
    }
}
