//! How clients reach a VM's ports: their domains, and the choice of a replica.
//!
//! A flake writes these settings as keys of `ports.NAME`. Like the other [rollout settings](super::Rollout), they are not
//! part of the [spec](crate::Definition::spec), so changing them restarts nothing.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::definition::input::{duplicate, range, rule_broken};
use crate::definition::{Definition, Protocol, SpecError};
use crate::{Domain, Subnet};

/// The most domains in a cluster.
pub const DOMAINS_MAX: usize = 1000;
/// The most entries in a list of address ranges.
pub const SUBNETS_MAX: usize = 256;

/// The settings of a VM's ports that have any, by the port's name.
pub type Routes = BTreeMap<String, Route>;

/// How clients reach one port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Route {
    /// The names under which the ingress hosts serve this port over HTTP and HTTPS, such as `wiki.example.org` or
    /// `*.example.org`. Changing them restarts nothing.
    pub domains: Vec<Domain>,
    /// The addresses that may use the port's domains, such as `192.168.0.0/16`. If the list is empty, all may.
    pub allow_clients: BTreeSet<Subnet>,
    /// Whether a host sends the connections to the published port only to its own replicas while one is healthy. Those
    /// see the client's address.
    pub prefer_local: bool,
}

impl Route {
    /// The `Host` header of an HTTP check that sets none.
    pub fn host_name(&self) -> Option<&Domain> {
        self.domains.iter().find(|domain| !domain.is_wildcard())
    }
}

pub(super) fn validate(routes: &Routes, spec: &Definition) -> Result<(), SpecError> {
    for (name, route) in routes {
        let mut seen = BTreeSet::new();
        let key = |key: &str| format!("ports.{name}.{key}");
        let Some(port) = spec.ports.get(name) else {
            return rule_broken("ports".to_owned(), name, "no such port");
        };
        range(&key("domains"), route.domains.len() as u64, 0..=DOMAINS_MAX as u64)?;
        range(&key("allowClients"), route.allow_clients.len() as u64, 0..=SUBNETS_MAX as u64)?;
        if let Some(domain) = route.domains.iter().find(|domain| !seen.insert(*domain)) {
            return duplicate(key("domains"), domain);
        }
        match (route.domains.first(), route.allow_clients.first()) {
            (Some(domain), _) if port.protocol != Protocol::Tcp => {
                rule_broken(key("domains"), domain, "a domain needs a TCP port")?;
            }
            (None, Some(clients)) => rule_broken(key("allowClients"), clients, "this needs `domains`")?,
            (_, Some(clients)) if port.publish.is_some() => {
                rule_broken(
                    key("allowClients"),
                    clients,
                    "every client can reach a published port; remove `publish`",
                )?;
            }
            _ => {}
        }
        if route.prefer_local && port.publish.is_none() {
            return rule_broken(key("preferLocal"), &true, "this needs `publish`");
        }
    }
    Ok(())
}
