//! The part of the network map that the proxies of the ingress follow.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_model::settings::{HttpRoute, Speaks};
use blixard_model::{Definition, Domain, NodeId, Revision, Sha256Hash, Subnet, TenantName, VmId};
use serde::{Deserialize, Serialize};

use super::map::{MapVm, NetworkMap};
use crate::ingress::state::{CertificateSupply, Cover, Guard, Ingress, Site};
use crate::model::{ClusterState, Feature};

/// The settings that all proxies share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MapProxy {
    /// See [`crate::ingress::state::Ingress`].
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
    /// Whether the guest must get no request in plain HTTP, also while there is no certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_https: bool,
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
    /// If there are any, they replace `clients`, `http.auth` and `sign_in`, which are then at least as strict for older hosts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<MapGuard>,
    /// The other side of a rename in progress. Its replicas get requests too, so that its canaries are tested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partner: Option<VmId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MapGuard {
    pub guard: Guard,
    /// Like [`MapRoute::sign_in`].
    pub sign_in: Option<(Domain, Speaks)>,
    /// The workloads that answer for the sign-in. There are two while it is renamed.
    pub servers: Vec<VmId>,
}

impl MapGuard {
    fn of(ingress: &Ingress, user: &VmId, guard: Guard) -> Self {
        let sign_in = guard.auth().and_then(|auth| {
            let (workload, domain) = ingress.sign_in(user, auth)?;
            Some((domain.clone(), ingress.http_of(workload, &auth.port).speaks))
        });
        let name = guard.auth().and_then(|auth| auth.workload(user.tenant()));
        let servers = match name {
            Some(name) if sign_in.is_some() => ingress.named(&name).into_iter().cloned().collect(),
            _ => Vec::new(),
        };
        Self { guard, sign_in, servers }
    }
}

/// The range from which no client connects.
const NO_CLIENT: &str = "0.0.0.0/32";

impl MapSite {
    pub(crate) fn routes(&self) -> Cow<'_, [MapRoute]> {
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
            guards: Vec::new(),
            partner: None,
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
        let mut entry = Self {
            workload: workload.clone(),
            port: port.to_owned(),
            position: route.domains.iter().position(|name| name == domain).unwrap_or(route.domains.len()),
            clients: route.allow_clients.clone(),
            http,
            redirect: redirect.cloned(),
            sign_in: None,
            guards: Vec::new(),
            partner: None,
        };
        if redirect.is_none() {
            entry.partner = partner_of(ingress, sites.first()?).cloned();
            let guards = ingress.guards(workload, port).into_iter();
            entry.set_guards(guards.map(|guard| MapGuard::of(ingress, workload, guard)).collect());
        }
        Some(entry)
    }

    /// An older host applies one guard of each kind to the whole port. If there are more, it admits no client.
    fn set_guards(&mut self, guards: Vec<MapGuard>) {
        let mut sign_ins = guards.iter().filter(|entry| entry.guard.auth().is_some());
        if let Some(first) = sign_ins.next() {
            self.http.auth = first.guard.auth().cloned();
            self.sign_in.clone_from(&first.sign_in);
        }
        let mut lists = guards.iter().filter_map(|entry| entry.guard.clients());
        self.clients = lists.next().cloned().unwrap_or_default();
        if lists.next().is_some() || sign_ins.next().is_some() {
            self.clients = NO_CLIENT.parse().into_iter().collect();
        }
        if self.all_guards() != guards {
            self.guards = guards;
        }
    }

    pub(crate) fn all_guards(&self) -> Vec<MapGuard> {
        if !self.guards.is_empty() {
            return self.guards.clone();
        }
        let entry = |guard: Guard| {
            let sign_in = guard.auth().zip(self.sign_in.clone());
            let servers =
                sign_in.iter().filter_map(|(auth, _)| auth.workload(self.workload.tenant())).collect();
            MapGuard { sign_in: sign_in.map(|(_, target)| target), servers, guard }
        };
        Guard::of(&self.clients, self.http.auth.as_ref()).into_iter().map(entry).collect()
    }
}

/// The workload with which a site's own one shares its names, if the site's route and guards suit that one too.
fn partner_of<'a>(ingress: &'a Ingress, site: &Site<'_>) -> Option<&'a VmId> {
    ingress.aliases.get(site.workload)?.iter().find(|other| {
        let route = ingress.routes.get(*other).and_then(|routes| routes.get(site.port));
        let http = ingress.http_of(other, site.port);
        let guards = ingress.guards(site.workload, site.port);
        let is_covered = |guard: Guard| {
            Guard { domains: site.route.domains.iter().cloned().collect(), ..guard }
                .without(&guards, Cover::AsStrict)
                .is_none()
        };
        ingress.aliases.get(*other).is_some_and(|names| names.contains(site.workload))
            && route.is_some_and(|route| route.domains == site.route.domains)
            && http.paths == site.http.paths
            && http.speaks == site.http.speaks
            && ingress.guards(other, site.port).into_iter().all(is_covered)
    })
}

