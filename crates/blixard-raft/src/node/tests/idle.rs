//! Tests that idle nodes rarely wake, and still replace a dead leader in time.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::consensus::Consensus as _;
use blixard_core::ports::members::Membership as _;
use blixard_model::NodeId;
use futures_util::StreamExt as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep, timeout};

use crate::testing::{ALL, Cluster, Keep};
use crate::{ElectionTiming, Offload, Pace, RaftNode, draw_from_seed};

const IDLE: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct FastDisk;

impl Pace for FastDisk {
    fn next(&self) -> Duration {
        Duration::from_millis(1)
    }
}

/// Three nodes with the default timing, after they have been idle for a while.
async fn idle_cluster(seed: u64) -> Cluster {
    draw_from_seed(seed);
    let cluster = Cluster::with(|options| {
        options.elections = ElectionTiming::default();
        options.offload = Offload::Inline(Arc::new(FastDisk));
    })
    .await;
    sleep(Duration::from_millis(1000 + 7 * seed)).await;
    cluster
}

/// Counts the instants within [`IDLE`] at which openraft does any work.
async fn wake_ups(node: &RaftNode) -> usize {
    let (mut metrics, mut instants) = (node.raft().metrics(), Vec::new());
    drop(metrics.borrow_and_update());
    let count = async {
        while metrics.changed().await.is_ok() {
            instants.push(Instant::now());
        }
    };
    timeout(IDLE, count).await.unwrap_err();
    instants.dedup();
    instants.len()
}

#[tokio::test(start_paused = true)]
async fn idle_nodes_wake_only_for_heartbeats() {
    let cluster = idle_cluster(0).await;
    let term = cluster.node(1).raft_status().term;

    let (leader, follower) = (wake_ups(cluster.node(1)).await, wake_ups(cluster.node(2)).await);

    assert!((120..=130).contains(&leader), "the leader woke {leader} times");
    assert!((120..=130).contains(&follower), "a follower woke {follower} times");
    assert_eq!(cluster.node(1).raft_status().term, term);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn single_node_never_wakes() {
    let mut cluster = idle_cluster(0).await;
    cluster.start_new(4).await;
    cluster.node(4).form().await.unwrap();
    sleep(IDLE).await;

    assert_eq!(wake_ups(cluster.node(4)).await, 0);

    cluster.node(4).propose(b"after a long pause".to_vec()).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn heartbeats_do_not_wake_status_subscribers() {
    let cluster = idle_cluster(0).await;
    let (mut statuses, mut polls) = (cluster.node(1).raft_statuses(), 0);
    statuses.next().await.unwrap();

    let next = poll_fn(|context| {
        polls += 1;
        statuses.poll_next_unpin(context)
    });
    timeout(IDLE, next).await.unwrap_err();

    // The second poll is the timeout's.
    assert_eq!(polls, 2);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn idle_leader_is_replaced_within_400_ms() {
    let mut times = Vec::new();
    for seed in 0..11 {
        let mut cluster = idle_cluster(seed).await;
        let killed_at = Instant::now();

        cluster.kill(1, Keep::Nothing).await;
        timeout(IDLE, cluster.leader_among(&[2, 3])).await.expect("an election");

        times.push(killed_at.elapsed());
        cluster.shutdown().await;
    }
    times.sort();
    // A split vote, which is rare, takes another round.
    assert!(times[0] >= Duration::from_millis(220) && times[9] <= Duration::from_millis(400), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn idle_follower_keeps_transferred_leadership() {
    let cluster = idle_cluster(0).await;

    cluster.node(1).transfer_leadership(NodeId(2)).await.unwrap();
    assert_eq!(cluster.leader_among(&ALL).await, 2);
    let term = cluster.node(2).raft_status().term;
    sleep(IDLE).await;

    assert_eq!((cluster.leader_among(&ALL).await, cluster.node(2).raft_status().term), (2, term));
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn slow_peer_does_not_delay_shutdown() {
    let cluster = idle_cluster(0).await;
    cluster.hub.delay(NodeId(1), NodeId(3), IDLE);
    cluster.propose(&[1, 2], "unacknowledged by node 3").await;

    timeout(Duration::from_secs(1), cluster.node(1).shutdown()).await.expect("a prompt shutdown");

    cluster.shutdown().await;
}
