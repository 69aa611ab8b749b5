//! Applies the policy, requests, polls and deployments of Git repositories, and the commands for notifications and
//! failed builds.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{GitopsName, ReceiverName};

use super::rules::declaration_digest;
use super::state::{
    Attempt, AttemptStage, GitopsChange, GitopsPause, GitopsPolicy, Obstacle, SyncRequests, Tracker,
};
use crate::access::state::TenantRole;
use crate::apply::ApplyContext;
use crate::model::command::{AutomationCommand, Deploy, GitopsControl, GitopsReport, GitopsRound, Outcome};
use crate::model::rejection::{GitopsRejection as Refused, Rejection};
use crate::model::{
    ClusterState, Deployment, DeploymentKind, DeploymentResult, EventKind, FAILED_BUILDS_KEPT, FailedBuild,
    Feature, cut_reason,
};
use crate::notify::state::{Receiver, ReceiverPolicy};

fn building_attempt(tracker: &mut Tracker) -> Option<&mut Attempt> {
    tracker.attempt.as_mut().filter(|attempt| attempt.stage == AttemptStage::Building)
}

/// Outdates the poll or the build in progress.
fn begin_round(tracker: &mut Tracker, context: ApplyContext) {
    (tracker.round, tracker.revision) = (context.revision, context.revision);
    if let Some(attempt) = building_attempt(tracker) {
        attempt.stage = AttemptStage::Cancelled;
    }
}

fn set_obstacle(tracker: &mut Tracker, obstacle: Option<&Obstacle>) -> Option<GitopsChange> {
    let before = std::mem::replace(&mut tracker.obstacle, obstacle.cloned());
    match obstacle {
        Some(obstacle) if before.as_ref().is_some_and(|before| before.is_like(obstacle)) => None,
        Some(Obstacle { commit: Some(_), reason, .. }) => {
            Some(GitopsChange::Refused { reason: reason.clone() })
        }
        Some(Obstacle { reason, .. }) => Some(GitopsChange::FetchFailed { reason: reason.clone() }),
        None => before.map(|_| GitopsChange::Recovered),
    }
}

impl ClusterState {
    pub(crate) fn set_gitops_policy(
        &mut self,
        declared: &BTreeMap<GitopsName, GitopsPolicy>,
        context: ApplyContext,
    ) {
        let mut before = std::mem::take(&mut self.gitops);
        for (name, policy) in declared {
            let mut tracker = before.remove(name).unwrap_or_else(|| Tracker {
                policy: policy.clone(),
                round: context.revision,
                revision: context.revision,
                attempt: None,
                obstacle: None,
                pause: None,
                requests: SyncRequests::default(),
                named: None,
                declared: None,
            });
            if tracker.policy != *policy {
                begin_round(&mut tracker, context);
                if tracker.policy.location() != policy.location() {
                    tracker.attempt = None;
                }
                // The new policy may remove the cause.
                let failed =
                    tracker.attempt.as_mut().filter(|last| matches!(last.stage, AttemptStage::Failed(_)));
                if let Some(attempt) = failed {
                    attempt.stage = AttemptStage::Cancelled;
                }
                (tracker.policy, tracker.obstacle) = (policy.clone(), None);
            }
            self.gitops.insert(name.clone(), tracker);
        }
    }

    pub(crate) fn control_gitops(
        &mut self,
        name: &GitopsName,
        control: GitopsControl,
        context: ApplyContext,
    ) -> Result<Outcome, Refused> {
        let unknown = || Refused::Unknown { name: name.clone() };
        let deployer = self.grants(self.gitops.get(name).ok_or_else(unknown)?.principal());
        if context.by.is_some_and(|by| !self.grants(by).covers(&deployer, TenantRole::Deployer)) {
            return Err(Refused::NotDeployer { name: name.clone() });
        }
        let tracker = self.gitops.get_mut(name).ok_or_else(unknown)?;
        match (control, tracker.pause) {
            (GitopsControl::Sync { .. }, Some(_)) => return Err(Refused::Paused { name: name.clone() }),
            (GitopsControl::Sync { force, take_over, start_empty }, None) => {
                let requests = &mut tracker.requests;
                requests.last += 1;
                requests.last_forced = if force { requests.last } else { requests.last_forced };
                requests.last_take_over = if take_over { requests.last } else { requests.last_take_over };
                if start_empty {
                    requests.last_start_empty = Some(requests.last);
                }
                tracker.revision = context.revision;
            }
            (GitopsControl::Pause, None) => self.pause_gitops(name, None, context),
            (GitopsControl::Resume, Some(_)) => {
                tracker.pause = None;
                begin_round(tracker, context);
                self.note_gitops(name, GitopsChange::Resumed, context);
            }
            (GitopsControl::Pause, Some(_)) | (GitopsControl::Resume, None) => return Ok(Outcome::Unchanged),
        }
        Ok(context.changed())
    }

