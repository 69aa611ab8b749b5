//! Roles, and the rules that give them to a caller.

use std::collections::BTreeMap;
use std::fmt;

use blixard_model::{NodeId, TenantName};
use serde::{Deserialize, Serialize};

use super::{RateLimit, UserName};
use crate::model::{ClusterState, Principal, Role};

/// A user's role in one tenant. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TenantRole {
    /// Lists VMs, volumes, events and the names of secrets.
    Viewer,
    /// Also reads logs, and starts and stops VMs.
    Operator,
    /// Also deploys, deletes, sets secrets and runs commands in guests.
    Deployer,
}

impl fmt::Display for TenantRole {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Deployer => "deployer",
        })
    }
}

/// The permissions of a caller. The default is none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants {
    /// An admin has every role in every tenant, and manages the cluster.
    pub admin: bool,
    pub roles: BTreeMap<TenantName, TenantRole>,
}

impl Grants {
    pub fn admin() -> Self {
        Self { admin: true, roles: BTreeMap::new() }
    }

    /// Whether the caller has at least this role in the tenant.
    pub fn has(&self, tenant: &TenantName, role: TenantRole) -> bool {
        self.admin || self.roles.get(tenant).is_some_and(|held| *held >= role)
    }

    /// Whether the caller has at least this role in every tenant to which `other` can deploy.
    pub fn covers(&self, other: &Self, role: TenantRole) -> bool {
        let mut tenants = other.roles.iter().filter(|(_, held)| **held == TenantRole::Deployer).peekable();
        self.admin
            || !other.admin && tenants.peek().is_some() && tenants.all(|(tenant, _)| self.has(tenant, role))
    }

    /// Whether the caller has at least this role in some tenant.
    pub fn has_anywhere(&self, role: TenantRole) -> bool {
        self.admin || self.roles.values().any(|held| *held >= role)
    }
}

impl ClusterState {
    /// The permissions of a principal under the current policy.
    pub fn grants(&self, by: Principal) -> Grants {
        let admin = match by {
            Principal::Named { user } => match self.declared_user(user) {
                Some(user) => return Grants { admin: user.admin, roles: user.roles.clone() },
                None => user == UserName::ADMIN,
            },
            Principal::User { .. } | Principal::Node { .. } if self.access.policy.is_none() => true,
            Principal::User { node, uid: 0 } | Principal::Node { node } => self.has_server_role(node),
            Principal::User { .. } | Principal::TokenHolder => false,
        };
        Grants { admin, roles: BTreeMap::new() }
    }

    /// The user that a Unix account on a node acts as. `NAME@NODE` takes precedence over `NAME`, which matches only on
    /// servers. Root on a server matches no user, so that no policy can take its rights away.
    pub fn user_of_login(&self, node: NodeId, login: &str) -> Option<UserName> {
        let policy = self.access.policy.as_ref()?;
        let on_server = self.has_server_role(node);
        if (on_server && login == "root") || login.contains('@') {
            return None;
        }
        let owner = |login: &str| {
            let mut users = policy.users.iter();
            users.find(|(name, user)| user.logins_of(name).any(|known| known == login)).map(|(name, _)| *name)
        };
        let on_node = owner(&format!("{login}@{}", self.nodes.get(&node)?.name));
        on_node.or_else(|| if on_server { owner(login) } else { None })
    }

    /// The rate limit of a user. `None` stands for a caller that is not a named user.
    pub fn rate_limit(&self, user: Option<UserName>) -> RateLimit {
        let user_limit = user.and_then(|user| self.declared_user(user)?.rate_limit);
        user_limit.or(self.access.policy.as_ref().map(|policy| policy.rate_limit)).unwrap_or_default()
    }

    /// Whether a user is declared or built in.
    pub fn has_user(&self, user: UserName) -> bool {
        user == UserName::ADMIN || self.declared_user(user).is_some()
    }

    fn declared_user(&self, user: UserName) -> Option<&super::User> {
        self.access.policy.as_ref()?.users.get(&user)
    }

    fn has_server_role(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.roles.contains(&Role::Server))
    }
}
