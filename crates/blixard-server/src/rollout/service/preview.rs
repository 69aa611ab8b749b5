//! The preview of a rollback, and its refusals.

use std::collections::BTreeMap;

use blixard_api::hint::with_hint;
use blixard_api::v1::{self, DeploymentRecord, RollbackPreview, RollbackRequest};
use blixard_core::deploy::deleted_volumes;
use blixard_core::deploy::rollback::{self, Undone};
use blixard_core::model::command::{RolloutCommand, ShownRollback};
use blixard_core::model::rejection::{Rejection, RolloutRejection};
use blixard_core::model::{ClusterState, Deployment, Feature};
use blixard_model::RequestId;
use tonic::Status;

use super::{find, require_deployer, view};
use crate::{Caller, Server, status};

fn command_of(request: &RollbackRequest) -> RolloutCommand {
    let shown = request.shown.map(|shown| ShownRollback { from: shown.from, newest: shown.newest });
    match request.to.or(request.of).or(shown.map(|shown| shown.from)) {
        Some(of) if request.of.is_some() || shown.is_some() => {
            RolloutCommand::Undo { of, to: request.to, shown }
        }
        _ => RolloutCommand::Rollback { to: request.to },
    }
}

fn check_access(server: &Server, caller: &Caller, request: &RollbackRequest) -> Result<(), Status> {
    let Some(number) = request.to.or(request.of) else { return Ok(()) };
    server.state.read(|state| require_deployer(state, caller, number))
}

/// The command for a rollback. Until every server can apply `Undo`, this server makes its checks, and `Rollback` serves
/// if it chooses the same deployments.
pub(super) async fn command(
    server: &Server,
    caller: &Caller,
    request: &RollbackRequest,
) -> Result<RolloutCommand, Status> {
    check_access(server, caller, request)?;
    let command = command_of(request);
    let plain = RollbackRequest { to: request.to, ..RollbackRequest::default() };
    if command == command_of(&plain) || server.state.read(|state| state.has(Feature::CheckedRollback)) {
        return Ok(command);
    }
    let wanted = run(server, caller, request).await?.shown;
    let is_same = run(server, caller, &plain).await.is_ok_and(|preview| preview.shown == wanted);
    Ok(if is_same { command_of(&plain) } else { command })
}

pub(super) async fn run(
    server: &Server,
    caller: &Caller,
    request: &RollbackRequest,
) -> Result<RollbackPreview, Status> {
    check_access(server, caller, request)?;
    let record = |state: &ClusterState, caller: &Caller, record: Option<&Deployment>| {
        check_volumes(state, record)?;
        describe(state, caller, record)
    };
    with_record(server, caller, command_of(request), record).await
}

/// Fails if a volume would start empty. Every other refusal is left to `apply`.
pub(super) async fn check_vm_rollback(
    server: &Server,
    caller: &Caller,
    command: RolloutCommand,
) -> Result<(), Status> {
    let checked =
        with_record(server, caller, command, |state, _, record| Ok(check_volumes(state, record))).await;
    checked.unwrap_or(Ok(()))
}

fn check_volumes(state: &ClusterState, record: Option<&Deployment>) -> Result<(), Status> {
    let Some(volume) = record.and_then(|record| deleted_volumes::of_rollback(state, record)) else {
        return Ok(());
    };
    Err(with_hint(
        Status::failed_precondition(format!(
            "the earlier generation uses the volume {volume}, which has been deleted"
        )),
        "nothing was rolled back; deploy the earlier flake, which looks for the volume's backups",
    ))
}

/// Applies the command to a copy of the state, and passes its record on.
async fn with_record<T: Send + 'static>(
    server: &Server,
    caller: &Caller,
    command: RolloutCommand,
    inspect: fn(&ClusterState, &Caller, Option<&Deployment>) -> Result<T, Status>,
) -> Result<T, Status> {
    let request = RequestId(server.entropy.id());
    let now = server.clock.wall();
    // The checks of a rollback visit every VM, so they must not block `apply`.
    let state = server.state.read(ClusterState::clone);
    let caller = caller.clone();
    let previewed = tokio::task::spawn_blocking(move || {
        match rollback::preview(state.clone(), command, caller.principal(), request, now) {
            Ok(record) => inspect(&state, &caller, record.as_ref()),
            Err(rejection) => Err(refusal(&state, &caller, &rejection)),
        }
    });
    previewed.await.map_err(|error| Status::internal(format!("cannot preview the rollback: {error}")))?
}