    fn pause_gitops(&mut self, name: &GitopsName, rollback: Option<u64>, context: ApplyContext) {
        let Some(tracker) = self.gitops.get_mut(name) else { return };
        if rollback.is_some() {
            tracker.declared = None;
        }
        tracker.pause = Some(GitopsPause { by: context.by, at: context.at, rollback });
        tracker.requests.served = tracker.requests.last;
        begin_round(tracker, context);
        self.note_gitops(name, GitopsChange::Paused, context);
    }

    /// Pauses the repositories whose next commit would undo this record, if it is a manual rollback.
    pub(crate) fn pause_after_rollback(&mut self, number: u64, record: &Deployment, context: ApplyContext) {
        if !matches!(record.kind, DeploymentKind::Rollback { .. } | DeploymentKind::VmRollback) {
            return;
        }
        for name in self.repositories_of(record) {
            let Some(tracker) = self.gitops.get_mut(&name) else { continue };
            if let Some(attempt) = tracker.attempt.as_mut().filter(|attempt| attempt.is_deployed()) {
                attempt.stage =
                    AttemptStage::Ended { number, result: DeploymentResult::Superseded, failure: None };
                tracker.revision = context.revision;
            }
            if tracker.pause.is_none() {
                self.pause_gitops(&name, Some(number), context);
            }
        }
    }

    fn current_tracker(
        &mut self,
        GitopsRound { name, round }: &GitopsRound,
    ) -> Result<&mut Tracker, Refused> {
        let tracker =
            self.gitops.get_mut(name).filter(|tracker| tracker.round == *round && tracker.pause.is_none());
        tracker.ok_or_else(|| Refused::Outdated { name: name.clone() })
    }

    pub(crate) fn report_poll(
        &mut self,
        round: &GitopsRound,
        report: &GitopsReport,
        context: ApplyContext,
    ) -> Result<(), Refused> {
        let outdated = || Refused::Outdated { name: round.name.clone() };
        let tracker = self.current_tracker(round)?;
        let change = match report {
            GitopsReport::Checked { serves, obstacle } => {
                tracker.requests.served = tracker.requests.served.max(*serves);
                set_obstacle(tracker, obstacle.as_ref())
            }
            GitopsReport::Accepted { .. } if tracker.is_deploying() => return Err(outdated()),
            GitopsReport::Accepted { serves, commit, subject, builder, warning } => {
                let requests = tracker.requests;
                let repeated = tracker.attempt.as_ref().filter(|last| {
                    last.commit == *commit
                        && last.stage != AttemptStage::Cancelled
                        && *serves <= requests.served
                });
                let is_undone =
                    |last: &Attempt| matches!(last.stage, AttemptStage::Ended { .. }) && !last.is_deployed();
                if requests.is_forced() || tracker.attempt.as_ref().is_none_or(is_undone) {
                    tracker.declared = None;
                }
                let is_take_over = requests.last_take_over > requests.served;
                tracker.attempt = Some(Attempt {
                    commit: commit.clone(),
                    subject: subject.clone(),
                    builder: *builder,
                    warning: warning.clone(),
                    started: context.at,
                    tries: repeated.map_or(1, |last| last.tries + 1),
                    takes_over: is_take_over || repeated.is_some_and(|last| last.takes_over),
                    starts_empty: requests.last_start_empty > Some(requests.served)
                        || repeated.is_some_and(|last| last.starts_empty),
                    stage: AttemptStage::Building,
                });
                (tracker.round, tracker.obstacle) = (context.revision, None);
                tracker.requests.served = requests.served.max(*serves);
                Some(GitopsChange::Accepted { commit: commit.clone() })
            }
            GitopsReport::Unchanged => {
                let attempt = building_attempt(tracker).ok_or_else(outdated)?;
                attempt.stage = AttemptStage::Unchanged;
                Some(GitopsChange::Deployed { commit: attempt.commit.clone() })
            }
            GitopsReport::Failed(failure) => {
                let attempt = building_attempt(tracker).ok_or_else(outdated)?;
                attempt.stage = AttemptStage::Failed(failure.clone());
                Some(GitopsChange::Failed { commit: attempt.commit.clone(), reason: failure.reason.clone() })
            }
        };
        tracker.revision = context.revision;
        if let Some(change) = change {
            self.note_gitops(&round.name, change, context);
        }
        Ok(())
    }

