//! `blixard task run`, `list`, `wait` and `cancel`.

mod console;

use std::io::Write as _;
use std::time::Duration;

use blixard_proto::v1::task_service_client::TaskServiceClient;
use blixard_proto::v1::{
    CancelTaskRequest, ListTasksRequest, RunTaskRequest, TaskRun, TaskRunStatus, WaitTaskRequest,
};
use blixard_types::{TenantName, VmId};
use blixard_view::{Label as _, count, one_line};
use serde_json::json;
use tokio::time::Instant;

use super::{Session, call, millis, request_id, waiting_call};
use crate::args::task::{TaskCommand, WaitArgs};
use crate::compatibility::Requires as _;
use crate::connect::Channel;
use crate::error::{ErrorKind, Failure};
use crate::output::{Format, json, task};
use blixard_core::model::Feature;
use console::Console;

/// How long one call waits for a run. After each call, the reason of a pending run is shown if it has changed.
const ROUND: Duration = Duration::from_secs(10);
/// Number of consecutive calls that may find the cluster unavailable, as during an election or a restart.
const RETRIES: u32 = 30;

pub(super) async fn run(session: &mut Session<'_>, command: TaskCommand) -> Result<(), Failure> {
    match command {
        TaskCommand::Run { wait, no_wait } => {
            let request = RunTaskRequest { request_id: request_id()?, vm: wait.task.to_string() };
            let run = session.tasks().run(call(request)).await.requires(Feature::TaskRuns)?;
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
            let run = session.tasks().wait(call(request)).await.requires(Feature::TaskRuns)?;
            let run = await_end(session, run, timeout, None).await?;
            conclude(session, &run)
        }
        TaskCommand::Cancel { wait, no_wait } => {
            let request = CancelTaskRequest { request_id: request_id()?, vm: wait.task.to_string() };
            let run = session.tasks().cancel(call(request)).await.requires(Feature::TaskRuns)?;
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

/// Waits until a run has ended or the timeout has expired, and prints the console meanwhile.
async fn await_end(
    session: &mut Session<'_>,
    mut run: TaskRun,
    timeout: Option<Duration>,
    mut console: Option<&mut Console>,
) -> Result<TaskRun, Failure> {
    session.channel.wait_for_rate_limit();
    let began = Instant::now();
    while run.ended_at_ms.is_none() {
        let wait = timeout.map_or(ROUND, |timeout| timeout.saturating_sub(began.elapsed()).min(ROUND));
        if wait.is_zero() {
            break;
        }
        let request = WaitTaskRequest { vm: run.vm.clone(), run: run.number, wait_ms: millis(wait).max(1) };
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
) -> Result<TaskRun, Failure> {
    let wait = Duration::from_millis(request.wait_ms);
    let mut retries = 0;
    loop {
        match tasks
            .wait(waiting_call(request.clone(), wait))
            .await
            .requires(Feature::TaskRuns)
            .map_err(Failure::from)
        {
            Err(failure) if failure.kind == ErrorKind::Unreachable && retries < RETRIES => retries += 1,
            Err(failure) if failure.kind == ErrorKind::Unreachable => {
                return Err(failure.hint(resume_hint(&request.vm, request.run)));
            }
            result => return result,
        }
        tokio::time::sleep(retry_delay).await;
    }
}

fn resume_hint(vm: &str, run: u64) -> String {
    format!("the run continues; wait for it with `blixard task wait {vm} --run {run}`")
}

/// Prints a run that the command has waited for, and fails unless it has succeeded.
fn conclude(session: &mut Session<'_>, run: &TaskRun) -> Result<(), Failure> {
    // The exit code must show the task's result even if standard output is closed.
    let printed = match session.format {
        Format::Json => json::write_line(session.out, &task::run_json(run)),
        Format::Table => Ok(()),
    };
    result_of(run)?;
    session.reporter.line(format_args!("{}: run {} succeeded", run.vm, run.number));
    printed
}

fn result_of(run: &TaskRun) -> Result<(), Failure> {
    let name = format!("run {} of task {}", run.number, run.vm);
    let attempts = count(run.attempts, "attempt");
    let reason = one_line(&run.reason);
    Err(match run.status() {
        TaskRunStatus::Succeeded => return Ok(()),
        TaskRunStatus::Failed => {
            Failure::new(ErrorKind::TaskFailed, format!("{name} failed after {attempts}: {reason}"))
        }
        TaskRunStatus::Cancelled => Failure::new(ErrorKind::Unfinished, format!("{name} was cancelled")),
        TaskRunStatus::Pending | TaskRunStatus::Running | TaskRunStatus::Unspecified => {
            let text = format!("{name} is still {} after the timeout", run.status().label());
            Failure::new(ErrorKind::Unfinished, text).hint(resume_hint(&run.vm, run.number))
        }
    })
}

fn print(session: &mut Session<'_>, run: &TaskRun) -> Result<(), Failure> {
    match session.format {
        Format::Json => json::write_line(session.out, &task::run_json(run)),
        Format::Table => {
            Ok(writeln!(session.out, "{}: run {}: {}", run.vm, run.number, run.status().label())?)
        }
    }
}

async fn list(
    session: &mut Session<'_>,
    request: ListTasksRequest,
    only: Option<&VmId>,
) -> Result<(), Failure> {
    let mut tasks = session.tasks().list(call(request)).await.requires(Feature::TaskRuns)?.tasks;
    if let Some(name) = only.map(VmId::to_string) {
        tasks.retain(|task| task.vm == name);
        if tasks.is_empty() {
            let failure = Failure::new(ErrorKind::NotFound, format!("task {name} does not exist"));
            return Err(failure.hint("run `blixard task list` to see the tasks"));
        }
    }
    let json = json!({ "tasks": tasks.iter().map(task::task_json).collect::<Vec<_>>() });
    let names = tasks.iter().map(|task| &task.vm);
    session.print_list(&json, names, "no tasks; deploy a VM with `blixard.vm.task = true`", |out| match tasks
        .first()
    {
        Some(task) if only.is_some() => task::runs(out, &task.runs),
        _ => task::tasks(out, &tasks),
    })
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
