//! Asks the server what an action would do, with the same dry runs as the CLI.

use blixard_api::v1::{
    ExplainVmRequest, GenerationOutcome, MoveVmRequest, MoveVolumesRequest, Restore, RestoreSnapshotRequest,
    SearchVmsRequest,
};
use blixard_api::view::{
    backups_left_behind, drain_target, flake_of, move_route, restore_preview, rollback_preview,
};
use blixard_model::VmId;
use tonic::{Response, Status};

use super::Visit;
use crate::action::{Action, Shown, restore_backup, snapshot_restore, volume_moves};
use crate::view::format::now_ms;
use crate::view::listing::PAGE_SIZE;

#[derive(Default)]
pub(super) struct Preview {
    pub(super) lines: Vec<String>,
    /// The action sends this back, so that it does nothing else than the lines say.
    pub(super) shown: Shown,
    /// The command, if it needs more than the action's address has.
    pub(super) command: Option<String>,
}

impl From<Vec<String>> for Preview {
    fn from(lines: Vec<String>) -> Self {
        Self { lines, ..Self::default() }
    }
}

/// Fails with the refusal that the action would get.
pub(super) async fn of(visit: &Visit, action: &Action) -> Result<Preview, Status> {
    match action {
        Action::RollBackVm(vm, number) => generation(visit, vm, *number).await.map(Preview::from),
        Action::Move(vm) => moved(visit, vm).await,
        Action::Drain(node) => staying(visit, node.as_str()).await.map(Preview::from),
        Action::MoveVolumes(node) => {
            let request = MoveVolumesRequest { dry_run: true, ..volume_moves(node) };
            let vms = visit.api().operations().move_volumes(request).await?.into_inner().vms;
            let staying = vms.iter().filter(|vm| vm.operation.is_none());
            let mut lines: Vec<_> =
                staying.map(|vm| format!("{} would stay: {}", vm.vm, vm.reason)).collect();
            lines.extend(backups_left(visit, |id| vms.iter().any(|vm| vm.vm == id && !vm.blocked)).await);
            Ok(lines.into())
        }
        Action::RollBackTo(_) | Action::Undo(_) => {
            let preview =
                visit.api().deployments().preview_rollback(action.rollback(None)).await?.into_inner();
            let lines = rollback_preview(&preview, now_ms(), false)
                .into_iter()
                .chain(preview.warnings.iter().cloned());
            let shown = Shown {
                from: preview.shown.map(|shown| shown.from),
                newest: preview.shown.map(|shown| shown.newest),
                ..Shown::default()
            };
            let command = match (action, &preview.deployment) {
                (Action::Undo(_), Some(record)) => {
                    shlex::try_join(["blixard", "rollback", flake_of(record)]).ok()
                }
                _ => None,
            };
            Ok(Preview { lines: lines.collect(), shown, command })
        }
        Action::RestoreSnapshot(vm, name) => {
            let request =
                RestoreSnapshotRequest { dry_run: true, ..snapshot_restore(vm, name, &Shown::default()) };
            let planned = visit.api().snapshots().restore(request).await?;
            let shown = Shown { taken: Some(planned.get_ref().taken_at_ms), ..Shown::default() };
            Ok(Preview { shown, ..restored(planned) })
        }
        Action::RestoreBackup(vm, id) => restore_backup(visit.api(), vm, id, true).await.map(restored),
        Action::Abort(number) => {
            let record = visit.api().read_deployment(*number).await?;
            if record.ended_at_ms.is_some() {
                return Err(Status::failed_precondition(format!("deployment {number} has ended")));
            }
            let first = record.reason.is_empty();
            Ok(Preview { shown: Shown { first, ..Shown::default() }, ..Preview::default() })
        }
        Action::Snapshot(vm) => unless_blocked(visit.api().read_vm(vm.to_string()).await?.snapshot_obstacle),
        Action::BackUp(vm) => unless_blocked(visit.api().read_vm(vm.to_string()).await?.backup_obstacle),
        _ => Ok(Preview::default()),
    }
}

fn unless_blocked(obstacle: String) -> Result<Preview, Status> {
    if obstacle.is_empty() { Ok(Preview::default()) } else { Err(Status::failed_precondition(obstacle)) }
}

async fn generation(visit: &Visit, vm: &VmId, number: u64) -> Result<Vec<String>, Status> {
    let vm = visit.api().read_vm(vm.to_string()).await?;
    let generation = vm.generations.iter().find(|generation| generation.number == number);
    let problem = match generation.map(blixard_api::v1::Generation::outcome) {
        Some(GenerationOutcome::Failed) => "has failed before",
        Some(GenerationOutcome::Reverted) => "was reverted",
        Some(GenerationOutcome::Unproven) => "has never been healthy",
        Some(_) => return Ok(Vec::new()),
        None => return Err(Status::not_found(format!("VM {} has no generation {number}", vm.vm))),
    };
    Ok(vec![format!("Generation {number} {problem}.")])
}

async fn moved(visit: &Visit, vm: &VmId) -> Result<Preview, Status> {
    let request = MoveVmRequest { vm: vm.to_string(), dry_run: true, ..MoveVmRequest::default() };
    let plan = visit.api().operations().r#move(request).await?.into_inner();
    let Some(operation) = plan.operation else { return Ok(Preview::default()) };
    let mut lines = vec![format!("It would move {}.", move_route(&operation))];
    if !plan.why_not_live.is_empty() {
        lines.push(format!("It cannot move live, because {}.", plan.why_not_live));
    }
    lines.extend(backups_left(visit, |id| id == operation.vm).await);
    let shown = Shown { node: operation.to_node.parse().ok(), ..Shown::default() };
    Ok(Preview { lines, shown, command: None })
}

async fn backups_left(visit: &Visit, is_moved: impl Fn(&str) -> bool) -> Vec<String> {
    let statuses = visit.api().read_backup_statuses().await.unwrap_or_default().vms;
    statuses.iter().filter(|status| is_moved(&status.vm)).filter_map(backups_left_behind).collect()
}

/// The VMs that keep a drain from ending, of those on the first page of the node's list.
pub(super) async fn staying(visit: &Visit, node: &str) -> Result<Vec<String>, Status> {
    let request = SearchVmsRequest { node: node.to_owned(), limit: PAGE_SIZE, ..SearchVmsRequest::default() };
    let mut lines = Vec::new();
    for vm in visit.api().monitoring().search_vms(request).await?.into_inner().vms {
        let explained =
            visit.api().vms().explain(ExplainVmRequest { vm: vm.vm.clone(), stale: true }).await?;
        if let Err(reason) = drain_target(explained.into_inner().verdicts, node, false) {
            lines.push(format!("{} would stay: {reason}", vm.vm));
        }
    }
    Ok(lines)
}

fn restored(planned: Response<Restore>) -> Preview {
    let restore = planned.into_inner();
    restore.operation.as_ref().map_or_default(|operation| restore_preview(&restore, operation)).into()
}
