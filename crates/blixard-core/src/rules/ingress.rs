//! Who may have a domain, and when a certificate is due.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::spec::{DOMAINS_MAX, Protocol, Routes};
use blixard_types::{Domain, SecretId, Spec, VmId};

use crate::model::access::HostResource;
use crate::model::command::DeployRollout;
use crate::model::ingress::{Certificate, CertificateSupply, Origin, Site, sites};
use crate::model::rejection::{AccessRejection, IngressRejection as Refused, Rejection};
use crate::model::{ClusterState, Deletion, Feature, PROXY_PORTS};
use crate::rules::groups::workloads_of;
use crate::time::UnixMillis;

impl ClusterState {
    /// The routes of all workloads after a deployment of `vms`.
    pub fn routes_after<'a>(
        &self,
        vms: impl IntoIterator<Item = &'a VmId>,
        rollout: &'a DeployRollout,
    ) -> BTreeMap<VmId, Routes> {
        if self.ingress.routes.is_empty() && rollout.routes.is_empty() {
            return BTreeMap::new();
        }
        let workloads = workloads_of(vms, &rollout.settings);
        let deployed: BTreeSet<&VmId> = workloads.into_iter().flat_map(<[_; 2]>::from).collect();
        let kept = self
            .ingress
            .routes
            .iter()
            .filter(|(workload, _)| !deployed.contains(workload) && self.holds_domains(workload));
        let new = rollout.routes.iter().filter(|(workload, _)| deployed.contains(workload));
        kept.chain(new).map(|(workload, routes)| (workload.clone(), routes.clone())).collect()
    }

    /// Checks the domains that a deployment adds.
    pub fn check_routes<'a>(
        &self,
        vms: impl IntoIterator<Item = &'a VmId>,
        rollout: &'a DeployRollout,
    ) -> Result<(), Rejection> {
        if rollout.routes.is_empty() {
            return Ok(());
        }
        if !self.has(Feature::Ingress) {
            return Err(Refused::Unsupported.into());
        }
        let after = self.routes_after(vms, rollout);
        let wanted = sites(&after).count();
        if wanted > DOMAINS_MAX {
            return Err(Refused::TooMany { wanted }.into());
        }
        let held: BTreeSet<_> =
            sites(&self.ingress.routes).map(|site| (site.domain, site.workload)).collect();
        let staying = sites(&after).filter(|site| !self.is_workload_outgoing(site.workload));
        let (old, new): (Vec<Site<'_>>, Vec<_>) =
            staying.partition(|site| held.contains(&(site.domain, site.workload)));
        let mut owners: BTreeMap<&Domain, &VmId> =
            old.iter().map(|site| (site.domain, site.workload)).collect();
        // The tenants of the names that each wildcard matches.
        let mut below: BTreeSet<_> =
            old.iter().map(|site| (site.domain.wildcard(), site.workload.tenant())).collect();
        for Site { domain, workload, .. } in new {
            let (vm, tenant) = (workload.clone(), workload.tenant());
            if self.network.range.is_none() {
                return Err(Refused::NeedsNetwork { vm }.into());
            }
            let resource = HostResource::Domain(domain.clone());
            let limits = self.access.policy.as_ref().and_then(|policy| policy.tenants.get(tenant));
            if limits.is_some_and(|limits| !limits.allow.permits(&resource)) {
                return Err(AccessRejection::NotAllowed { vm, resource }.into());
            }
            // A name wins over a wildcard, so it would take the requests of another tenant.
            let wildcard = domain.wildcard();
            let is_foreign = owners.get(&wildcard).is_some_and(|owner| owner.tenant() != tenant)
                || below.iter().any(|(name, other)| name == domain && *other != tenant);
            let owner = owners.insert(domain, workload);
            if is_foreign || owner.is_some() {
                let owner = owner.filter(|owner| owner.tenant() == tenant).cloned().map(Box::new);
                return Err(Refused::Claimed { vm, domain: domain.clone(), owner }.into());
            }
            below.insert((wildcard, tenant));
        }
        Ok(())
    }

    pub(crate) fn is_workload_outgoing(&self, workload: &VmId) -> bool {
        let mut members =
            self.vms_of_workload(workload).filter(|(_, vm)| vm.deletion == Deletion::Keep).peekable();
        members.peek().is_some() && members.all(|(id, _)| self.is_outgoing(id))
    }

    /// Checks that no VM takes a port from the ingress. A VM that has the port already keeps it, and so does its group.
    pub(crate) fn check_proxy_ports(&self, defined: &BTreeMap<&VmId, &Spec>) -> Result<(), Refused> {
        if self.network.reports.values().all(|report| report.proxy.is_none()) {
            return Ok(());
        }
        let publishes = |spec: &Spec, port: u16| {
            spec.ports.values().any(|own| own.protocol == Protocol::Tcp && own.publish == Some(port))
        };
        for port in PROXY_PORTS {
            let Some((&vm, _)) = defined.iter().find(|(_, spec)| publishes(spec, port)) else { continue };
            if !self.vms.values().filter_map(|vm| self.target_spec(vm)).any(|spec| publishes(spec, port)) {
                return Err(Refused::PortInUse { vm: vm.clone(), port });
            }
        }
        Ok(())
    }

    pub(crate) fn check_not_for_certificates(&self, secret: &SecretId) -> Result<(), Refused> {
        let user = self.ingress.policy.secrets().find(|(_, used)| *used == secret);
        user.map_or(Ok(()), |(name, _)| {
            Err(Refused::SecretInUse { secret: secret.clone(), name: name.clone() })
        })
    }

    /// When the next attempt to obtain a certificate is due. `None` while a supplied one is current.
    pub fn certificate_due(&self, name: &Domain, source: CertificateSupply<'_>) -> Option<UnixMillis> {
        let unknown = Certificate::default();
        let record = self.ingress.certificates.get(name).unwrap_or(&unknown);
        let issued = record.issued.as_ref().filter(|_| !record.is_requested);
        let wanted = match (source, issued.map(|issued| (issued, &issued.origin))) {
            (CertificateSupply::Secret(secret), Some((_, Origin::Secret { id, version })))
                if id == secret && self.secrets.values.get(id).is_some_and(|now| now.version == *version) =>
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
        Some(wanted.max(record.earliest_attempt()))
    }

    /// The `Host` header for the HTTP checks of a guest's port.
    pub fn host_name_of(routes: &Routes, spec: &Spec, port: u16) -> Option<String> {
        let on_port =
            routes.iter().filter(|(name, _)| spec.ports.get(*name).is_some_and(|own| own.port == port));
        on_port.filter_map(|(_, route)| route.host_name()).map(ToString::to_string).next()
    }
}
