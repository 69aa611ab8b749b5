//! Implements the [`Membership`] trait, which changes the Raft group, with openraft.
//!
//! Every change of voters goes through a joint configuration, which another leader can complete. The caller decides who
//! should be a member.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use async_trait::async_trait;
use blixard_core::ports::consensus::Consensus as _;
use blixard_core::ports::members::{
    Member, MemberProgress, MemberRole, Membership, MembershipError, StorageUse,
};
use blixard_model::NodeId;
use futures_util::StreamExt as _;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, Fatal, InitializeError, RaftError};

use super::RaftNode;
use crate::status::Metrics;
use crate::types::{Peer, TypeConfig};

/// Leadership is not transferred to a voter that lags by more entries than this.
const TRANSFER_LAG: u64 = 1_000;

/// Timeout of a leadership transfer, as a multiple of the maximum election timeout. The new leader starts its election
/// immediately, but the vote must be written to two disks.
const TRANSFER_TIMEOUTS: u32 = 10;

/// How long a membership change waits for the previous one to commit, as a multiple of the maximum election timeout.
const SETTLE_TIMEOUTS: u32 = 5;

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

#[async_trait]
impl Membership for RaftNode {
    async fn form(&self) -> Result<(), MembershipError> {
        let members = BTreeMap::from([(self.number(), self.0.peer.clone())]);
        match self.raft().initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            // These openraft errors cannot occur, because this node is the only initial member.
            Err(RaftError::APIError(
                error @ (InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_)),
            )) => Err(MembershipError::Stopped { reason: error.to_string() }),
            Err(RaftError::Fatal(fatal)) => Err(self.fatal_error(&fatal)),
        }
    }

    async fn add_learner(&self, node: NodeId, name: String, address: String) -> Result<(), MembershipError> {
        let set = ChangeMembers::SetNodes(BTreeMap::from([(node.0, Peer { name, address })]));
        self.change(set, Retain::Yes).await
    }

    async fn caught_up(&self, node: NodeId, lag: u64) -> Result<(), MembershipError> {
        let mut metrics = self.0.raft_statuses.metrics.clone();
        loop {
            // Mark the metrics as seen first, so that a concurrent update causes another iteration.
            drop(metrics.borrow_and_update());
            let Some(progress) = self.progress() else {
                let raft_status = self.raft_status();
                return Err(match raft_status.stopped {
                    Some(reason) => MembershipError::Stopped { reason },
                    None => MembershipError::NotLeader { leader: raft_status.leader },
                });
            };
            match progress.into_iter().find(|progress| progress.member.node == node) {
                None => return Err(MembershipError::NotAMember { node }),
                Some(found) if found.matched.is_some() && found.lag <= lag => return Ok(()),
                Some(_) => {}
            }
            if metrics.changed().await.is_err() {
                let reason = "the Raft task has stopped".to_owned();
                return Err(MembershipError::Stopped { reason });
            }
        }
    }

    async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), MembershipError> {
        let voters = voters.into_iter().map(|node| node.0).collect();
        self.change(ChangeMembers::ReplaceAllVoters(voters), Retain::Yes).await
    }

    async fn remove(&self, node: NodeId) -> Result<(), MembershipError> {
        let raft_status = self.raft_status();
        if raft_status.leads() && raft_status.node == node {
            return Err(MembershipError::Leads { node });
        }
        let ids = BTreeSet::from([node.0]);
        let role = raft_status.members.iter().find(|member| member.node == node).map(|member| member.role);
        match role {
            Some(MemberRole::Voter) => self.change(ChangeMembers::RemoveVoters(ids), Retain::No).await,
            Some(MemberRole::Learner) => self.change(ChangeMembers::RemoveNodes(ids), Retain::No).await,
            // Only the leader can be sure that the node is not a member, so that there is nothing to remove.
            None if raft_status.leads() => Ok(()),
            None => Err(MembershipError::NotLeader { leader: raft_status.leader }),
        }
    }

    async fn transfer_leadership(&self, to: NodeId) -> Result<(), MembershipError> {
        let raft_status = self.raft_status();
        if raft_status.leader == Some(to) && raft_status.node == to {
            return Ok(());
        }
        let Some(progress) = self.progress() else {
            return Err(MembershipError::NotLeader { leader: raft_status.leader });
        };
        match progress.into_iter().find(|progress| progress.member.node == to) {
            None => return Err(MembershipError::NotAMember { node: to }),
            Some(found) if found.member.role == MemberRole::Learner => {
                return Err(MembershipError::NotAVoter { node: to });
            }
            Some(found) if found.matched.is_none() || found.lag > TRANSFER_LAG => {
                let reason = format!("its replication lag is {}", found.lag);
                return Err(MembershipError::NotTakenOver { node: to, reason });
            }
            Some(_) => {}
        }
        self.raft().trigger().transfer_leader(to.0).await.map_err(|fatal| self.fatal_error(&fatal))?;
        let limit = self.0.longest_timeout * TRANSFER_TIMEOUTS;
        // During a leadership transfer, openraft accepts no writes and sends no heartbeats. If the target does not take
        // over within an election timeout, this node campaigns again.
        tokio::time::timeout(limit, self.taken_over(to)).await.unwrap_or_else(|_| {
            let reason = format!("it did not become leader within {} ms", limit.as_millis());
            Err(MembershipError::NotTakenOver { node: to, reason })
        })
    }

    fn progress(&self) -> Option<Vec<MemberProgress>> {
        let source = &self.0.raft_statuses;
        let metrics = source.metrics.borrow_watched().clone();
        let replication = metrics.replication.as_ref()?;
        let members = source.members(&metrics);
        let last = metrics.last_log_index;
        let progress_of = |member: &Member| {
            let is_local = member.node.0 == metrics.id;
            let matched = if is_local {
                last
            } else {
                replication.get(&member.node.0).copied().flatten().map(|id| id.index)
            };
            let entries = |index: Option<u64>| index.map_or(0, |index| index + 1);
            MemberProgress {
                member: member.clone(),
                matched,
                lag: entries(last).saturating_sub(entries(matched)),
                silent_ms: if is_local { Some(0) } else { silent_ms(&metrics, member.node.0) },
            }
        };
        Some(members.iter().map(progress_of).collect())
    }

    async fn storage(&self) -> Result<StorageUse, io::Error> {
        let node = self.clone();
        self.0.offload.run(move || node.storage_use()).await.map_err(io::Error::other)?
    }
}

