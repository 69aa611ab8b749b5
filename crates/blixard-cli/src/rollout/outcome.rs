//! The result of a deployment, as JSON and in words.
//!
//! A VM that was reverted or never updated still serves, and is no outage.

use std::collections::{BTreeMap, BTreeSet};

use blixard_api::v1::Stage;
use blixard_api::v1::deploy_event::StageReached;
use blixard_api::view::{Label as _, count, indent_below, one_line};
use blixard_model::codec::console::split_console;
use serde::Serialize;

use super::progress::{Operation, is_good};
use super::unlisted::Unlisted;
use crate::output::repeats::{VmLine, condense};
use crate::resources::vm::Port;

/// The JSON output of `blixard deploy`.
#[derive(Debug, Serialize)]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Deployment {
    /// The deployment's ID, as 32 hex digits.
    pub(crate) deployment: String,
    /// The number in `deployment list`. Omitted if nothing changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) number: Option<u64>,
    /// Whether every VM of the deployment reached its desired state.
    pub(crate) good: bool,
    /// The number to pass to `deployment promote`. Omitted unless `--until-promotion` has ended the command.
    #[serde(rename = "awaitingPromotion", skip_serializing_if = "Option::is_none")]
    pub(crate) awaiting_promotion: Option<u64>,
    pub(crate) vms: Vec<DeployedVm>,
    /// The deployed VMs that the flake no longer defines.
    pub(crate) unlisted: Vec<Unlisted>,
}

/// The result of a deployment for one VM.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeployedVm {
    pub(crate) vm: String,
    pub(crate) generation: u64,
    /// How the deployment changed the VM: added, changed, unchanged.
    pub(crate) change: &'static str,
    /// The VM's final rollout stage: healthy, stopped, failed or superseded; null if no status was reported.
    pub(crate) stage: Option<&'static str>,
    pub(crate) node: Option<String>,
    /// Why the VM's rollout failed.
    pub(crate) detail: Option<String>,
    /// The generation with which a VM is healthy although its rollout waits or has failed. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) healthy_generation: Option<u64>,
    /// The VM's IPv4 address in the cluster network.
    pub(crate) address: Option<String>,
    pub(crate) dns_name: Option<String>,
    /// The ports of a VM that has an address.
    pub(crate) ports: Vec<Port>,
}

/// The result of a deployment.
pub(crate) struct Outcome {
    pub(crate) operation: Operation,
    pub(crate) deployment: Deployment,
    /// The last stage of each VM, in the order of `deployment.vms`.
    pub(crate) stages: Vec<StageReached>,
    /// The VMs that have no host, and have not failed.
    pub(crate) pending: BTreeSet<String>,
    /// Whether VMs with equal results each get a line.
    pub(crate) shows_all: bool,
    /// The line with the time of each stage.
    pub(crate) times: Option<String>,
}

impl Outcome {
    /// The number of VMs that are neither healthy nor in another desired state.
    pub(crate) fn unhealthy(&self) -> usize {
        self.stages.iter().filter(|vm| !is_good(vm.stage()) && vm.healthy_generation.is_none()).count()
    }

    pub(crate) fn has_failure(&self) -> bool {
        self.stages.iter().any(|vm| matches!(vm.stage(), Stage::Failed | Stage::Superseded))
    }

    /// Whether a VM that was not updated is healthy.
    pub(crate) fn has_survivors(&self) -> bool {
        self.stages.iter().any(|vm| vm.healthy_generation.is_some())
    }

    /// Names the VMs and the number of the deployment, for the last line of a success.
    pub(crate) fn subject(&self) -> String {
        let number = self.deployment.number.map(|number| format!(" (deployment {number})"));
        count(self.stages.len(), "VM") + &number.unwrap_or_default()
    }

    /// The last line of a successful deployment.
    pub(crate) fn success(&self) -> String {
        let Deployment { number, vms, .. } = &self.deployment;
        if let Operation::Scale(replicas) = self.operation {
            let replicas = count(replicas, "replica");
            return number.map_or_else(
                || format!("the group already has {replicas}"),
                |number| format!("scaled to {replicas} (deployment {number})"),
            );
        }
        if number.is_some() || vms.iter().any(|vm| vm.change != "unchanged") {
            return format!("{} {}", self.operation.past_tense(), self.subject());
        }
        format!("{} {} up to date", self.subject(), verb(vms.len()))
    }

    /// The health of each group that was not updated, and then each VM that was not. A healthy VM is left out if only
    /// `first_failure`, the failure of another VM, has kept it from its update.
    pub(crate) fn report(&self, first_failure: &str) -> Vec<String> {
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
            let is_healthy_again = vm.healthy_generation.is_some();
            let text = match consequence {
                Some(_) if is_healthy_again && !vm.group.is_empty() => return None,
                Some(consequence) if is_healthy_again => stage_line(vm, false, consequence),
                _ => stage_line(vm, self.pending.contains(&vm.vm), &without_repeats(&vm.detail)),
            };
            Some(VmLine { vm: &vm.vm, node: &vm.node, text })
        });
        let vms = condense(vms.collect(), self.shows_all);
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
    let on = shared.map_or_default(|generation| format!(" on generation {generation}"));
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
        (Stage::Starting, _) if reached.switches => {
            return format!("{}: switching{on}", reached.vm);
        }
        (Stage::Checking, _) => (format!("running{on}, checking health"), ':'),
        _ => (format!("{}{on}", reached.stage().label()), ':'),
    };
    let detail =
        if detail.is_empty() { String::new() } else { format!("{separator} {}", indent_below(detail, 2)) };
    format!("{}: {status}{detail}", reached.vm)
}

/// The addresses and URLs of deployed VMs, and then a warning for each conflict on their ports.
pub(super) fn address_lines(vms: &[DeployedVm], shows_all: bool) -> impl Iterator<Item = String> {
    let conflicts: BTreeSet<_> =
        vms.iter().flat_map(|vm| &vm.ports).flat_map(|port| &port.conflicts).collect();
    let warnings = conflicts.into_iter().map(|conflict| format!("warning: {}", one_line(conflict)));
    // Replicas share their URLs.
    let urls: BTreeSet<_> = vms.iter().flat_map(|vm| &vm.ports).flat_map(|port| &port.urls).collect();
    let urls = urls.into_iter().map(|url| format!("URL: {}", one_line(url)));
    condense(vms.iter().filter_map(address_line).collect(), shows_all).into_iter().chain(urls).chain(warnings)
}

/// The line with a deployed VM's DNS name, address and published ports, if the VM has an address.
fn address_line(vm: &DeployedVm) -> Option<VmLine<'_>> {
    let name = vm.dns_name.as_ref()?;
    let address = vm.address.as_ref()?;
    let mut line = format!("{}: {name} ({address})", vm.vm);
    let published: Vec<String> =
        vm.ports.iter().filter(|port| port.publish.is_some()).map(ToString::to_string).collect();
    if !published.is_empty() {
        let scope = if vm.ports.iter().all(|port| port.conflicts.is_empty()) { " on every host" } else { "" };
        line.push_str(&format!(", published{scope}: {}", published.join(", ")));
    }
    Some(VmLine { vm: &vm.vm, node: "", text: one_line(&line) })
}
