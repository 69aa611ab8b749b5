//! Follows a long operation, for the commands that begin one.

pub(crate) mod files;
pub(crate) mod restore;

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{self, GetOperationRequest, OperationStatus};
use blixard_api::view::Label as _;
use clap::Args;

use crate::args::time::parse_duration;
use crate::connect::Channel;
use crate::error::{ErrorKind, Failure, Result};
use crate::resources::operation::{Operation, OperationProgress, outcome};
use crate::rollout::wait::Deadline;
use crate::session::{Session, millis, retry, waiting_call};

/// How long the daemon holds each request for the progress.
const ROUND: Duration = Duration::from_millis(500);
/// How many requests in a row may fail, for example while a leader is elected.
const RETRIES: u32 = 120;

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct OperationWait {
    /// Return once the operation has begun.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Exit with code 8 after this time, such as 10m. The operation continues.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "no_wait")]
    pub(crate) timeout: Option<Duration>,
}

pub(crate) async fn next(channel: &Channel, id: u64, retry_delay: Duration) -> Result<v1::Operation> {
    let request = GetOperationRequest { id, wait_ms: millis(ROUND) };
    retry(RETRIES, retry_delay, async || channel.operations().get(waiting_call(request, ROUND)).await).await
}

/// Shows an operation's progress until it has ended, whatever its result.
pub(crate) async fn follow(
    session: &mut Session<'_>,
    mut operation: v1::Operation,
    deadline: Deadline,
) -> Result<v1::Operation> {
    session.survive_restarts();
    session.channel.wait_for_rate_limit();
    let (id, mut progress) = (operation.id, OperationProgress::default());
    let name = format!("{} {id} of {}", operation.kind().label(), operation.vm);
    let hint = format!(
        "it continues; follow it with `blixard operation wait {id}`, or end it with `blixard operation cancel {id}`"
    );
    loop {
        progress.show(&mut session.reporter, &operation);
        if operation.ended_at_ms.is_some() {
            return Ok(operation);
        }
        let found = tokio::select! {
            biased;
            found = next(&session.channel, id, session.poll_interval) => found,
            () = session.interrupt.as_mut() => Err(Failure::new(ErrorKind::Interrupted, format!("stopped waiting for {name}"))),
            () = deadline.reached() => Err(Failure::unfinished(format!("{name} has not ended yet"))),
        };
        operation = found.map_err(|failure| failure.hint(hint.clone()))?;
    }
}

/// Fails if the operation has failed or was cancelled.
pub(crate) fn check(operation: &v1::Operation) -> Result {
    match operation.status() {
        OperationStatus::Failed | OperationStatus::Cancelled => Err(Failure::unfinished(outcome(operation))),
        _ => Ok(()),
    }
}

/// Waits for an operation unless `--no-wait` was given, and prints it.
pub(crate) async fn finish(
    session: &mut Session<'_>,
    mut operation: v1::Operation,
    wait: OperationWait,
) -> Result {
    if !wait.no_wait {
        operation = follow(session, operation, Deadline::after(wait.timeout)).await?;
    }
    let (checked, line) = (check(&operation), summary(&operation));
    let printed = session.print(&Operation::from(operation), |out| {
        if checked.is_ok() { writeln!(out, "{line}") } else { Ok(()) }
    });
    checked.and(printed)
}

fn summary(operation: &v1::Operation) -> String {
    let v1::Operation { id, vm, .. } = operation;
    match operation.ended_at_ms {
        Some(_) => outcome(operation),
        None => format!(
            "{vm}: {} {id} has begun; follow it with `blixard operation wait {id}`",
            operation.kind().label()
        ),
    }
}
