//! The confirmation of an action. With JavaScript it is shown as a dialog, and otherwise as a page.

use axum::extract::{Path, Query, Request};
use axum::http::StatusCode;
use axum::response::Redirect;
use maud::html;
use tonic::Status;

use super::preview::{self, Preview};
use super::{Context, Page, PageResult, Visit, no_such_page};
use crate::action::{Action, Shown};
use crate::view::widget;
use crate::{error, login};

pub(super) async fn ask(visit: Context, Path(path): Path<String>) -> PageResult {
    let action = Action::parse(&path).ok_or_else(no_such_page)?;
    visit.check_allowed(&action).await?;
    Ok(form(&visit, &action, preview::of(&visit, &action).await.as_ref()))
}

pub(super) async fn run(
    visit: Context,
    Path(path): Path<String>,
    Query(shown): Query<Shown>,
    request: Request,
) -> Result<Redirect, Page> {
    let action = Action::parse(&path).ok_or_else(|| error::page(&no_such_page()))?;
    let failed = |status| form(&visit, &action, Err(&status));
    visit.session.check_form(request).await.map_err(failed)?;
    Ok(login::redirect(&visit.url, &action.run(visit.api(), &shown).await.map_err(failed)?))
}

/// An action that the server has refused, or would refuse, gets no button.
fn form(visit: &Visit, action: &Action, preview: Result<&Preview, &Status>) -> Page {
    let (verb, object, effect) = describe(action);
    let path = visit.location.split('?').next().unwrap_or_default();
    let query = preview.map_or_default(|preview| preview.shown.query());
    let lines = preview.map_or(&[][..], |preview| &preview.lines);
    let command =
        preview.ok().and_then(|preview| preview.command.clone()).unwrap_or_else(|| action.command());
    let content = html! {
        form.card.panel data-part method="post" action={ "." (path) (query) } {
            h1 #question { (verb) " " (object) "?" }
            p.muted { (effect) }
            @if !lines.is_empty() { .notice.warning { @for line in lines { p { (line.trim_start()) } } } }
            (widget::command(&command))
            @if let Err(error) = preview { (widget::error(error)) }
            input type="hidden" name="csrf" value=(visit.session.csrf.as_str());
            .actions {
                a.button href=(action.subject_page()) data-close autofocus { "Back" }
                @if preview.is_ok() { button.button.primary { (verb) } }
            }
        }
    };
    Page {
        status: preview.map_or_else(error::http_status, |_| StatusCode::OK),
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
        Action::Undo(_) => (
            "Roll back",
            "the flake's latest deployment".to_owned(),
            "Its VMs return to their earlier generations. Volumes are not restored. The next deployment applies the flake again.",
        ),
        Action::RollBackTo(number) => (
            "Roll back",
            format!("to deployment {number}"),
            "The flake's VMs return to the generations that they had after it. Volumes are not restored. The next deployment applies the flake again.",
        ),
    }
}
