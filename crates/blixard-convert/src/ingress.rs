//! Converts domains and the state of their certificates to their client API form.

use blixard_core::ingress::state::{CertificateSupply, Guard, IngressChange, Site};
use blixard_core::model::{ClusterState, Deletion, Vm};
use blixard_core::network::map::MapVm;
use blixard_core::status::ingress::{certificate_problem, guard_notes, sign_in_problem};
use blixard_core::time::UnixMillis;

use crate::v1::{self, CertificateSource};

/// Converts a domain.
pub fn domain_view(state: &ClusterState, site: Site<'_>, now: UnixMillis) -> v1::IngressDomain {
    let Site { domain, workload, port, route, path, .. } = site;
    let guards = state.ingress.guards_of(site);
    let clients = guards.iter().find_map(Guard::clients).unwrap_or(&route.allow_clients);
    let source = state.ingress.policy.source_of(domain);
    let replicas: Vec<_> =
        state.vms_of_workload(workload).filter(|(_, vm)| vm.deletion == Deletion::Keep).collect();
    let serves = |id, vm: &Vm| {
        let served = MapVm::of(state, id)
            .filter(|entry| entry.healthy)
            .and_then(|entry| entry.served.get(port).copied());
        served.is_some_and(|port| {
            vm.diagnosis().is_none_or(|diagnosis| !diagnosis.closed_ports.contains_key(&port))
        })
    };
    let due = source.and_then(|(name, source)| state.certificate_due(name, source, now));
    v1::IngressDomain {
        domain: domain.to_string(),
        url: state.ingress.url_of(domain) + path,
        vm: workload.to_string(),
        port: port.to_owned(),
        replicas: replicas.len() as u64,
        healthy_replicas: replicas.iter().filter(|(id, vm)| serves(id, vm)).count() as u64,
        allow_clients: clients.iter().map(ToString::to_string).collect(),
        source: match source {
            None => CertificateSource::None,
            Some((_, CertificateSupply::Http(_))) => CertificateSource::Http01,
            Some((_, CertificateSupply::Dns(..))) => CertificateSource::Dns01,
            Some((_, CertificateSupply::Secret(_))) => CertificateSource::Secret,
        }
        .into(),
        expires_at_ms: state.ingress.served(domain).map_or(0, |(_, issued)| issued.not_after.0),
        next_attempt_at_ms: due.map_or(0, |due| due.max(now).0),
        error: certificate_problem(state, domain, now).unwrap_or_default(),
        route: Some(route_view(state, site)),
    }
}

fn route_view(state: &ClusterState, site: Site<'_>) -> v1::IngressRoute {
    let guards = state.ingress.guards_of(site);
    let sign_in = guards.iter().find_map(Guard::auth).and_then(|auth| auth.workload(site.workload.tenant()));
    v1::IngressRoute {
        redirect_to: site.redirect.map_or_default(ToString::to_string),
        sign_in: sign_in.map_or_default(|vm| vm.to_string()),
        guard_notes: guard_notes(state, site),
        error: sign_in_problem(state, site).unwrap_or_default(),
    }
}

/// The kind and the detail of an event.
pub(super) fn change_view(change: &IngressChange) -> (&'static str, String) {
    match change {
        IngressChange::RoutesSet => ("domains-set", String::new()),
        IngressChange::CertificateIssued { name } => ("certificate-issued", name.to_string()),
        IngressChange::CertificateFailed { name, reason } => {
            ("certificate-failed", format!("{name}: {reason}"))
        }
    }
}
