//! Follows the events of a deployment or a rollback, and reports its result.

mod board;
mod excerpts;
mod outcome;
pub(crate) mod progress;
pub(crate) mod promotion;
pub(crate) mod record;
pub(crate) mod rollback;
pub(crate) mod stopwatch;
pub(crate) mod unlisted;
pub(crate) mod wait;

use std::time::Duration;

use blixard_api::restart::is_disconnection;
use blixard_api::v1::deploy_event::Event;
use blixard_api::v1::{DeployEvent, DeploymentStatus, GetDeploymentRequest};
use blixard_api::view::{count, one_line};
use tokio::time::MissedTickBehavior;
use tonic::{Status, Streaming};

use crate::error::{ErrorKind, Failure, Result};
use crate::resources::problem;
use crate::session::{Session, call};
use outcome::{Outcome, address_lines, verb};
use progress::{Operation, RolloutProgress};

/// Repeating a rollback that was committed would undo one more deployment.
const UNCONFIRMED_HINT: &str =
    "the rollback may have been committed; check with `blixard deployment list` before you run it again";

/// Ctrl-C also ends the `ssh` of a context, and the lost connection may be noticed before the signal.
pub(crate) const INTERRUPT_WAIT: Duration = Duration::from_millis(100);

/// The live table is redrawn on a timer, because hundreds of VMs may report at once.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
enum RolloutError {
    #[error("{summary}\n  {}", report.join("\n  "))]
    Failed { summary: String, report: Vec<String> },
    #[error("could not prune {}\n  {}", count(.0.len(), "VM"), .0.join("\n  "))]
    NotRemoved(Vec<String>),
    #[error("lost the connection to the daemon before the deployment finished")]
    Lost,
    #[error("interrupted")]
    Interrupted,
}

/// Reports the result of a deployment or rollback whose events have all been read.
pub(crate) async fn conclude(session: &mut Session<'_>, outcome: Outcome, no_wait: bool) -> Result {
    if no_wait {
        return wait::committed(session, &outcome);
    }
    finish(session, outcome).await
}

pub(crate) fn interrupted(progress: &RolloutProgress) -> Failure {
    let failure = Failure::new(ErrorKind::Interrupted, RolloutError::Interrupted);
    if progress.is_accepted() {
        with_background_hint(failure, progress)
    } else if progress.operation == Operation::Rollback {
        failure.hint(UNCONFIRMED_HINT)
    } else {
        failure.hint("the cluster had not confirmed the deployment yet; check with `blixard vm list`")
    }
}

/// Prints the events of a deployment or rollback. Returns whether it succeeded, or `None` if the stream ends early.
pub(crate) async fn read_events(
    session: &mut Session<'_>,
    mut events: Streaming<DeployEvent>,
    progress: &mut RolloutProgress,
) -> Result<Option<bool>, Status> {
    progress.repeats.shows_all = session.out.wide;
    let mut redraw = tokio::time::interval(REDRAW_INTERVAL);
    redraw.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !progress.may_disconnect() && progress.awaited_promotion().is_none() {
        let message = tokio::select! {
            message = events.message() => message,
            _ = redraw.tick(), if session.reporter.is_terminal() => {
                progress.draw(&mut session.reporter);
                continue;
            }
        };
        let is_lost = message.as_ref().map_or_else(is_disconnection, Option::is_none);
        if is_lost && let Some(resumed) = resume(session, progress).await {
            events = resumed;
            continue;
        }
        let Some(DeployEvent { event }) = message? else { return Ok(None) };
        match event {
            Some(Event::Finished(finished)) => return Ok(Some(finished.good)),
            Some(event) => progress.handle(&mut session.reporter, event),
            None => {}
        }
    }
    Ok(Some(progress.are_all_good()))
}

/// Follows a committed deployment again, once the daemon is back.
async fn resume(session: &Session<'_>, progress: &RolloutProgress) -> Option<Streaming<DeployEvent>> {
    let request = GetDeploymentRequest { number: progress.number()?, stale: false };
    session.survive_restarts();
    Some(session.deployments().follow(request).await.ok()?.into_inner())
}

pub(crate) fn lost() -> Failure {
    let mut failure = Failure::new(ErrorKind::Unreachable, RolloutError::Lost);
    failure.is_disconnection = true;
    failure
}

