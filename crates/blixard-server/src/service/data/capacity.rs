//! Measures a host's disk again before an operation is refused for lack of space.
//!
//! The state has the capacity that the host last reported, which may be from before the operator freed space.

use blixard_api::v1::{HostUsageRequest, MoveVmRequest, MoveVmResponse};
use blixard_core::model::command::{Command, OperationRequest};
use blixard_core::model::rejection::{DataRejection, Rejection};
use blixard_core::model::{ClusterState, NodeFacts};
use blixard_core::problems::is_lost;
use blixard_types::{NodeId, VmId};
use futures_util::future::join_all;
use tonic::{Code, Status};

use super::DataApi;
use crate::Caller;

const MEASURE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

impl DataApi {
    /// If the host cannot be asked, the refusal stands.
    pub(super) async fn refresh_capacity(&self, vm: &VmId, request: &OperationRequest) {
        let full = self.server.state.read(|state| match state.plan_operation(vm, request) {
            Err(Rejection::Data(DataRejection::NoSpace { node, .. })) => Some(state.node_by_name(&node)?.0),
            _ => None,
        });
        if let Some(node) = full {
            self.record_growth(node).await;
        }
    }

    /// A refusal does not say which hosts lack space, so all are measured. Previews, which the dashboard repeats, are not.
    pub(super) async fn move_vm(
        &self,
        caller: &Caller,
        request: MoveVmRequest,
    ) -> Result<MoveVmResponse, Status> {
        let attempt = || self.server.move_vm(caller, request.clone(), OperationRequest::Move);
        let result = attempt().await;
        let is_refused =
            |status: &Status| matches!(status.code(), Code::FailedPrecondition | Code::ResourceExhausted);
        if request.dry_run || !result.as_ref().is_err_and(is_refused) {
            return result;
        }
        let hosts: Vec<NodeId> = self.server.state.read(|state| {
            state.hosts().filter(|id| state.nodes.get(id).is_some_and(|host| !is_lost(state, host))).collect()
        });
        let grown = join_all(hosts.into_iter().map(|host| self.record_growth(host))).await;
        if grown.iter().any(Option::is_some) { attempt().await } else { result }
    }

    /// `None` unless the host has more capacity than the state had.
    async fn record_growth(&self, node: NodeId) -> Option<()> {
        let disk_mib = tokio::time::timeout(MEASURE_TIMEOUT, self.measure(node)).await.ok()??;
        let command = self.server.state.read(|state| growth(state, node, disk_mib))?;
        self.server.proposer().submit(command).await.ok().map(drop)
    }

    async fn measure(&self, node: NodeId) -> Option<u64> {
        let request = HostUsageRequest { measures_capacity: true };
        self.hosts.monitoring_of(node).await.ok()?.usage(request).await.ok()?.into_inner().capacity_mib
    }
}

/// Like the host itself, this reports only growth, so that no VM loses the capacity that it has.
fn growth(state: &ClusterState, node: NodeId, disk_mib: u64) -> Option<Command> {
    let session = state.nodes.get(&node)?.session.as_ref()?;
    (Some(disk_mib) > session.facts.disk_mib).then(|| Command::OpenSession {
        node,
        daemon: session.daemon,
        boot: session.boot.clone(),
        facts: Box::new(NodeFacts { disk_mib: Some(disk_mib), ..session.facts.clone() }),
    })
}
