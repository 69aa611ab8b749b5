//! The confirmation of an action. With JavaScript it is shown as a dialog, and otherwise as a page.

use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::Redirect;
use blixard_api::v1::{GenerationOutcome, GetVmRequest, MoveVmRequest, Restore, RollbackRequest};
use blixard_view::{move_route, restore_preview};
use maud::html;
use tonic::{Response, Status};

use super::{Context, Page, PageResult, Visit, no_such_page};
use crate::action::{Action, restore_backup, restore_snapshot};
use crate::view::widget;
use crate::{error, login};

pub(super) async fn ask(visit: Context, Path(path): Path<String>) -> PageResult {
    let action = Action::parse(&path).ok_or_else(no_such_page)?;
    visit.check_allowed(&action).await?;
    Ok(form(&visit, &action, &warnings(&visit, &action).await.unwrap_or_default(), None))
}

/// What the user should know before a rollback, a move or a restore. If that cannot be read, the action itself reports the error.
async fn warnings(visit: &Visit, action: &Action) -> Option<Vec<String>> {
    match action {
        Action::RollBackVm(vm, number) => {
            let vm = visit.api().vms().get(GetVmRequest { vm: vm.to_string(), stale: true }).await.ok()?;
            let problem = match vm
                .get_ref()
                .generations
                .iter()
                .find(|generation| generation.number == *number)?
                .outcome()
            {
                GenerationOutcome::Failed => "has failed before",
                GenerationOutcome::Reverted => "was reverted",
                GenerationOutcome::Unproven => "has never been healthy",
                _ => return None,
            };
            Some(vec![format!("Generation {number} {problem}.")])
        }
        Action::Move(vm) => {
            let request = MoveVmRequest { vm: vm.to_string(), dry_run: true, ..MoveVmRequest::default() };
            let plan = match visit.api().operations().r#move(request).await {
                Ok(plan) => plan.into_inner(),
                Err(status) => return Some(vec![status.message().to_owned()]),
            };
            let why = Some(plan.why_not_live).filter(|why| !why.is_empty());
            let why = why.map(|why| format!("It cannot move live, because {why}."));
            Some(
                [format!("It would move {}.", move_route(&plan.operation?))].into_iter().chain(why).collect(),
            )
        }
        Action::RollBackTo(number) => {
            let request = RollbackRequest { to: Some(*number), ..RollbackRequest::default() };
            let preview = visit.api().deployments().preview_rollback(request).await.ok()?.into_inner();
            Some(preview.not_restored.iter().map(|change| format!("Not restored: {change}.")).collect())
        }
        Action::RestoreSnapshot(vm, name) => {
            consequences(restore_snapshot(visit.api(), vm, name, true).await)
        }
        Action::RestoreBackup(vm, id) => consequences(restore_backup(visit.api(), vm, id, true).await),
        _ => None,
    }
}

fn consequences(planned: Result<Response<Restore>, Status>) -> Option<Vec<String>> {
    let restore = match planned {
        Ok(restore) => restore.into_inner(),
        Err(status) => return Some(vec![status.message().to_owned()]),
    };
    let sentence = |line: &String| {
        line.trim().split_at_checked(1).map(|(first, rest)| format!("{}{rest}.", first.to_uppercase()))
    };
    restore_preview(&restore, restore.operation.as_ref()?).iter().skip(1).map(sentence).collect()
}

pub(super) async fn run(
    visit: Context,
    Path(path): Path<String>,
    request: Request,
) -> Result<Redirect, Page> {
    let action = Action::parse(&path).ok_or_else(|| error::page(&no_such_page()))?;
    let failed = |status| form(&visit, &action, &[], Some(&status));
    visit.session.check_form(request).await.map_err(failed)?;
    Ok(login::redirect(&visit.url, &action.run(visit.api()).await.map_err(failed)?))
}

