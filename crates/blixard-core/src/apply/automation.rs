//! Applies the commands for notifications and failed builds, and dispatches those for GitOps.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::ReceiverName;

use super::ApplyContext;
use crate::model::command::{AutomationCommand, Outcome};
use crate::model::notification::{Receiver, ReceiverPolicy};
use crate::model::rejection::{GitopsRejection, Rejection};
use crate::model::{ClusterState, EventKind, FAILED_BUILDS_KEPT, FailedBuild, cut_reason};

impl ClusterState {
    pub(super) fn change_automation(
        &mut self,
        command: &AutomationCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(command.feature()) {
            return Err(GitopsRejection::Unsupported.into());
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
                let is_news = receiver.error.is_some() != error.is_some();
                (receiver.error, receiver.heartbeat_error) = (error.clone(), heartbeat_error.clone());
                if is_news {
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
    pub(super) fn set_receivers(&mut self, declared: &BTreeMap<ReceiverName, ReceiverPolicy>) {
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
