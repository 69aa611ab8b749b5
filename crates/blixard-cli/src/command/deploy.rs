//! `blixard deploy`: locks a flake, uploads it, and follows the deployment.
//!
//! ```text
//! lock (Nix, as the caller) → Upload what the builder lacks → Deploy → evaluating → building → accepted → stages → finished
//! ```
//! The daemon evaluates, builds and schedules. An interruption before `accepted` cancels the deployment. After that,
//! the deployment continues in the background.

mod board;
mod outcome;
mod plan;
mod progress;
pub(super) mod rollback;
mod selection;
mod unlisted;
mod upload;
mod wait;

use std::pin::Pin;
use std::time::Duration;

use blixard_proto::missing_input::missing_input_of;
use blixard_proto::position::position_of;
use blixard_proto::v1::deploy_event::Event;
use blixard_proto::v1::{DeployEvent, DeployRequest, DeploymentStatus, GetDeploymentRequest};
use blixard_view::{count, lines, one_line};
use tokio::time::MissedTickBehavior;
use tonic::{Code, Status, Streaming};

use super::{Session, call, journal, request_id};
use crate::args::DeployArgs;
use crate::error::{ErrorKind, Failure};
use crate::flake::{Input, LockOptions, LockedFlake, Nix, local_tree, missing_file_hint, position_text};
use crate::output::network::address_lines;
use outcome::{Outcome, verb};
use progress::{Operation, Progress};
use rollback::UNCONFIRMED_HINT;
use selection::Selected;
pub(crate) use unlisted::Unlisted;
use wait::Deadline;

/// Ctrl-C also ends the `ssh` of a context, and the lost connection may be noticed before the signal.
const INTERRUPT_WAIT: Duration = Duration::from_millis(100);

/// The live table is redrawn on a timer, because hundreds of VMs may report at once.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
enum DeployError {
    #[error("{summary}\n  {}", report.join("\n  "))]
    Failed { summary: String, report: Vec<String> },
    #[error("could not prune {}\n  {}", count(.0.len(), "VM"), .0.join("\n  "))]
    NotRemoved(Vec<String>),
    #[error("--prune requires the whole flake, but only some of its VMs were selected")]
    PartOfFlake,
    #[error(
        "--impure is not supported: the builder evaluates the flake in pure mode, without your files and environment, and the cluster caches the result"
    )]
    Impure,
    #[error("lost the connection to the daemon before the deployment finished")]
    Lost,
    #[error("interrupted")]
    Interrupted,
}

pub(super) async fn run(
    session: &mut Session<'_>,
    args: DeployArgs,
    nix: &Nix,
    mut interrupt: Pin<&mut dyn Future<Output = ()>>,
) -> Result<(), Failure> {
    let deadline = Deadline::after(args.timeout);
    let nix = &nix.with_deadline(deadline.at);
    let Selected { flake, attributes, configurations } = Selected::merge(&args.flakes)?;
    if args.prune && !(attributes.is_empty() && configurations.is_empty()) {
        return Err(Failure::new(ErrorKind::Refused, DeployError::PartOfFlake)
            .hint("remove `#NAME` from the flake reference"));
    }
    if args.impure {
        let hint = "move the file or value into the flake, or pass it as an input: `--override-input INPUT path:/DIRECTORY`";
        return Err(Failure::new(ErrorKind::Usage, DeployError::Impure).hint(hint));
    }
    session.reporter.line(format_args!("locking {flake}"));
    let options = LockOptions { overrides: &args.override_input, show_trace: args.show_trace };
    let locked = nix.lock(&flake, options).map_err(|error| deadline.explain(error))?;
    lines(&locked.warnings).for_each(|line| session.reporter.line(line));
    if locked.is_incomplete() && args.override_input.is_empty() {
        session
            .reporter
            .line("hint: run `nix flake lock` to pin the inputs, so that deployments are reproducible");
    }
    let mut progress = Progress::new(&locked.source.path, args.print_build_logs);
    progress.set_no_wait(args.no_wait);
    let request = DeployRequest {
        request_id: request_id()?,
        source: Some(locked.source.clone()),
        attributes,
        configurations,
        take_over: args.take_over,
        dry_run: args.dry_run,
        prune: args.prune,
        show_trace: args.show_trace,
    };
    let good = tokio::select! {
        // A result that is already available wins over an interruption.
        biased;
        good = deploy(session, &locked, request, &args, &mut progress) => Some(good),
        () = interrupt.as_mut() => None,
        () = deadline.reached() => None,
    };
    progress.close(&mut session.reporter);
    let is_late = match &good {
        Some(result) => result.as_ref().is_err_and(|failure| deadline.caused(failure)),
        None => deadline.has_passed(),
    };
    let is_lost = matches!(&good, Some(Err(failure)) if failure.kind == ErrorKind::Unreachable);
    let is_interrupted = is_lost && tokio::time::timeout(INTERRUPT_WAIT, interrupt).await.is_ok();
    let good = if is_interrupted || is_late { None } else { good.transpose()? };
    locked.nix.forget();
    if let Some(planned) = progress.planned() {
        return plan::write(session, planned, progress.unlisted());
    }
    if is_late {
        return wait::timed_out(session, deadline, progress, args.dry_run || args.plan_only).await;
    }
    let Some(good) = good else { return Err(interrupted(&progress)) };
    conclude(session, progress.end(good), args.no_wait).await
}

