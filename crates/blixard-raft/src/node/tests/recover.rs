//! Tests recovery of the only surviving member.

use std::assert_matches;

use blixard_core::ports::consensus::{Consensus as _, RaftStatus};
use blixard_model::NodeId;

use super::options;
use crate::node::open::LOG_FILE;
use crate::node::recover::ForceSingleVoterError;
use crate::testing::{Cluster, Keep, Killed, Recorder, until};
use crate::{RaftNode, RaftOptions};

const NEW: &[u8] = b"a new incarnation";

/// The disk of node 2 after a three-node cluster has committed `commands` commands.
async fn left(commands: u32, change: fn(&mut RaftOptions)) -> Killed {
    let mut cluster = Cluster::with(change).await;
    // With node 3 cut off, every committed entry must be durable on node 2.
    cluster.cut_off(3);
    cluster.propose_many(&[1, 2], 0..commands).await;
    cluster.agree(&[1, 2]).await;
    let mut killed = cluster.kill_all(Keep::Nothing).await;
    killed.remove(&2).unwrap()
}

fn member(number: u64, left: &Killed) -> RaftOptions {
    RaftOptions::new(NodeId(number), left.directory.path())
}

fn force_single_voter(
    number: u64,
    left: &Killed,
    command: Option<&[u8]>,
) -> (Result<(), ForceSingleVoterError>, Vec<Vec<u8>>) {
    let machine = Recorder::new();
    let disk = Box::new(left.disk.clone());
    let decide = |_: u64| command.map(<[u8]>::to_vec);
    let done = RaftNode::force_single_voter_on(&member(number, left), machine.as_ref(), decide, disk);
    (done, machine.commands())
}

/// Opens the survivor without peers.
async fn open(left: &Killed) -> (RaftNode, std::sync::Arc<Recorder>) {
    let machine = Recorder::new();
    let disk = Box::new(left.disk.clone());
    (RaftNode::open_on(member(2, left), machine.clone() as _, disk).await.unwrap(), machine)
}

#[tokio::test]
async fn survivor_leads_with_full_log_and_recovery_command() {
    for change in [|_: &mut RaftOptions| (), |options: &mut RaftOptions| options.checkpoint_every = 7] {
        let left = left(20, change).await;
        let (done, seen) = force_single_voter(2, &left, Some(NEW));
        done.unwrap();
        assert_eq!(seen.len(), 20, "the whole log is applied before the decision");

        let (node, machine) = open(&left).await;
        assert!(node.is_only_voter().await.unwrap());
        until(&node, RaftStatus::leads).await;
        node.recovered().await.unwrap();
        let mut expected = seen;
        expected.push(NEW.to_vec());
        assert_eq!(machine.commands(), expected);
        assert_eq!(node.raft_status().voters, [NodeId(2)]);
        node.propose(b"next".to_vec()).await.unwrap();
        node.shutdown().await;
    }
}

#[tokio::test]
async fn recovery_without_command_changes_nothing() {
    let left = left(3, |_| ()).await;
    let (done, seen) = force_single_voter(2, &left, None);
    done.unwrap();
    assert_eq!(seen.len(), 3);
    let (node, _) = open(&left).await;
    assert!(!node.is_only_voter().await.unwrap());
    node.shutdown().await;
}

#[tokio::test]
async fn recovery_can_be_repeated() {
    let left = left(3, |_| ()).await;
    force_single_voter(2, &left, Some(NEW)).0.unwrap();
    let (done, seen) = force_single_voter(2, &left, Some(b"another"));
    done.unwrap();
    assert_eq!(seen.last().map(Vec::as_slice), Some(NEW));
    let (node, machine) = open(&left).await;
    until(&node, RaftStatus::leads).await;
    node.recovered().await.unwrap();
    assert_eq!(machine.commands().len(), 5);
    node.shutdown().await;
}

#[test]
fn recovery_without_log_fails() {
    let directory = tempfile::tempdir().unwrap();
    let recover =
        || RaftNode::force_single_voter(&options(directory.path()), Recorder::new().as_ref(), |_| None);
    assert_matches!(recover(), Err(ForceSingleVoterError::NoLog(_)));

    let empty = directory.path().join(LOG_FILE);
    std::fs::write(&empty, "").unwrap();
    assert_matches!(recover(), Err(ForceSingleVoterError::NoLog(_)));
    assert_eq!(std::fs::metadata(empty).unwrap().len(), 0, "the empty file was initialised as a log");
}
