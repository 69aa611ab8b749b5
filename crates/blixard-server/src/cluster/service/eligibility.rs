//! Operator requests that change a node's scheduling eligibility or declare it lost.

use blixard_api::hint::with_hint;
use blixard_api::v1::{
    DeclareLostRequest, DeclareLostResponse, NodeState, SetAdmissionRequest, SetAdmissionResponse, StayingVm,
};
use blixard_convert::{eligibility_from, node_state};
use blixard_core::fencing::declare_lost::{Objection, Reachability, objections};
use blixard_core::model::command::{Command, FenceCommand};
use blixard_core::model::{self, ClusterState, Principal};
use blixard_core::scheduler::drain;
use blixard_core::scheduler::standby::spare::{SoleCopy, sole_copies};
use blixard_core::time::UnixMillis;
use blixard_model::NodeId;
use tonic::Status;

use super::ClusterApi;
use super::change::find;

impl ClusterApi {
    pub(super) async fn admit(
        &self,
        request: SetAdmissionRequest,
        by: Option<Principal>,
    ) -> Result<SetAdmissionResponse, Status> {
        let id = self.server.request_id(&request.request_id)?;
        let eligibility = eligibility_from(request.admission, request.max_parallel, None)?;
        self.server.linearize().await?;
        let node = self.server.state.read(|state| find(state, &request.node))?;
        let command = match eligibility {
            // The leader enforces the drain's deadline, so the deadline is sent as a duration and measured on the
            // leader's clock.
            model::Eligibility::Draining { max_parallel, .. } => FenceCommand::Drain {
                node,
                max_parallel,
                within_ms: request.deadline_in_ms,
                moves_volumes: false,
            },
            eligibility => FenceCommand::SetEligibility { node, eligibility },
        };
        self.server.ask_for(id, by, Command::Fence(command)).await?;
        if matches!(eligibility, model::Eligibility::Draining { .. }) {
            self.server.wait(request.wait_ms, |state| is_drained(state, node)).await?;
        }
        let now = self.server.clock.wall();
        Ok(self.server.state.read(|state| admitted(state, node, now)))
    }

    pub(super) async fn request_declare_lost(
        &self,
        request: DeclareLostRequest,
        by: Option<Principal>,
    ) -> Result<DeclareLostResponse, Status> {
        let id = self.server.request_id(&request.request_id)?;
        self.server.linearize().await?;
        let node = self.server.state.read(|state| find(state, &request.node))?;
        let reachability =
            if self.responds(node).await { Reachability::Reachable } else { Reachability::Unreachable };
        let found_objections = self.server.state.read(|state| objections(state, node, reachability));
        let response = |state: &ClusterState| DeclareLostResponse {
            node: state.nodes.get(&node).map_or_default(|node| node.name.to_string()),
            vms: vms_on(state, node),
            warnings: found_objections.iter().map(ToString::to_string).collect(),
        };
        if request.dry_run {
            return Ok(self.server.state.read(response));
        }
        if !request.force && found_objections.iter().any(Objection::forbids) {
            let why = found_objections.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            let refused = Status::failed_precondition(format!("cannot declare {} lost: {why}", request.node));
            let hint = "use `blixard node drain` for a host that is running, or pass `--force` to declare it lost \
                 anyway";
            return Err(with_hint(refused, hint));
        }
        let command = Command::Fence(FenceCommand::DeclareLost { node });
        self.server.ask_for(id, by, command).await?;
        Ok(self.server.state.read(response))
    }
}

/// Number of VMs placed on a node.
fn vms_on(state: &ClusterState, node: NodeId) -> u64 {
    state.vms.on(node).len() as u64
}

fn is_drained(state: &ClusterState, node: NodeId) -> bool {
    vms_on(state, node) == 0 && !sole_copies(state, node).iter().any(|copy| copy.is_copied)
}

fn sole_copy_view(copy: &SoleCopy) -> StayingVm {
    let reason = match &copy.last_error {
        _ if !copy.is_copied => "no other host can keep a copy".to_owned(),
        Some(error) => format!("another host cannot fetch it: {error}"),
        None => "another host is fetching it".to_owned(),
    };
    StayingVm { vm: copy.vm.to_string(), reason }
}

fn admitted(state: &ClusterState, id: NodeId, now: UnixMillis) -> SetAdmissionResponse {
    let node = state.nodes.get(&id);
    let here = |vm: &blixard_model::VmId| state.vms.get(vm).is_some_and(|vm| vm.run.host() == Some(id));
    let staying = drain::plan(state, now).staying.into_iter().filter(|(vm, _)| here(vm));
    let sole = sole_copies(state, id);
    SetAdmissionResponse {
        copying: sole.iter().any(|copy| copy.is_copied),
        sole_copies: sole.iter().map(sole_copy_view).collect(),
        node: node.map_or_default(|node| node.name.to_string()),
        state: node.map_or(NodeState::Unspecified, node_state).into(),
        vms: vms_on(state, id),
        staying: staying
            .map(|(vm, stays)| StayingVm { vm: vm.to_string(), reason: stays.to_string() })
            .collect(),
    }
}
