//! The domains of VMs, and their certificates. Set only from state machine version 10.

mod certificate;
mod guard;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use blixard_model::settings::{Auth, HttpRoute, HttpRoutes, Route, Routes};
use blixard_model::{Domain, GuardedPorts, NodeId, Revision, Settings, Sha256Hash, VmId};
use serde::{Deserialize, Serialize};

pub use self::certificate::{CHAIN_MAX_BYTES, Certificate, Issued, OrderFailure, Origin};
pub(crate) use self::guard::{Cover, Exposure};
pub use self::guard::{Guard, GuardRule};
pub use self::policy::{Acme, CertificatePolicy, CertificateSupply, IngressPolicy};
use crate::model::{ClusterState, Deletion, Presence, ProxyReport, Role, Vm};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Ingress {
    pub policy: IngressPolicy,
    /// The settings of the ports, by the name of the VM or group. Only a contested domain occurs twice.
    pub routes: BTreeMap<VmId, Routes>,
    /// By the name for which they are issued. One that no domain uses stays until it expires.
    pub certificates: BTreeMap<Domain, Certificate>,
    /// The thumbprint of the ACME account's key (RFC 7638), with which any proxy can answer an HTTP challenge.
    pub thumbprint: Option<Sha256Hash>,
    /// The revision that last changed what the proxies serve.
    pub revision: Revision,
    /// The workload that serves each [`Site::location`] that an outgoing workload shares with its successor. Set only from
    /// version 11, like the next field.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub contested: BTreeMap<String, VmId>,
    /// The further settings of the ports in `routes`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub http: BTreeMap<VmId, HttpRoutes>,
    /// This and the following are by workload, and are set only from version 12.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub guarded_paths: BTreeMap<VmId, GuardedPorts>,
    /// The hash of the settings from which the routes come.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routed: BTreeMap<VmId, Sha256Hash>,
    /// The locations that are not served until the workload is healthy. A shorter path or a wildcard may get their requests.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub waiting: BTreeMap<VmId, BTreeSet<String>>,
    /// The guards of URLs that undoing would have opened. The workload's next successful deployment removes them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kept: BTreeMap<VmId, Vec<Guard>>,
    /// By port: the kept guards, and those of other generations that may still serve.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub further_guards: BTreeMap<VmId, BTreeMap<String, Vec<Guard>>>,
    /// The other names under which DNS and `auth.vm` find a renamed workload.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub aliases: BTreeMap<VmId, BTreeSet<VmId>>,
}

/// A domain or one of its paths, and where it leads.
#[derive(Debug, Clone, Copy)]
pub struct Site<'a> {
    pub domain: &'a Domain,
    /// The VM or group.
    pub workload: &'a VmId,
    /// The name of the port.
    pub port: &'a str,
    pub route: &'a Route,
    pub http: &'a HttpRoute,
    /// Empty for the whole domain.
    pub path: &'a str,
    /// The domain to which this one redirects.
    pub redirect: Option<&'a Domain>,
}

impl Site<'_> {
    pub fn location(&self) -> String {
        format!("{}{}", self.domain, self.path)
    }

    /// Whether the network map can describe it without a list of routes.
    pub fn is_plain(&self) -> bool {
        self.path.is_empty()
            && self.redirect.is_none()
            && self.http.auth.is_none()
            && self.http.speaks == PLAIN.speaks
    }
}

/// Stores a value, or removes the entry if the value is the default. Returns whether the map has changed.
pub(crate) fn store<T: Default + PartialEq>(map: &mut BTreeMap<VmId, T>, key: &VmId, value: T) -> bool {
    let has_changed = map.remove(key).unwrap_or_default() != value;
    if value != T::default() {
        map.insert(key.clone(), value);
    }
    has_changed
}

static PLAIN: LazyLock<HttpRoute> = LazyLock::new(HttpRoute::default);

impl Ingress {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// An ingress that has only these settings.
    pub(crate) fn of(workload: &VmId, settings: &Settings) -> Self {
        let mut ingress = Self::default();
        ingress.set_routes(workload, settings);
        ingress
    }

    pub(crate) fn set_routes(&mut self, workload: &VmId, settings: &Settings) {
        store(&mut self.routes, workload, settings.rollout.routes.clone());
        store(&mut self.http, workload, settings.data.http.clone());
        store(&mut self.guarded_paths, workload, settings.guarded_paths.clone());
    }

