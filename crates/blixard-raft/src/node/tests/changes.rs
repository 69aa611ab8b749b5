//! Tests membership changes.

use blixard_core::ports::consensus::{Consensus as _, RaftStatus};
use blixard_core::ports::members::{Change, MemberRole, Membership as _, MembershipError};
use blixard_model::NodeId;

use crate::testing::{ALL, Cluster, until, voters};

#[tokio::test]
async fn all_nodes_learn_new_membership() {
    let cluster = Cluster::of_three().await;

    for number in ALL {
        let raft_status =
            until(cluster.node(number), |raft_status| raft_status.members.len() == 3 && settled(raft_status))
                .await;
        assert_eq!(raft_status.voters, [NodeId(1), NodeId(2), NodeId(3)]);
        let third = &raft_status.members[2];
        assert_eq!((third.name.as_str(), third.address.as_str()), ("node 3", "at 3"));
        assert_eq!(third.role, MemberRole::Voter);
    }
    cluster.shutdown().await;
}

fn settled(raft_status: &RaftStatus) -> bool {
    raft_status.change == Change::Settled
}

#[tokio::test]
async fn voter_can_be_demoted_and_removed() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.node(1);

    leader.set_voters(voters([1, 2])).await.unwrap();
    let raft_status = leader.raft_status();
    assert_eq!(raft_status.voters, [NodeId(1), NodeId(2)]);
    assert_eq!(raft_status.members[2].role, MemberRole::Learner);
    cluster.propose_many(&ALL, 0..5).await;

    leader.remove(NodeId(3)).await.unwrap();
    assert_eq!(leader.raft_status().members.len(), 2);
    leader.remove(NodeId(3)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test]
async fn cluster_continues_after_voter_removal() {
    let cluster = Cluster::of_three().await;

    cluster.node(1).remove(NodeId(2)).await.unwrap();

    cluster.propose_many(&[1, 3], 0..5).await;
    assert_eq!(cluster.agree(&[1, 3]).await.len(), 5);
    assert_eq!(cluster.node(1).raft_status().voters, [NodeId(1), NodeId(3)]);
    cluster.shutdown().await;
}

#[tokio::test]
async fn leadership_transfers_to_voter() {
    let cluster = Cluster::of_three().await;
    cluster.propose_many(&ALL, 0..10).await;
    let before = cluster.node(1).raft_status().term;

    cluster.node(1).transfer_leadership(NodeId(2)).await.unwrap();

    assert_eq!(cluster.leader_among(&ALL).await, 2);
    assert_eq!(cluster.node(2).raft_status().term, before + 1);
    cluster.node(2).transfer_leadership(NodeId(2)).await.unwrap();
    cluster.propose_many(&ALL, 10..20).await;
    assert_eq!(cluster.agree(&ALL).await.len(), 20);
    cluster.shutdown().await;
}

#[tokio::test]
async fn invalid_changes_return_specific_errors() {
    let cluster = Cluster::of_three().await;
    let (leader, follower) = (cluster.node(1), cluster.node(2));
    let not_leader = MembershipError::NotLeader { leader: Some(NodeId(1)) };
    let non_member = NodeId(9);

    assert_eq!(leader.remove(NodeId(1)).await, Err(MembershipError::Leads { node: NodeId(1) }));
    assert_eq!(leader.set_voters(voters([])).await, Err(MembershipError::NoVoters));
    let unknown = Err(MembershipError::NotAMember { node: non_member });
    assert_eq!(leader.set_voters(voters([1, 9])).await, unknown);
    assert_eq!(leader.caught_up(non_member, 0).await, unknown);
    assert_eq!(leader.transfer_leadership(non_member).await, unknown);
    assert_eq!(follower.remove(NodeId(3)).await, Err(not_leader.clone()));
    assert_eq!(follower.remove(non_member).await, Err(not_leader.clone()));
    assert_eq!(follower.set_voters(voters([1])).await, Err(not_leader.clone()));
    assert_eq!(follower.transfer_leadership(NodeId(3)).await, Err(not_leader.clone()));
    assert_eq!(follower.caught_up(NodeId(3), 0).await, Err(not_leader));
    assert_eq!(follower.progress(), None);
    leader.form().await.unwrap();
    leader.set_voters(voters([1, 2])).await.unwrap();
    let learner = Err(MembershipError::NotAVoter { node: NodeId(3) });
    assert_eq!(leader.transfer_leadership(NodeId(3)).await, learner);
    cluster.shutdown().await;
}

#[tokio::test]
async fn address_change_keeps_voter_role() {
    let cluster = Cluster::of_three().await;

    cluster.node(1).add_learner(NodeId(3), "moved".to_owned(), "elsewhere".to_owned()).await.unwrap();

    let members = cluster.node(1).raft_status().members;
    assert_eq!((members[2].name.as_str(), members[2].address.as_str()), ("moved", "elsewhere"));
    assert_eq!(members[2].role, MemberRole::Voter);
    cluster.shutdown().await;
}

#[tokio::test]
async fn leader_reports_member_progress() {
    let cluster = Cluster::of_three().await;
    cluster.cut_off(3);
    cluster.propose_many(&[1, 2], 0..30).await;

    let progress = cluster.node(1).progress().unwrap();
    assert_eq!((progress[0].lag, progress[0].silent_ms), (0, Some(0)));
    assert!(progress[2].lag >= 30, "{progress:?}");

    cluster.heal(3);
    cluster.node(1).caught_up(NodeId(3), 0).await.unwrap();
    let progress = cluster.node(1).progress().unwrap();
    assert_eq!(progress[2].lag, 0);
    assert!(progress[2].silent_ms.is_some());
    cluster.shutdown().await;
}

#[tokio::test]
async fn node_reports_disk_usage() {
    let cluster = Cluster::with(|options| options.checkpoint_every = 20).await;
    cluster.propose_many(&ALL, 0..50).await;
    until(cluster.node(1), |raft_status| raft_status.snapshot.is_some()).await;

    let storage = cluster.node(1).storage().await.unwrap();

    assert!(storage.checkpoint_bytes > 0 && storage.log_entries > 0, "{storage:?}");
    cluster.shutdown().await;
}
