//! `blixard vm move`, and the fake service for moves.

use std::collections::VecDeque;
use std::sync::Arc;

use blixard_api::v1::operation_service_server::OperationService;
use blixard_api::v1::{self, MoveMethod, Operation, OperationKind, OperationPhase, OperationStatus};
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use super::daemon::{Daemon, Reply, Script};

#[derive(Clone, Default)]
pub(super) struct Moves {
    /// The operations that `Get`, `List` and `Cancel` find.
    pub(super) operations: Vec<Operation>,
    /// The responses of `MoveVolumes`. The last one repeats.
    pub(super) drain: Arc<Mutex<VecDeque<Result<v1::MoveVolumesResponse, Status>>>>,
    /// `dry_run` of each call of `MoveVolumes`.
    pub(super) dry_runs: Arc<Mutex<Vec<bool>>>,
}

impl Moves {
    fn find(&self, id: u64) -> Reply<Operation> {
        let found = self.operations.iter().find(|operation| operation.id == id);
        found.cloned().map(Response::new).ok_or_else(|| Status::not_found("operation not found"))
    }
}

#[tonic::async_trait]
impl OperationService for Moves {
    async fn list(&self, _: Request<v1::ListOperationsRequest>) -> Reply<v1::ListOperationsResponse> {
        Ok(Response::new(v1::ListOperationsResponse { operations: self.operations.clone() }))
    }

    async fn get(&self, request: Request<v1::GetOperationRequest>) -> Reply<Operation> {
        self.find(request.get_ref().id)
    }

    async fn cancel(&self, request: Request<v1::CancelOperationRequest>) -> Reply<Operation> {
        self.find(request.get_ref().id)
    }

    async fn r#move(&self, request: Request<v1::MoveVmRequest>) -> Reply<v1::MoveVmResponse> {
        assert!(request.get_ref().leave_shares);
        Ok(Response::new(v1::MoveVmResponse::default()))
    }

    async fn move_volumes(&self, request: Request<v1::MoveVolumesRequest>) -> Reply<v1::MoveVolumesResponse> {
        self.dry_runs.lock().push(request.get_ref().dry_run);
        let mut drain = self.drain.lock();
        let response = if drain.len() > 1 { drain.pop_front() } else { drain.front().cloned() };
        response.unwrap().map(Response::new)
    }
}

pub(super) fn moving(id: u64, vm: &str) -> Operation {
    Operation {
        id,
        vm: vm.to_owned(),
        kind: OperationKind::Move.into(),
        status: OperationStatus::Running.into(),
        phase: OperationPhase::Copying.into(),
        method: MoveMethod::Restart.into(),
        from_node: "a".to_owned(),
        to_node: "b".to_owned(),
        ..Operation::default()
    }
}

pub(super) fn moved(id: u64, vm: &str) -> Operation {
    Operation { status: OperationStatus::Succeeded.into(), ended_at_ms: Some(1), ..moving(id, vm) }
}

pub(super) fn failed(id: u64, vm: &str) -> Operation {
    Operation {
        status: OperationStatus::Failed.into(),
        reason: "the disk is full".to_owned(),
        ..moved(id, vm)
    }
}

fn daemon(operations: Vec<Operation>) -> Daemon {
    Daemon::start(Script { moves: Some(Moves { operations, ..Moves::default() }), ..Script::default() })
}

#[tokio::test]
async fn leaving_directories_releases_a_vm_from_its_lost_host() {
    let ran = daemon(Vec::new()).blixard("vm move shop/db --leave-directories").await;
    assert_eq!(ran.out, "shop/db: released from its host, without the files of its shares\n", "{ran}");
}

#[tokio::test]
async fn cancel_ends_only_a_move_in_progress() {
    let backup = Operation { kind: OperationKind::Backup.into(), ..moving(6, "shop/db") };
    let mut operations = vec![moved(5, "shop/db"), backup];
    let ran = daemon(operations.clone()).blixard("vm move shop/db --cancel").await;
    assert!(ran.code == 5 && ran.err.contains("VM shop/db is not moving"), "{ran}");
    operations.push(moving(7, "shop/db"));
    let ran = daemon(operations).blixard("vm move shop/db --cancel").await;
    assert_eq!(ran.out, "shop/db: cancelled move 7; it stays on a\n", "{ran}");
}
