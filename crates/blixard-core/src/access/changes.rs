//! Describes what a new policy changes, and warns about its consequences, for `blixard cluster apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use blixard_types::text::count;

use crate::model::ClusterState;
use crate::model::access::{HostResource, Policy, QuotaResource, RateLimit, Tenant, User, UserName};
use crate::model::data::{BackupPolicy, Repository};

impl Policy {
    /// One line for each tenant, user or node that is added (`+`), changed (`~`) or removed (`-`). The list is empty only if
    /// the policies have the same effect.
    pub fn changes(old: Option<&Self>, new: &Self) -> Vec<String> {
        let empty = Self::default();
        let before = old.unwrap_or(&empty);
        let mut lines = diff("tenant", &before.tenants, &new.tenants, |_, tenant| tenant_facts(tenant));
        lines.extend(diff("user", &before.users, &new.users, user_facts));
        lines.extend(diff("node", &before.nodes, &new.nodes, |_, node| {
            node.labels.iter().map(|(key, value)| format!("label {key}={value}")).collect()
        }));
        if before.rate_limit != new.rate_limit {
            lines.push(format!("~ rate limit: {} (was {})", rate(new.rate_limit), rate(before.rate_limit)));
        }
        if old.is_none() && lines.is_empty() {
            lines.push("+ policy without tenants or users".to_owned());
        }
        lines
    }
}

/// The lines of [`Policy::changes`], and those for the backup repositories.
pub fn policy_changes(state: &ClusterState, new: &Policy) -> Vec<String> {
    let access = state.access_policy_after(new);
    let mut lines =
        access.map(|access| Policy::changes(state.access.policy.as_ref(), &access)).unwrap_or_default();
    let facts = |policy: &BackupPolicy| -> BTreeMap<String, Vec<String>> {
        let mut all: BTreeMap<_, _> =
            policy.all().map(|(key, _, repository)| (key, repository_facts(repository))).collect();
        if let Some((own, facts)) = policy.cluster.as_ref().zip(all.get_mut("backup.repository")) {
            facts.push(format!("schedule {} in {}", own.schedule.cron, own.schedule.time_zone));
            facts.extend(own.keep.rules().map(|(rule, count)| format!("keeps {count} {rule}")));
        }
        all
    };
    lines.extend(diff("repository", &facts(&state.data.policy), &facts(&new.backups()), |_, facts| {
        facts.clone()
    }));
    lines
}

fn repository_facts(Repository { url, secret, login_secret, host_key, region }: &Repository) -> Vec<String> {
    let optional = [("login in secret", login_secret), ("host key", host_key), ("region", region)];
    let optional =
        optional.into_iter().filter_map(|(name, value)| Some(format!("{name} {}", value.as_ref()?)));
    [url.clone(), format!("password in secret {secret}")].into_iter().chain(optional).collect()
}

fn backup_warnings(state: &ClusterState, new: &BackupPolicy) -> Vec<String> {
    let mut missing = BTreeSet::new();
    for (_, tenant, repository) in new.all() {
        missing
            .extend(repository.secrets(&tenant).filter(|secret| !state.secrets.values.contains_key(secret)));
    }
    let missing = missing
        .iter()
        .map(|secret| format!("backups need the secret {secret}; run `blixard secret set {secret}`"));
    let orphaned = state.data.protected.iter().filter_map(|(id, own)| {
        let name = &own.settings.backup.as_ref()?.to;
        new.repository(id.tenant(), name)
            .is_none()
            .then(|| format!("the backups of VM {id} fail without the repository {name}"))
    });
    missing.chain(orphaned).collect()
}

fn diff<K: Ord + Display, V>(
    kind: &str,
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    facts: impl Fn(&K, &V) -> Vec<String>,
) -> Vec<String> {
    let line = |name: &K| {
        let facts_in = |all: &BTreeMap<K, V>| all.get(name).map(|value| facts(name, value));
        let (old, Some(new)) = (facts_in(old), facts_in(new)) else {
            return Some(format!("- {kind} {name}"));
        };
        let Some(old) = old else {
            let colon = if new.is_empty() { "" } else { ": " };
            return Some(format!("+ {kind} {name}{colon}{}", new.join("; ")));
        };
        let added = new.iter().filter(|fact| !old.contains(fact)).cloned();
        let removed = old.iter().filter(|fact| !new.contains(fact)).map(|fact| format!("no longer {fact}"));
        let changed: Vec<String> = added.chain(removed).collect();
        (!changed.is_empty()).then(|| format!("~ {kind} {name}: {}", changed.join("; ")))
    };
    let names: BTreeSet<&K> = old.keys().chain(new.keys()).collect();
    names.into_iter().filter_map(line).collect()
}

