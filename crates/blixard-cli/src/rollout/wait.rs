//! Ends a command before its deployment has finished: `--no-wait` and `--timeout`.

use std::time::Duration;

use blixard_api::view::{count, duration};
use tokio::time::Instant;

use super::outcome::{Outcome, verb};
use super::progress::{Operation, RolloutProgress};
use super::{RolloutError, UNCONFIRMED_HINT, excerpts, finish, unlisted};
use crate::error::{ErrorKind, Failure, Result};
use crate::session::Session;

const FOLLOW_HINT: &str =
    "the deployment continues in the background; follow it with `blixard vm list --watch`";

#[derive(Debug, thiserror::Error)]
enum TimeoutError {
    #[error("timed out after {}; the deployment was not committed, and nothing was changed", duration(*.0))]
    Unchanged(Duration),
    #[error("timed out after {}, before the cluster confirmed that the deployment was committed", duration(*.0))]
    Unconfirmed(Duration),
    #[error("timed out after {}; the deployment was committed, but {problem}\n  {}", duration(*timeout), report.join("\n  "))]
    Unfinished { timeout: Duration, problem: String, report: Vec<String> },
}

/// The time limit of the whole command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    timeout: Duration,
    /// `None` if there is no limit.
    pub(crate) at: Option<Instant>,
}

impl Deadline {
    pub(crate) fn after(timeout: Option<Duration>) -> Self {
        let at = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        Self { timeout: timeout.unwrap_or_default(), at }
    }

    pub(crate) fn has_passed(self) -> bool {
        self.at.is_some_and(|at| Instant::now() >= at)
    }

    pub(crate) async fn reached(self) {
        match self.at {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Whether a failure comes from a local Nix command that was killed at the deadline.
    pub(crate) fn caused(self, failure: &Failure) -> bool {
        failure.kind == ErrorKind::Flake && self.has_passed()
    }

    /// Reports a failure of the steps before the request as a timeout, if the deadline caused it.
    pub(crate) fn explain(self, failure: impl Into<Failure>) -> Failure {
        let failure = failure.into();
        if self.caused(&failure) { self.not_committed() } else { failure }
    }

    pub(crate) fn not_committed(self) -> Failure {
        Failure::unfinished(TimeoutError::Unchanged(self.timeout))
            .hint("run the command again with a longer `--timeout`")
    }
}

/// Reports how far the deployment got before the deadline.
pub(crate) async fn timed_out(
    session: &mut Session<'_>,
    deadline: Deadline,
    progress: RolloutProgress,
    dry_run: bool,
) -> Result {
    if dry_run || !progress.is_sent {
        return Err(deadline.not_committed());
    }
    if !progress.is_accepted() && progress.operation == Operation::Rollback {
        let failure = Failure::unfinished(TimeoutError::Unconfirmed(deadline.timeout));
        return Err(failure.hint(UNCONFIRMED_HINT));
    }
    if !progress.is_accepted() {
        // The daemon may have started to commit just before the call was dropped.
        return Err(Failure::unfinished(TimeoutError::Unconfirmed(deadline.timeout)).hint(
            "the evaluation or build is cancelled, but a commit that had begun completes; check with `blixard vm list`",
        ));
    }
    let good = progress.are_all_good();
    let outcome = progress.end(good);
    if good {
        session
            .reporter
            .warning("the timeout has ended the checks of ports and certificates; run `blixard status`");
        return finish(session, outcome).await;
    }
    let mut report = outcome.report("");
    excerpts::append(session, &outcome.deployment.vms, &mut report).await;
    // The timeout takes precedence over an error in writing the output.
    let _ = session.print(&outcome.deployment, |_| Ok(()));
    let problem = match outcome.unhealthy() {
        0 => "has not finished; no VM is unhealthy".to_owned(),
        unhealthy => format!(
            "{unhealthy} of {} {} not healthy yet",
            count(outcome.stages.len(), "VM"),
            verb(unhealthy)
        ),
    };
    let error = TimeoutError::Unfinished { timeout: deadline.timeout, problem, report };
    Err(Failure::unfinished(error).hint(FOLLOW_HINT))
}

/// Reports a committed deployment for `--no-wait`. The health of its VMs does not affect the result.
pub(super) fn committed(session: &mut Session<'_>, outcome: &Outcome) -> Result {
    let deployment = &outcome.deployment;
    let written = session.print(deployment, |_| Ok(()));
    session.reporter.line(format_args!(
        "committed the {} of {}",
        outcome.operation.noun(),
        outcome.subject()
    ));
    session.reporter.line(format_args!("hint: {FOLLOW_HINT}"));
    let left = unlisted::not_removed(&deployment.unlisted);
    if left.is_empty() { written } else { Err(Failure::unfinished(RolloutError::NotRemoved(left))) }
}
