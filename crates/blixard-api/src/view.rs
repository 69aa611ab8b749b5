//! The words and formats in which the CLI and the dashboard show the API's values, and the filter for untrusted text.
//!
//! Layout and colour depend on the medium, so each program has its own. The functions here are pure.

mod data;
mod label;
mod rollback;
pub mod sanitize;
mod text;
mod units;

use std::collections::BTreeMap;

use blixard_model::alike::{self, Alike};
use blixard_model::definition::UpdateStrategy;
use blixard_model::{Definition, HostSettings};

use crate::v1::node_verdict::{Merit, Verdict};
use crate::v1::problem::Subject;
use crate::v1::{
    DeploymentRecord, IngressDomain, NodeVerdict, Problem, UsageResponse, VolumeUsage, WhoAmIResponse,
};

pub use blixard_model::text::count;
pub use data::{
    backup_reason, backups_left_behind, move_downtime, move_route, operation_note, operation_progress,
    operation_status, restore_preview, restore_source, short_backup_id, snapshot_note, snapshot_size,
};
pub use label::{HOST_DOWN, Label, node_status, severity, volume_use};
pub use rollback::{rollback_heading, rollback_preview};
pub use text::{cell, excerpt, indent_below, lines, one_line, truncate};
pub use units::{age, duration, mebibytes, size, size_of_mib, time_taken, utc};

/// The best other host, or why there is none.
pub fn drain_target(verdicts: Vec<NodeVerdict>, drained: &str, shows_all: bool) -> Result<String, String> {
    let mut refusals = Vec::new();
    // The scheduler lists eligible nodes first, by descending score, so the first eligible one is the best.
    for other in verdicts.into_iter().filter(|other| other.name != drained) {
        match other.verdict {
            Some(Verdict::Refusal(refusal)) => refusals.push((other.name, refusal)),
            _ => return Ok(other.name),
        }
    }
    if refusals.is_empty() {
        return Err("there is no other node".to_owned());
    }
    let mut parts = Vec::new();
    for group in alike::group(refusals, shows_all, |(_, reason)| alike::pattern(reason, &[])) {
        let others = group.others_text(|(node, _)| node).map(|others| format!(" ({others})"));
        let (node, reason) = group.first;
        parts.push(format!("{node}: {reason}{}", others.unwrap_or_default()));
    }
    Err(parts.join("; "))
}

/// The clients that may use a URL. A redirect is served to every address.
pub fn domain_clients(domain: &IngressDomain) -> &'static str {
    let route = domain.route.as_ref();
    let is_redirect = route.is_some_and(|route| !route.redirect_to.is_empty());
    let needs_sign_in = route.is_some_and(|route| !route.sign_in.is_empty());
    match (domain.allow_clients.is_empty() || is_redirect, needs_sign_in) {
        (true, false) => "all",
        (true, true) => "signed-in",
        (false, false) => "listed",
        (false, true) => "listed,signed-in",
    }
}

/// The name of the problem's node or VM. Empty for any other subject.
pub fn problem_subject(problem: &Problem) -> &str {
    match &problem.subject {
        Some(Subject::Node(name) | Subject::Vm(name)) => name,
        Some(Subject::Deployment(_)) | None => "",
    }
}

/// Groups the problems that say the same about different nodes or VMs.
pub fn group_problems(problems: Vec<Problem>, shows_all: bool) -> Vec<Alike<Problem>> {
    alike::group(problems, shows_all, |problem| {
        // A group names only nodes and VMs, so any other subject would be lost in it.
        if problem_subject(problem).is_empty() {
            return format!("{:?} {}", problem.subject, problem.summary);
        }
        let subject_kind = problem.subject.as_ref().map(std::mem::discriminant);
        let summary = alike::pattern(&problem.summary, &[problem_subject(problem)]);
        format!("{} {subject_kind:?} {summary}", problem.severity)
    })
}

fn field(name: &'static str, values: impl IntoIterator<Item = String>) -> Option<(&'static str, String)> {
    let values = Vec::from_iter(values);
    (!values.is_empty()).then(|| (name, one_line(&values.join(", "))))
}

