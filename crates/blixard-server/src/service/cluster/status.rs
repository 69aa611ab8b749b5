//! How this server is, and how the others say that they are.

use std::time::Duration;

use blixard_core::state_machine::state::{ClusterState, HealthStatus, Phase, Run};
use blixard_proto::v1::cluster_service_client::ClusterServiceClient;
use blixard_proto::v1::{MemberReport, MemberStatus, StatusRequest, StatusResponse, StorageUse};
use blixard_types::{LogPosition, NodeId};
use futures_util::future::join_all;
use tonic::{Code, Response, Status};

use super::{ClusterApi, shown_role};
use crate::{Server, status};

/// How long a member, or a majority, may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

impl ClusterApi {
    pub(super) async fn status_of(&self, request: StatusRequest) -> StatusResponse {
        let stale = if request.stale { None } else { self.may_be_behind().await };
        let mut response =
            StatusResponse { stale: stale.unwrap_or_default(), ..self.own(request.digest).await };
        if request.members {
            response.members = self.members(&response, request.digest).await;
        }
        response
    }

    /// Why things may be otherwise than this server knows.
    async fn may_be_behind(&self) -> Option<String> {
        match tokio::time::timeout(TIMEOUT, self.server.linearize()).await {
            Ok(Ok(())) => None,
            Ok(Err(status)) => Some(status::first_line(&status)),
            // It may only be catching up with that leader.
            Err(_) if self.server.log.raft_status().leader.is_some() => Some(format!(
                "it could not make sure within {} s that it knows everything",
                TIMEOUT.as_secs()
            )),
            Err(_) => Some("it finds no leader that a majority of the servers follows".to_owned()),
        }
    }

    async fn own(&self, digest: bool) -> StatusResponse {
        let Server { node, version, replica, log, .. } = &self.server;
        let raft_status = log.raft_status();
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        let healthy = |run: &Run| {
            let Run::Placed { phase: Phase::Running { health, .. }, .. } = run else {
                return false;
            };
            *health == HealthStatus::Healthy
        };
        let name = |state: &ClusterState, node: NodeId| {
            state.nodes.get(&node).map(|node| node.name.to_string()).unwrap_or_default()
        };
        let mut response = replica.read(|state| StatusResponse {
            cluster_id: state.identity.map(|identity| identity.cluster.to_string()).unwrap_or_default(),
            incarnation: state.incarnation().0,
            node: node.0,
            node_name: name(state, *node),
            version: (*version).to_owned(),
            term: raft_status.term,
            leader: raft_status.leader.map(|leader| leader.0),
            leader_name: raft_status.leader.map(|leader| name(state, leader)).unwrap_or_default(),
            voters: raft_status.voters.iter().map(|voter| voter.0).collect(),
            voter_names: raft_status.voters.iter().map(|voter| name(state, *voter)).collect(),
            last_log_index: index(raft_status.last_log).unwrap_or_default(),
            applied_index: index(raft_status.applied).unwrap_or_default(),
            snapshot_index: index(raft_status.snapshot),
            vms: state.vms.len() as u64,
            vms_healthy: state.vms.values().filter(|vm| healthy(&vm.run)).count() as u64,
            nodes: state.nodes.len() as u64,
            authority: state.registry.authority.map(|hash| hash.0.to_vec().into()).unwrap_or_default(),
            ..StatusResponse::default()
        });
        if digest {
            let (applied, digest) = replica.digest_now();
            response.applied_index = response.applied_index.max(applied.0);
            response.digest = digest.0.to_vec().into();
        }
        response.storage = self.storage().await;
        response
    }

    async fn storage(&self) -> Option<StorageUse> {
        let used = self.server.membership.storage().await.ok()?;
        Some(StorageUse {
            log_bytes: used.log_bytes,
            checkpoint_bytes: used.checkpoint_bytes,
            log_entries: used.log_entries,
            free_bytes: self.server.disk.free_bytes(),
        })
    }

    /// Every member, this one from what is known, the others from what they say.
    async fn members(&self, own: &StatusResponse, digest: bool) -> Vec<MemberStatus> {
        let raft_status = self.server.log.raft_status();
        let asked = raft_status.members.iter().map(|member| async {
            let answer = if member.node == self.server.node {
                Ok(own.clone())
            } else {
                self.ask(member.node, digest).await
            };
            let (report, unreachable) = match answer {
                Ok(answer) => (Some(report(answer)), String::new()),
                Err(status) => (None, status::first_line(&status)),
            };
            MemberStatus {
                node: member.node.0,
                name: member.name.clone(),
                address: member.address.clone(),
                role: shown_role(&raft_status.members, member.node).map(Into::into).unwrap_or_default(),
                report,
                unreachable,
            }
        });
        join_all(asked).await
    }

    /// Whether a node's daemon says anything at all.
    pub(super) async fn answers(&self, node: NodeId) -> bool {
        // A node that is no server serves less than this, and says so.
        let says = |status: &Status| status.code() == Code::Unimplemented;
        node == self.server.node || self.ask(node, false).await.map_or_else(|status| says(&status), |_| true)
    }

    async fn ask(&self, node: NodeId, digest: bool) -> Result<StatusResponse, Status> {
        in_time(async {
            let channel = self.server.peers.channel(node).await?;
            let request = StatusRequest { members: false, digest, stale: true };
            ClusterServiceClient::new(channel).status(request).await
        })
        .await
    }
}

/// What another server answers, if it does in time.
pub(super) async fn in_time<T>(
    asked: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(TIMEOUT, asked).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("no answer within {} s", TIMEOUT.as_secs()))),
    }
}

fn report(status: StatusResponse) -> MemberReport {
    MemberReport {
        version: status.version,
        term: status.term,
        last_log_index: status.last_log_index,
        applied_index: status.applied_index,
        snapshot_index: status.snapshot_index,
        storage: status.storage,
        digest: status.digest,
        leader: status.leader,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::leases::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn a_server_that_is_cut_off_tells_what_it_knows_and_that_it_may_be_old() {
        let bench = Bench::elected(None);
        let api = ClusterApi { server: bench.server.clone() };
        let status = api.status_of(StatusRequest::default()).await;
        assert_eq!((status.nodes, status.stale.is_empty()), (3, false));
        let asked_by_another = StatusRequest { stale: true, ..StatusRequest::default() };
        assert!(api.status_of(asked_by_another).await.stale.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_knows_its_leader_does_not_say_that_there_is_none() {
        let bench = Bench::elected(None);
        let api = ClusterApi { server: bench.server.clone() };
        let told = api.status_of(StatusRequest::default()).await;
        assert_eq!(told.leader, Some(1));
        assert_eq!(told.stale, "it could not make sure within 2 s that it knows everything");
        bench.log.led_by(None, 2).await;
        let told = api.status_of(StatusRequest::default()).await;
        assert_eq!(told.stale, "it finds no leader that a majority of the servers follows");
    }
}
