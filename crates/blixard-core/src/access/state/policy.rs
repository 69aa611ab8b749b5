//! The policy: the value of the flake output `blixard.cluster`, and its validation.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use blixard_model::text::one_line;
use blixard_model::{GitopsName, NodeName, ReceiverName, TenantName};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Allow, NodePolicy, Quota, TenantRole, UserName, number};
use crate::data::state::{BackupPolicy, CLUSTER_TENANT, ClusterBackup, Repositories};
use crate::gitops::state::{GitopsPolicy, REPOSITORIES_MAX};
use crate::ingress::state::IngressPolicy;
use crate::notify::state::{RECEIVERS_MAX, ReceiverPolicy};

/// Maximum size of a policy's canonical JSON. It fits a few thousand users, and one Raft log entry.
pub const POLICY_MAX_BYTES: usize = 512 << 10;

/// The tenants, users, nodes, rate limit, repositories, certificates and notifications of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct Policy {
    /// The declared tenants. Any other tenant has no limits, and only admins can use it.
    pub tenants: BTreeMap<TenantName, Tenant>,
    pub users: BTreeMap<UserName, User>,
    /// The nodes whose labels are fixed. Requires state machine version 10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<NodeName, NodePolicy>,
    /// The rate limit of each user that has none of its own.
    pub rate_limit: RateLimit,
    /// How long after its creation a renewed token can be valid, for each user that has no limit of its own. Requires
    /// state machine version 10.
    #[serde(deserialize_with = "number::token_lifetime", skip_serializing_if = "Option::is_none")]
    pub token_renewal_limit_ms: Option<u64>,
    /// Each tenant's repositories, which need no declared tenant. Like the following keys, they require state machine
    /// version 10, and are stored apart from the rest.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_repositories: Repositories,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<ClusterBackup>,
    #[serde(skip_serializing_if = "IngressPolicy::is_empty")]
    pub ingress: IngressPolicy,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub gitops: BTreeMap<GitopsName, GitopsPolicy>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub notifications: BTreeMap<ReceiverName, ReceiverPolicy>,
}

/// The limits of a declared tenant. They apply to every deployer, including admins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct Tenant {
    pub quota: Quota,
    pub allow: Allow,
}

/// A declared user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct User {
    pub admin: bool,
    pub roles: BTreeMap<TenantName, TenantRole>,
    /// The Unix accounts that act as this user on the socket: `NAME` on any server, or `NAME@NODE`. `None` stands for
    /// the user's own name.
    pub logins: Option<BTreeSet<String>>,
    pub rate_limit: Option<RateLimit>,
    /// Replaces the policy's limit. 0 allows no renewal.
    #[serde(deserialize_with = "number::token_lifetime", skip_serializing_if = "Option::is_none")]
    pub token_renewal_limit_ms: Option<u64>,
}

impl User {
    /// The logins of this user, whose name is `name`.
    pub fn logins_of<'a>(&'a self, name: &'a UserName) -> impl Iterator<Item = &'a str> {
        let default_login = self.logins.is_none().then(|| name.as_str());
        self.logins.iter().flatten().map(String::as_str).chain(default_login)
    }
}

/// A token bucket for API calls, on each server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct RateLimit {
    #[serde(deserialize_with = "number::rate")]
    pub per_second: NonZeroU32,
    /// Number of calls that an idle user can make at once.
    #[serde(deserialize_with = "number::rate")]
    pub burst: NonZeroU32,
}

impl Default for RateLimit {
    fn default() -> Self {
        let nonzero = |number| NonZeroU32::new(number).unwrap_or(NonZeroU32::MIN);
        Self { per_second: nonzero(50), burst: nonzero(500) }
    }
}

/// Why a policy is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}", one_line(.key), one_line(.problem))]
pub struct PolicyError {
    /// The attribute path in the flake, such as `blixard.cluster.users.ci`.
    pub key: String,
    pub problem: String,
}

impl PolicyError {
    /// `key` is relative to `blixard.cluster`, and empty for the whole policy.
    pub(super) fn at(key: &str, problem: impl Into<String>) -> Self {
        let dot = if key.is_empty() { "" } else { "." };
        Self { key: format!("blixard.cluster{dot}{key}"), problem: problem.into() }
    }
}

impl Policy {
    /// Parses and validates the JSON of `blixard.cluster`.
    /// Returns the first problem and its key.
    pub fn parse(json: &str) -> Result<Self, PolicyError> {
        let json: Value = serde_json::from_str(json)
            .map_err(|error| PolicyError::at("", format!("invalid JSON: {error}")))?;
        if !json.is_object() {
            return Err(PolicyError::at("", "expected an attribute set"));
        }
        let policy: Self = serde_path_to_error::deserialize(&json).map_err(|error| {
            let key = error.path().to_string();
            PolicyError::at(key.trim_start_matches('.'), error.into_inner().to_string())
        })?;
        policy.validate()?;
        Ok(policy)
    }

