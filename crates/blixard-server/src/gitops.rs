//! One poll of a repository, on a builder: fetches the branch, and sends a new commit through the deployment pipeline.
//!
//! The leader decides when and where; see docs/design/automation.md.

pub(crate) mod leader;
pub(crate) mod service;
pub(crate) mod status;

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use blixard_api::hint::hint_of;
use blixard_core::gitops::state::{AttemptFailure, AttemptStage, Obstacle, TRIES_MAX, Tracker};
use blixard_core::model::command::{
    AutomationCommand, Command, GitopsReport, GitopsRound, Outcome, TakeOver,
};
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::git::{FetchOrder, Fetched};
use blixard_core::ports::nix::{EvaluateError, LockedSource, NixProgress, Selection};
use blixard_core::store::gc_roots::upload_root;
use blixard_model::{GitopsName, RequestId, UploadId, chain};
use tonic::Status;

use crate::deploy::failure::summary;
use crate::deploy::prune::Fate;
use crate::deploy::{DeployError, DeployOrder, DeployProgress, Observer, resolve};
use crate::gate::Caller;
use crate::hosts::ConsoleAccess;
use crate::proposer::ProposeFailure;
use crate::roots::BuildsInFlight;
use crate::status::not_a_builder;
use crate::{Builder, Server};

/// Remembers the number of the failed build.
#[derive(Default)]
struct Unattended(OnceLock<u64>);

#[async_trait]
impl Observer for Unattended {
    async fn progress(&self, progress: DeployProgress) {
        match progress {
            DeployProgress::Failed { build, .. } => drop(self.0.set(build)),
            DeployProgress::Committed(committed) => {
                for unlisted in committed.unlisted {
                    if let Fate::NotDeleted(reason) = unlisted.fate {
                        tracing::warn!(vm = %unlisted.vm, reason, "cannot prune VM");
                    }
                }
            }
            _ => {}
        }
    }

    fn nix_progress(&self, _: NixProgress) {}
}

async fn report(server: &Server, round: &GitopsRound, report: GitopsReport) -> Result<Outcome, Status> {
    let command = AutomationCommand::Report { round: round.clone(), report };
    Ok(server.proposer().submit(Command::Automation(command)).await?)
}

/// Records the result of a poll that builds nothing, unless the state has it already.
pub(crate) async fn report_check(
    server: &Server,
    name: &GitopsName,
    tracker: &Tracker,
    obstacle: Option<Obstacle>,
) -> Result<(), Status> {
    let is_known = match (&tracker.obstacle, &obstacle) {
        (Some(known), Some(found)) => known.is_like(found),
        (known, found) => known == found,
    };
    if is_known && !tracker.requests.is_pending() {
        return Ok(());
    }
    if let Some(Obstacle { reason, .. }) = &obstacle {
        tracing::warn!(repository = %name, reason, "cannot deploy from the repository");
    }
    let round = GitopsRound { name: name.clone(), round: tracker.round };
    report(server, &round, GitopsReport::Checked { serves: tracker.requests.last, obstacle }).await.map(drop)
}

/// Returns once a new commit's deployment is committed or has failed. An error means that the poll must be repeated.
pub(crate) async fn poll(
    server: &Server,
    builds: &BuildsInFlight,
    hosts: &Arc<dyn ConsoleAccess>,
    name: &GitopsName,
) -> Result<(), Status> {
    let builder = server.builder.as_ref().ok_or_else(not_a_builder)?;
    server.linearize().await?;
    let tracker = server.state.read(|state| state.gitops.get(name).cloned());
    let Some(tracker) = tracker.filter(|tracker| tracker.pause.is_none()) else { return Ok(()) };
    let round = GitopsRound { name: name.clone(), round: tracker.round };
    let interrupted = tracker.attempt.as_ref().filter(|attempt| attempt.stage == AttemptStage::Building);
    if interrupted.is_some_and(|attempt| attempt.tries >= TRIES_MAX) && !tracker.requests.is_pending() {
        let failure = AttemptFailure {
            reason: "the builder or the leader stopped during the build".to_owned(),
            hint: format!("check the builder's memory and journal, and run `blixard gitops sync {name}`"),
            build: None,
            may_retry: true,
        };
        return report(server, &round, GitopsReport::Failed(failure)).await.map(drop);
    }
    let (commit, subject, source, warning) =
        match while_current(server, &round, fetch(server, builder, name, &tracker)).await? {
            Err(obstacle) => return report_check(server, name, &tracker, Some(obstacle)).await,
            Ok(Fetched::Known(commit)) if tracker.settled_commit() == Some(&commit) => {
                return report_check(server, name, &tracker, None).await;
            }
            // The commit is the refused one, or waits for the end of the previous one's rollout.
            Ok(Fetched::Known(_)) => return Ok(()),
            Ok(Fetched::New { .. }) if tracker.is_deploying() => return Ok(()),
            Ok(Fetched::New { commit, subject, source, warning }) => (commit, subject, *source, warning),
        };
    let upload = UploadId(server.entropy.id());
    let _roots = builds.begin_upload(upload);
    let roots = vec![(upload_root(upload, &source.path), source.path.clone())];
    let serves = tracker.requests.last;
    let accepted = GitopsReport::Accepted { serves, commit, subject, builder: server.node, warning };
    // Without the root, the pipeline finds the source missing, or does not need it.
    let (_, outcome) = tokio::join!(builder.store.reserve_roots(roots), report(server, &round, accepted));
    let Outcome::Changed { revision } = outcome? else { return Ok(()) };
    let round = GitopsRound { round: revision, ..round };
    while_current(server, &round, deploy(server, builds, hosts, &round, source)).await?
}