/// Reports the result of a deployment or rollback whose events have all been read.
async fn conclude(session: &mut Session<'_>, outcome: Outcome, no_wait: bool) -> Result<(), Failure> {
    if no_wait {
        return wait::committed(session, &outcome);
    }
    finish(session, outcome).await
}

fn interrupted(progress: &Progress) -> Failure {
    let failure = Failure::new(ErrorKind::Interrupted, DeployError::Interrupted);
    if progress.is_accepted() {
        with_background_hint(failure, progress)
    } else if progress.operation() == Operation::Rollback {
        failure.hint(UNCONFIRMED_HINT)
    } else {
        failure.hint("the cluster had not confirmed the deployment yet; check with `blixard vm list`")
    }
}

/// Uploads the flake and deploys it. Uploads each input that the builder reports as missing, and tries again.
async fn deploy(
    session: &mut Session<'_>,
    flake: &LockedFlake,
    request: DeployRequest,
    args: &DeployArgs,
    progress: &mut Progress,
) -> Result<bool, Failure> {
    // The builder keeps uploaded sources for as long as their `Upload` calls are open.
    let mut held = vec![upload::upload_flake(session, flake).await?];
    // Only inputs of the lock file are sent, and each of them once.
    let mut unsent: Vec<&Input> = flake.inputs.iter().collect();
    loop {
        let status = match follow(session, request.clone(), args, progress).await {
            Ok(Some(good)) => return Ok(good),
            Ok(None) => return Err(with_background_hint(lost(), progress)),
            Err(status) => status,
        };
        let missing = missing_input_of(&status);
        let Some(at) = unsent.iter().position(|input| Some(&input.path) == missing.as_ref()) else {
            return Err(failed(status, progress, flake, request.prune));
        };
        let input = unsent.swap_remove(at);
        let name = one_line(&input.name);
        session.reporter.line(format_args!("the builder cannot fetch the input `{name}`; fetching it here"));
        flake
            .nix
            .realise(input)
            .map_err(|error| Failure::from(error).context(status.message().to_owned()))?;
        held.push(upload::upload_input(session, flake, input).await?);
    }
}

/// Makes one `Deploy` call and prints its events. Returns whether it succeeded, or `None` if the stream ends early.
async fn follow(
    session: &mut Session<'_>,
    request: DeployRequest,
    args: &DeployArgs,
    progress: &mut Progress,
) -> Result<Option<bool>, Status> {
    progress.mark_sent();
    let events = plan::start(session, request, args).await?;
    read_events(session, events, progress).await
}