fn describe(
    state: &ClusterState,
    caller: &Caller,
    record: Option<&Deployment>,
) -> Result<RollbackPreview, Status> {
    let (record, undone) = record
        .and_then(|record| Some((record, Undone::by(record)?)))
        .ok_or_else(|| Status::internal("the preview of the rollback has no record"))?;
    let number = undone.named();
    let waiting = BTreeMap::new();
    let newest = state.newest_deployment_like(find(state, number)?);
    let named = view(state, caller, number, find(state, number)?, &waiting);
    let visible =
        undone.records(state).filter(|(_, record)| record.vms().any(|vm| caller.has_role_in(vm.tenant())));
    let mut left = not_restored(state, caller, undone);
    left.extend(rollback::untouched(state, record).iter().map(ToString::to_string));
    let kept = record.notes.iter().filter(|note| caller.has_role_in(note.vm.tenant()));
    left.extend(kept.map(|note| caller.redact(state, &format!("{}: {}", note.vm, note.text))));
    let warnings =
        rollback::warnings(state, record).into_iter().filter(|(vm, _)| caller.has_role_in(vm.tenant()));
    Ok(RollbackPreview {
        deployment: Some(DeploymentRecord { steps: Vec::new(), removed: Vec::new(), ..named }),
        undone: visible.map(|(number, _)| number).collect(),
        steps: view(state, caller, 0, record, &waiting).steps,
        not_restored: left,
        shown: newest.map(|newest| v1::ShownRollback { from: undone.from, newest }),
        changes: rollback::changes(state, record).into_iter().collect(),
        warnings: warnings.map(|(vm, warning)| format!("{vm}: {warning}")).collect(),
    })
}

/// What a rollback cannot restore in the caller's tenants.
pub(super) fn not_restored(state: &ClusterState, caller: &Caller, undone: Undone) -> Vec<String> {
    let left =
        undone.not_restored(state).into_iter().filter(|change| caller.has_role_in(change.vm().tenant()));
    left.map(|change| change.to_string()).collect()
}

/// `apply` compares only the generations of existing services, so its "nothing to do" may hide other changes.
fn refusal(state: &ClusterState, caller: &Caller, rejection: &Rejection) -> Status {
    let (undone, problem) = match *rejection {
        Rejection::Rollout(RolloutRejection::NothingToUndo { number }) => (
            Undone { from: number, to: None },
            format!(
                "undoing deployment {number} would change nothing, because a rollback cannot undo these changes"
            ),
        ),
        Rejection::Rollout(RolloutRejection::AlreadyThere { number }) => (
            Undone { from: number.saturating_add(1), to: Some(number) },
            format!(
                "a rollback cannot undo these changes since deployment {number}, and there are no others"
            ),
        ),
        _ => return status::rejection(rejection),
    };
    let left = not_restored(state, caller, undone);
    if left.is_empty() {
        return status::rejection(rejection);
    }
    let text = format!("{problem}:\n{}", status::listed(left.iter()).join("\n"));
    with_hint(
        Status::failed_precondition(text),
        "check out the earlier version of the flake, and run `blixard plan`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, OPEN};

    #[tokio::test]
    async fn preview_names_the_deployment_and_changes_nothing() {
        let bench = Bench::elected(None);
        bench.deployed("web", 64);
        bench.deployed("web", 128);
        let before = bench.server.state.read(ClusterState::clone);
        let preview = run(&bench.server, &Caller::unrestricted(), &RollbackRequest::default()).await.unwrap();
        assert_eq!((preview.deployment.unwrap().number, preview.undone), (2, vec![2]));
        assert_eq!((preview.steps[0].generation_before, preview.steps[0].generation), (Some(2), 1));
        assert!(bench.server.state.read(|state| *state == before));
    }

    #[tokio::test]
    async fn refusal_names_the_changes_that_remain() {
        let bench = Bench::elected(None);
        bench.deployed_on(OPEN);
        let vm = bench.deployed("new", 64);
        let refused =
            run(&bench.server, &Caller::unrestricted(), &RollbackRequest::default()).await.unwrap_err();
        assert!(refused.message().ends_with(&format!(":\n{vm} was added, and is not deleted")), "{refused}");
    }
}
