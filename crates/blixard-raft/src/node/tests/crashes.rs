//! Tests that crashes lose only unacknowledged writes.

use std::sync::Arc;

use blixard_core::ports::consensus::Consensus;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::leader_on;
use crate::testing::{Disk, Keep};

/// Proposes from many tasks and simulates a crash meanwhile. Returns the crashed disk and the commands acknowledged
/// before the crash.
async fn crash_under_load(keep: Keep) -> (Disk, Vec<Vec<u8>>) {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new();
    let (node, _) = leader_on(disk.clone(), directory.path()).await;
    let answered = Arc::new(Mutex::new(Vec::new()));
    let mut proposers = JoinSet::new();
    for proposer in 0..16 {
        let (node, answered) = (node.clone(), Arc::clone(&answered));
        proposers.spawn(async move {
            for number in 0.. {
                let command = format!("{proposer}/{number}").into_bytes();
                if node.propose(command.clone()).await.is_err() {
                    break;
                }
                answered.lock().push(command);
            }
        });
    }
    while answered.lock().len() < 200 {
        tokio::task::yield_now().await;
    }
    let acknowledged = answered.lock().clone();
    let found = disk.after_a_crash(keep);
    proposers.shutdown().await;
    node.shutdown().await;
    (found, acknowledged)
}

async fn assert_nothing_acknowledged_is_lost(keep: Keep) {
    let (disk, acknowledged) = crash_under_load(keep).await;
    let directory = tempfile::tempdir().unwrap();
    let (node, machine) = leader_on(disk, directory.path()).await;
    let recovered = machine.commands();
    for command in acknowledged {
        assert!(recovered.contains(&command), "{:?} is lost", String::from_utf8(command));
    }
    node.shutdown().await;
}

#[tokio::test]
async fn acknowledged_commands_survive_losing_unsynced_writes() {
    assert_nothing_acknowledged_is_lost(Keep::Nothing).await;
    for seed in 1..=8 {
        assert_nothing_acknowledged_is_lost(Keep::Some(seed * 0x9e37_79b9)).await;
    }
}

#[tokio::test]
async fn vote_survives_crash() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Disk::new();
    let (node, _) = leader_on(disk.clone(), directory.path()).await;
    let term = node.raft_status().term;
    let found = disk.after_a_crash(Keep::Nothing);
    node.shutdown().await;

    let directory = tempfile::tempdir().unwrap();
    let (node, _) = leader_on(found, directory.path()).await;

    // A node that forgot its vote could vote twice in one term.
    assert!(node.raft_status().term > term, "{:?}", node.raft_status());
    node.shutdown().await;
}