    /// The workloads to which a name leads. An alias counts while no workload has that name, or during the rename.
    pub fn named<'a>(&'a self, name: &VmId) -> Vec<&'a VmId> {
        let holder = self.routes.get_key_value(name).map(|(workload, _)| workload);
        let is_partner = |workload| self.aliases.get(name).is_some_and(|aliases| aliases.contains(workload));
        let renamed = self.aliases.iter().filter(|(workload, aliases)| {
            aliases.contains(name) && (holder.is_none() || is_partner(*workload))
        });
        holder.into_iter().chain(renamed.map(|(workload, _)| workload)).collect()
    }

    /// The other workload that serves a site's location.
    pub fn rival(&self, site: &Site<'_>) -> Option<&VmId> {
        if self.contested.is_empty() {
            return None;
        }
        self.contested.get(&site.location()).filter(|workload| *workload != site.workload)
    }

    pub fn is_waiting(&self, site: &Site<'_>) -> bool {
        self.waiting.get(site.workload).is_some_and(|locations| locations.contains(&site.location()))
    }

    pub fn http_of(&self, workload: &VmId, port: &str) -> &HttpRoute {
        self.http.get(workload).and_then(|routes| routes.get(port)).unwrap_or(&PLAIN)
    }

    /// The sites that a workload claims, even while another one still serves them.
    pub fn claims_of<'a>(&'a self, workload: &'a VmId) -> impl Iterator<Item = Site<'a>> {
        self.routes.get(workload).into_iter().flatten().flat_map(move |(port, route)| {
            let http = self.http_of(workload, port);
            http.locations(route).map(move |(domain, path, is_redirect)| {
                let redirect = is_redirect.then(|| route.host_name()).flatten();
                Site { domain, workload, port, route, http, path, redirect }
            })
        })
    }

    pub fn claims(&self) -> impl Iterator<Item = Site<'_>> {
        self.routes.keys().flat_map(|workload| self.claims_of(workload))
    }

    /// The sites that the proxies serve.
    pub fn sites(&self) -> impl Iterator<Item = Site<'_>> {
        self.claims().filter(|site| self.rival(site).is_none() && !self.is_waiting(site))
    }

    /// One site of each domain.
    pub fn domains(&self) -> impl Iterator<Item = Site<'_>> {
        let mut seen = BTreeSet::new();
        self.sites().filter(move |site| seen.insert(site.domain))
    }

    /// The workload that `auth` names and its domain, if that port can serve as a sign-in.
    pub fn sign_in(&self, user: &VmId, auth: &Auth) -> Option<(&VmId, &Domain)> {
        let workload = *self.named(&auth.workload(user.tenant())?).first()?;
        let domain = self.routes.get(workload)?.get(&auth.port)?.host_name()?;
        self.http_of(workload, &auth.port).auth.is_none().then_some((workload, domain))
    }

    /// The names of the certificates that some domain needs, and where each comes from.
    pub fn wanted(&self) -> BTreeMap<&Domain, CertificateSupply<'_>> {
        self.sites().filter_map(|site| self.policy.source_of(site.domain)).collect()
    }

    /// The record of a domain's certificate, with the certificate's name.
    pub fn certificate_of(&self, domain: &Domain) -> Option<(&Domain, &Certificate)> {
        self.certificates.get_key_value(self.policy.source_of(domain)?.0)
    }

    /// The certificate that the proxies present for a domain. After a change of the policy, the previous one serves until
    /// the next is issued.
    pub fn served(&self, domain: &Domain) -> Option<(&Domain, &Issued)> {
        let issued = |name: &Domain| {
            let (name, record) = self.certificates.get_key_value(name)?;
            Some((name, record.issued.as_ref()?))
        };
        let (wanted, _) = self.policy.source_of(domain)?;
        issued(wanted).or_else(|| issued(domain)).or_else(|| issued(&domain.wildcard()))
    }

    /// The address of a domain, with `https` if it has or will get a certificate.
    pub fn url_of(&self, domain: &Domain) -> String {
        format!("{}://{domain}", if self.policy.wants_https(domain) { "https" } else { "http" })
    }
}

/// What happened to a VM's domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IngressChange {
    RoutesSet,
    CertificateIssued { name: Domain },
    CertificateFailed { name: Domain, reason: String },
}

impl ClusterState {
    /// Every VM of a workload, also those that are being replaced or deleted.
    pub fn vms_of_workload<'a>(&'a self, workload: &'a VmId) -> impl Iterator<Item = (&'a VmId, &'a Vm)> {
        let has_prefix = |id: &VmId| {
            id.tenant() == workload.tenant() && id.name().as_str().starts_with(workload.name().as_str())
        };
        let candidates = self.vms.range(workload..).take_while(move |(id, _)| has_prefix(id));
        candidates.filter(move |(id, vm)| vm.rollout.group.as_ref().unwrap_or(id) == workload)
    }

    /// Whether a workload keeps its domains from other VMs. A deleted one does not.
    pub fn holds_domains(&self, workload: &VmId) -> bool {
        self.vms_of_workload(workload).any(|(_, vm)| vm.deletion == Deletion::Keep)
    }

    /// The hosts that have the ingress enabled and are not lost.
    pub fn ingress_hosts(&self) -> impl Iterator<Item = (NodeId, &ProxyReport)> {
        let is_present =
            |id: &NodeId| self.nodes.get(id).is_some_and(|node| node.presence == Presence::Present);
        let reports = self.network.reports.iter().filter(move |(id, _)| is_present(id));
        reports.filter_map(|(id, report)| Some((*id, report.proxy.as_ref()?)))
    }

    /// Whether a node may have the private keys of the certificates.
    pub fn may_terminate_tls(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| match &self.ingress.policy.nodes {
            Some(names) => names.contains(&node.name),
            None => node.roles.contains(&Role::Server),
        })
    }

    /// The fingerprints of all keys that a server or a backup needs.
    pub fn keys_in_use(&self) -> BTreeSet<Sha256Hash> {
        let issued = self.ingress.certificates.values().filter_map(|record| record.issued.as_ref());
        let derived = issued.filter_map(|issued| match issued.origin {
            Origin::Acme { key, .. } => Some(key),
            Origin::Secret { .. } => None,
        });
        self.secrets.keys_in_use().into_iter().chain(derived).collect()
    }
}