impl MapProxy {
    pub(super) fn of(state: &ClusterState) -> Self {
        let enabled = state.network.reports.iter().filter(|(_, report)| report.proxy.is_some());
        Self {
            revision: state.ingress.revision,
            thumbprint: state.ingress.policy.acme.as_ref().and(state.ingress.thumbprint),
            trusted: state.ingress.policy.trusted_proxies.clone(),
            key_holders: enabled.map(|(id, _)| *id).filter(|id| state.may_terminate_tls(*id)).collect(),
            on_trial: (state.data.trials.keys())
                .filter(|id| state.is_closed_for_trial(id))
                .filter(|id| {
                    state.ingress.http.contains_key(state.workload_of(id))
                        || MapVm::of(state, id).is_some_and(|vm| !vm.details.signed_in.is_empty())
                })
                .filter_map(|id| state.network.addresses.get(id).copied())
                .collect(),
            records_ipv6: state.network.range.is_some(),
            hosts: state.ingress_hosts().map(|(id, _)| id).collect(),
        }
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

pub(super) fn sites_of(state: &ClusterState) -> BTreeMap<Domain, MapSite> {
    let ingress = &state.ingress;
    let mut domains = BTreeMap::<_, Vec<_>>::new();
    for site in ingress.sites() {
        domains.entry(site.domain).or_default().push(site);
    }
    let entry = |(domain, sites): (&Domain, Vec<Site<'_>>)| {
        let ports = sites.chunk_by(|site, next| {
            (site.workload, site.port, site.redirect) == (next.workload, next.port, next.redirect)
        });
        let routes: Vec<_> = ports.filter_map(|sites| MapRoute::of(ingress, sites)).collect();
        let MapRoute { workload, port, position, clients, http, guards, partner, .. } =
            routes.first()?.clone();
        let is_plain = sites.iter().all(Site::is_plain) && http.auth.is_none();
        let needs_no_routes =
            is_plain && guards.is_empty() && partner.is_none() && http == HttpRoute::default();
        let uses_http_challenge =
            matches!(ingress.policy.source_of(domain), Some((_, CertificateSupply::Http(_))));
        let site = MapSite {
            workload,
            port: if is_plain { port } else { String::new() },
            position,
            clients,
            certificate: ingress.served(domain).map(|(name, issued)| (name.clone(), issued.id)),
            passes_challenges: !uses_http_challenge,
            needs_https: state.has(Feature::PlainHttp) && ingress.policy.wants_https(domain),
            routes: if needs_no_routes { Vec::new() } else { routes },
        };
        Some((domain.clone(), site))
    };
    domains.into_iter().filter_map(entry).collect()
}

/// The guest's port for each name that has domains.
pub(super) fn served_ports(
    state: &ClusterState,
    workload: &VmId,
    spec: &Definition,
) -> BTreeMap<String, u16> {
    let routes = state.ingress.routes.get(workload).into_iter().flatten();
    let named = routes.filter(|(_, route)| !route.domains.is_empty()).map(|(name, _)| name);
    named.filter_map(|name| Some((name.clone(), state.served_port(workload, spec, name)?))).collect()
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
    pub fn host_name(&self, id: &VmId, port: u16) -> Option<&Domain> {
        let vm = self.vms.get(id).filter(|vm| !vm.served.is_empty())?;
        let rank = |site: &MapSite| {
            let routes = site.routes.iter().map(|route| (&route.workload, &route.port, route.position));
            let all = routes.chain([(&site.workload, &site.port, site.position)]);
            let matching = all.filter(|(workload, name, _)| {
                *workload == vm.workload(id) && vm.served.get(*name) == Some(&port)
            });
            matching.map(|(_, name, position)| (name.clone(), position)).min()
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
        let served = guarded.filter_map(|route| vm.served.get(&route.port));
        let ports: BTreeSet<_> = served.chain(&vm.details.signed_in).copied().collect();
        (!ports.is_empty() && !self.proxy.on_trial.contains(&vm.address)).then_some(ports)
    }

    /// The ID of each certificate that some domain uses, by its name.
    pub fn certificates(&self) -> BTreeMap<Domain, Sha256Hash> {
        self.sites.values().filter_map(|site| site.certificate.clone()).collect()
    }
}
