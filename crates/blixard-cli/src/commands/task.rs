//! `blixard task run`, `list`, `logs`, `wait` and `cancel`.

mod console;

use std::io::{self, Write as _};
use std::time::Duration;

use blixard_api::v1::task_service_client::TaskServiceClient;
use blixard_api::v1::{
    CancelTaskRequest, ListTasksRequest, RunTaskRequest, TaskInfo, TaskRun, TaskRunStatus, WaitTaskRequest,
};
use blixard_api::view::{Label as _, cell, count, one_line, time_taken, truncate, utc};
use blixard_model::{TenantName, VmId};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::args::StaleArg;
use crate::args::time::parse_duration;
use crate::connect::Channel;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::{self, some};
use crate::output::table::Table;
use crate::output::{Format, Out, or_nothing};
use crate::session::{Session, call, millis, request_id, retry, waiting_call};
use console::Console;

/// How long one call waits for a run. After each call, the reason of a pending run is shown if it has changed.
const ROUND: Duration = Duration::from_secs(10);
/// Number of consecutive calls that may find the cluster unavailable, as during an election or a restart.
const RETRIES: u32 = 30;
/// Characters of a run's arguments in a table.
const ARGUMENTS_WIDTH: usize = 30;

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Run a deployed task, print its output, and exit with its result.
    ///
    /// The exit code is 0 if the run succeeds, 9 if it fails, and 8 if it is cancelled or the timeout expires. The run
    /// continues if this command is interrupted.
    #[command(
        after_help = "Examples:\n  blixard task run report\n  blixard task run shop/migrate --timeout 10m -- --dry-run"
    )]
    Run {
        #[command(flatten)]
        wait: WaitArgs,
        /// Return as soon as the run has been accepted.
        #[arg(long, conflicts_with = "timeout")]
        no_wait: bool,
        /// Arguments for this run, if the task sets `blixard.vm.arguments`. Viewers of the tenant can read them.
        #[arg(last = true, value_name = "ARGUMENT")]
        arguments: Vec<String>,
    },
    /// Print the console output of one run of a task.
    #[command(after_help = "Examples:\n  blixard task logs report\n  blixard task logs report --run 3")]
    Logs {
        /// Task name: `tenant/name`, or `name` in the tenant `default`.
        #[arg(value_name = "TASK")]
        task: VmId,
        /// Print the run with this number instead of the latest one.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        run: Option<u64>,
        /// Follow new output until the run has ended.
        #[arg(short, long)]
        follow: bool,
    },
    /// List tasks with their last run and next due time, or the recent runs of one task.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  blixard task list\n  blixard task list report"
    )]
    List {
        /// List the recent runs of this task.
        #[arg(value_name = "TASK")]
        task: Option<VmId>,
        /// Only list tasks of this tenant.
        #[arg(long, value_name = "TENANT", conflicts_with = "task")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Wait until a task's latest run has ended, and exit with its result.
    ///
    /// The exit codes are those of `task run`.
    #[command(after_help = "Example:\n  blixard task wait report --timeout 1h")]
    Wait {
        #[command(flatten)]
        wait: WaitArgs,
        /// Wait for the run with this number instead.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        run: Option<u64>,
    },
    /// Stop a task's run in progress. Its schedule continues.
    #[command(after_help = "Example:\n  blixard task cancel report")]
    Cancel {
        #[command(flatten)]
        wait: WaitArgs,
        /// Return without waiting until the task has stopped.
        #[arg(long, conflicts_with = "timeout")]
        no_wait: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Task name: `tenant/name`, or `name` in your only tenant or in `default`.
    #[arg(value_name = "TASK")]
    pub(crate) task: VmId,
    /// Stop waiting after this time, such as `10m`. This does not stop the run.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

pub(super) async fn run(session: &mut Session<'_>, command: TaskCommand) -> Result {
    match command {
        TaskCommand::Logs { task, run, follow } => logs(session, &task, run, follow).await,
        TaskCommand::Run { wait, no_wait, arguments } => {
            let request = RunTaskRequest { request_id: request_id()?, vm: wait.task.to_string(), arguments };
            let run = session.tasks().run(call(request)).await?.into_inner();
            if no_wait {
                return print(session, &run);
            }
            session.reporter.line(format_args!("{}: started run {}", run.vm, run.number));
            let mut console = Console::new(session, &run);
            let run = await_end(session, run, wait.timeout, Some(&mut console)).await?;
            console.finish(session).await;
            conclude(session, &run)
        }
        TaskCommand::Wait { wait: WaitArgs { task, timeout }, run } => {
            let request = WaitTaskRequest { vm: task.to_string(), run: run.unwrap_or(0), wait_ms: 0 };
            let run = session.tasks().wait(call(request)).await?.into_inner();
            let run = await_end(session, run, timeout, None).await?;
            conclude(session, &run)
        }
        TaskCommand::Cancel { wait, no_wait } => {
            let request = CancelTaskRequest { request_id: request_id()?, vm: wait.task.to_string() };
            let run = session.tasks().cancel(call(request)).await?.into_inner();
            if no_wait {
                return print(session, &run);
            }
            let run = await_end(session, run, wait.timeout, None).await?;
            if run.ended_at_ms.is_some() { print(session, &run) } else { conclude(session, &run) }
        }
        TaskCommand::List { task, tenant, stale } => {
            let tenant = task.as_ref().map(VmId::tenant).or(tenant.as_ref()).map(TenantName::to_string);
            let request = ListTasksRequest { tenant: tenant.unwrap_or_default(), stale: stale.stale };
            list(session, request, task.as_ref()).await
        }
    }
}

async fn logs(session: &mut Session<'_>, task: &VmId, number: Option<u64>, follow: bool) -> Result {
    let get = |run| call(WaitTaskRequest { vm: task.to_string(), run, wait_ms: 0 });
    let run = session.tasks().wait(get(number.unwrap_or(0))).await?.into_inner();
    let mut console = Console::new(session, &run);
    if follow && run.ended_at_ms.is_none() {
        await_end(session, run, None, Some(&mut console)).await?;
        console.finish(session).await;
        return Ok(());
    }
    if run.attempts == 0 {
        session.reporter.line(format_args!(
            "{}: run {} has no output, because it has not had a host",
            run.vm, run.number
        ));
        return Ok(());
    }
    // The last lines of a run can reach the journal after its end, so its output lasts until the next run.
    let next = match session.tasks().wait(get(run.number + 1)).await {
        Err(status) if status.code() == tonic::Code::NotFound => None,
        next => Some(next?.into_inner().started_at_ms),
    };
    Ok(console.print_stored(session, next).await?)
}

/// Waits until a run has ended or the timeout has expired, and prints the console meanwhile.
async fn await_end(
    session: &mut Session<'_>,
    mut run: TaskRun,
    timeout: Option<Duration>,
    mut console: Option<&mut Console>,
) -> Result<TaskRun> {
    session.channel.wait_for_rate_limit();
    let began = Instant::now();
    while run.ended_at_ms.is_none() {
        let wait = timeout.map_or(ROUND, |timeout| timeout.saturating_sub(began.elapsed()).min(ROUND));
        if wait.is_zero() {
            break;
        }
        let request = WaitTaskRequest { vm: run.vm.clone(), run: run.number, wait_ms: millis(wait).max(1) };
        session.survive_restarts();
        let round = Box::pin(wait_once(session.tasks(), request, session.poll_interval));
        let next = match console.as_deref_mut() {
            Some(console) => console.print_during(session, round).await?,
            None => round.await?,
        };
        if next.status() == TaskRunStatus::Pending && !next.reason.is_empty() && next.reason != run.reason {
            session.reporter.line(format_args!("{}: pending: {}", next.vm, one_line(&next.reason)));
        }
        run = next;
    }
    Ok(run)
}

async fn wait_once(
    mut tasks: TaskServiceClient<Channel>,
    request: WaitTaskRequest,
    retry_delay: Duration,
) -> Result<TaskRun> {
    let wait = Duration::from_millis(request.wait_ms);
    let send = async || tasks.wait(waiting_call(request.clone(), wait)).await;
    retry(RETRIES, retry_delay, send).await.map_err(|failure| {
        let is_unreachable = failure.kind == ErrorKind::Unreachable;
        failure.optional_hint(is_unreachable.then(|| resume_hint(&request.vm, request.run)))
    })
}

fn resume_hint(vm: &str, run: u64) -> String {
    format!("the run continues; wait for it with `blixard task wait {vm} --run {run}`")
}

/// Prints a run that the command has waited for, and fails unless it has succeeded.
fn conclude(session: &mut Session<'_>, run: &TaskRun) -> Result {
    // The exit code must show the task's result even if standard output is closed.
    let printed = if session.format == Format::Json { print(session, run) } else { Ok(()) };
    result_of(run)?;
    session.reporter.line(format_args!("{}: run {} succeeded", run.vm, run.number));
    printed
}

fn result_of(run: &TaskRun) -> Result {
    let name = format!("run {} of task {}", run.number, run.vm);
    let attempts = count(run.attempts, "attempt");
    let reason = one_line(&run.reason);
    Err(match run.status() {
        TaskRunStatus::Succeeded => return Ok(()),
        TaskRunStatus::Failed => {
            Failure::new(ErrorKind::TaskFailed, format!("{name} failed after {attempts}: {reason}"))
        }
        TaskRunStatus::Cancelled => Failure::unfinished(format!("{name} was cancelled")),
        TaskRunStatus::Pending | TaskRunStatus::Running | TaskRunStatus::Unspecified => {
            let text = format!("{name} is still {} after the timeout", run.status().label());
            Failure::unfinished(text).hint(resume_hint(&run.vm, run.number))
        }
    })
}

fn print(session: &mut Session<'_>, run: &TaskRun) -> Result {
    match session.format {
        Format::Json => json::write_line(session.out, &run_json(run)),
        Format::Table => {
            Ok(writeln!(session.out, "{}: run {}: {}", run.vm, run.number, run.status().label())?)
        }
    }
}

async fn list(session: &mut Session<'_>, request: ListTasksRequest, only: Option<&VmId>) -> Result {
    let mut tasks = session.tasks().list(call(request)).await?.into_inner().tasks;
    if let Some(name) = only.map(VmId::to_string) {
        tasks.retain(|task| task.vm == name);
        if tasks.is_empty() {
            let failure = Failure::new(ErrorKind::NotFound, format!("task {name} does not exist"));
            return Err(failure.hint("run `blixard task list` to see the tasks"));
        }
    }
    let json = json!({ "tasks": tasks.iter().map(task_json).collect::<Vec<_>>() });
    let names = tasks.iter().map(|task| &task.vm);
    let none = "no tasks; deploy a VM with `blixard.vm.task = true`";
    session.print_list(&json, names, none, |out| match tasks.first() {
        Some(task) if only.is_some() => write_runs(out, &task.runs),
        _ => write_tasks(out, &tasks),
    })
}

fn run_json(run: &TaskRun) -> Value {
    json!({
        "vm": run.vm,
        "run": run.number,
        "status": run.status().label(),
        "trigger": run.trigger().label(),
        "by": some(&run.by),
        "generation": run.generation,
        "attempts": run.attempts,
        "node": some(&run.node),
        "dueMs": run.due_ms,
        "startedAtMs": run.started_at_ms,
        "endedAtMs": run.ended_at_ms,
        "exitStatus": run.exit_status,
        "reason": some(&run.reason),
        "arguments": run.arguments,
    })
}

fn task_json(task: &TaskInfo) -> Value {
    let schedule = (!task.cron.is_empty()).then(|| json!({ "cron": task.cron, "timeZone": task.time_zone }));
    json!({
        "vm": task.vm,
        "schedule": schedule,
        "nextDueMs": task.next_due_ms,
        "skipped": task.skipped,
        "runs": task.runs.iter().map(run_json).collect::<Vec<_>>(),
    })
}

fn write_tasks(out: &mut Out<'_>, tasks: &[TaskInfo]) -> io::Result<()> {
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

fn write_runs(out: &mut Out<'_>, runs: &[TaskRun]) -> io::Result<()> {
    let mut table = Table::new([
        "RUN",
        "STATUS",
        "TRIGGER",
        "STARTED",
        "DURATION",
        "ATTEMPTS",
        "NODE",
        "ARGUMENTS",
        "REASON",
    ]);
    if runs.iter().all(|run| run.arguments.is_empty()) {
        table.hide(&["ARGUMENTS"]);
    }
    for run in runs {
        table.row([
            run.number.to_string(),
            run.status().label().to_owned(),
            run.trigger().label().to_owned(),
            utc(run.started_at_ms),
            or_nothing(time_taken(run.started_at_ms, run.ended_at_ms)),
            run.attempts.to_string(),
            or_nothing(some(cell(&run.node))),
            or_nothing(some(truncate(&one_line(&run.arguments.join(" ")), ARGUMENTS_WIDTH))),
            cell(&run.reason),
        ]);
    }
    table.write(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_of_run_decides_exit_code() {
        use TaskRunStatus::{Cancelled, Failed, Pending, Running, Succeeded, Unspecified};
        let code = |status: TaskRunStatus| {
            let run = TaskRun { status: status.into(), ..TaskRun::default() };
            result_of(&run).map_or_else(|failure| failure.kind.exit_code(), |()| 0)
        };
        assert_eq!(
            [Succeeded, Failed, Cancelled, Pending, Running, Unspecified].map(code),
            [0, 9, 8, 8, 8, 8]
        );
    }
}
