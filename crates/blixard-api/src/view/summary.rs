//! Short descriptions of flakes, users and placements.

use std::collections::BTreeMap;

use crate::v1::node_verdict::Merit;
use crate::v1::{DeploymentRecord, WhoAmIResponse};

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
