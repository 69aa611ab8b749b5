//! What keeps a domain, or the whole ingress, from working.

use blixard_types::Domain;

use crate::model::ClusterState;
use crate::model::ingress::Site;
use crate::network::map::MapVm;
use crate::time::UnixMillis;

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

/// Why no user can sign in to a site. The text reveals nothing about another tenant.
#[must_use]
pub fn sign_in_problem(state: &ClusterState, site: Site<'_>) -> Option<String> {
    let (auth, tenant) = (site.auth()?, site.workload.tenant());
    let sign_in = state.ingress.sign_in(site.workload, auth);
    let answers = sign_in
        .into_iter()
        .flat_map(|(workload, _)| state.vms_of_workload(workload))
        .any(|(id, _)| MapVm::of(state, id).is_some_and(|vm| vm.healthy && vm.admits(id, tenant)));
    (!answers).then(|| {
        format!(
            "no user can sign in: VM {} is not healthy, or no longer offers that port to this tenant",
            auth.vm
        )
    })
}

/// What keeps the ingress as a whole from working, each with its fix.
#[must_use]
pub fn ingress_problems(state: &ClusterState) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, proxy) in state.ingress_hosts() {
        let name = state.name_of(id);
        problems.extend(proxy.problem.as_ref().map(|problem| format!("{name}: {problem}")));
        if state.has_plain_proxy(id) && !state.ingress.http.is_empty() {
            problems.push(format!("{name}: it is too old for `auth`, `paths`, `redirectFrom`, `responseHeaders` and `speaks`: upgrade it"));
        }
        if proxy.ports.contains(&443) && !state.may_terminate_tls(id) && !state.ingress.wanted().is_empty() {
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
