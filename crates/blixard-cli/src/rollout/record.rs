//! Follows a deployment by its record, for commands that have not started it.

use std::collections::BTreeMap;

use blixard_api::v1::{DeploymentRecord, DeploymentStep, DeploymentStepStatus};
use blixard_api::view::{Label as _, one_line};

use super::promotion::{self, Unfinished};
use crate::output::repeats::{Repeats, VmLine};

/// Lines for the VMs whose steps have changed, and one for a new status of a deployment that is still in progress.
pub(crate) fn changes(
    before: &DeploymentRecord,
    record: &DeploymentRecord,
    repeats: &mut Repeats,
) -> Vec<String> {
    let known: BTreeMap<_, _> = before.steps.iter().map(|step| (&step.vm, step)).collect();
    let is_changed = |step: &&DeploymentStep| {
        known.get(&step.vm).is_none_or(|old| (old.status, &old.reason) != (step.status, &step.reason))
    };
    let vms = record.steps.len();
    let mut lines = Vec::new();
    for step in record.steps.iter().filter(is_changed) {
        let text = with_reason(&format!("{}: {}", step.vm, step.status().label()), &step.reason);
        lines.extend(repeats.stage(VmLine { vm: &step.vm, node: "", text }, vms));
    }
    let having = |status| record.steps.iter().filter(|step| step.status() == status).count();
    let failed = having(DeploymentStepStatus::Failed);
    lines.extend(repeats.progress(having(DeploymentStepStatus::Done) + failed, failed, vms));
    if record.status != before.status && record.ended_at_ms.is_none() {
        lines.push(status_line(record));
    }
    lines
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_of_a_large_group_are_counted() {
        let step = |index| DeploymentStep {
            vm: format!("a/web-{index}"),
            status: if index < 12 { DeploymentStepStatus::Done } else { DeploymentStepStatus::Waiting }
                .into(),
            ..DeploymentStep::default()
        };
        let record = DeploymentRecord { steps: (0..24).map(step).collect(), ..DeploymentRecord::default() };
        let lines = |shows_all| changes(&DeploymentRecord::default(), &record, &mut Repeats::new(shows_all));
        insta::assert_snapshot!(lines(false).join("\n"), @"
        a/web-0: done
        leaving out lines like those above; `-o wide` prints all
        a/web-12: waiting
        12 of 24 VMs are done
        ");
        assert_eq!(lines(true).len(), 24);
    }
}
