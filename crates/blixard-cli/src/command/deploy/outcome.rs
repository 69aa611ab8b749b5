//! The result of a deployment in words. A VM that was reverted or never updated still serves, and is no outage.

use std::collections::{BTreeMap, BTreeSet};

use blixard_proto::split_console;
use blixard_proto::v1::Stage;
use blixard_proto::v1::deploy_event::StageReached;
use blixard_view::{Label as _, count, indent_below};

use super::progress::{Operation, is_good};
use crate::output::json;

/// The result of a deployment.
pub(super) struct Outcome {
    pub(super) operation: Operation,
    pub(super) deployment: json::Deployment,
    /// The last stage of each VM, in the order of `deployment.vms`.
    pub(super) stages: Vec<StageReached>,
    /// The VMs that have no host, and have not failed.
    pub(super) pending: BTreeSet<String>,
}

impl Outcome {
    /// The number of VMs that are neither healthy nor in another desired state.
    pub(super) fn unhealthy(&self) -> usize {
        self.stages.iter().filter(|vm| !is_good(vm.stage()) && vm.healthy_generation.is_none()).count()
    }

    /// Whether a VM that was not updated is healthy.
    pub(super) fn has_survivors(&self) -> bool {
        self.stages.iter().any(|vm| vm.healthy_generation.is_some())
    }

    /// Names the VMs and the number of the deployment, for the last line of a success.
    pub(super) fn subject(&self) -> String {
        let number = self.deployment.number.map(|number| format!(" (deployment {number})"));
        count(self.stages.len(), "VM") + &number.unwrap_or_default()
    }

    /// The last line of a successful deployment.
    pub(super) fn success(&self) -> String {
        let json::Deployment { number, vms, .. } = &self.deployment;
        if number.is_some() || vms.iter().any(|vm| vm.change != "unchanged") {
            return format!("{} {}", self.operation.past_tense(), self.subject());
        }
        format!("{} {} up to date", self.subject(), verb(vms.len()))
    }

    /// The health of each group that was not updated, and then each VM that was not. A healthy VM is left out if only
    /// `first_failure`, the failure of another VM, has kept it from its update.
    pub(super) fn report(&self, first_failure: &str) -> Vec<String> {
        let mut groups = BTreeMap::<&str, Vec<Option<u64>>>::new();
        let mut affected = BTreeSet::new();
        for (reached, vm) in
            self.stages.iter().zip(&self.deployment.vms).filter(|(reached, _)| !reached.group.is_empty())
        {
            let updated = (reached.stage() == Stage::Healthy).then_some(vm.generation);
            groups.entry(&reached.group).or_default().push(reached.healthy_generation.or(updated));
            affected.extend(reached.healthy_generation.map(|_| reached.group.as_str()));
        }
        let groups = groups.iter().filter(|(group, _)| affected.contains(*group));
        let vms = self.stages.iter().filter(|vm| !is_good(vm.stage())).filter_map(|vm| {
            let consequence = vm.detail.strip_suffix(first_failure).and_then(|rest| rest.strip_suffix(": "));
            match consequence.filter(|_| vm.healthy_generation.is_some()) {
                Some(_) if !vm.group.is_empty() => None,
                Some(consequence) => Some(stage_line(vm, false, consequence)),
                None => Some(stage_line(vm, self.pending.contains(&vm.vm), &without_repeats(&vm.detail))),
            }
        });
        groups.map(|(group, replicas)| group_line(group, replicas)).chain(vms).collect()
    }
}

pub(super) const fn verb(count: usize) -> &'static str {
    if count == 1 { "is" } else { "are" }
}

/// `replicas` has the generation of each replica that is healthy.
fn group_line(group: &str, replicas: &[Option<u64>]) -> String {
    let healthy: Vec<u64> = replicas.iter().flatten().copied().collect();
    let shared = healthy.first().filter(|first| healthy.iter().all(|other| other == *first));
    let on = shared.map(|generation| format!(" on generation {generation}")).unwrap_or_default();
    format!(
        "{group}: {} of {} {} healthy{on}",
        healthy.len(),
        count(replicas.len(), "replica"),
        verb(healthy.len())
    )
}

/// Keeps one round of console lines that only repeat, as those of a guest in a restart loop do.
fn without_repeats(detail: &str) -> String {
    let Some(console) = split_console(detail).1 else { return detail.to_owned() };
    let lines: Vec<&str> = console.lines().collect();
    let repeats =
        |period: &usize| lines.iter().zip(lines.iter().skip(*period)).all(|(line, other)| line == other);
    let Some(period) = (1..=lines.len() / 2).find(repeats) else { return detail.to_owned() };
    let round = lines.split_at(lines.len() - period).1.join("\n");
    format!("{}{round}", detail.strip_suffix(console).unwrap_or_default())
}

pub(super) fn stage_line(reached: &StageReached, is_pending: bool, detail: &str) -> String {
    let on = if reached.node.is_empty() { String::new() } else { format!(" on {}", reached.node) };
    let (status, separator) = match (reached.stage(), reached.healthy_generation) {
        (Stage::Unspecified, _) if reached.stage == 0 => ("no status was reported".to_owned(), ':'),
        (Stage::Failed, _) if is_pending => ("pending".to_owned(), ':'),
        (Stage::Failed, Some(_)) => ("healthy".to_owned(), ';'),
        (Stage::Waiting, Some(_)) => ("healthy, waiting".to_owned(), ':'),
        (Stage::Stopped, _) if reached.scheduled => ("scheduled".to_owned(), ':'),
        (Stage::Checking, _) => (format!("running{on}, checking health"), ':'),
        _ => (format!("{}{on}", reached.stage().label()), ':'),
    };
    let detail =
        if detail.is_empty() { String::new() } else { format!("{separator} {}", indent_below(detail, 2)) };
    format!("{}: {status}{detail}", reached.vm)
}