pub(crate) fn with_background_hint(mut failure: Failure, progress: &RolloutProgress) -> Failure {
    failure.is_disconnection &= !progress.is_accepted();
    if let Some(number) = progress.number() {
        let hint = format!(
            "the deployment continues in the background; check it with `blixard deployment show {number}` or `blixard vm list`"
        );
        return failure.hint(hint);
    }
    if progress.is_accepted() {
        return failure.hint("the deployment continues in the background; check it with `blixard vm list`");
    }
    failure
}

async fn finish(session: &mut Session<'_>, outcome: Outcome) -> Result {
    let deployment = &outcome.deployment;
    let left = unlisted::not_removed(&deployment.unlisted);
    let written = session.print(deployment, |_| Ok(()));
    let promotion = if outcome.has_failure() { None } else { deployment.awaiting_promotion };
    if deployment.good || promotion.is_some() {
        if let Some(number) = promotion {
            session
                .reporter
                .line(format_args!("deployment {number} awaits promotion; its canaries are healthy"));
            session.reporter.line(format_args!("hint: {}", promotion::hint(number)));
        } else {
            session.reporter.line(outcome.success());
        }
        address_lines(&deployment.vms, outcome.shows_all).for_each(|line| session.reporter.line(line));
        warn_of_network(session, &outcome).await;
        outcome.times.iter().for_each(|line| session.reporter.line(line));
        if !left.is_empty() {
            return Err(Failure::unfinished(RolloutError::NotRemoved(left)));
        }
        return written;
    }
    warn_of_network(session, &outcome).await;
    // Failed VMs take precedence over an error in writing the output.
    let mut failure = Failure::unfinished(describe_failure(session, &outcome).await);
    if !outcome.pending.is_empty() {
        failure =
            failure.hint("a pending VM starts as soon as a node is eligible; see `blixard vm explain VM`");
    }
    if outcome.has_survivors() || outcome.pending.len() < outcome.unhealthy() {
        failure = failure.hint("run `blixard vm show VM` and `blixard vm logs VM` for details");
    }
    if let Some(number) = deployment.number {
        failure = failure
            .hint(format!("run `blixard deployment show {number}` to see what was updated or reverted"));
    }
    Err(failure)
}

/// A VM can be healthy although no client reaches it, or although one gets past its sign-in.
async fn warn_of_network(session: &mut Session<'_>, outcome: &Outcome) {
    let vms = &outcome.deployment.vms;
    // A deployment has given these warnings with its plan.
    if outcome.operation == Operation::Rollback {
        let of_ports = vms
            .iter()
            .flat_map(|vm| vm.ports.iter().filter_map(|port| Some((&vm.vm, port.warning.as_ref()?))));
        for (vm, warning) in of_ports {
            session.reporter.warning(one_line(&format!("{vm}: {warning}")));
        }
    }
    if vms.iter().any(|vm| vm.address.is_some()) {
        for problem in problem::of_networks(&session.channel, outcome.shows_all).await {
            session.reporter.warning(problem.text());
        }
    }
}

async fn describe_failure(session: &Session<'_>, outcome: &Outcome) -> RolloutError {
    let unhealthy = outcome.unhealthy();
    let total = count(outcome.stages.len(), "VM");
    let mut summary = match unhealthy {
        0 if outcome.has_survivors() => "no VM is unhealthy".to_owned(),
        _ => format!("{unhealthy} of {total} {} not healthy", verb(unhealthy)),
    };
    let mut first_failure = String::new();
    if outcome.has_survivors()
        && let Some(number) = outcome.deployment.number
    {
        // Without the record, the report is only less precise.
        let record = session.deployments().get(call(GetDeploymentRequest { number, stale: true })).await;
        let record = record.map_or_default(tonic::Response::into_inner);
        let result = match record.status() {
            DeploymentStatus::Reverted => "was reverted",
            DeploymentStatus::Aborted => "was aborted",
            DeploymentStatus::AwaitingPromotion => "awaits promotion, but a VM has failed",
            _ => "failed",
        };
        summary = format!("deployment {number} {result}; {summary}");
        first_failure = record.reason;
    }
    let mut report = outcome.report(&first_failure);
    excerpts::append(session, &outcome.deployment.vms, &mut report).await;
    RolloutError::Failed { summary, report }
}
