//! Tests elections, replication and partitions with three nodes.

use std::assert_matches;

use blixard_core::ports::consensus::{Consensus as _, LinearizeError, ProposeError, RaftStatus};
use blixard_core::ports::peer::PeerCall;
use blixard_model::NodeId;

use crate::testing::{ALL, Cluster, Keep, Killed, until};

#[tokio::test]
async fn follower_redirects_to_leader() {
    let cluster = Cluster::of_three().await;

    let refused = cluster.node(2).propose(b"a".to_vec()).await;

    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(NodeId(1)) }));
    let refused = cluster.node(2).linearize().await;
    assert_eq!(refused, Err(LinearizeError::NotLeader { leader: Some(NodeId(1)) }));
    cluster.shutdown().await;
}

#[tokio::test]
async fn killed_follower_catches_up() {
    let mut cluster = Cluster::of_three().await;
    cluster.propose_many(&ALL, 0..20).await;

    let killed = cluster.kill(3, Keep::Nothing).await;
    cluster.propose_many(&[1, 2], 20..40).await;
    cluster.restart(3, killed).await;

    assert_eq!(cluster.agree(&ALL).await.len(), 40);
    cluster.shutdown().await;
}

#[tokio::test]
async fn leader_failover_keeps_acknowledged_commands() {
    let mut cluster = Cluster::of_three().await;
    cluster.propose_many(&ALL, 0..20).await;

    let killed = cluster.kill(1, Keep::Nothing).await;
    cluster.propose_many(&[2, 3], 20..40).await;
    cluster.restart(1, killed).await;

    let expected: Vec<_> = (0..40).map(|number| format!("command {number}").into_bytes()).collect();
    assert_eq!(cluster.agree(&ALL).await, expected);
    cluster.shutdown().await;
}

#[tokio::test]
async fn healed_node_does_not_depose_leader() {
    let cluster = Cluster::of_three().await;
    let before = cluster.node(1).raft_status();
    cluster.cut_off(3);
    // Wait for several pre-votes, which show that the node tries to campaign.
    let asked = || cluster.hub.calls(NodeId(1), PeerCall::PreVote);
    while asked() < 4 {
        cluster.propose(&[1, 2], "meanwhile").await;
    }
    assert_eq!(cluster.hub.calls(NodeId(1), PeerCall::Vote), 0);

    cluster.heal(3);

    cluster.agree(&ALL).await;
    let after = cluster.node(3).raft_status();
    assert_eq!((after.term, after.leader), (before.term, Some(NodeId(1))));
    cluster.shutdown().await;
}

#[tokio::test]
async fn isolated_leader_rejects_writes_and_reads() {
    let cluster = Cluster::of_three().await;
    cluster.propose_many(&ALL, 0..10).await;
    cluster.cut_off(1);
    let mut orphan = tokio::task::JoinSet::new();
    let cut_off = cluster.node(1).clone();
    orphan.spawn(async move { cut_off.propose(b"orphan".to_vec()).await });
    let successor = cluster.leader_among(&[2, 3]).await;
    cluster.propose_many(&[2, 3], 10..20).await;

    assert!(cluster.node(1).linearize().await.is_err());
    assert!(cluster.node(1).linearize_by_lease().await.is_err());
    let refused = cluster.node(1).propose(b"later".to_vec()).await;
    assert_matches!(refused, Err(ProposeError::NotLeader { .. }));
    assert!(successor != 1);

    cluster.heal(1);
    let agreed = cluster.agree(&ALL).await;
    assert_eq!(agreed.len(), 20);
    let answer = orphan.join_next().await.unwrap().unwrap();
    assert_matches!(answer, Err(ProposeError::OutcomeUnknown | ProposeError::NotLeader { .. }));
    cluster.shutdown().await;
}

#[tokio::test]
async fn leader_that_cannot_receive_is_replaced() {
    let cluster = Cluster::of_three().await;
    for other in [2, 3] {
        cluster.hub.cut_way(NodeId(other), NodeId(1));
    }

    let leader = cluster.leader_among(&[2, 3]).await;
    cluster.propose(&[2, 3], "on").await;

    assert!(leader != 1);
    cluster.heal(1);
    cluster.agree(&ALL).await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn lossy_links_lose_no_commands() {
    let cluster = Cluster::of_three().await;
    for other in [2, 3] {
        cluster.hub.lose(NodeId(1), NodeId(other), 5);
        cluster.hub.delay(NodeId(other), NodeId(1), std::time::Duration::from_millis(5));
    }

    cluster.propose_many(&ALL, 0..50).await;

    for other in [2, 3] {
        cluster.hub.heal(NodeId(1), NodeId(other));
    }
    let agreed = cluster.agree(&ALL).await;
    // Compare distinct commands, because a proposal with an unknown outcome may be applied twice.
    let distinct: std::collections::BTreeSet<_> = agreed.iter().collect();
    assert_eq!(distinct.len(), 50);
    cluster.shutdown().await;
}

#[tokio::test]
async fn lease_read_sees_acknowledged_writes() {
    let cluster = Cluster::of_three().await;
    for number in 0..20 {
        cluster.propose_many(&ALL, number..=number).await;
        let leader = cluster.leader_among(&ALL).await;
        let read_at = cluster.node(leader).linearize_by_lease().await.unwrap();
        assert!(Some(read_at) >= cluster.node(leader).raft_status().last_log);
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn restarted_leader_does_not_resume_its_term() {
    let mut cluster = Cluster::of_three().await;
    cluster.propose_many(&ALL, 0..10).await;
    let term = cluster.node(1).raft_status().term;

    cluster.bounce(1).await;
    until(cluster.node(1), |raft_status| raft_status.leader.is_some()).await;

    // Its disk may lack entries that the others hold.
    let resumed = |raft_status: &RaftStatus| raft_status.term == term && raft_status.leads();
    assert!(!resumed(&cluster.node(1).raft_status()));
    assert_eq!(cluster.agree(&ALL).await.len(), 10);
    cluster.shutdown().await;
}

/// This violates Raft's assumptions and may lose acknowledged entries, but the leader must neither panic nor retry
/// indefinitely.
#[tokio::test]
async fn follower_with_reverted_log_catches_up() {
    let mut cluster = Cluster::of_three().await;
    let leader = cluster.leader_among(&ALL).await;
    let follower = 1 + leader % 3;
    cluster.propose_many(&ALL, 0..20).await;
    cluster.agree(&ALL).await;
    let killed = cluster.kill(follower, Keep::Nothing).await;
    let copy = Killed { disk: killed.disk.after_a_crash(Keep::Nothing), directory: killed.directory.clone() };
    cluster.restart(follower, killed).await;
    cluster.propose_many(&ALL, 20..40).await;
    cluster.agree(&ALL).await;
    cluster.kill(follower, Keep::Nothing).await;

    cluster.restart(follower, copy).await;

    cluster.propose_many(&ALL, 40..41).await;
    assert_eq!(cluster.agree(&ALL).await.len(), 41);
    cluster.shutdown().await;
}
