//! Describes what a new policy changes, and warns about its consequences, for `blixard cluster apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use blixard_model::Sha256Hash;
use blixard_model::text::count;

use super::automation;
use super::state::{HostResource, Policy, QuotaResource, RateLimit, Tenant, TenantRole, User, UserName};
use crate::data::state::{BackupPolicy, Repository};
use crate::ingress::state::IngressPolicy;
use crate::model::ClusterState;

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
        if before.token_renewal_limit_ms != new.token_renewal_limit_ms {
            let [now, was] = [new, before].map(|policy| renewal(policy.token_renewal_limit_ms));
            lines.push(format!("~ token renewal: {now} (was {was})"));
        }
        if old.is_none() && lines.is_empty() {
            lines.push("+ policy without tenants or users".to_owned());
        }
        lines
    }
}

/// The lines of [`Policy::changes`], and those for the keys that are stored apart.
pub fn policy_changes(state: &ClusterState, new: &Policy) -> Vec<String> {
    let access = state.access_policy_after(new);
    let mut lines = access.map_or_default(|access| Policy::changes(state.access.policy.as_ref(), &access));
    let facts = |policy: &BackupPolicy| -> BTreeMap<String, Vec<String>> {
        let mut all: BTreeMap<_, _> =
            policy.all().map(|(key, _, repository)| (key, repository_facts(repository))).collect();
        if let Some((backup, facts)) = policy.cluster.as_ref().zip(all.get_mut("backup.repository")) {
            facts.push(format!("schedule {} in {}", backup.schedule.cron, backup.schedule.time_zone));
            facts.extend(backup.keep.rules().map(|(rule, count)| format!("keeps {count} {rule}")));
        }
        all
    };
    lines.extend(diff("repository", &facts(&state.data.policy), &facts(&new.backups()), |_, facts| {
        facts.clone()
    }));
    let old = state.gitops.iter().map(|(name, tracker)| (name.clone(), tracker.policy.clone())).collect();
    lines.extend(diff("gitops", &old, &new.gitops, |_, policy| automation::repository_facts(policy)));
    let old =
        state.receivers.iter().map(|(name, receiver)| (name.clone(), receiver.policy.clone())).collect();
    lines.extend(diff("notifications", &old, &new.notifications, |_, policy| {
        automation::receiver_facts(policy)
    }));
    let old = ingress_facts(&state.ingress.policy);
    let new = ingress_facts(&new.ingress);
    lines.extend(diff("ingress", &old, &new, |_, facts| facts.clone()));
    lines
}

fn ingress_facts(policy: &IngressPolicy) -> BTreeMap<String, Vec<String>> {
    let acme = policy.acme.as_ref().map(|acme| {
        let digest = acme.ca_certificate.as_ref().map(|pem| Sha256Hash::of(pem.as_bytes()).to_string());
        let trusted = digest.map(|digest| format!("trusts {digest:.19}"));
        let facts = [acme.email.clone(), acme.server.clone()].into_iter().chain(trusted);
        ("ACME account".to_owned(), facts.collect())
    });
    let certificates = policy.certificates.iter().map(|(name, certificate)| {
        let facts = [
            certificate.secret.as_ref().map(|secret| format!("in secret {secret}")),
            certificate.dns_provider.as_ref().map(|provider| format!("DNS provider {provider}")),
            certificate.environment_secret.as_ref().map(|secret| format!("variables in secret {secret}")),
            certificate.dns_resolver.as_ref().map(|resolver| format!("resolver {resolver}")),
            certificate.skip_propagation_check.then(|| "no propagation check".to_owned()),
        ];
        (format!("certificate {name}"), facts.into_iter().flatten().collect())
    });
    let nodes = policy.nodes.as_ref().map(|names| names.iter().map(ToString::to_string).collect());
    let nodes = nodes.map(|names| ("nodes".to_owned(), names));
    let proxies: Vec<_> = policy.trusted_proxies.iter().map(ToString::to_string).collect();
    let proxies = (!proxies.is_empty()).then(|| ("trusted proxies".to_owned(), proxies));
    let plain =
        policy.plain_http.iter().map(|domain| (format!("domain {domain}"), vec!["plain HTTP".to_owned()]));
    acme.into_iter().chain(certificates).chain(nodes).chain(proxies).chain(plain).collect()
}

