//! The list of tasks, and the runs of one.

use blixard_api::v1::{ListTasksRequest, TaskInfo, TaskRun};
use blixard_api::view::time_taken;
use maud::{Markup, html};
use tonic::Status;

use super::vm::VmPage;
use super::{Context, Page, PageResult, Visit};
use crate::view::widget::{self, cells, node_link, optional, vm_name};
use crate::view::{format, status};

async fn tasks(visit: &Visit) -> Result<Vec<TaskInfo>, Status> {
    let request = ListTasksRequest { stale: true, ..Default::default() };
    Ok(visit.api().tasks().list(request).await?.into_inner().tasks)
}

fn took(run: &TaskRun) -> Markup {
    optional(time_taken(run.started_at_ms, run.ended_at_ms))
}

pub(super) async fn list(visit: Context) -> PageResult {
    let all = tasks(&visit).await?;
    let (shown, total) = visit.listing.select(&all, |task| task.vm.clone());
    let rows = shown.iter().map(|task| {
        let last = task.runs.last();
        let is_running = last.is_some_and(|run| run.ended_at_ms.is_none());
        cells![
            html! { a.name href={ "vms/" (task.vm) "/runs" } { (vm_name(&task.vm)) } },
            last.map_or_else(|| status::badge(status::IDLE, "none"), |run| status::of(run.status())),
            optional(last.map(|run| format::time(run.started_at_ms))),
            optional(last.map(took)),
            html! { @if !task.cron.is_empty() { code { (task.cron) } " " span.muted { (task.time_zone) } } },
            optional(task.next_due_ms.map(format::time)),
            if is_running {
                visit.action("Cancel run", "cancel", &task.vm)
            } else if task.needs_start {
                html! { (status::badge(status::IDLE, "stopped")) " " (visit.action("Start", "start", &task.vm)) }
            } else {
                visit.action("Run", "run", &task.vm)
            },
        ]
    });
    let table =
        widget::table(["Task", "Last run", "Started", "Took", "Schedule", "Next run", "Actions"], rows);
    let empty = widget::empty(
        "No tasks",
        "A task is a VM that runs to completion. Set `blixard.vm.task = true` in your flake.",
    );
    let content = html! {
        (widget::heading("Tasks", "blixard task list"))
        (visit.listing.search_box("Search tasks"))
        (visit.listing.results(total, &table, &empty))
    };
    Ok(Page::new("Tasks", content))
}

pub(super) async fn runs(page: VmPage) -> PageResult {
    let runs =
        tasks(&page.visit).await?.into_iter().find(|task| task.vm == page.vm.vm).unwrap_or_default().runs;
    let rows = runs.iter().rev().map(|run| {
        let by = if run.due_ms.is_some() { "schedule" } else { &run.by };
        let (started, reason) = (format::time(run.started_at_ms), format::message(&run.reason));
        cells![
            html! {
                @if page.visit.may_read_logs(&page.vm.vm) {
                    a href={ "vms/" (page.vm.vm) "/logs?run=" (run.number) } title="Show its output" { (run.number) }
                } @else {
                    (run.number)
                }
            },
            status::of(run.status()),
            started,
            took(run),
            by,
            node_link(&run.node),
            run.attempts,
            html! { @if !run.arguments.is_empty() { code { (format::plain(&run.arguments.join(" "))) } " " } (reason) }
        ]
    });
    let content = if runs.is_empty() {
        widget::empty("No runs yet", "The task runs on its schedule, or when an operator chooses Run.")
    } else {
        widget::table(["Run", "Status", "Started", "Took", "By", "Node", "Attempts", "Detail"], rows)
    };
    Ok(page.tab("Runs", "blixard task list", &content))
}
