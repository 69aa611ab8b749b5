//! The part of the network map that the proxies of the ingress follow.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_types::spec::{HttpRoute, Protocol, Speaks};
use blixard_types::{Domain, NodeId, Revision, Sha256Hash, Spec, Subnet, TenantName, VmId};
use serde::{Deserialize, Serialize};

use super::map::{MapVm, NetworkMap};
use crate::model::ClusterState;
use crate::model::ingress::{CertificateSupply, Ingress, Site};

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
    /// The VMs with `auth` that are [closed](MapVm::closed) as a whole, and not only on those ports.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub on_trial: BTreeSet<Ipv4Addr>,
    /// Whether the cluster records its nodes' IPv6 addresses.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub records_ipv6: bool,
}

/// Where a domain leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MapSite {
    /// The VM or group.
    #[serde(rename = "unit")]
    pub workload: VmId,
    /// The name of the port. Empty if older hosts cannot serve the domain, so that they answer 503.
    pub port: String,
    /// The position in the port's list of domains.
    pub position: usize,
    /// The only clients that may use the domain. Empty for all.
    pub clients: BTreeSet<Subnet>,
    /// The name and the ID of the certificate, once there is one.
    pub certificate: Option<(Domain, Sha256Hash)>,
    /// Whether the guest gets the HTTP challenges, because the cluster uses none for this domain.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub passes_challenges: bool,
    /// If there are any, they replace the first four fields. Older hosts ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<MapRoute>,
}

/// Where some paths of a domain lead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MapRoute {
    pub workload: VmId,
    pub port: String,
    pub position: usize,
    pub clients: BTreeSet<Subnet>,
    /// Has only the paths that the workload serves now.
    pub http: HttpRoute,
    pub redirect: Option<Domain>,
    /// The domain and the protocol of the port that `http.auth` names. `None` if it cannot serve as a sign-in.
    pub sign_in: Option<(Domain, Speaks)>,
}

impl MapSite {
    pub(super) fn routes(&self) -> Cow<'_, [MapRoute]> {
        if !self.routes.is_empty() {
            return Cow::Borrowed(&self.routes);
        }
        let Self { workload, port, position, clients, .. } = self.clone();
        vec![MapRoute {
            workload,
            port,
            position,
            clients,
            http: HttpRoute::default(),
            redirect: None,
            sign_in: None,
        }]
        .into()
    }
}

impl MapRoute {
    /// `sites` are paths of one domain that lead to one port.
    fn of(ingress: &Ingress, sites: &[Site<'_>]) -> Option<Self> {
        let &Site { domain, workload, port, route, http, redirect, .. } = sites.first()?;
        let mut http = if redirect.is_some() { HttpRoute::default() } else { http.clone() };
        http.redirect_from.clear();
        http.paths.retain(|path| sites.iter().any(|site| site.path == path.trimmed()));
        let sign_in = http.auth.as_ref().and_then(|auth| {
            let (workload, domain) = ingress.sign_in(workload, auth)?;
            Some((domain.clone(), ingress.http_of(workload, &auth.port).speaks))
        });
        Some(Self {
            workload: workload.clone(),
            port: port.to_owned(),
            position: route.domains.iter().position(|own| own == domain).unwrap_or(route.domains.len()),
            clients: route.allow_clients.clone(),
            http,
            redirect: redirect.cloned(),
            sign_in,
        })
    }
}

impl MapProxy {
    pub(super) fn of(state: &ClusterState) -> Self {
        let enabled = state.network.reports.iter().filter(|(_, report)| report.proxy.is_some());
        Self {
            revision: state.ingress.revision,
            thumbprint: state.ingress.thumbprint.filter(|_| state.ingress.policy.acme.is_some()),
            trusted: state.ingress.policy.trusted_proxies.clone(),
            key_holders: enabled.map(|(id, _)| *id).filter(|id| state.may_terminate_tls(*id)).collect(),
            on_trial: (state.data.trials.keys())
                .filter(|id| state.ingress.http.contains_key(state.workload_of(id)))
                .filter_map(|id| state.network.addresses.get(id).copied())
                .collect(),
            records_ipv6: state.network.range.is_some() && state.has(crate::model::Feature::Lans),
            hosts: state.ingress_hosts().map(|(id, _)| id).collect(),
        }
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

pub(super) fn sites_of(state: &ClusterState) -> BTreeMap<Domain, MapSite> {
    let (ingress, mut domains) = (&state.ingress, BTreeMap::<_, Vec<_>>::new());
    for site in ingress.sites() {
        domains.entry(site.domain).or_default().push(site);
    }
    let entry = |(domain, sites): (&Domain, Vec<Site<'_>>)| {
        let ports = sites.chunk_by(|one, next| {
            (one.workload, one.port, one.redirect) == (next.workload, next.port, next.redirect)
        });
        let routes: Vec<_> = ports.filter_map(|sites| MapRoute::of(ingress, sites)).collect();
        let MapRoute { workload, port, position, clients, http, .. } = routes.first()?.clone();
        let is_plain = sites.iter().all(Site::is_plain);
        let site = MapSite {
            workload,
            port: if is_plain { port } else { String::new() },
            position,
            clients,
            certificate: ingress.served(domain).map(|(name, issued)| (name.clone(), issued.id)),
            passes_challenges: !matches!(
                ingress.policy.source_of(domain),
                Some((_, CertificateSupply::Http(_)))
            ),
            routes: if is_plain && http == HttpRoute::default() { Vec::new() } else { routes },
        };
        Some((domain.clone(), site))
    };
    domains.into_iter().filter_map(entry).collect()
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
    /// Whether the VMs of a tenant may use this one.
    pub(crate) fn admits(&self, id: &VmId, tenant: &TenantName) -> bool {
        id.tenant() == tenant || self.allow_from.contains(tenant)
    }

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
        let rank = |site: &MapSite| {
            let routes = site.routes.iter().map(|own| (&own.workload, &own.port, own.position));
            let all = routes.chain([(&site.workload, &site.port, site.position)]);
            let own = all.filter(|(workload, name, _)| {
                *workload == vm.workload(id) && vm.served.get(*name) == Some(&port)
            });
            own.map(|(_, name, position)| (name.clone(), position)).min()
        };
        let named = self.sites.iter().filter(|(domain, _)| !domain.is_wildcard());
        named.filter_map(|(domain, site)| Some((rank(site)?, domain))).min().map(|(_, domain)| domain)
    }

    /// The TCP ports to which no other VM may connect. `None` if it may not connect to the VM at all.
    pub(super) fn closed_ports(&self, id: &VmId, vm: &MapVm) -> Option<BTreeSet<u16>> {
        if !vm.closed {
            return Some(BTreeSet::new());
        }
        let routes = self.sites.values().flat_map(|site| &site.routes);
        let guarded = routes.filter(|route| route.workload == *vm.workload(id) && route.http.auth.is_some());
        let ports: BTreeSet<_> = guarded.filter_map(|route| vm.served.get(&route.port).copied()).collect();
        (!ports.is_empty() && !self.proxy.on_trial.contains(&vm.address)).then_some(ports)
    }

    /// The ID of each certificate that some domain uses, by its name.
    #[must_use]
    pub fn certificates(&self) -> BTreeMap<Domain, Sha256Hash> {
        self.sites.values().filter_map(|site| site.certificate.clone()).collect()
    }
}
