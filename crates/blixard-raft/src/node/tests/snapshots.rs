//! Tests that snapshots are transferred and installed atomically.

use std::sync::Arc;
use std::time::Duration;
use std::{assert_matches, fs};

use blixard_core::ports::consensus::Consensus as _;
use blixard_core::ports::peer::{PeerEndpoint as _, PeerRefusal, ReceivedMessages, SenderGone};
use blixard_model::NodeId;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::testing::{ALL, Cluster, Files, Full, Recorder, until};
use crate::types::{SnapshotMeta, Vote, log_id};
use crate::wire::{self, Route};
use crate::{RaftNode, RaftOptions, checkpoint};

fn often(options: &mut RaftOptions) {
    options.checkpoint_every = 25;
    options.keep_entries = 0;
}

/// Partitions node 3 until the others have purged the entries that it lacks.
async fn leave_behind(cluster: &Cluster) {
    cluster.cut_off(3);
    let last = cluster.node(3).raft_status().last_log.unwrap().index;
    cluster.propose_many(&[1, 2], 0..100).await;
    for number in [1, 2] {
        until_purged_beyond(cluster.node(number), last).await;
    }
}

async fn until_purged_beyond(node: &RaftNode, index: u64) {
    let wait = node.raft().wait(None);
    wait.metrics(|metrics| metrics.purged.is_some_and(|id| id.index > index), "purged").await.unwrap();
}

#[tokio::test]
async fn lagging_follower_gets_snapshot_and_restarts_from_it() {
    let mut cluster = Cluster::with(often).await;
    leave_behind(&cluster).await;
    assert_eq!(cluster.hub.snapshots(), 0);

    cluster.heal(3);

    assert_eq!(cluster.agree(&ALL).await.len(), 100);
    assert!(cluster.hub.snapshots() > 0);
    cluster.bounce(3).await;
    assert_eq!(cluster.agree(&ALL).await.len(), 100);
    cluster.shutdown().await;
}

#[tokio::test]
async fn corrupt_checkpoint_is_rewritten_for_follower() {
    let cluster = Cluster::with(often).await;
    leave_behind(&cluster).await;
    for number in [1, 2] {
        // Checkpoint the whole log, so that no checkpoint is in progress and the new one gets the same name.
        let raft = cluster.node(number).raft();
        cluster.agree(&[1, 2]).await;
        while raft.metrics().borrow_watched().snapshot != raft.metrics().borrow_watched().last_applied {
            raft.trigger().snapshot().await.unwrap();
            tokio::task::yield_now().await;
        }
        for file in fs::read_dir(cluster.directory(number).join("checkpoints")).unwrap() {
            fs::write(file.unwrap().path(), "rot").unwrap();
        }
    }

    cluster.heal(3);

    assert_eq!(cluster.agree(&ALL).await.len(), 100);
    cluster.shutdown().await;
}

#[tokio::test]
async fn pending_purge_runs_at_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let open = |keep_entries| {
        let options = RaftOptions { keep_entries, ..RaftOptions::new(NodeId(1), directory.path()) };
        RaftNode::open(options, Recorder::new() as _)
    };
    let node = open(1000).await.unwrap();
    super::lead(&node).await;
    node.propose(b"one".to_vec()).await.unwrap();
    node.raft().trigger().snapshot().await.unwrap();
    let made = node.raft().wait(None).metrics(|now| now.snapshot.is_some(), "a checkpoint").await.unwrap();
    assert_eq!(made.purged, None);
    node.shutdown().await;

    let node = open(0).await.unwrap();

    node.raft().wait(None).metrics(|now| now.purged == made.snapshot, "purged").await.unwrap();
    node.shutdown().await;
}

