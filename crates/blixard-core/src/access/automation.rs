//! Describes the repositories and receivers of a policy, for `blixard cluster apply`.

use std::collections::BTreeSet;

use blixard_model::Sha256Hash;

use super::state::{Policy, TenantRole};
use crate::gitops::state::GitopsPolicy;
use crate::model::ClusterState;
use crate::notify::state::ReceiverPolicy;

pub(super) fn repository_facts(policy: &GitopsPolicy) -> Vec<String> {
    let keys = |what: &str, keys: &[String]| {
        let hash = Sha256Hash::of(keys.join("\n").as_bytes()).to_string();
        (!keys.is_empty()).then(|| format!("{} ({hash:.15})", blixard_model::text::count(keys.len(), what)))
    };
    let facts = [
        Some(policy.url.clone()),
        Some(format!("branch {}", policy.branch)),
        (!policy.directory.is_empty()).then(|| format!("directory {}", policy.directory)),
        Some(format!("as user {}", policy.user)),
        policy.prune.then(|| "prunes".to_owned()),
        policy.credential_secret.as_ref().map(|secret| format!("credential in secret {secret}")),
        policy.credential_for_inputs.then(|| "also for inputs".to_owned()),
        keys("host key", &policy.known_hosts),
        keys("signer", &policy.signers),
        (policy.interval_ms != 60_000).then(|| format!("every {} ms", policy.interval_ms)),
        Some(format!("at most {} MiB", policy.max_size_mib)),
    ];
    facts.into_iter().flatten().collect()
}

pub(super) fn receiver_facts(policy: &ReceiverPolicy) -> Vec<String> {
    let heartbeat =
        policy.heartbeat_url_secret.as_ref().map(|secret| format!("heartbeat in secret {secret}"));
    let facts = [format!("format {}", policy.format.name()), format!("URL in secret {}", policy.url_secret)];
    facts.into_iter().chain(heartbeat).collect()
}

pub(super) fn warnings(state: &ClusterState, new: &Policy) -> Vec<String> {
    let credentials = new.gitops.iter().filter_map(|(name, repository)| {
        Some((format!("gitops.{name}"), repository.credential_secret.as_ref()?))
    });
    let urls = new.notifications.iter().flat_map(|(name, receiver)| {
        receiver.secrets().map(move |secret| (format!("notifications.{name}"), secret))
    });
    let mut warnings = BTreeSet::new();
    for (key, secret) in credentials.chain(urls) {
        if !state.secrets.values.contains_key(secret) {
            warnings.insert(format!("`{key}` needs the secret {secret}; run `blixard secret set {secret}`"));
        }
        let tenant = secret.tenant();
        if new.users.values().any(|user| user.roles.get(tenant) == Some(&TenantRole::Deployer)) {
            warnings
                .insert(format!("the deployers of tenant {tenant} can read and replace the secret {secret}"));
        }
    }
    warnings.into_iter().collect()
}
