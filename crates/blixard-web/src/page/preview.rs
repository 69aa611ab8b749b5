//! Asks the server what an action would do, with the same dry runs as the CLI.

use std::time::{SystemTime, UNIX_EPOCH};

use blixard_api::v1::{
    ExplainVmRequest, GenerationOutcome, GetVmRequest, MoveVmRequest, MoveVolumesRequest, Restore,
    SearchVmsRequest,
};
use blixard_types::VmId;
use blixard_view::{drain_target, flake_of, move_route, restore_preview, rollback_preview};
use tonic::{Response, Status};

use super::Visit;
use super::data::backup_statuses;
use crate::action::{Action, Shown, restore_backup, restore_snapshot};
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
            let request = MoveVolumesRequest {
                node: node.to_string(),
                max_parallel: 1,
                dry_run: true,
                ..Default::default()
            };
            let vms = visit.api().operations().move_volumes(request).await?.into_inner().vms;
            let mut lines: Vec<_> = vms
                .iter()
                .filter(|vm| vm.blocked)
                .map(|vm| format!("{} would stay: {}", vm.vm, vm.reason))
                .collect();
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
                node: None,
            };
            let flake =
                preview.deployment.as_ref().filter(|_| matches!(action, Action::Undo(_))).map(flake_of);
            let command = flake.and_then(|flake| shlex::try_join(["blixard", "rollback", flake]).ok());
            Ok(Preview { lines: lines.collect(), shown, command })
        }
        Action::RestoreSnapshot(vm, name) => {
            restore_snapshot(visit.api(), vm, name, true).await.map(restored)
        }
        Action::RestoreBackup(vm, id) => restore_backup(visit.api(), vm, id, true).await.map(restored),
        _ => Ok(Preview::default()),
    }
}

#[expect(clippy::disallowed_methods, reason = "only for the age in a preview")]
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs().saturating_mul(1000))
}

async fn generation(visit: &Visit, vm: &VmId, number: u64) -> Result<Vec<String>, Status> {
    let vm = visit.api().vms().get(GetVmRequest { vm: vm.to_string(), stale: true }).await?.into_inner();
    let generation = vm.generations.iter().find(|generation| generation.number == number);
    let problem = match generation.map(blixard_api::v1::Generation::outcome) {
        Some(GenerationOutcome::Failed) => "has failed before",
        Some(GenerationOutcome::Reverted) => "was reverted",
        Some(GenerationOutcome::Unproven) => "has never been healthy",
        _ => return Ok(Vec::new()),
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
    Ok(Preview {
        lines,
        shown: Shown { node: operation.to_node.parse().ok(), ..Shown::default() },
        command: None,
    })
}

async fn backups_left(visit: &Visit, is_moved: impl Fn(&str) -> bool) -> Vec<String> {
    let statuses = backup_statuses(visit.api()).await.unwrap_or_default().vms;
    let left = statuses.iter().filter(|status| is_moved(&status.vm) && !status.only_on.is_empty());
    left.map(|status| {
        format!(
            "The backups of {} are only on {}, so its next host cannot reach them.",
            status.vm, status.only_on
        )
    })
    .collect()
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
