//! Tables and JSON for tasks and their runs.

use std::io;

use blixard_proto::v1::{TaskInfo, TaskRun};
use blixard_view::{Label as _, age, cell, utc};
use serde_json::{Value, json};

use super::json::some;
use super::or_nothing;
use super::style::Out;
use super::table::Table;

pub(crate) fn run_json(run: &TaskRun) -> Value {
    json!({
        "vm": run.vm,
        "run": run.number,
        "status": run.status().label(),
        "trigger": run.trigger().label(),
        "by": some(run.by.clone()),
        "generation": run.generation,
        "attempts": run.attempts,
        "node": some(run.node.clone()),
        "dueMs": run.due_ms,
        "startedAtMs": run.started_at_ms,
        "endedAtMs": run.ended_at_ms,
        "exitStatus": run.exit_status,
        "reason": some(run.reason.clone()),
    })
}

pub(crate) fn task_json(task: &TaskInfo) -> Value {
    let schedule = (!task.cron.is_empty()).then(|| json!({ "cron": task.cron, "timeZone": task.time_zone }));
    json!({
        "vm": task.vm,
        "schedule": schedule,
        "nextDueMs": task.next_due_ms,
        "skipped": task.skipped,
        "runs": task.runs.iter().map(run_json).collect::<Vec<_>>(),
    })
}

pub(crate) fn tasks(out: &mut Out<'_>, tasks: &[TaskInfo]) -> io::Result<()> {
    let mut table = Table::new(["NAME", "STATUS", "LAST RUN", "SCHEDULE", "NEXT"]);
    for task in tasks {
        let last = task.runs.last();
        let schedule = (!task.cron.is_empty()).then(|| cell(&format!("{} ({})", task.cron, task.time_zone)));
        table.row([
            task.vm.clone(),
            or_nothing(last.map(|run| run.status().label())),
            or_nothing(last.map(|run| utc(run.started_at_ms))),
            or_nothing(schedule),
            or_nothing(task.next_due_ms.map(utc)),
        ]);
    }
    table.write(out)
}

pub(crate) fn runs(out: &mut Out<'_>, runs: &[TaskRun]) -> io::Result<()> {
    let mut table =
        Table::new(["RUN", "STATUS", "TRIGGER", "STARTED", "DURATION", "ATTEMPTS", "NODE", "REASON"]);
    for run in runs {
        table.row([
            run.number.to_string(),
            run.status().label().to_owned(),
            run.trigger().label().to_owned(),
            utc(run.started_at_ms),
            or_nothing(run.ended_at_ms.map(|end| age(end.saturating_sub(run.started_at_ms)))),
            run.attempts.to_string(),
            or_nothing(some(cell(&run.node))),
            cell(&run.reason),
        ]);
    }
    table.write(out)
}
