//! Guards: the `auth` and `allowClients` of a port, and those that outlast their definition. See docs/design/undo.md.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use blixard_model::definition::PathPrefix;
use blixard_model::path_set::{PathSet, is_below};
use blixard_model::settings::Auth;
use blixard_model::{Domain, Subnet, VmId};
use serde::{Deserialize, Serialize};

use super::{Ingress, Site};

/// A condition that some requests must meet. A request must pass every guard that applies to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    pub rule: GuardRule,
    /// Empty for all domains of the port.
    pub domains: BTreeSet<Domain>,
    pub paths: PathSet,
    /// Whether CORS preflights are exempt.
    #[serde(default, rename = "allowPreflight", skip_serializing_if = "std::ops::Not::not")]
    pub allow_preflight: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum GuardRule {
    Clients(BTreeSet<Subnet>),
    Auth(Auth),
}

/// When one guard takes the place of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cover {
    AnyGuard,
    /// It admits no further client.
    AsStrict,
}

/// Some URLs that have a guard in one set of routes, and are served without it in another.
#[derive(Debug, Clone)]
pub(crate) struct Exposure {
    /// The workload that has the guard, and its [`Site::location`].
    pub(crate) from: VmId,
    pub(crate) location: String,
    /// The workload and the port that lack it.
    pub(crate) to: VmId,
    pub(crate) port: String,
    /// It has one domain.
    pub(crate) guard: Guard,
}

impl GuardRule {
    pub const fn key(&self) -> &'static str {
        match self {
            Self::Clients(_) => "allowClients",
            Self::Auth(_) => "auth",
        }
    }

    fn is_as_strict_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Clients(admitted), Self::Clients(limit)) => {
                admitted.iter().all(|subnet| limit.iter().any(|wider| wider.contains(*subnet)))
            }
            // A client could set a header that is no longer listed.
            (Self::Auth(auth), Self::Auth(other)) => {
                auth.vm == other.vm
                    && auth.port == other.port
                    && auth.path == other.path
                    && auth.headers.is_superset(&other.headers)
            }
            _ => false,
        }
    }
}

impl Guard {
    /// The guards for a port's `allowClients` and `auth`, on all paths but the exceptions.
    pub(crate) fn of(clients: &BTreeSet<Subnet>, auth: Option<&Auth>) -> Vec<Self> {
        let guard = |rule, paths| Self { rule, domains: BTreeSet::new(), paths, allow_preflight: false };
        let of_clients =
            (!clients.is_empty()).then(|| guard(GuardRule::Clients(clients.clone()), PathSet::all()));
        let of_auth = auth.map(|auth| {
            guard(GuardRule::Auth(auth.clone()), PathSet::all().difference(&below(&auth.except)))
        });
        of_clients.into_iter().chain(of_auth).collect()
    }

    pub const fn auth(&self) -> Option<&Auth> {
        match &self.rule {
            GuardRule::Auth(auth) => Some(auth),
            GuardRule::Clients(_) => None,
        }
    }

    pub const fn clients(&self) -> Option<&BTreeSet<Subnet>> {
        match &self.rule {
            GuardRule::Clients(clients) => Some(clients),
            GuardRule::Auth(_) => None,
        }
    }

    pub fn applies_to(&self, domain: &Domain) -> bool {
        self.domains.is_empty() || self.domains.contains(domain) || self.domains.contains(&domain.wildcard())
    }

    fn narrowed(&self, domain: &Domain, paths: &PathSet) -> Self {
        Self {
            rule: self.rule.clone(),
            domains: [domain.clone()].into(),
            paths: self.paths.intersection(paths),
            allow_preflight: self.allow_preflight,
        }
    }

    fn is_as_strict_as(&self, other: &Self) -> bool {
        self.rule.is_as_strict_as(&other.rule) && (other.allow_preflight || !self.allow_preflight)
    }

    /// The part of the guard that `others` do not cover.
    pub(crate) fn without(mut self, others: &[Self], cover: Cover) -> Option<Self> {
        for other in others {
            let has_domains = other.domains.is_empty()
                || !self.domains.is_empty() && self.domains.iter().all(|domain| other.applies_to(domain));
            if has_domains && (cover == Cover::AnyGuard || other.is_as_strict_as(&self)) {
                self.paths = self.paths.difference(&other.paths);
            }
        }
        (!self.paths.is_empty()).then_some(self)
    }

    /// Adds the part that the list lacks. Guards that differ only in their domains become one.
    pub(crate) fn add_to(self, guards: &mut Vec<Self>) {
        let Some(rest) = self.without(guards, Cover::AsStrict) else { return };
        let is_alike = |guard: &&mut Self| {
            guard.rule == rest.rule
                && guard.paths == rest.paths
                && guard.allow_preflight == rest.allow_preflight
        };
        match guards.iter_mut().find(is_alike) {
            Some(guard) if rest.domains.is_empty() => guard.domains.clear(),
            Some(guard) => guard.domains.extend(rest.domains),
            None => guards.push(rest),
        }
    }
}

impl fmt::Display for Guard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = match &self.rule {
            GuardRule::Clients(clients) => abridged(clients),
            GuardRule::Auth(auth) => format!("VM {}", auth.vm),
        };
        write!(out, "`{}` ({value})", self.rule.key())?;
        if !self.domains.is_empty() {
            write!(out, " on {}", abridged(&self.domains))?;
        }
        if self.paths != PathSet::all() {
            write!(out, " for {}", self.paths)?;
        }
        if self.allow_preflight {
            write!(out, ", except for preflights")?;
        }
        Ok(())
    }
}