    /// Parses the policy of a flake. Unlike a stored one, it keeps a tenant without `allow.egress` from private networks.
    pub fn parse_declared(json: &str) -> Result<Self, PolicyError> {
        let mut policy = Self::parse(json)?;
        let declared: Value = serde_json::from_str(json).unwrap_or_default();
        for (name, tenant) in &mut policy.tenants {
            if declared.pointer(&format!("/tenants/{name}/allow/egress")).is_none() {
                tenant.allow.egress = blixard_model::definition::Egress::Internet;
            }
        }
        Ok(policy)
    }

    /// The canonical JSON, which [`Policy::parse`] accepts.
    pub fn to_json(&self) -> String {
        // Serialisation cannot fail, because all map keys are strings.
        serde_json::to_string(self).unwrap_or_default()
    }

    pub fn backups(&self) -> BackupPolicy {
        BackupPolicy { repositories: self.backup_repositories.clone(), cluster: self.backup.clone() }
    }

    /// Whether a user exists under this policy.
    pub(crate) fn keeps(&self, user: UserName) -> bool {
        user == UserName::ADMIN || self.users.contains_key(&user)
    }

    fn validate(&self) -> Result<(), PolicyError> {
        let size = self.to_json().len();
        if size > POLICY_MAX_BYTES {
            let problem = format!("the policy has {size} bytes; the limit is {POLICY_MAX_BYTES}");
            return Err(PolicyError::at("", problem));
        }
        for (name, tenant) in &self.tenants {
            tenant.allow.validate(&format!("tenants.{name}.allow"))?;
        }
        if self.users.contains_key(&UserName::ADMIN) {
            return Err(PolicyError::at("users.admin", "the user admin is built in; choose another name"));
        }
        for (name, user) in &self.users {
            if let Some(tenant) = user.roles.keys().find(|tenant| !self.tenants.contains_key(*tenant)) {
                let problem = format!("tenant {tenant} is not declared; add `tenants.{tenant} = {{ }};`");
                return Err(PolicyError::at(&format!("users.{name}.roles.{tenant}"), problem));
            }
        }
        self.backups().validate().map_err(|(key, problem)| PolicyError::at(&key, problem))?;
        let mut used = self.tenants.keys().chain(self.backup_repositories.keys());
        if self.backup.is_some() && used.any(|name| name.as_str() == CLUSTER_TENANT) {
            let problem =
                format!("its secrets are in the tenant {CLUSTER_TENANT}, which the policy must not name");
            return Err(PolicyError::at("backup", problem));
        }
        self.ingress
            .validate()
            .map_err(|(key, problem)| PolicyError::at(&format!("ingress.{key}"), problem))?;
        if self.notifications.len() > RECEIVERS_MAX {
            return Err(PolicyError::at("notifications", format!("the limit is {RECEIVERS_MAX} entries")));
        }
        self.validate_gitops()?;
        self.validate_nodes()?;
        self.validate_logins()
    }

    fn validate_gitops(&self) -> Result<(), PolicyError> {
        if self.gitops.len() > REPOSITORIES_MAX {
            return Err(PolicyError::at("gitops", format!("the limit is {REPOSITORIES_MAX} entries")));
        }
        let mut locations = BTreeMap::new();
        for (name, repository) in &self.gitops {
            let invalid = |key, problem: &str| Err(PolicyError::at(&format!("gitops.{name}.{key}"), problem));
            if let Some((key, problem)) = repository.problem() {
                return invalid(key, problem);
            }
            let user = repository.user;
            let deploys =
                |user: &User| user.admin || user.roles.values().any(|role| *role == TenantRole::Deployer);
            if user != UserName::ADMIN && !self.users.get(&user).is_some_and(deploys) {
                let fix =
                    format!("add `users.{user}.roles.TENANT = \"deployer\";`, or choose the built-in admin");
                return invalid("user", &format!("user {user} cannot deploy; {fix}"));
            }
            if let Some(other) = locations.insert(repository.location(), name) {
                return invalid("url", &format!("gitops.{other} has the same URL, branch and directory"));
            }
        }
        Ok(())
    }

    fn validate_logins(&self) -> Result<(), PolicyError> {
        let mut owners = BTreeMap::new();
        for (name, user) in &self.users {
            let invalid = |problem| Err(PolicyError::at(&format!("users.{name}.logins"), problem));
            for login in user.logins_of(name) {
                if !is_login(login) {
                    return invalid(format!("{login:?} is not a login: expected NAME or NAME@NODE"));
                }
                if login == "root" {
                    return invalid(
                        "root on a server is always an admin; for a host, write root@NODE".into(),
                    );
                }
                if let Some(other) = owners.insert(login, name) {
                    return invalid(format!("the login {login} already belongs to user {other}"));
                }
            }
        }
        Ok(())
    }
}

fn is_login(text: &str) -> bool {
    let (account, node) = text.split_once('@').map_or((text, None), |(account, node)| (account, Some(node)));
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-$".contains(&byte);
    (1..=64).contains(&account.len())
        && account.bytes().all(plain)
        && node.is_none_or(|node| node.parse::<NodeName>().is_ok())
}