/// The follower still answers heartbeats and votes, so it does not look dead.
#[tokio::test]
async fn follower_with_hung_disk_does_not_block_purge() {
    let cluster = Cluster::with(|options| {
        often(options);
        options.answer_limit = Duration::from_millis(300);
    })
    .await;
    let leader = cluster.leader_among(&ALL).await;
    let (hangs, healthy) = (1 + leader % 3, 1 + (leader + 1) % 3);
    let last = cluster.node(hangs).raft_status().last_log.unwrap().index;
    cluster.disk(hangs).hold_syncs();

    cluster.propose_many(&[leader, healthy], 0..100).await;

    until_purged_beyond(cluster.node(leader), last + 10).await;
    cluster.disk(hangs).let_syncs_go();
    assert_eq!(cluster.agree(&ALL).await.len(), 100);
    cluster.shutdown().await;
}

/// A thousand entries of the largest size would be a gigabyte.
#[tokio::test]
async fn large_entries_are_purged_by_size() {
    let cluster = Cluster::with(|options| {
        options.checkpoint_bytes = 64 * 1024;
        options.keep_bytes = 16 * 1024;
    })
    .await;
    cluster.cut_off(3);
    let last = cluster.node(3).raft_status().last_log.unwrap().index;
    let purged = |number| {
        let purged = cluster.node(number).raft().metrics().borrow_watched().purged;
        purged.is_some_and(|id| id.index > last + 50)
    };
    // Keep writing, because entries that arrive during a checkpoint do not trigger another one.
    let mut written = 0;
    while !(purged(1) && purged(2)) {
        cluster.propose(&[1, 2], &format!("{written:4000}")).await;
        written += 1;
    }

    cluster.heal(3);

    assert_eq!(cluster.agree(&ALL).await.len(), written);
    assert!(cluster.hub.snapshots() > 0);
    cluster.shutdown().await;
}

#[tokio::test]
async fn damaged_snapshot_is_resent() {
    let cluster = Cluster::with(often).await;
    leave_behind(&cluster).await;
    cluster.hub.damage_snapshots(true);
    cluster.heal(3);
    let mut number = 100;
    while cluster.hub.snapshots() < 3 {
        cluster.propose_many(&[1, 2], number..=number).await;
        number += 1;
    }
    assert_eq!(cluster.node(3).raft_status().stopped, None);
    assert!(cluster.machine(3).commands().len() < 100);

    cluster.hub.damage_snapshots(false);

    assert_eq!(cluster.agree(&ALL).await.len(), number as usize);
    cluster.shutdown().await;
}

/// An empty node, and a snapshot for it.
struct Lone {
    directory: tempfile::TempDir,
    node: RaftNode,
    machine: Arc<Recorder>,
    head: Bytes,
    file: Vec<u8>,
}

impl Lone {
    async fn new() -> Self {
        Self::on(&Files::default()).await
    }

    async fn on(files: &Files) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let machine = Recorder::new();
        let options =
            RaftOptions { files: Arc::new(files.clone()), ..RaftOptions::new(NodeId(3), directory.path()) };
        let node = RaftNode::open(options, Arc::clone(&machine) as _).await.unwrap();
        let meta = SnapshotMeta { last_log_id: Some(log_id(5, 41)), ..SnapshotMeta::default() };
        let state = serde_json::to_vec(&[b"one".to_vec(), b"two".to_vec()]).unwrap();
        let file = checkpoint::encoded(&meta, &state);
        let head = wire::request(Route { from: 1, to: 3 }, &Vote::new_committed(5, 1)).unwrap();
        Self { directory, node, machine, head, file }
    }

    async fn take(&self, chunks: Vec<Result<Bytes, SenderGone>>) -> Result<Bytes, PeerRefusal> {
        let head = [Ok(self.head.clone())];
        let chunks: ReceivedMessages = stream::iter(head.into_iter().chain(chunks)).boxed();
        self.node.install_snapshot(chunks).await
    }

    /// Asserts that nothing was installed, no file remains, and the node still runs.
    fn assert_untouched(&self) {
        assert_eq!(self.machine.commands(), [b""; 0]);
        assert_eq!(fs::read_dir(self.directory.path().join("checkpoints")).unwrap().count(), 0);
        assert_eq!(self.node.raft_status().stopped, None);
    }
}