/// A VM's LANs, IPv6 and switching, if it has them.
pub fn vm_settings(definition: &Definition) -> Vec<(&'static str, String)> {
    let network = definition.network.as_ref();
    let lans = network.into_iter().flat_map(|network| &network.lans).map(|(name, lan)| match &lan.mac {
        Some(mac) => format!("{name} ({mac})"),
        None => name.clone(),
    });
    let ipv6 = network.is_some_and(|network| network.ipv6).then(|| "outbound".to_owned());
    let strategy = (definition.update.strategy == UpdateStrategy::Switch).then(|| "switch".to_owned());
    [field("LANs", lans), field("IPv6", ipv6), field("Strategy", strategy)].into_iter().flatten().collect()
}

/// A host's LANs and its bridge, if it has them.
pub fn host_settings(settings: &HostSettings) -> Vec<(&'static str, String)> {
    let named = settings.lans.iter().map(|(name, interface)| format!("{name} ({interface})"));
    let lans = settings.lan.iter().cloned().chain(named);
    [field("LANs", lans), field("Bridge", settings.bridge.clone())].into_iter().flatten().collect()
}

/// The column `Use%` of df(1). Blocks that are reserved for root count as neither used nor available.
pub fn percent_full(volume: &VolumeUsage) -> u64 {
    let usable = volume.used_bytes.saturating_add(volume.available_bytes);
    volume.used_bytes.saturating_mul(100).div_ceil(usable.max(1))
}

/// The measurements of volumes, by `tenant/vm:volume`.
pub fn volume_usage(usage: UsageResponse) -> BTreeMap<String, VolumeUsage> {
    usage.vms.into_iter().flat_map(|vm| vm.volumes).map(|volume| (volume.volume.clone(), volume)).collect()
}

/// Number of digits of a short Git revision.
const COMMIT_DIGITS: usize = 8;

/// Shortens a Git revision, and keeps its suffix `-dirty`.
pub fn short_commit(commit: &str) -> String {
    let dirty = if commit.ends_with("-dirty") { "-dirty" } else { "" };
    format!("{commit:.COMMIT_DIGITS$}{dirty}")
}

/// The name of a deployment's flake, or its source if it has none.
pub fn flake_of(record: &DeploymentRecord) -> &str {
    if record.flake_name.is_empty() { &record.source } else { &record.flake_name }
}

/// The [`user_roles`] of the caller.
pub fn caller_roles(caller: &WhoAmIResponse) -> String {
    user_roles(caller.admin, &caller.roles)
}

/// A user's roles, such as `viewer in shop`.
pub fn user_roles(is_admin: bool, roles: &BTreeMap<String, String>) -> String {
    let roles: Vec<String> = roles.iter().map(|(tenant, role)| format!("{role} in {tenant}")).collect();
    match roles.as_slice() {
        _ if is_admin => "admin".to_owned(),
        [] => "no roles".to_owned(),
        roles => roles.join(", "),
    }
}

/// The parts of a node's score for a VM, such as `affinity (+50), has the closure`.
pub fn score_reasons(score: &Merit) -> String {
    let parts = [
        (score.preference, "preferred labels"),
        (score.affinity, "affinity"),
        (score.anti_affinity, "anti-affinity"),
        (score.replicas, "other replicas"),
        (score.history, if score.history < 0 { "failed there before" } else { "ran there last" }),
    ];
    let reasons = parts.iter().filter(|(points, _)| *points != 0);
    let reasons = reasons.map(|(points, reason)| format!("{reason} ({points:+})"));
    let closure = score.has_closure.then(|| "has the closure".to_owned());
    reasons.chain(closure).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentage_rounds_up() {
        let percent = |(used_bytes, available_bytes)| {
            percent_full(&VolumeUsage { used_bytes, available_bytes, ..VolumeUsage::default() })
        };
        assert_eq!([(1, 999), (5, 0), (0, 0)].map(percent), [1, 100, 0]);
    }
}
