//! Removes other tenants' names from texts such as the scheduler's reasons.

use blixard_model::TenantName;

use super::state::{Grants, TenantRole};
use crate::model::ClusterState;

const REPLACEMENT: &str = "(another tenant)";

/// Replaces each word `TENANT/…` whose tenant exists and is hidden from the caller.
pub fn redact(state: &ClusterState, grants: &Grants, text: &str) -> String {
    if grants.admin || !text.contains('/') {
        return text.to_owned();
    }
    let is_hidden = |word: &str| {
        let tenant = word.split_once('/').and_then(|(tenant, _)| tenant.parse::<TenantName>().ok());
        tenant.is_some_and(|tenant| !grants.has(&tenant, TenantRole::Viewer) && exists(state, &tenant))
    };
    let is_separator = |letter: char| !(letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '/'));
    let mut redacted = String::with_capacity(text.len());
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        redacted.push_str(if is_hidden(word) { REPLACEMENT } else { word });
        redacted.push_str(part.strip_prefix(word).unwrap_or_default());
    }
    redacted
}

fn exists(state: &ClusterState, tenant: &TenantName) -> bool {
    state.access.policy.as_ref().is_some_and(|policy| policy.tenants.contains_key(tenant))
        || state.vms.keys().chain(state.volumes.keys()).any(|vm| vm.tenant() == tenant)
}
