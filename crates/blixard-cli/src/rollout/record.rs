//! Follows a deployment by its record, for commands that have not started it.

use std::collections::BTreeMap;

use blixard_api::v1::{DeploymentRecord, DeploymentStep, DeploymentStepStatus};
use blixard_view::{Label as _, one_line};

use super::promotion::{self, Unfinished};

/// A line for each VM whose step has changed, and one for a new status of a deployment that is still in progress.
pub(crate) fn changes(before: &DeploymentRecord, record: &DeploymentRecord) -> Vec<String> {
    let known: BTreeMap<_, _> = before.steps.iter().map(|step| (&step.vm, step)).collect();
    let is_changed = |step: &&DeploymentStep| {
        known.get(&step.vm).is_none_or(|old| (old.status, &old.reason) != (step.status, &step.reason))
    };
    let steps = record.steps.iter().filter(is_changed);
    let steps =
        steps.map(|step| with_reason(&format!("{}: {}", step.vm, step.status().label()), &step.reason));
    let has_news = record.status != before.status && record.ended_at_ms.is_none();
    steps.chain(has_news.then(|| status_line(record))).collect()
}

fn with_reason(text: &str, reason: &str) -> String {
    one_line(&if reason.is_empty() { text.to_owned() } else { format!("{text}: {reason}") })
}

pub(crate) fn status_line(record: &DeploymentRecord) -> String {
    with_reason(&format!("deployment {}: {}", record.number, record.status().label()), &record.reason)
}

/// Whether only `deployment promote` can continue the deployment.
pub(crate) fn awaits_promotion(record: &DeploymentRecord) -> bool {
    let unfinished = record.steps.iter().filter_map(|step| {
        let wait = match step.status() {
            DeploymentStepStatus::Waiting => Some(step.reason.as_str()),
            DeploymentStepStatus::Done
            | DeploymentStepStatus::Failed
            | DeploymentStepStatus::Skipped
            | DeploymentStepStatus::Superseded
            | DeploymentStepStatus::Reverted => return None,
            _ => None,
        };
        Some(Unfinished { vm: &step.vm, wait })
    });
    promotion::awaited(&unfinished.collect::<Vec<_>>()).is_some()
}
