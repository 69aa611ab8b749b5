//! Chooses the target of a move.

use std::cmp::Reverse;

use blixard_model::{NodeId, VmId};

use super::Planner;
use crate::data::state::MoveMethod;
use crate::model::ClusterState;
use crate::model::command::{MoveRequest, OperationRequest};
use crate::model::rejection::{DataRejection, Rejection};
use crate::vm::state::pending::REFUSALS_SHOWN;

/// Why a VM has no target.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoTarget {
    /// The cause is the VM, or is the same on every host.
    #[error(transparent)]
    Rejected(Rejection),
    #[error("no host can take VM {vm}: {}", if .refusals.is_empty() { "there is no other host".to_owned() } else { .refusals.join("; ") })]
    Hosts { vm: VmId, refusals: Vec<String> },
}

/// The request that moves a VM to the best host: one that it reaches live, and then by the scheduler's ranking.
pub fn choose(
    state: &ClusterState,
    planner: &mut Planner,
    id: &VmId,
    live: Option<bool>,
) -> Result<MoveRequest, NoTarget> {
    choose_for(state, planner, id, live, OperationRequest::Move)
}

/// Like [`choose`], for this kind of move.
pub fn choose_for(
    state: &ClusterState,
    planner: &mut Planner,
    id: &VmId,
    live: Option<bool>,
    kind: fn(MoveRequest) -> OperationRequest,
) -> Result<MoveRequest, NoTarget> {
    let (from, _) = state.move_source(id).map_err(NoTarget::Rejected)?;
    let mut refusals = Vec::new();
    let mut not_live = None;
    let mut eligible: Vec<(bool, NodeId)> = Vec::new();
    for to in state.hosts().filter(|to| *to != from) {
        let planned = state.plan_operation(id, &kind(MoveRequest { to, live, is_drain: false }));
        match planned {
            Ok(operation) => {
                let is_live = operation.as_move().is_some_and(|moved| moved.method == MoveMethod::Live);
                eligible.push((is_live, to));
            }
            Err(Rejection::Data(DataRejection::Target { node, reason, .. })) => {
                refusals.push(format!("{node}: {reason}"));
            }
            Err(rejection) => not_live = Some(rejection),
        }
    }
    let mut ranked = Vec::new();
    for (is_live, to) in eligible {
        match planner.merit(state, id, to) {
            Ok(merit) => ranked.push((is_live, merit, Reverse(to))),
            Err(reason) => refusals.push(format!("{}: {reason}", state.name_of(to))),
        }
    }
    refusals.truncate(REFUSALS_SHOWN);
    let best = ranked.into_iter().max().map(|(.., Reverse(to))| MoveRequest { to, live, is_drain: false });
    best.ok_or_else(|| {
        not_live.map_or_else(|| NoTarget::Hosts { vm: id.clone(), refusals }, NoTarget::Rejected)
    })
}
