//! The part of the network map that the proxies of the ingress follow.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::Protocol;
use blixard_types::{Domain, NodeId, Revision, Sha256Hash, Spec, Subnet, VmId};
use serde::{Deserialize, Serialize};

use super::map::{MapVm, NetworkMap};
use crate::model::ClusterState;
use crate::model::ingress::Site;

/// The settings that all proxies share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MapProxy {
    /// See [`crate::model::ingress::Ingress`].
    pub revision: Revision,
    pub thumbprint: Option<Sha256Hash>,
    pub trusted: BTreeSet<Subnet>,
    /// The hosts with a proxy that may have private keys.
    pub key_holders: BTreeSet<NodeId>,
    /// The hosts with a proxy that are not lost.
    pub hosts: BTreeSet<NodeId>,
}

/// Where a domain leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MapSite {
    /// The VM or group.
    #[serde(rename = "unit")]
    pub workload: VmId,
    /// The name of the port.
    pub port: String,
    /// The position in the port's list of domains.
    pub position: usize,
    /// The only clients that may use the domain. Empty for all.
    pub clients: BTreeSet<Subnet>,
    /// The name and the ID of the certificate, once there is one.
    pub certificate: Option<(Domain, Sha256Hash)>,
}

impl MapProxy {
    pub(super) fn of(state: &ClusterState) -> Self {
        let enabled = state.network.reports.iter().filter(|(_, report)| report.proxy.is_some());
        Self {
            revision: state.ingress.revision,
            thumbprint: state.ingress.thumbprint.filter(|_| state.ingress.policy.acme.is_some()),
            trusted: state.ingress.policy.trusted_proxies.clone(),
            key_holders: enabled.map(|(id, _)| *id).filter(|id| state.may_terminate_tls(*id)).collect(),
            hosts: state.ingress_hosts().map(|(id, _)| id).collect(),
        }
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

pub(super) fn sites_of(state: &ClusterState) -> BTreeMap<Domain, MapSite> {
    let entry = |Site { domain, workload, port, route }: Site<'_>| {
        let site = MapSite {
            workload: workload.clone(),
            port: port.to_owned(),
            position: route.domains.iter().position(|own| own == domain).unwrap_or_default(),
            clients: route.allow_clients.clone(),
            certificate: state.ingress.served(domain).map(|(name, issued)| (name.clone(), issued.id)),
        };
        (domain.clone(), site)
    };
    state.ingress.sites().map(entry).collect()
}

/// The guest's port for each name that has domains. While a deployment renames a port, the generations that it replaces
/// serve it under its number.
pub(super) fn served_ports(state: &ClusterState, workload: &VmId, spec: &Spec) -> BTreeMap<String, u16> {
    let routes = state.ingress.routes.get(workload).into_iter().flatten();
    let number = |spec: &Spec, name: &String| {
        spec.ports.get(name).filter(|port| port.protocol == Protocol::Tcp).map(|port| port.port)
    };
    let renamed = |name: &String| {
        let generations =
            state.vms_of_workload(workload).filter_map(|(_, vm)| vm.generations.values().next_back());
        let mut numbers = generations.filter_map(|newest| number(state.specs.get(&newest.spec)?, name));
        numbers.next().filter(|number| spec.ports.values().any(|port| port.port == *number))
    };
    let named = routes.filter(|(_, route)| !route.domains.is_empty()).map(|(name, _)| name);
    named.filter_map(|name| Some((name.clone(), number(spec, name).or_else(|| renamed(name))?))).collect()
}

impl MapVm {
    /// The VM's group, or the VM itself.
    pub(super) fn workload<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        self.group.as_ref().unwrap_or(id)
    }
}

impl NetworkMap {
    /// The first domain of a guest's port that is no wildcard.
    #[must_use]
    pub fn host_name(&self, id: &VmId, port: u16) -> Option<&Domain> {
        let vm = self.vms.get(id).filter(|vm| !vm.served.is_empty())?;
        let leads_here =
            |site: &MapSite| site.workload == *vm.workload(id) && vm.served.get(&site.port) == Some(&port);
        let found = self.sites.iter().filter(|(domain, site)| !domain.is_wildcard() && leads_here(site));
        found.min_by_key(|(_, site)| (&site.port, site.position)).map(|(domain, _)| domain)
    }

    /// The ID of each certificate that some domain uses, by its name.
    #[must_use]
    pub fn certificates(&self) -> BTreeMap<Domain, Sha256Hash> {
        self.sites.values().filter_map(|site| site.certificate.clone()).collect()
    }
}
