//! Who may have a domain, and when a certificate is due.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::Protocol;
use blixard_model::settings::{DOMAINS_MAX, Routes};
use blixard_model::{Definition, Domain, SecretId, VmId};

use super::state::{Certificate, CertificateSupply, Ingress, Origin, Site};
use crate::access::state::HostResource;
use crate::model::command::DeployRollout;
use crate::model::rejection::{AccessRejection, IngressRejection as Refused, Rejection};
use crate::model::{ClusterState, Deletion, Feature, PROXY_PORTS};
use crate::rollout::rules::workloads_of;
use crate::time::UnixMillis;

impl ClusterState {
    /// The `routes`, `http` and `guarded_paths` of all workloads after a deployment of `vms`.
    pub fn routes_after<'a>(
        &self,
        vms: impl IntoIterator<Item = &'a VmId>,
        rollout: &'a DeployRollout,
    ) -> Ingress {
        if self.ingress.routes.is_empty() && rollout.routes.is_empty() {
            return Ingress::default();
        }
        let workloads = workloads_of(vms, &rollout.settings);
        let deployed: BTreeSet<&VmId> = workloads.into_iter().flat_map(<[_; 2]>::from).collect();
        let kept = self
            .ingress
            .routes
            .iter()
            .filter(|(workload, _)| !deployed.contains(workload) && self.holds_domains(workload));
        let new = rollout.routes.iter().filter(|(workload, _)| deployed.contains(workload));
        let mut after = Ingress::default();
        for (workload, routes) in kept.chain(new) {
            let http = if deployed.contains(workload) {
                rollout.data.settings.get(workload).map(|settings| &settings.http)
            } else {
                self.ingress.http.get(workload)
            };
            after.http.extend(
                http.filter(|routes| !routes.is_empty()).map(|routes| (workload.clone(), routes.clone())),
            );
            after.routes.insert(workload.clone(), routes.clone());
            let paths = if deployed.contains(workload) {
                &rollout.guarded_paths
            } else {
                &self.ingress.guarded_paths
            };
            after.guarded_paths.extend(paths.get(workload).map(|paths| (workload.clone(), paths.clone())));
        }
        after
    }

    /// Checks the domains that a deployment adds.
    pub fn check_routes<'a>(
        &self,
        vms: impl IntoIterator<Item = &'a VmId>,
        rollout: &'a DeployRollout,
    ) -> Result<(), Rejection> {
        crate::rules::refuse_first(self.route_refusals(vms, rollout))
    }

    pub(crate) fn route_refusals<'a>(
        &self,
        vms: impl IntoIterator<Item = &'a VmId>,
        rollout: &'a DeployRollout,
    ) -> Vec<Rejection> {
        let mut found = Vec::new();
        if rollout.routes.is_empty() {
            return found;
        }
        if !self.has(Feature::Ingress) {
            return vec![Refused::Unsupported.into()];
        }
        let after = self.routes_after(vms, rollout);
        let wanted = after.claims().count();
        if wanted > DOMAINS_MAX {
            return vec![Refused::TooMany { wanted }.into()];
        }
        let held: BTreeSet<_> =
            self.ingress.claims().map(|site| (site.domain, site.path, site.workload)).collect();
        let staying = after.claims().filter(|site| !self.is_workload_outgoing(site.workload));
        let (old, new): (Vec<Site<'_>>, Vec<_>) =
            staying.partition(|site| held.contains(&(site.domain, site.path, site.workload)));
        let mut owners: BTreeMap<_, _> =
            old.iter().map(|site| ((site.domain, site.path), site.workload)).collect();
        let all: Vec<_> = after.claims().collect();
        // The tenants of the names that each wildcard matches.
        let mut below: BTreeSet<_> =
            old.iter().map(|site| (site.domain.wildcard(), site.workload.tenant())).collect();
        for Site { domain, path, workload, .. } in new {
            let vm = workload.clone();
            let tenant = workload.tenant();
            if self.network.range.is_none() {
                found.push(Refused::NeedsNetwork { vm: vm.clone() }.into());
            }
            let resource = HostResource::Domain(domain.clone());
            let limits = self.access.policy.as_ref().and_then(|policy| policy.tenants.get(tenant));
            if limits.is_some_and(|limits| !limits.allow.permits(&resource)) {
                found.push(AccessRejection::NotAllowed { vm, resource }.into());
                continue;
            }
            // A name wins over a wildcard, so it would take the requests of another tenant.
            let wildcard = domain.wildcard();
            let is_foreign = owners.iter().any(|((name, _), owner)| **name == wildcard && owner.tenant() != tenant)
                // The paths of a domain share its cookies.
                || all.iter().any(|other| other.domain == domain && other.path != path && other.workload.tenant() != tenant)
                || below.iter().any(|(name, other)| name == domain && *other != tenant);
            let owner = owners.get(&(domain, path)).copied();
            if is_foreign || owner.is_some() {
                let owner = owner.filter(|owner| owner.tenant() == tenant).cloned().map(Box::new);
                let refused = match owner {
                    Some(owner) if !path.is_empty() => {
                        Refused::PathClaimed { vm, location: format!("{domain}{path}"), owner }
                    }
                    owner => Refused::Claimed { vm, domain: domain.clone(), owner },
                };
                found.push(refused.into());
                continue;
            }
            owners.insert((domain, path), workload);
            below.insert((wildcard, tenant));
        }
        found
    }

    /// Checks the sign-in of each deployed port, for the sake of a clear error. The proxies enforce it by themselves.
    pub fn sign_in_refusals(
        &self,
        specs: &BTreeMap<&VmId, &Definition>,
        rollout: &DeployRollout,
    ) -> Vec<Rejection> {
        let mut found = Vec::new();
        let mut after = self.routes_after(specs.keys().copied(), rollout);
        after.aliases.clone_from(&self.ingress.aliases);
        let workloads = workloads_of(specs.keys().copied(), &rollout.settings);
        // A new cluster would get no alias from this flake in time. Other flakes may have renamed their sign-in.
        for workload in workloads.values() {
            after.aliases.remove(*workload);
        }
        let spec_of = |workload: &VmId| {
            let deployed = specs.iter().find(|(id, _)| workloads.get(**id) == Some(&workload));
            deployed
                .map(|(_, spec)| (*spec).clone())
                .or_else(|| self.vms_of_workload(workload).find_map(|(_, vm)| self.target_spec(vm).cloned()))
        };
        for (vm, settings) in &rollout.data.settings {
            for auth in settings.http.values().filter_map(|route| route.auth.as_ref()) {
                let admits = |workload: &VmId| {
                    workload.tenant() == vm.tenant()
                        || spec_of(workload)
                            .and_then(|spec| spec.network)
                            .is_some_and(|network| network.allow_from.contains(vm.tenant()))
                };
                if !after.sign_in(vm, auth).is_some_and(|(workload, _)| admits(workload)) {
                    let sign_in = format!("port {:?} of {}", auth.port, auth.vm);
                    found.push(Refused::NoSignIn { vm: vm.clone(), sign_in }.into());
                }
            }
        }
        found
    }

    pub(crate) fn is_workload_outgoing(&self, workload: &VmId) -> bool {
        let mut members =
            self.vms_of_workload(workload).filter(|(_, vm)| vm.deletion == Deletion::Keep).peekable();
        members.peek().is_some() && members.all(|(id, _)| self.is_outgoing(id))
    }

    /// The ports that VMs would take from the ingress. A VM that has the port already keeps it, and so does its group.
    pub(crate) fn proxy_port_conflicts(&self, defined: &BTreeMap<&VmId, &Definition>) -> Vec<Refused> {
        let mut found = Vec::new();
        if self.network.reports.values().all(|report| report.proxy.is_none()) {
            return found;
        }
        let publishes = |spec: &Definition, port: u16| {
            spec.ports
                .values()
                .any(|declared| declared.protocol == Protocol::Tcp && declared.publish == Some(port))
        };
        for port in PROXY_PORTS {
            let Some((&vm, _)) = defined.iter().find(|(_, spec)| publishes(spec, port)) else { continue };
            if !self.vms.values().filter_map(|vm| self.target_spec(vm)).any(|spec| publishes(spec, port)) {
                found.push(Refused::PortInUse { vm: vm.clone(), port });
            }
        }
        found
    }

    pub(crate) fn check_not_for_certificates(&self, secret: &SecretId) -> Result<(), Refused> {
        let user = self.ingress.policy.secrets().find(|(_, used)| *used == secret);
        user.map_or(Ok(()), |(name, _)| {
            Err(Refused::SecretInUse { secret: secret.clone(), name: name.clone() })
        })
    }

    /// When the next attempt to obtain a certificate is due. `None` while a supplied one is current.
    pub fn certificate_due(
        &self,
        name: &Domain,
        source: CertificateSupply<'_>,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let unknown = Certificate::default();
        let record = self.ingress.certificates.get(name).unwrap_or(&unknown);
        let issued = if record.is_requested { None } else { record.issued.as_ref() };
        let wanted = match (source, issued.map(|issued| (issued, &issued.origin))) {
            (CertificateSupply::Secret(secret), Some((_, Origin::Secret { id, version })))
                if id == secret
                    && self.secrets.values.get(id).is_some_and(|current| current.version == *version) =>
            {
                return None;
            }
            // A rotation of the cluster key also replaces the keys that were derived from it.
            (
                CertificateSupply::Http(acme) | CertificateSupply::Dns(acme, _),
                Some((issued, Origin::Acme { server, key, .. })),
            ) if *server == acme.server && Some(*key) == self.secrets.key => issued.renewal_time(),
            _ => UnixMillis(0),
        };
        Some(wanted.max(record.earliest_attempt(self.present(now))))
    }

    /// The `Host` header for the HTTP checks of a guest's port.
    pub fn host_name_of(routes: &Routes, spec: &Definition, port: u16) -> Option<String> {
        let on_port = routes
            .iter()
            .filter(|(name, _)| spec.ports.get(*name).is_some_and(|declared| declared.port == port));
        on_port.filter_map(|(_, route)| route.host_name()).map(ToString::to_string).next()
    }
}