fn chunks(file: &[u8]) -> Vec<Result<Bytes, SenderGone>> {
    file.chunks(7).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect()
}

#[tokio::test]
async fn installed_snapshot_survives_restart() {
    let lone = Lone::new().await;

    let answer = lone.take(chunks(&lone.file)).await.unwrap();

    let vote: Vote = wire::read_answer(answer).unwrap();
    assert_eq!(vote, Vote::new_committed(5, 1));
    assert_eq!(lone.machine.commands(), [b"one", b"two"]);
    lone.node.shutdown().await;
    let machine = Recorder::new();
    let options = RaftOptions::new(NodeId(3), lone.directory.path());
    let node = RaftNode::open(options, Arc::clone(&machine) as _).await.unwrap();
    assert_eq!(machine.commands(), [b"one", b"two"]);
    let metrics = node.raft().metrics().borrow_watched().clone();
    assert_eq!(metrics.last_applied, Some(log_id(5, 41)));
    node.shutdown().await;
}

#[tokio::test]
async fn truncated_snapshot_is_rejected() {
    let lone = Lone::new().await;
    for length in 0..lone.file.len() {
        let refused = lone.take(chunks(&lone.file[..length])).await;
        assert_matches!(refused, Err(PeerRefusal::Snapshot { .. }), "{length}: {refused:?}");
    }
    lone.assert_untouched();
    lone.node.shutdown().await;
}

#[tokio::test]
async fn corrupt_snapshot_is_rejected() {
    let lone = Lone::new().await;
    for position in 0..lone.file.len() {
        let mut file = lone.file.clone();
        file[position] ^= 0x40;
        let refused = lone.take(chunks(&file)).await;
        assert_matches!(refused, Err(PeerRefusal::Snapshot { .. }), "{position}: {refused:?}");
    }
    lone.assert_untouched();
    lone.node.shutdown().await;
}

#[tokio::test]
async fn interrupted_snapshot_is_discarded() {
    let lone = Lone::new().await;
    let mut sent = chunks(&lone.file);
    sent.push(Err(SenderGone { reason: "killed".to_owned() }));

    let refused = lone.take(sent).await;

    assert_matches!(refused, Err(PeerRefusal::SenderGone(_)));
    lone.assert_untouched();
    lone.node.shutdown().await;
}

#[tokio::test]
async fn snapshot_of_deposed_leader_is_ignored() {
    let lone = Lone::new().await;
    lone.take(chunks(&lone.file)).await.unwrap();
    let head = wire::request(Route { from: 2, to: 3 }, &Vote::new_committed(4, 2)).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(4, 90)), ..SnapshotMeta::default() };
    let file = checkpoint::encoded(&meta, &serde_json::to_vec::<[Vec<u8>]>(&[]).unwrap());
    let sent: ReceivedMessages = stream::iter([Ok(head)].into_iter().chain(chunks(&file))).boxed();

    let answer = lone.node.install_snapshot(sent).await.unwrap();

    let vote: Vote = wire::read_answer(answer).unwrap();
    assert_eq!(vote, Vote::new_committed(5, 1));
    assert_eq!(lone.machine.commands(), [b"one", b"two"]);
    assert_eq!(fs::read_dir(lone.directory.path().join("checkpoints")).unwrap().count(), 1);
    until(&lone.node, |raft_status| raft_status.applied.is_some()).await;
    lone.node.shutdown().await;
}

#[tokio::test]
async fn snapshot_is_rejected_while_disk_is_full() {
    let files = Files::default();
    let lone = Lone::on(&files).await;
    let filling = files.clone();
    files.at_the_next_sync(move || filling.fill_up(Full::ToAll));

    let refused = lone.take(chunks(&lone.file)).await;

    assert_matches!(refused, Err(PeerRefusal::Snapshot { .. }));
    lone.assert_untouched();
    files.clear_up();
    lone.take(chunks(&lone.file)).await.unwrap();
    lone.node.shutdown().await;
}
