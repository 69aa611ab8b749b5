//! `blixard deploy`: locks a flake, uploads it, and follows the deployment.
//!
//! ```text
//! lock (Nix, as the caller) → Upload what the builder lacks → Deploy → evaluating → building → accepted → stages → finished
//! ```
//! The daemon evaluates, builds and schedules. An interruption before `accepted` cancels the deployment, and after a restart of
//! the daemon it is sent again with the same request ID. After `accepted`, the deployment continues in the background.

pub(super) mod plan;
mod selection;
mod upload;

use std::io::Write as _;
use std::time::Duration;

use blixard_api::missing_input::missing_input_of;
use blixard_api::position::position_of;
use blixard_api::reason::{Reason, has_reason};
use blixard_api::v1::{self, DeployRequest, OperationStatus};
use blixard_api::view::{lines, one_line};
use clap::Args;
use serde_json::json;
use tonic::{Code, Status};

use crate::args::time;
use crate::error::{ErrorKind, Failure, Result};
use crate::flake::{
    FlakeReference, Input, LockOptions, LockedFlake, local_tree, missing_file_hint, position_text,
};
use crate::resources::operation::{Operation, outcome};
use crate::rollout::progress::RolloutProgress;
use crate::rollout::stopwatch::Stopwatch;
use crate::rollout::wait::{self, Deadline};
use crate::rollout::{INTERRUPT_WAIT, conclude, interrupted, lost, read_events, with_background_hint};
use crate::session::{Session, request_id};
use selection::Selected;

const DEPLOY_HELP: &str = "\
Examples:
  blixard deploy                        all VMs of the flake in this directory
  blixard deploy .#web .#api            only the VMs `web` and `api`
  blixard deploy --dry-run              preview the changes
  blixard deploy --rehearse             try the changes on a copy of the data
  blixard deploy --prune                also delete VMs removed from the flake
  blixard deploy github:owner/infra -L  a remote flake, with build logs";

#[derive(Debug, Default, Args)]
#[command(after_help = DEPLOY_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct DeployArgs {
    /// Flake reference, optionally with a VM: `REF#NAME`, `REF#microvms.NAME` or, for a microvm.nix guest,
    /// `REF#nixosConfigurations.NAME`. Without `#`, all VMs are deployed. Several references must name the same flake.
    #[arg(value_name = "FLAKEREF", env = "BLIXARD_FLAKE", hide_env_values = true, default_value = ".")]
    pub(crate) flakes: Vec<FlakeReference>,
    /// Take over VMs that were deployed from another flake.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Deploy a commit that is older than the deployed one.
    #[arg(long)]
    pub(crate) allow_older: bool,
    /// Let VMs start without data that may exist: under another name or mount point, in backups, or in a guest's memory.
    #[arg(long)]
    pub(crate) start_empty: bool,
    /// Stop and delete VMs that were removed from this flake. Their volumes are kept.
    #[arg(long)]
    pub(crate) prune: bool,
    /// Restart the VMs that have `update.strategy = "switch"`, even if they are unchanged.
    #[arg(long, conflicts_with = "rehearse")]
    pub(crate) restart: bool,
    /// Also deploy the guests with `autostart = false` of a named microvm.nix host. They stay stopped.
    #[arg(long)]
    pub(crate) include_stopped: bool,
    /// Evaluate and show the plan, without building or changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Build and show the plan, without changing anything. Same as `blixard plan`.
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait"])]
    pub(crate) plan_only: bool,
    /// Apply exactly this plan of `blixard plan`, and fail if it is stale.
    #[arg(long, value_name = "ID", value_parser = plan::plan_id, conflicts_with_all = ["dry_run", "plan_only"])]
    pub(crate) plan: Option<String>,
    /// Boot each changed VM on a copy of its data, without a network, and report its health. Nothing is deployed.
    #[arg(long, conflicts_with_all = ["dry_run", "plan_only", "plan", "no_wait", "prune"])]
    pub(crate) rehearse: bool,
    /// Return once the deployment is committed, without waiting for the VMs to become healthy.
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) no_wait: bool,
    /// Also exit with 0 once the canaries are healthy, and only `deployment promote` can continue the deployment.
    #[arg(long, conflicts_with_all = ["dry_run", "plan_only", "rehearse", "no_wait"])]
    pub(crate) until_promotion: bool,
    /// Exit with code 8 after this time, such as 10m. It includes the build. A committed deployment continues.
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    pub(crate) timeout: Option<Duration>,
    /// Print build logs.
    #[arg(short = 'L', long)]
    pub(crate) print_build_logs: bool,
    /// Use FLAKEREF for the input INPUT, without changing flake.lock. May be repeated.
    #[arg(long, num_args = 2, value_names = ["INPUT", "FLAKEREF"])]
    pub(crate) override_input: Vec<String>,
    /// Print the stack trace if the evaluation fails.
    #[arg(long)]
    pub(crate) show_trace: bool,
    #[command(flatten)]
    pub(crate) cache: CacheArgs,
    /// Always rejected. It is parsed so that the error can give the reason.
    #[arg(long, hide = true)]
    pub(crate) impure: bool,
}

