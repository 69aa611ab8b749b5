//! Converts domains and the state of their certificates to their client API form.

use blixard_core::model::ingress::{IngressChange, Site, Source};
use blixard_core::model::{ClusterState, Deletion, Vm};
use blixard_core::network::map::MapVm;
use blixard_core::time::UnixMillis;
use blixard_types::Domain;

use crate::v1::{self, CertificateSource};

/// Why a domain has no valid certificate, or will not get its next one.
#[must_use]
pub fn certificate_problem(state: &ClusterState, domain: &Domain, now: UnixMillis) -> Option<String> {
    let ingress = &state.ingress;
    if ingress.policy.source_of(domain).is_none() {
        let fix = format!("set `blixard.cluster.ingress.certificates.\"{domain}\".dnsProvider`");
        return ingress.policy.acme.as_ref().map(|_| format!("a wildcard needs a DNS challenge: {fix}"));
    }
    let error = ingress.certificate_of(domain).and_then(|(_, record)| record.error.clone());
    error.or_else(|| {
        let (_, issued) = ingress.served(domain)?;
        // An order is due at two thirds of the lifetime, and a supplied certificate needs a person.
        let is_late =
            issued.not_after.since(now) < issued.not_after.since(issued.not_before).min(84 * 86_400_000) / 6;
        let when = if issued.not_after <= now { "has expired" } else { "expires soon" };
        is_late.then(|| format!("the certificate {when}"))
    })
}

/// What keeps the ingress as a whole from working, each with its fix.
#[must_use]
pub fn ingress_problems(state: &ClusterState) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, proxy) in state.ingress_hosts() {
        let name = state.name_of(id);
        problems.extend(proxy.problem.as_ref().map(|problem| format!("{name}: {problem}")));
        if !state.may_terminate_tls(id) && !state.ingress.wanted().is_empty() {
            problems.push(format!(
                "{name}: it may have no certificates: list it in `blixard.cluster.ingress.nodes`"
            ));
        }
    }
    if state.ingress_hosts().next().is_none() && state.ingress.sites().next().is_some() {
        problems.push(
            "no host serves the domains: set `services.blixard.ingress.enable = true` on one".to_owned(),
        );
    }
    problems
}

/// Converts a domain.
#[must_use]
pub fn domain_view(state: &ClusterState, site: Site<'_>, now: UnixMillis) -> v1::IngressDomain {
    let Site { domain, unit, port, route } = site;
    let source = state.ingress.policy.source_of(domain);
    let replicas: Vec<_> = state.vms_of_unit(unit).filter(|(_, vm)| vm.deletion == Deletion::Keep).collect();
    let serves = |id, vm: &Vm| {
        let served = MapVm::of(state, id)
            .filter(|entry| entry.healthy)
            .and_then(|entry| entry.served.get(port).copied());
        served.is_some_and(|port| {
            vm.diagnosis().is_none_or(|diagnosis| !diagnosis.closed_ports.contains_key(&port))
        })
    };
    let due = source.and_then(|(name, source)| state.certificate_due(name, source));
    v1::IngressDomain {
        domain: domain.to_string(),
        url: state.ingress.url_of(domain),
        vm: unit.to_string(),
        port: port.to_owned(),
        replicas: replicas.len() as u64,
        healthy_replicas: replicas.iter().filter(|(id, vm)| serves(id, vm)).count() as u64,
        allow_clients: route.allow_clients.iter().map(ToString::to_string).collect(),
        source: match source {
            None => CertificateSource::None,
            Some((_, Source::Http(_))) => CertificateSource::Http01,
            Some((_, Source::Dns(..))) => CertificateSource::Dns01,
            Some((_, Source::Secret(_))) => CertificateSource::Secret,
        }
        .into(),
        expires_at_ms: state.ingress.served(domain).map_or(0, |(_, issued)| issued.not_after.0),
        next_attempt_at_ms: due.map_or(0, |due| due.max(now).0),
        error: certificate_problem(state, domain, now).unwrap_or_default(),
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