async fn fetch(
    server: &Server,
    builder: &Builder,
    name: &GitopsName,
    tracker: &Tracker,
) -> Result<Fetched, Obstacle> {
    let credential = match &tracker.policy.credential_secret {
        Some(secret) => {
            let value = server.secret_value(secret).await;
            Some(value.map_err(|reason| Obstacle { commit: None, reason, hint: String::new() })?.0)
        }
        None => None,
    };
    let order = FetchOrder {
        name: name.clone(),
        policy: tracker.policy.clone(),
        credential,
        known: tracker.known_commits(),
        expects_known: !tracker.requests.is_pending(),
        ancestor: tracker.required_ancestor().cloned(),
    };
    builder.git.fetch(order).await
}

/// Cancels the work when a pause, a new policy or another poll outdates it.
async fn while_current<T>(
    server: &Server,
    round: &GitopsRound,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    let outdated =
        server.state.until(|state| state.gitops.get(&round.name).is_none_or(|now| now.round != round.round));
    tokio::select! {
        done = work => Ok(done),
        () = outdated => Err(Status::aborted("the poll is outdated")),
    }
}

async fn deploy(
    server: &Server,
    builds: &BuildsInFlight,
    hosts: &Arc<dyn ConsoleAccess>,
    round: &GitopsRound,
    source: LockedSource,
) -> Result<(), Status> {
    let order = server.state.read(|state| {
        let tracker = state.gitops.get(&round.name)?;
        Some(DeployOrder {
            request: RequestId(server.entropy.id()),
            by: Some(tracker.principal()),
            grants: state.grants(tracker.principal()),
            location: tracker.policy.location()?,
            source,
            selection: Selection::All,
            take_over: if tracker.attempt.as_ref()?.takes_over { TakeOver::Allow } else { TakeOver::Refuse },
            // The branch decides, and the poll has refused a rewritten history.
            allows_older: true,
            starts_empty: tracker.attempt.as_ref()?.starts_empty,
            prune: tracker.policy.prune,
            show_trace: false,
            uses_cache: true,
            is_preview: false,
            restarts: false,
            gitops: Some(round.clone()),
        })
    });
    let Some(order) = order else { return Ok(()) };
    let caller = Caller::unaudited(order.by, order.grants.clone());
    let observer = Arc::new(Unattended::default());
    let deployed =
        async { resolve(server, builds, hosts, order, observer.clone()).await?.deploy(None).await };
    let Err(error) = Box::pin(deployed).await else { return Ok(()) };
    let failure =
        failure(&round.name, &error, &crate::deploy::to_status(&error, &caller), observer.0.get().copied());
    tracing::warn!(repository = %round.name, reason = failure.reason, "cannot deploy the commit");
    report(server, round, GitopsReport::Failed(failure)).await.map(drop)
}

/// `status` is the error that `blixard deploy` would get, whose hint may name flags of that command.
fn failure(name: &GitopsName, error: &DeployError, status: &Status, build: Option<u64>) -> AttemptFailure {
    let may_retry = match error {
        DeployError::Evaluate(error) => matches!(
            error,
            EvaluateError::MissingInput { .. }
                | EvaluateError::Fetch { .. }
                | EvaluateError::FetchTimeLimit { .. }
                | EvaluateError::Build(_)
                | EvaluateError::Command(_)
        ),
        DeployError::Propose(failure) => matches!(failure, ProposeFailure::Log(_)),
        DeployError::Build(_)
        | DeployError::NotUploaded { .. }
        | DeployError::UncheckedHost { .. }
        | DeployError::Closure(_)
        | DeployError::Linearize(_)
        | DeployError::Nix(_)
        | DeployError::Root(_)
        | DeployError::Internal(_) => true,
        _ => false,
    };
    let sync = format!("`blixard gitops sync {name}`");
    let hint = match (error, build) {
        (DeployError::Evaluate(EvaluateError::MissingInput { .. }), _) => {
            format!(
                "for a private Git input on the repository's server, set `credentialForInputs`; for HTTPS elsewhere, \
                 give the builders a token in `sources.nix_conf_file`; then run {sync}"
            )
        }
        (
            DeployError::Rejected(Rejection::OtherSource { .. })
            | DeployError::Propose(ProposeFailure::Rejected(Rejection::OtherSource { .. })),
            _,
        ) => format!("to take the VMs over, run `blixard gitops sync {name} --take-over`"),
        (DeployError::StartsEmpty(_), _) => {
            format!("fix the cause and run {sync}, or start without that data: `blixard gitops sync {name} --start-empty`")
        }
        (DeployError::NotDeployer(_), _) => {
            "set `blixard.vm.tenant` in the flake, or give the repository's user the role in `blixard.cluster.users`".to_owned()
        }
        (DeployError::Evaluate(EvaluateError::Failed { restriction: None, .. }) | DeployError::Build(_), Some(build)) => {
            format!("run `blixard build log {build}`, and push a fix")
        }
        _ => {
            let prefix = hint_of(status).map_or_default(|hint| format!("{hint}; "));
            format!("{prefix}{sync} tries the commit again")
        }
    };
    // A build's status quotes its log.
    let reason =
        if matches!(error, DeployError::Build(_)) { chain(error) } else { status.message().to_owned() };
    AttemptFailure { reason: summary(&reason), hint: summary(&hint), build, may_retry }
}