fn ingress_warnings(state: &ClusterState, new: &Policy) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, secret) in new.ingress.secrets() {
        if !state.secrets.values.contains_key(secret) {
            warnings.push(format!(
                "the certificate for {name} needs the secret {secret}; run `blixard secret set {secret}`"
            ));
        }
        if new.users.values().any(|user| user.roles.get(secret.tenant()) == Some(&TenantRole::Deployer)) {
            let tenant = secret.tenant();
            warnings
                .push(format!("the deployers of tenant {tenant} can read and replace the secret {secret}"));
        }
    }
    let unknown = new.ingress.nodes.iter().flatten().filter(|name| state.node_by_name(name).is_none());
    warnings.extend(unknown.map(|name| format!("`ingress.nodes` names the unknown node {name}")));
    let loses = |domain| state.ingress.served(domain).is_some() && new.ingress.source_of(domain).is_none();
    for site in state.ingress.domains() {
        let workload = site.workload;
        let resource = HostResource::Domain(site.domain.clone());
        if new.tenants.get(workload.tenant()).is_some_and(|tenant| !tenant.allow.permits(&resource)) {
            warnings.push(format!("VM {workload} keeps {resource}, which the policy does not allow"));
        }
        warnings.extend(
            loses(site.domain).then(|| format!("{resource} loses its certificate, and has only plain HTTP")),
        );
    }
    warnings
}

fn repository_facts(repository: &Repository) -> Vec<String> {
    let Repository { url, secret, login_secret, host_key, region, upload_kib_per_second, check } = repository;
    let rate = upload_kib_per_second.map(|rate| format!("{rate} KiB/s"));
    let checks = (!check.is_default()).then(|| {
        let when = check.schedule.as_ref().map_or("on request".to_owned(), |schedule| {
            format!("at {} {}", schedule.cron, schedule.time_zone)
        });
        format!("1/{} of the data {when}", check.parts)
    });
    let optional = [
        ("login in secret", login_secret),
        ("host key", host_key),
        ("region", region),
        ("uploads at most", &rate),
        ("checks", &checks),
    ];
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
    let orphaned = state.data.protected.iter().filter_map(|(id, protected)| {
        let name = &protected.settings.backup.as_ref()?.to;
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
        list("image directories", &allow.image_directories),
        list("devices", &allow.devices),
        list("bridges", &allow.bridges),
        allow.lan.then(|| "the LAN".to_owned()),
        list("LANs", &allow.lans),
        list("accounts", &allow.accounts),
        list("shared volumes", &allow.shared_volumes),
        allow.preemption.then(|| "preemption".to_owned()),
        list("domains", &allow.domains),
        (!allow.egress.is_all()).then(|| format!("only egress \"{}\"", allow.egress)),
        list("networks", &allow.networks),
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
    facts.extend(
        user.token_renewal_limit_ms.map(|limit_ms| format!("token renewal {}", renewal(Some(limit_ms)))),
    );
    facts
}

fn list<T: Display>(name: &str, values: &BTreeSet<T>) -> Option<String> {
    let values: Vec<String> = values.iter().map(ToString::to_string).collect();
    (!values.is_empty()).then(|| format!("{name} {}", values.join(", ")))
}

fn renewal(limit_ms: Option<u64>) -> String {
    let Some(limit_ms) = limit_ms else { return "not set".to_owned() };
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (1000, "second")];
    let (size, unit) = units.into_iter().find(|(size, _)| limit_ms % size == 0).unwrap_or((1, "millisecond"));
    if limit_ms == 0 {
        "off".to_owned()
    } else {
        format!("up to {} after creation", count(limit_ms / size, unit))
    }
}

fn rate(limit: RateLimit) -> String {
    format!("{} per second with a burst of {}", count(limit.per_second, "call"), limit.burst)
}

/// The consequences of a new policy that an admin may not expect. None of them stops a VM.
pub fn policy_warnings(state: &ClusterState, new: &Policy) -> Vec<String> {
    let first = "members of the socket's group, and root on hosts that are not servers, lose access unless \
             a user's `logins` names them; root on a server stays an admin";
    let mut warnings = backup_warnings(state, &new.backups());
    warnings.extend(ingress_warnings(state, new));
    warnings.extend(automation::warnings(state, new));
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
        let name = &node.name;
        for (key, value) in new.fixed_labels(name) {
            if value.is_none() && node.label(&key).is_some() {
                warnings.push(format!(
                    "node {name} loses its label {key}, because the policy sets that key only on other nodes"
                ));
            }
        }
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
                let used = resource.describe(used);
                let quota = resource.amount(quota);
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
