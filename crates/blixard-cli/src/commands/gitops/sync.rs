//! `blixard gitops sync`. The cluster does the work; this command requests a poll and follows it.

use std::time::Duration;

use blixard_api::v1::{
    GetDeploymentRequest, GetGitopsRequest, GitopsRepository, GitopsStatus, SyncGitopsRequest,
};
use blixard_api::view::{Label as _, cell, duration, one_line, short_commit};
use clap::Args;

use super::{NameArg, repository_json};
use crate::args::time::parse_duration;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::some;
use crate::output::repeats::Repeats;
use crate::rollout::record::{awaits_promotion, changes};
use crate::rollout::wait::Deadline;
use crate::session::{Session, call, millis, request_id, retry, waiting_call};

/// Number of consecutive reads that may fail while the cluster elects a leader.
const RETRIES_MAX: u32 = 30;

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct SyncArgs {
    #[command(flatten)]
    repository: NameArg,
    /// Deploy the commit even after a force push, or if it was deployed before. It must still be signed.
    #[arg(long)]
    force: bool,
    /// Take over VMs that were deployed from another flake.
    #[arg(long)]
    take_over: bool,
    /// Let VMs start without data that may exist.
    #[arg(long)]
    start_empty: bool,
    /// Return once the poll is requested.
    #[arg(long)]
    no_wait: bool,
    /// Also exit with 0 once only `deployment promote` can continue the deployment.
    #[arg(long, conflicts_with = "no_wait")]
    until_promotion: bool,
    /// Exit with code 8 after this time, such as 30m. The work continues.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "no_wait")]
    timeout: Option<Duration>,
}

pub(super) async fn run(session: &mut Session<'_>, args: &SyncArgs) -> Result {
    session.announce_target();
    let (deadline, name) = (Deadline::after(args.timeout), args.repository.resolve(session).await?);
    let request = SyncGitopsRequest {
        request_id: request_id()?,
        name: name.clone(),
        force: args.force,
        take_over: args.take_over,
        start_empty: args.start_empty,
    };
    let mut known = session.gitops().sync(call(request)).await?.into_inner();
    let request_number = known.last_request;
    let name = cell(&name);
    if args.no_wait {
        return session.print_line(&repository_json(&known), format_args!("{name}: a poll is requested"));
    }
    let (mut shown, mut noted) = (String::new(), 0);
    let mut repeats = Repeats::new(session.out.wide);
    loop {
        let is_served = known.served_request >= request_number;
        let is_reached = match known.status() {
            GitopsStatus::Waiting | GitopsStatus::Building | GitopsStatus::Deploying => false,
            GitopsStatus::AwaitingPromotion => {
                args.until_promotion && known.record.as_ref().is_some_and(awaits_promotion)
            }
            _ => true,
        };
        if is_served && ![0, noted].contains(&known.deployment) {
            noted = known.deployment;
            let request = GetDeploymentRequest { number: noted, stale: true };
            if let Ok(record) = session.deployments().get(call(request)).await {
                crate::resources::deployment::report_notes(session, record.get_ref());
            }
        }
        if is_served && is_reached {
            let ended = known.record.iter().filter(|record| record.ended_at_ms.is_some());
            for vm in ended.flat_map(|record| &record.removed) {
                session.reporter.line(format_args!("{}: removed", cell(vm)));
            }
            return conclude(session, &known);
        }
        let line = progress(&known, is_served);
        if line != shown {
            session.reporter.line(format_args!("{name}: {line}"));
        }
        let next = tokio::select! {
            biased;
            () = deadline.reached() => {
                let waited = duration(args.timeout.unwrap_or_default());
                return Err(Failure::unfinished(format!("timed out after {waited}; {name}: {line}"))
                    .hint("the work continues; `blixard gitops list` shows its outcome"));
            }
            next = next(session, &known) => next?,
        };
        if is_served
            && known.deployment == next.deployment
            && let Some(record) = &next.record
        {
            for line in changes(&known.record.unwrap_or_default(), record, &mut repeats) {
                session.reporter.line(line);
            }
        }
        (known, shown) = (next, line);
    }
}

/// Returns when the repository changes, or after the poll interval, because a step's reason changes without that.
async fn next(session: &Session<'_>, known: &GitopsRepository) -> Result<GitopsRepository> {
    session.survive_restarts();
    let wait = session.poll_interval;
    let request =
        GetGitopsRequest { name: known.name.clone(), known_revision: known.revision, wait_ms: millis(wait) };
    retry(RETRIES_MAX, wait, async || session.gitops().get(waiting_call(request.clone(), wait)).await).await
}

fn progress(repo: &GitopsRepository, is_served: bool) -> String {
    let (commit, number) = (short_commit(&repo.commit), repo.deployment);
    one_line(&match (repo.outcome(), is_served) {
        (GitopsStatus::Building, _) => format!("building {commit} on {}: {}", repo.builder, repo.subject),
        (GitopsStatus::Deploying, true) => format!("rolling out {commit} in deployment {number}"),
        (GitopsStatus::Deploying, false) => format!("waiting for deployment {number} to end"),
        (GitopsStatus::AwaitingPromotion, _) => {
            format!("deployment {number} awaits promotion; {}", repo.hint)
        }
        _ => format!("fetching {}", repo.branch),
    })
}

fn conclude(session: &mut Session<'_>, repo: &GitopsRepository) -> Result {
    let (name, commit) = (cell(&repo.name), cell(&short_commit(&repo.commit)));
    let kind = match repo.status() {
        GitopsStatus::Deployed | GitopsStatus::AwaitingPromotion => {
            let deployment = match repo.deployment {
                0 => "it needed no rollout".to_owned(),
                number => format!("deployment {number}"),
            };
            session.print_line(
                &repository_json(repo),
                format_args!("{name}: {commit} is {} ({deployment})", repo.status().label()),
            )?;
            if !repo.hint.is_empty() && repo.status() == GitopsStatus::Deployed {
                session.reporter.warning(one_line(&repo.hint));
            } else if !repo.hint.is_empty() {
                session.reporter.line(format_args!("hint: {}", one_line(&repo.hint)));
            }
            return Ok(());
        }
        GitopsStatus::Refused | GitopsStatus::Paused => ErrorKind::Refused,
        GitopsStatus::FetchFailed | GitopsStatus::BuildFailed => ErrorKind::Flake,
        _ => ErrorKind::Unfinished,
    };
    // The repository's result takes precedence over an error in writing the output.
    let _ = session.print(&repository_json(repo), |_| Ok(()));
    Err(Failure::new(kind, format!("{name}: {}", repo.error)).optional_hint(some(&repo.hint)))
}
