//! Tests a node through its public interface.

mod all_killed;
mod changes;
mod crashes;
mod failures;
mod idle;
mod peers;
mod recover;
mod snapshots;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::consensus::{Consensus, ProposeError, RaftStatus};
use blixard_model::NodeId;
use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{OpenError, RaftNode};
use crate::executor::Place;
use crate::options::{MAX_COMMAND_BYTES, RaftOptions};
use crate::testing::{Disk, Recorder, until};

fn options(directory: &Path) -> RaftOptions {
    RaftOptions::new(NodeId(1), directory)
}

/// Opens a node with an empty state machine and waits until it leads.
async fn leader(options: RaftOptions) -> (RaftNode, Arc<Recorder>) {
    let machine = Recorder::new();
    let node = RaftNode::open(options, Arc::clone(&machine) as _).await.unwrap();
    lead(&node).await;
    (node, machine)
}

/// Like `leader`, with the default options in a new directory.
async fn new_leader() -> (TempDir, RaftNode, Arc<Recorder>) {
    let directory = tempfile::tempdir().unwrap();
    let (node, machine) = leader(options(directory.path())).await;
    (directory, node, machine)
}

async fn leader_on(disk: Disk, directory: &Path) -> (RaftNode, Arc<Recorder>) {
    let machine = Recorder::new();
    let node =
        RaftNode::open_on(options(directory), Arc::clone(&machine) as _, Box::new(disk)).await.unwrap();
    lead(&node).await;
    (node, machine)
}

async fn lead(node: &RaftNode) {
    node.initialize_single().await.unwrap();
    until(node, RaftStatus::leads).await;
    node.recovered().await.unwrap();
}

async fn propose_many(node: &RaftNode, numbers: Range<u32>) {
    let proposals = numbers.map(|number| node.propose(format!("command {number}").into_bytes()));
    try_join_all(proposals).await.unwrap();
}

#[tokio::test]
async fn proposal_returns_its_outcome() {
    let (_directory, node, machine) = new_leader().await;

    assert_eq!(node.propose(b"a".to_vec()).await.unwrap().outcome, b"1:a");
    assert_eq!(node.propose(b"b".to_vec()).await.unwrap().outcome, b"2:b");

    assert_eq!(machine.commands(), [b"a", b"b"]);
    node.shutdown().await;
}

#[tokio::test]
async fn state_survives_restart() {
    let (directory, node, before) = new_leader().await;
    propose_many(&node, 0..100).await;
    node.shutdown().await;

    let (node, after) = leader(options(directory.path())).await;

    assert_eq!(after.commands(), before.commands());
    assert_eq!(node.propose(b"next".to_vec()).await.unwrap().outcome, b"101:next");
    node.shutdown().await;
}

#[tokio::test]
async fn forming_cluster_is_idempotent() {
    let (_directory, node, _) = new_leader().await;
    let before = node.raft_status();

    node.initialize_single().await.unwrap();

    assert_eq!(node.raft_status().term, before.term);
    assert_eq!(node.raft_status().voters, [NodeId(1)]);
    node.shutdown().await;
}

#[tokio::test]
async fn read_sees_acknowledged_writes() {
    let (_directory, node, machine) = new_leader().await;
    node.propose(b"a".to_vec()).await.unwrap();

    let read_at = node.linearize().await.unwrap();

    assert_eq!(machine.commands(), [b"a"]);
    assert_eq!(Some(read_at), node.raft_status().last_log);
    node.shutdown().await;
}

#[tokio::test]
async fn uninitialised_node_has_no_leader() {
    let directory = tempfile::tempdir().unwrap();
    let node = RaftNode::open(options(directory.path()), Recorder::new()).await.unwrap();

    let refused = node.propose(b"a".to_vec()).await;

    assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    node.shutdown().await;
}

#[tokio::test]
async fn oversized_command_is_rejected_before_append() {
    let (_directory, node, machine) = new_leader().await;
    let before = node.raft_status().last_log;

    let refused = node.propose(vec![0; MAX_COMMAND_BYTES + 1]).await;

    let size = MAX_COMMAND_BYTES + 1;
    assert_eq!(refused, Err(ProposeError::TooLarge { size, limit: MAX_COMMAND_BYTES }));
    assert_eq!(node.raft_status().last_log, before);
    node.propose(vec![0; MAX_COMMAND_BYTES]).await.unwrap();
    assert_eq!(machine.commands().len(), 1);
    node.shutdown().await;
}

#[tokio::test]
async fn concurrent_proposals_share_syncs_and_keep_outcomes() {
    const PROPOSALS: usize = 64 * 16;
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new();
    let (node, machine) = leader_on(disk.clone(), directory.path()).await;
    let syncs_before = disk.syncs();
    let before = node.linearize().await.unwrap();

    let mut proposers = JoinSet::new();
    for proposer in 0..64 {
        let node = node.clone();
        proposers.spawn(async move {
            for round in 0..16 {
                let command = format!("{proposer}/{round}");
                let answer = node.propose(command.clone().into_bytes()).await.unwrap();
                let place = answer.position;
                let answer = String::from_utf8(answer.outcome).unwrap();
                let (number, applied) = answer.split_once(':').unwrap();
                assert_eq!(applied, command);
                // There are no other writers, so a command's number determines its index.
                assert_eq!(place.index, before.index + number.parse::<u64>().unwrap());
            }
        });
    }
    proposers.join_all().await;

    assert_eq!(machine.commands().len(), PROPOSALS);
    let syncs = disk.syncs() - syncs_before;
    assert!(syncs * 4 < PROPOSALS, "{syncs} syncs for {PROPOSALS} proposals");
    node.shutdown().await;
}

#[tokio::test]
async fn node_restarts_from_checkpoint_and_purged_log() {
    let directory = tempfile::tempdir().unwrap();
    let often = RaftOptions { checkpoint_every: 50, keep_entries: 0, ..options(directory.path()) };
    let (node, before) = leader(often.clone()).await;
    propose_many(&node, 0..500).await;
    until(&node, |raft_status| raft_status.snapshot.is_some()).await;
    let purged = node.0.raft.wait(None).metrics(|metrics| metrics.purged.is_some(), "purged").await;
    assert!(purged.unwrap().purged.is_some());
    node.shutdown().await;

    let (node, after) = leader(often).await;

    assert_eq!(after.commands(), before.commands());
    assert_eq!(node.propose(b"next".to_vec()).await.unwrap().outcome, b"501:next");
    node.shutdown().await;
}

#[tokio::test]
async fn data_directory_in_use_is_rejected() {
    let (directory, node, _) = new_leader().await;

    let second = RaftNode::open(options(directory.path()), Recorder::new()).await;

    assert!(matches!(second, Err(OpenError::InUse { .. })), "{:?}", second.err());
    node.shutdown().await;
    let (node, _) = leader(options(directory.path())).await;
    node.shutdown().await;
}

#[tokio::test]
async fn node_on_dedicated_thread_works_and_reopens() {
    let directory = tempfile::tempdir().unwrap();
    let apart = RaftOptions { place: Place::OwnThread, ..options(directory.path()) };
    let (node, before) = leader(apart.clone()).await;
    propose_many(&node, 0..50).await;
    node.linearize().await.unwrap();
    node.shutdown().await;

    let (node, after) = leader(apart).await;

    assert_eq!(after.commands(), before.commands());
    node.shutdown().await;
}