/// Whether a server that stops being a Raft voter stays in the group as a learner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retain {
    Yes,
    No,
}

impl RaftNode {
    async fn change(&self, change: ChangeMembers<u64, Peer>, retain: Retain) -> Result<(), MembershipError> {
        let limit = self.0.longest_timeout * SETTLE_TIMEOUTS;
        // Ignore a timeout here. openraft rejects a membership change if the previous one is still pending.
        drop(tokio::time::timeout(limit, self.last_change_committed()).await);
        match self.raft().change_membership(change, retain == Retain::Yes).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.membership_error(error)),
        }
    }

    /// Waits until the last membership change and an entry of the current term are committed, or this node is not the
    /// leader. openraft rejects a membership change before that.
    async fn last_change_committed(&self) {
        let mut metrics = self.0.raft_statuses.metrics.clone();
        loop {
            let settled = {
                let now = metrics.borrow_and_update();
                let is_committed = now.membership_config.log_id() == now.committed_membership_config.log_id();
                let has_applied_in_term =
                    now.last_applied.is_some_and(|id| id.leader_id.term == now.current_term);
                now.replication.is_none() || is_committed && has_applied_in_term
            };
            if settled || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    fn membership_error(&self, error: WriteError) -> MembershipError {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
                MembershipError::NotLeader { leader: to.leader_id.map(NodeId) }
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
                // `UncommittedLeaderLog`: the leader has not committed an entry of its own term yet.
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                    MembershipError::InProgress
                }
                ChangeMembershipError::EmptyMembership(_) => MembershipError::NoVoters,
                ChangeMembershipError::LearnerNotFound(error) => {
                    MembershipError::NotAMember { node: NodeId(error.node_id) }
                }
                // These openraft errors cannot result from the requests made here. `OutcomeUnknown` is always a safe
                // answer.
                ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::NodeMetadataChanged(_)
                | ChangeMembershipError::UnprovenReadWriteIntersection(_)
                | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
                | ChangeMembershipError::UserDefined(_) => MembershipError::OutcomeUnknown,
            },
            RaftError::APIError(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            ) => MembershipError::OutcomeUnknown,
            RaftError::Fatal(fatal) => self.fatal_error(&fatal),
        }
    }

    fn fatal_error(&self, fatal: &Fatal<TypeConfig>) -> MembershipError {
        MembershipError::Stopped { reason: self.stopped(fatal).reason }
    }

    async fn taken_over(&self, to: NodeId) -> Result<(), MembershipError> {
        let term = self.raft_status().term;
        let mut raft_statuses = self.raft_statuses();
        while let Some(raft_status) = raft_statuses.next().await {
            if let Some(reason) = raft_status.stopped {
                return Err(MembershipError::Stopped { reason });
            }
            match raft_status.leader {
                Some(leader) if leader == to => return Ok(()),
                Some(leader) if raft_status.term > term => {
                    let reason = format!("node {leader} was elected");
                    return Err(MembershipError::NotTakenOver { node: to, reason });
                }
                _ => {}
            }
        }
        Err(MembershipError::Stopped { reason: "the Raft task has stopped".to_owned() })
    }
}

fn silent_ms(metrics: &Metrics, node: u64) -> Option<u64> {
    use openraft::async_runtime::Instant as _;
    let last_response = (*metrics.heartbeat.as_ref()?.get(&node)?)?;
    u64::try_from(last_response.elapsed().as_millis()).ok()
}