#[derive(Debug, Default, Args)]
pub(crate) struct CacheArgs {
    /// Evaluate every VM, even if an earlier result could be reused.
    #[arg(long)]
    no_eval_cache: bool,
    /// Print why each evaluated VM could not be reused.
    #[arg(long)]
    explain_eval: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: DeployArgs) -> Result {
    session.announce_target();
    session.channel.wait_for_rate_limit();
    let mut interrupt = session.take_interrupt();
    let deadline = Deadline::after(args.timeout);
    let stopwatch = Stopwatch::start();
    let nix = &session.nix.with_deadline(deadline.at);
    let Selected { flake, attributes, configurations } =
        Selected::merge(&args.flakes)?.with_stopped(args.include_stopped)?;
    if args.prune && !(attributes.is_empty() && configurations.is_empty()) {
        let message = "--prune requires the whole flake, but only some of its VMs were selected";
        return Err(Failure::refused(message).hint("remove `#NAME` from the flake reference"));
    }
    if args.impure {
        let hint = "move the file or value into the flake, or pass it as an input: `--override-input INPUT path:/DIRECTORY`";
        let message = "--impure is not supported: the builder evaluates the flake in pure mode, without your files and \
                       environment, and the cluster caches the result";
        return Err(Failure::usage(message).hint(hint));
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
    let mut progress =
        RolloutProgress::of_deployment(&locked.source.path, args.print_build_logs, args.no_wait);
    progress.stopwatch = Some(stopwatch);
    progress.until_promotion = args.until_promotion;
    progress.explains_evaluation = args.cache.explain_eval;
    let request = DeployRequest {
        request_id: request_id()?,
        source: Some(locked.source.clone()),
        attributes,
        configurations,
        take_over: args.take_over,
        start_empty: args.start_empty,
        allow_older: args.allow_older,
        dry_run: args.dry_run,
        prune: args.prune,
        show_trace: args.show_trace,
        no_eval_cache: args.cache.no_eval_cache,
        restart: args.restart,
    };
    let attempt = async |session: &mut Session<'_>| {
        deploy(session, &locked, request.clone(), &args, &mut progress).await
    };
    let good = tokio::select! {
        // A result that is already available wins over an interruption.
        biased;
        good = session.repeat_after_restart(attempt) => Some(good),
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
    if let Some(planned) = progress.planned {
        return plan::write(session, planned, progress.unlisted);
    }
    if args.rehearse {
        let kind = if is_late { ErrorKind::Unfinished } else { ErrorKind::Interrupted };
        good.ok_or_else(|| Failure::new(kind, "the rehearsal was cancelled before its end"))?;
        return conclude_rehearsal(session, &progress.rehearsals);
    }
    if is_late {
        return wait::timed_out(session, deadline, progress, args.dry_run || args.plan_only).await;
    }
    let Some(good) = good else { return Err(interrupted(&progress)) };
    conclude(session, progress.end(good), args.no_wait).await
}

fn conclude_rehearsal(session: &mut Session<'_>, rehearsals: &[v1::Operation]) -> Result {
    let (good, failed): (Vec<_>, Vec<_>) =
        rehearsals.iter().partition(|rehearsal| rehearsal.status() == OperationStatus::Succeeded);
    let all: Vec<_> = rehearsals.iter().cloned().map(Operation::from).collect();
    let json = json!({ "rehearsals": all, "good": failed.is_empty() });
    let printed = session
        .print(&json, |out| good.iter().try_for_each(|rehearsal| writeln!(out, "{}", outcome(rehearsal))));
    if rehearsals.is_empty() {
        session.reporter.line("no VM has changed, so there is nothing to rehearse");
    }
    if failed.is_empty() {
        return printed;
    }
    let reasons: Vec<_> = failed.into_iter().map(outcome).collect();
    Err(Failure::unfinished(reasons.join("\n")).hint(
        "nothing was deployed; a rehearsal has no network, so a service that needs another VM fails in it",
    ))
}

/// Uploads the flake and deploys it. Uploads each input that the builder reports as missing, and tries again.
async fn deploy(
    session: &mut Session<'_>,
    flake: &LockedFlake,
    request: DeployRequest,
    args: &DeployArgs,
    progress: &mut RolloutProgress,
) -> Result<bool> {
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
    progress: &mut RolloutProgress,
) -> Result<Option<bool>, Status> {
    progress.is_sent = true;
    let events = plan::start(session, request, args).await?;
    read_events(session, events, progress).await
}

/// Classifies an error of the `Deploy` call. Before `accepted`, `InvalidArgument` (a failed evaluation) and `Aborted`
/// (a failed build) are errors of the flake.
fn failed(status: Status, progress: &RolloutProgress, flake: &LockedFlake, prune: bool) -> Failure {
    let of_flake = matches!(status.code(), Code::InvalidArgument | Code::Aborted);
    let position = position_of(&status);
    let hint = match status.code() {
        Code::InvalidArgument if prune && has_reason(&status, Reason::NoVms) => Some(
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
