//! `PlacementService`: rebalancing and preemption.

use blixard_api::v1::placement_service_server::PlacementService;
use blixard_api::v1::{RebalanceRequest, RebalanceResponse, SetPreemptionRequest, SetPreemptionResponse};
use blixard_convert::{preemption, rebalance_view};
use blixard_core::model::command::{Command, PlacementCommand};
use blixard_core::model::{ClusterState, HealthStatus, Phase, Principal, Run};
use blixard_core::scheduler::rebalance::plan::{self, Move, RebalancePlan};
use tonic::{Request, Response, Status};

use crate::Server;
use crate::service::Reply;

#[derive(Clone)]
pub struct PlacementApi {
    pub(crate) server: Server,
}

impl PlacementApi {
    async fn propose(
        &self,
        request_id: &[u8],
        by: Option<Principal>,
        command: PlacementCommand,
    ) -> Result<(), Status> {
        let id = self.server.request_id(request_id)?;
        self.server.ask_for(id, by, Command::Placement(command)).await.map(drop)
    }
}

/// Number of moves that are still pending in the rebalance, or whose VMs are not healthy yet.
fn unfinished(state: &ClusterState, moves: &[Move]) -> u64 {
    let due = |planned: &&Move| {
        let Some(vm) = state.vms.get(&planned.vm) else { return false };
        let waits =
            state.rebalancing.as_ref().is_some_and(|of| of.moves.iter().any(|(vm, _)| *vm == planned.vm));
        let healthy = matches!(
            &vm.run,
            Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. }
        );
        waits
            || vm.last_epoch > planned.epoch && vm.wanted() && !healthy
            || state.is_moving_from(&planned.vm, planned.from)
    };
    moves.iter().filter(due).count() as u64
}

#[tonic::async_trait]
impl PlacementService for PlacementApi {
    async fn rebalance(&self, request: Request<RebalanceRequest>) -> Reply<RebalanceResponse> {
        let (request, caller) = self.server.called(request)?;
        caller.audit_unless(request.dry_run && !request.stop);
        caller.audit_object("cluster");
        self.server.linearize().await?;
        if request.stop {
            self.propose(&request.request_id, caller.principal(), PlacementCommand::EndRebalance).await?;
            let view = self.server.state.read(|state| rebalance_view(state, &RebalancePlan::default()));
            return Ok(Response::new(view));
        }
        // Planning a rebalance for thousands of VMs is slow, so plan on a copy of the cluster state instead of blocking
        // `apply`.
        let state = self.server.state.read(ClusterState::clone);
        let planned = tokio::task::spawn_blocking(move || {
            let plan = plan::plan(&state);
            let view = rebalance_view(&state, &plan);
            (plan, view)
        });
        let (plan, mut response) =
            planned.await.map_err(|error| Status::internal(format!("cannot plan the rebalance: {error}")))?;
        if request.dry_run || plan.moves.is_empty() {
            return Ok(Response::new(response));
        }
        let moves: Vec<_> = plan.moves.iter().map(|planned| (planned.vm.clone(), planned.epoch)).collect();
        let begin = PlacementCommand::Rebalance { moves, max_parallel: request.max_parallel.max(1) };
        self.propose(&request.request_id, caller.principal(), begin).await?;
        self.server.wait(request.wait_ms, |state| unfinished(state, &plan.moves) == 0).await?;
        response.unfinished = self.server.state.read(|state| unfinished(state, &plan.moves));
        Ok(Response::new(response))
    }

    async fn set_preemption(&self, request: Request<SetPreemptionRequest>) -> Reply<SetPreemptionResponse> {
        let (SetPreemptionRequest { request_id, on }, caller) = self.server.called(request)?;
        caller.describe("cluster preemption", if on { "on" } else { "off" });
        self.server.linearize().await?;
        let set = PlacementCommand::SetPreemption { preemption: preemption(on) };
        self.propose(&request_id, caller.principal(), set).await?;
        let revision = self.server.state.read(|state| state.applied.revision().0);
        Ok(Response::new(SetPreemptionResponse { on, revision }))
    }
}