fn abridged(items: &BTreeSet<impl ToString>) -> String {
    const SHOWN: usize = 3;
    let shown = items.iter().take(SHOWN).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if items.len() > SHOWN { format!("{shown} and {} more", items.len() - SHOWN) } else { shown }
}

fn below(prefixes: &BTreeSet<PathPrefix>) -> PathSet {
    PathSet::below(prefixes.iter().map(PathPrefix::trimmed))
}

/// For each domain, its sites with the paths that lead to them.
struct Regions<'a>(BTreeMap<&'a Domain, Vec<(Site<'a>, PathSet)>>);

impl<'a> Regions<'a> {
    fn of(sites: impl Iterator<Item = Site<'a>>) -> Self {
        let mut domains = BTreeMap::<_, Vec<_>>::new();
        for site in sites {
            domains.entry(site.domain).or_default().push(site);
        }
        let regions = |sites: Vec<Site<'a>>| {
            let region = |site: &Site<'a>| {
                let longer = sites
                    .iter()
                    .map(|other| other.path)
                    .filter(|path| *path != site.path && is_below(path, site.path));
                (*site, PathSet::below([site.path]).difference(&PathSet::below(longer)))
            };
            sites.iter().filter(|site| site.redirect.is_none()).map(region).collect()
        };
        Self(domains.into_iter().map(|(domain, sites)| (domain, regions(sites))).collect())
    }

    fn serving(&self, domain: &Domain) -> &[(Site<'a>, PathSet)] {
        self.0.get(domain).or_else(|| self.0.get(&domain.wildcard())).map_or_default(Vec::as_slice)
    }
}

impl Ingress {
    /// The guards that a port's settings define.
    pub(crate) fn defined_guards(&self, workload: &VmId, port: &str) -> Vec<Guard> {
        let Some(route) = self.routes.get(workload).and_then(|routes| routes.get(port)) else {
            return Vec::new();
        };
        let mut guards = Guard::of(&route.allow_clients, self.http_of(workload, port).auth.as_ref());
        let Some(limits) = self.guarded_paths.get(workload).and_then(|ports| ports.get(port)) else {
            return guards;
        };
        for guard in &mut guards {
            guard.allow_preflight = limits.allow_preflight && guard.auth().is_some();
            let only = if guard.auth().is_some() { &limits.auth } else { &limits.clients };
            if !only.is_empty() {
                guard.paths = guard.paths.intersection(&below(only));
            }
        }
        guards
    }

    /// All guards in force on a port.
    pub fn guards(&self, workload: &VmId, port: &str) -> Vec<Guard> {
        let further = self.further_guards.get(workload).and_then(|ports| ports.get(port));
        self.defined_guards(workload, port)
            .into_iter()
            .chain(further.into_iter().flatten().cloned())
            .collect()
    }

    /// The guards that some requests for a site must pass.
    pub fn guards_of(&self, site: Site<'_>) -> Vec<Guard> {
        let mut guards = self.guards(site.workload, site.port);
        guards.retain(|guard| {
            site.redirect.is_none() && (guard.applies_to(site.domain) || site.domain.is_wildcard())
        });
        guards
    }

    /// The kept guards of a workload by port, for the URLs that it claims and does not guard itself.
    pub fn kept_guards(&self, workload: &VmId) -> BTreeMap<String, Vec<Guard>> {
        let mut ports = BTreeMap::<_, Vec<_>>::new();
        let Some(kept) = self.kept.get(workload) else { return ports };
        let regions = Regions::of(self.claims_of(workload));
        for (guard, domain) in
            kept.iter().flat_map(|guard| guard.domains.iter().map(move |domain| (guard, domain)))
        {
            for (site, paths) in regions.serving(domain) {
                let defined = self.defined_guards(workload, site.port);
                if let Some(rest) = guard.narrowed(domain, paths).without(&defined, Cover::AnyGuard) {
                    rest.add_to(ports.entry(site.port.to_owned()).or_default());
                }
            }
        }
        ports
    }

    /// The guards in force here whose URLs `after` serves, in the same tenant, without defining a guard that covers them.
    pub(crate) fn exposures(&self, after: &Self, cover: Cover) -> Vec<Exposure> {
        let old = Regions::of(self.sites());
        let new = Regions::of(after.sites());
        let mut exposures = Vec::new();
        for &domain in old.0.keys().chain(new.0.keys()).collect::<BTreeSet<_>>() {
            for (from, old_paths) in old.serving(domain) {
                let guards = self.guards(from.workload, from.port);
                let is_related = |to: &Site<'_>| {
                    to.workload.tenant() == from.workload.tenant()
                        && (is_below(to.path, from.path) || is_below(from.path, to.path))
                };
                for (to, new_paths) in
                    new.serving(domain).iter().filter(|(to, _)| !guards.is_empty() && is_related(to))
                {
                    let paths = old_paths.intersection(new_paths);
                    let defined = after.defined_guards(to.workload, to.port);
                    let applying = guards.iter().filter(|guard| guard.applies_to(domain));
                    let lost =
                        applying.filter_map(|guard| guard.narrowed(domain, &paths).without(&defined, cover));
                    exposures.extend(lost.map(|guard| Exposure {
                        from: from.workload.clone(),
                        location: from.location(),
                        to: to.workload.clone(),
                        port: to.port.to_owned(),
                        guard,
                    }));
                }
            }
        }
        exposures
    }
}