/// Prints the events of a deployment or rollback. Returns whether it succeeded, or `None` if the stream ends early.
async fn read_events(
    session: &mut Session<'_>,
    mut events: Streaming<DeployEvent>,
    progress: &mut Progress,
) -> Result<Option<bool>, Status> {
    let mut redraw = tokio::time::interval(REDRAW_INTERVAL);
    redraw.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !progress.may_disconnect() {
        let message = tokio::select! {
            message = events.message() => message?,
            _ = redraw.tick(), if session.reporter.is_terminal() => {
                progress.draw(&mut session.reporter);
                continue;
            }
        };
        let Some(DeployEvent { event }) = message else { return Ok(None) };
        match event {
            Some(Event::Finished(finished)) => return Ok(Some(finished.good)),
            Some(event) => progress.handle(&mut session.reporter, event),
            None => {}
        }
    }
    Ok(Some(progress.are_all_good()))
}

fn lost() -> Failure {
    Failure::new(ErrorKind::Unreachable, DeployError::Lost)
}

/// Classifies an error of the `Deploy` call. Before `accepted`, `InvalidArgument` (a failed evaluation) and `Aborted`
/// (a failed build) are errors of the flake.
fn failed(status: Status, progress: &Progress, flake: &LockedFlake, prune: bool) -> Failure {
    let of_flake = matches!(status.code(), Code::InvalidArgument | Code::Aborted);
    let position = position_of(&status);
    let hint = match status.code() {
        Code::InvalidArgument if prune && is_empty_flake(&status) => Some(
            "`--prune` never deletes all VMs of a flake; delete the last ones with `blixard vm delete`"
                .to_owned(),
        ),
        Code::InvalidArgument => missing_file_hint(status.message(), flake),
        _ => missing_input_of(&status)
            .map(|_| "the builder no longer has the uploaded input; deploy again".to_owned()),
    };
    let mut failure = Failure::from(status);
    if let Some(position) = position {
        failure = failure.at(position_text(&position, local_tree(&flake.source.id).as_deref()));
    }
    if let Some(hint) = hint {
        failure = failure.only_hint(one_line(&hint));
    }
    if of_flake && !progress.is_accepted() {
        failure.kind = ErrorKind::Flake;
    }
    with_background_hint(failure, progress)
}

fn is_empty_flake(status: &Status) -> bool {
    status.message().contains("`microvms` is empty")
}

fn with_background_hint(failure: Failure, progress: &Progress) -> Failure {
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

async fn finish(session: &mut Session<'_>, outcome: Outcome) -> Result<(), Failure> {
    let deployment = &outcome.deployment;
    let left = unlisted::not_removed(&deployment.unlisted);
    let written = session.print(deployment, |_| Ok(()));
    if deployment.good {
        session.reporter.line(outcome.success());
        address_lines(&deployment.vms).for_each(|line| session.reporter.line(line));
        if !left.is_empty() {
            return Err(Failure::new(ErrorKind::Unfinished, DeployError::NotRemoved(left)));
        }
        return written;
    }
    // Failed VMs take precedence over an error in writing the output.
    let mut failure = Failure::new(ErrorKind::Unfinished, describe_failure(session, &outcome).await);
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

async fn describe_failure(session: &Session<'_>, outcome: &Outcome) -> DeployError {
    let unhealthy = outcome.unhealthy();
    let total = count(outcome.stages.len(), "VM");
    let mut summary = match unhealthy {
        0 if outcome.has_survivors() => "no VM is unhealthy".to_owned(),
        _ => format!("{unhealthy} of {total} {} not healthy", verb(unhealthy)),
    };
    let mut first_failure = String::new();
    if let Some(number) = outcome.deployment.number.filter(|_| outcome.has_survivors()) {
        // Without the record, the report is only less precise.
        let record = session.deployments().get(call(GetDeploymentRequest { number, stale: true })).await;
        let record = record.map(tonic::Response::into_inner).unwrap_or_default();
        let result = match record.status() {
            DeploymentStatus::Reverted => "was reverted",
            DeploymentStatus::Aborted => "was aborted",
            _ => "failed",
        };
        summary = format!("deployment {number} {result}; {summary}");
        first_failure = record.reason;
    }
    let mut report = outcome.report(&first_failure);
    journal::append_excerpts(session, &outcome.deployment.vms, &mut report).await;
    DeployError::Failed { summary, report }
}