    /// Applies the deployment of a repository's commit.
    pub(crate) fn deploy_commit(
        &mut self,
        deploy: &Deploy,
        round: &GitopsRound,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.current_tracker(round)?.stage() != Some(&AttemptStage::Building) {
            return Err(Refused::Outdated { name: round.name.clone() }.into());
        }
        let outcome = self.deploy(deploy, context)?;
        let newest = self.rollouts.deployments.last_key_value();
        let number =
            newest.filter(|(_, record)| record.revision == context.revision).map(|(number, _)| *number);
        let Some(tracker) = self.gitops.get_mut(&round.name) else { return Ok(outcome) };
        (tracker.named, tracker.revision) = (deploy.named.clone(), context.revision);
        if self.machine_version.has(Feature::GitopsInputs) {
            tracker.declared = declaration_digest(&deploy.vms, &deploy.rollout);
        }
        if let Some(attempt) = &mut tracker.attempt {
            attempt.stage =
                number.map_or(AttemptStage::Unchanged, |number| AttemptStage::Deploying { number });
            if number.is_none() {
                let change = GitopsChange::Deployed { commit: attempt.commit.clone() };
                self.note_gitops(&round.name, change, context);
            }
        }
        // A deployment can end in the command that creates it.
        self.settle_attempts(context);
        Ok(outcome)
    }

    /// Copies the results of the deployments that have ended.
    pub(crate) fn settle_attempts(&mut self, context: ApplyContext) {
        let mut changes = Vec::new();
        for (name, tracker) in &mut self.gitops {
            let Some(attempt) = &mut tracker.attempt else { continue };
            let AttemptStage::Deploying { number } = attempt.stage else { continue };
            let Some(Deployment { end: Some(end), failure, .. }) = self.rollouts.deployments.get(&number)
            else {
                continue;
            };
            attempt.stage = AttemptStage::Ended { number, result: end.result, failure: failure.clone() };
            tracker.revision = context.revision;
            let commit = attempt.commit.clone();
            let change = match end.result {
                DeploymentResult::Succeeded => GitopsChange::Deployed { commit },
                DeploymentResult::Failed | DeploymentResult::Reverted => {
                    GitopsChange::RolloutFailed { commit, number }
                }
                DeploymentResult::Aborted | DeploymentResult::Superseded => continue,
            };
            changes.push((name.clone(), change));
        }
        for (name, change) in changes {
            self.note_gitops(&name, change, context);
        }
    }

    fn note_gitops(&mut self, name: &GitopsName, change: GitopsChange, context: ApplyContext) {
        self.note(context, EventKind::Gitops { name: name.clone(), change });
    }

    pub(crate) fn change_automation(
        &mut self,
        command: &AutomationCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(command.feature()) {
            return Err(Refused::Unsupported.into());
        }
        match command {
            AutomationCommand::Control { name, control } => {
                return Ok(self.control_gitops(name, *control, context)?);
            }
            AutomationCommand::Report { round, report } => self.report_poll(round, report, context)?,
            AutomationCommand::Delivered { name, raised, cleared } => {
                let Some(receiver) = self.receivers.get_mut(name) else { return Ok(Outcome::Unchanged) };
                let replaced: BTreeSet<_> = raised.iter().map(|alert| &alert.topic).chain(cleared).collect();
                receiver.reported.retain(|alert| !replaced.contains(&alert.topic));
                receiver.reported.extend(raised.iter().cloned());
            }
            AutomationCommand::DeliveryStatus { name, error, heartbeat_error } => {
                let Some(receiver) = self.receivers.get_mut(name) else { return Ok(Outcome::Unchanged) };
                let has_changed = receiver.error.is_some() != error.is_some();
                (receiver.error, receiver.heartbeat_error) = (error.clone(), heartbeat_error.clone());
                if has_changed {
                    self.note(context, EventKind::Delivery { name: name.clone(), error: error.clone() });
                }
            }
            AutomationCommand::BuildFailed(build) => self.record_failed_build(build, context),
        }
        Ok(context.changed())
    }

    fn record_failed_build(&mut self, build: &FailedBuild, context: ApplyContext) {
        let number = self.failed_builds.keys().next_back().map_or(1, |last| last + 1);
        let reason = cut_reason(&build.reason).to_owned();
        self.failed_builds.insert(number, FailedBuild { reason: reason.clone(), ..build.clone() });
        if self.failed_builds.len() > FAILED_BUILDS_KEPT {
            self.failed_builds.pop_first();
        }
        self.note(context, EventKind::BuildFailed { number, reason });
    }

    /// A changed receiver keeps its reported problems, so that it gets their recoveries.
    pub(crate) fn set_receivers(&mut self, declared: &BTreeMap<ReceiverName, ReceiverPolicy>) {
        let mut before = std::mem::take(&mut self.receivers);
        for (name, policy) in declared {
            let receiver = match before.remove(name) {
                Some(receiver) if receiver.policy == *policy => receiver,
                other => {
                    let reported = other.map_or_default(|receiver| receiver.reported);
                    Receiver { policy: policy.clone(), reported, error: None, heartbeat_error: None }
                }
            };
            self.receivers.insert(name.clone(), receiver);
        }
    }
}

#[cfg(test)]
mod tests;