fn form(visit: &Visit, action: &Action, warnings: &[String], error: Option<&Status>) -> Page {
    let (verb, object, effect) = describe(action);
    let content = html! {
        form.card.panel data-part method="post" action={ "." (visit.location) } {
            h1 #question { (verb) " " (object) "?" }
            p.muted { (effect) }
            @if !warnings.is_empty() { .notice.warning { @for warning in warnings { p { (warning) } } } }
            (widget::command(&action.command()))
            @if let Some(error) = error { (widget::error(error)) }
            input type="hidden" name="csrf" value=(visit.session.csrf.as_str());
            .actions {
                a.button href=(action.subject_page()) data-close autofocus { "Back" }
                button.button.primary { (verb) }
            }
        }
    };
    Page {
        status: error.map_or(StatusCode::OK, error::http_status),
        is_live: false,
        ..Page::new(verb, content)
    }
}

/// The verb, the object and the effect of an action.
fn describe(action: &Action) -> (&'static str, String, &'static str) {
    let deployment = |number| format!("deployment {number}");
    match action {
        Action::Start(vm) => ("Start", vm.to_string(), "The VM is placed on a host and boots."),
        Action::Stop(vm) => {
            ("Stop", vm.to_string(), "The guest shuts down, and stays stopped until you start it.")
        }
        Action::Restart(vm) => ("Restart", vm.to_string(), "The guest shuts down, and is scheduled again."),
        Action::Move(vm) => (
            "Move",
            vm.to_string(),
            "The VM and its local volumes move to the best other host. If that fails, it stays where it is.",
        ),
        Action::MoveVolumes(node) => (
            "Drain",
            format!("{node} with its volumes"),
            "The node's VMs and their local volumes move to other hosts, one at a time, and live where they can.",
        ),
        Action::RollBackVm(vm, generation) => (
            "Roll back",
            format!("{vm} to generation {generation}"),
            "The VM restarts with that generation. Volumes are not restored. The next deployment applies the flake again.",
        ),
        Action::Snapshot(vm) => {
            ("Take a snapshot", format!("of {vm}"), "Its volumes are copied on their host.")
        }
        Action::BackUp(vm) => ("Back up", vm.to_string(), "The changes since its last backup are uploaded."),
        Action::Verify(vm, id) => {
            ("Verify", format!("backup {id:.8} of {vm}"), "A temporary VM without a network boots on it.")
        }
        Action::RestoreSnapshot(vm, name) => {
            ("Restore", format!("snapshot {name} of {vm}"), "It replaces the VM's volumes.")
        }
        Action::RestoreBackup(vm, id) => {
            ("Restore", format!("backup {id:.8} of {vm}"), "It replaces the VM's volumes.")
        }
        Action::Sync(name) => {
            ("Sync", name.to_string(), "The branch is fetched now, and a new commit is deployed.")
        }
        Action::ResumeGitops(name) => {
            ("Resume", name.to_string(), "Polling continues, and the branch's commit may be deployed.")
        }
        Action::RunTask(vm) => ("Run", vm.to_string(), "A new run of the task starts."),
        Action::CancelTask(vm) => {
            ("Cancel the run", format!("of {vm}"), "The guest shuts down, and the run is not retried.")
        }
        Action::Cordon(node) => {
            ("Cordon", node.to_string(), "The node gets no new VMs. Its current VMs keep running.")
        }
        Action::Uncordon(node) => {
            ("Uncordon", node.to_string(), "The node accepts VMs again, and its drain ends.")
        }
        Action::Drain(node) => (
            "Drain",
            node.to_string(),
            "The node's VMs restart on other hosts, one at a time. A VM that has a local volume or fits nowhere else stays.",
        ),
        Action::Promote(number) => {
            ("Promote", deployment(number), "The canaries are approved, and the other replicas are updated.")
        }
        Action::Pause(number) => ("Pause", deployment(number), "No further VM is updated until you resume."),
        Action::Resume(number) => ("Resume", deployment(number), "The remaining VMs are updated."),
        Action::Abort(number) => (
            "Abort",
            deployment(number),
            "The updated VMs return to their previous generations. If they are already returning, that stops.",
        ),
        Action::RollBackTo(number) => (
            "Roll back",
            format!("to deployment {number}"),
            "The flake's VMs return to the generations that they had after it. Volumes are not restored. The next deployment applies the flake again.",
        ),
    }
}