fn tenant_facts(Tenant { quota, allow }: &Tenant) -> Vec<String> {
    let limit = |resource: QuotaResource| Some(format!("at most {}", resource.describe(quota.of(resource)?)));
    let allowed = [
        list("ports", &allow.ports),
        list("directories", &allow.directories),
        list("devices", &allow.devices),
        list("bridges", &allow.bridges),
        allow.lan.then(|| "the LAN".to_owned()),
        list("accounts", &allow.accounts),
        list("shared volumes", &allow.shared_volumes),
        allow.preemption.then(|| "preemption".to_owned()),
    ];
    let allowed = allowed.into_iter().flatten().map(|what| format!("allows {what}"));
    QuotaResource::ALL.into_iter().filter_map(limit).chain(allowed).collect()
}

fn user_facts(name: &UserName, user: &User) -> Vec<String> {
    let mut facts: Vec<String> = user.admin.then(|| "admin".to_owned()).into_iter().collect();
    facts.extend(user.roles.iter().map(|(tenant, role)| format!("{role} in {tenant}")));
    let logins: BTreeSet<&str> = user.logins_of(name).collect();
    if logins != BTreeSet::from([name.as_str()]) {
        facts.push(list("logins", &logins).unwrap_or_else(|| "without logins".to_owned()));
    }
    facts.extend(user.rate_limit.map(|limit| format!("limited to {}", rate(limit))));
    facts
}

fn list<T: Display>(name: &str, values: &BTreeSet<T>) -> Option<String> {
    let values: Vec<String> = values.iter().map(ToString::to_string).collect();
    (!values.is_empty()).then(|| format!("{name} {}", values.join(", ")))
}

fn rate(limit: RateLimit) -> String {
    format!("{} per second with a burst of {}", count(limit.per_second, "call"), limit.burst)
}

/// The consequences of a new policy that an admin may not expect. None of them stops a VM.
pub fn policy_warnings(state: &ClusterState, new: &Policy) -> Vec<String> {
    let first = "members of the socket's group, and root on hosts that are not servers, lose access unless \
             a user's `logins` names them; root on a server stays an admin";
    let mut warnings = backup_warnings(state, &new.backups());
    if state.access_policy_after(new).is_none() {
        return warnings;
    }
    warnings.extend(state.access.policy.is_none().then(|| first.to_owned()));
    warnings.extend(quota_warnings(state, new));
    warnings.extend(allow_warnings(state, new));
    let mut revoked: BTreeMap<UserName, usize> = BTreeMap::new();
    for token in state.access.tokens.values().filter(|token| !new.keeps(token.user)) {
        *revoked.entry(token.user).or_default() += 1;
    }
    let revokes = |(user, tokens)| format!("removing user {user} revokes {}", count(tokens, "token"));
    warnings.extend(revoked.into_iter().map(revokes));
    let is_unknown = |node: &str| !state.nodes.values().any(|known| known.name.as_str() == node);
    for (name, user) in &new.users {
        let nodes = user.logins_of(name).filter_map(|login| Some(login.split_once('@')?.1));
        let unknown = nodes.filter(|node| is_unknown(node));
        warnings.extend(unknown.map(|node| format!("user {name} has a login on the unknown node {node}")));
    }
    let unknown = new.nodes.keys().filter(|node| is_unknown(node.as_str()));
    warnings.extend(
        unknown.map(|node| format!("the labels of the unknown node {node} have no effect until it joins")),
    );
    for node in state.nodes.values() {
        let dropped = new
            .fixed_labels(&node.name)
            .into_iter()
            .filter(|(key, value)| value.is_none() && node.label(key).is_some());
        warnings.extend(dropped.map(|(key, _)| {
            format!(
                "node {} loses its label {key}, because the policy sets that key only on other nodes",
                node.name
            )
        }));
    }
    warnings
}

fn quota_warnings(state: &ClusterState, new: &Policy) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, used) in state.tenant_use() {
        let Some(tenant) = new.tenants.get(&name) else {
            if used.vms > 0 && state.access.policy.as_ref().is_none_or(|old| old.tenants.contains_key(&name))
            {
                let vms = count(used.vms, "VM");
                warnings.push(format!("tenant {name} has {vms} and is not declared: only admins can use it"));
            }
            continue;
        };
        for resource in QuotaResource::ALL {
            let used = used.of(resource);
            if let Some(quota) = tenant.quota.of(resource).filter(|quota| used > *quota) {
                let (used, quota) = (resource.describe(used), resource.amount(quota));
                warnings.push(format!("tenant {name} uses {used}, above its quota of {quota}"));
            }
        }
    }
    warnings
}

fn allow_warnings(state: &ClusterState, new: &Policy) -> Vec<String> {
    let mut warnings = Vec::new();
    for (id, vm) in &state.vms {
        let Some((tenant, spec)) = new.tenants.get(id.tenant()).zip(state.target_spec(vm)) else {
            continue;
        };
        let is_repeated = |resource: &HostResource| matches!(resource, HostResource::WritableDirectory(_));
        let used = HostResource::of(id, spec).into_iter();
        let outside = used.filter(|resource| !tenant.allow.permits(resource) && !is_repeated(resource));
        warnings.extend(
            outside.map(|resource| format!("VM {id} keeps {resource}, which the policy does not allow")),
        );
    }
    warnings
}
