//! Tests failures that stop a node or prevent its start.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::consensus::{Consensus, LinearizeError, ProposeError};
use blixard_model::NodeId;
use futures_util::StreamExt;

use super::{leader, leader_on, new_leader, options, propose_many};
use crate::RaftNode;
use crate::checkpoint::CheckpointError;
use crate::database::DatabaseError::Damaged;
use crate::log::LogOpenError;
use crate::node::OpenError;
use crate::options::RaftOptions;
use crate::testing::{Disk, Files, Full, Recorder, until};

/// Extracts the reason from a `Stopped` error.
fn reason<T: std::fmt::Debug>(refused: Result<T, ProposeError>) -> String {
    match refused {
        Err(ProposeError::Stopped { reason }) => reason,
        other => panic!("not stopped: {other:?}"),
    }
}

#[tokio::test]
async fn unappliable_command_stops_node_with_reason() {
    let (_directory, node, machine) = new_leader().await;
    node.propose(b"a".to_vec()).await.unwrap();

    let first = reason(node.propose(Recorder::UNKNOWN.to_vec()).await);
    let second = reason(node.propose(b"b".to_vec()).await);

    assert!(first.contains("unknown command"), "{first}");
    assert_eq!(first, second);
    assert_eq!(node.raft_status().stopped, Some(first.clone()));
    assert_eq!(node.linearize().await, Err(LinearizeError::Stopped { reason: first }));
    assert_eq!(machine.commands(), [b"a"]);
    node.shutdown().await;
}

#[tokio::test]
async fn apply_panic_stops_node_and_fails_proposal() {
    let (_directory, node, _) = new_leader().await;

    let stop_reason = reason(node.propose(Recorder::BUG.to_vec()).await);

    assert!(stop_reason.contains("panic"), "{stop_reason}");
    assert_eq!(node.raft_status().stopped, Some(stop_reason));
    node.shutdown().await;
}

#[tokio::test]
async fn unappliable_command_prevents_restart() {
    let (directory, node, _) = new_leader().await;
    node.propose(Recorder::UNKNOWN.to_vec()).await.unwrap_err();
    node.shutdown().await;

    let refused = RaftNode::open(options(directory.path()), Recorder::new()).await;

    let Err(OpenError::Recover { reason }) = refused else { panic!("opened") };
    assert!(reason.contains("unknown command"), "{reason}");
}

#[tokio::test]
async fn failed_sync_stops_node_and_further_writes() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new();
    let (node, machine) = leader_on(disk.clone(), directory.path()).await;
    disk.break_down();

    let first = reason(node.propose(b"a".to_vec()).await);
    let writes = disk.writes();
    let second = reason(node.propose(b"b".to_vec()).await);

    assert!(first.contains("the disk is on fire"), "{first}");
    assert_eq!(first, second);
    assert_eq!(node.raft_status().stopped, Some(first));
    assert_eq!(disk.writes(), writes);
    assert_eq!(machine.commands(), [b""; 0]);
    node.shutdown().await;
}

#[tokio::test]
async fn status_stream_ends_with_stop_reason() {
    let (_directory, node, _) = new_leader().await;
    let raft_statuses = node.raft_statuses();
    node.propose(Recorder::UNKNOWN.to_vec()).await.unwrap_err();

    let seen: Vec<_> = raft_statuses.collect().await;

    assert!(seen.last().unwrap().stopped.as_ref().unwrap().contains("unknown command"), "{seen:?}");
    node.shutdown().await;
}

#[tokio::test]
async fn shut_down_node_reports_stopped() {
    let (_directory, node, _) = new_leader().await;

    node.shutdown().await;
    node.shutdown().await;

    assert!(node.raft_status().stopped.is_some());
    assert_ne!(reason(node.propose(b"a".to_vec()).await), "");
}

#[tokio::test]
async fn log_of_another_node_is_rejected() {
    let (directory, node, _) = new_leader().await;
    node.shutdown().await;

    let refused = RaftNode::open(RaftOptions::new(NodeId(2), directory.path()), Recorder::new()).await;

    let Err(OpenError::Log(LogOpenError::OtherNode { expected: 2, found: 1 })) = refused else {
        panic!("{:?}", refused.err())
    };
}

#[tokio::test]
async fn foreign_file_is_rejected_as_log() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("log"), b"not a log").unwrap();

    let refused = RaftNode::open(options(directory.path()), Recorder::new()).await;

    assert!(matches!(refused, Err(OpenError::Database { .. })), "{:?}", refused.err());
}

#[tokio::test]
async fn checkpoint_is_deferred_while_disk_is_full() {
    for full in [Full::ToAll, Full::ToWriters] {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::default();
        let often =
            RaftOptions { checkpoint_every: 20, files: Arc::new(files.clone()), ..options(directory.path()) };
        files.fill_up(full);
        let (node, machine) = leader(often).await;

        propose_many(&node, 0..100).await;

        assert_eq!(node.raft_status().stopped, None, "{full:?}");
        files.clear_up();
        propose_many(&node, 100..200).await;
        until(&node, |raft_status| raft_status.snapshot.is_some()).await;
        assert_eq!(machine.commands().len(), 200);
        node.shutdown().await;
        let checkpoints = fs::read_dir(directory.path().join("checkpoints")).unwrap();
        assert_eq!(checkpoints.count(), 1, "a temporary file remains");
    }
}

/// Creates a data directory with a checkpoint and a purged log. Returns the checkpoint's path.
async fn checkpointed(directory: &Path) -> PathBuf {
    let often = RaftOptions { checkpoint_every: 20, keep_entries: 0, ..options(directory) };
    let (node, _) = leader(often).await;
    propose_many(&node, 0..100).await;
    until(&node, |raft_status| raft_status.snapshot.is_some()).await;
    node.0.raft.wait(None).metrics(|metrics| metrics.purged.is_some(), "purged").await.unwrap();
    node.shutdown().await;
    let mut files = fs::read_dir(directory.join("checkpoints")).unwrap();
    let file = files.next().unwrap().unwrap().path();
    assert!(files.next().is_none());
    file
}

#[tokio::test]
async fn corrupt_checkpoint_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let file = checkpointed(directory.path()).await;
    let mut bytes = fs::read(&file).unwrap();
    let in_use = bytes.windows(11).position(|word| word == b"last_log_id").unwrap();
    bytes[in_use] ^= 1;
    fs::write(&file, bytes).unwrap();
    let machine = Recorder::new();

    let refused = RaftNode::open(options(directory.path()), machine.clone()).await;

    let Err(OpenError::Checkpoint(CheckpointError::Database { path, source: Damaged(_) })) = refused else {
        panic!("{:?}", refused.err())
    };
    assert_eq!(path, file);
    assert_eq!(machine.commands(), [b""; 0]);
}

#[tokio::test]
async fn purged_log_without_checkpoint_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let file = checkpointed(directory.path()).await;
    fs::remove_file(file).unwrap();

    let refused = RaftNode::open(options(directory.path()), Recorder::new()).await;

    assert!(matches!(refused, Err(OpenError::Gap { checkpoint: None, .. })), "{:?}", refused.err());
}
