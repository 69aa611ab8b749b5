//! What keeps a domain, or the whole ingress, from working.

use blixard_model::settings::Auth;
use blixard_model::{Domain, VmId};

use crate::deploy::notes::bypass_warning;
use crate::ingress::state::{Guard, Site};
use crate::model::ClusterState;
use crate::network::map::MapVm;
use crate::time::UnixMillis;

/// Why a domain has no valid certificate, or will not get its next one.
pub fn certificate_problem(state: &ClusterState, domain: &Domain, now: UnixMillis) -> Option<String> {
    let ingress = &state.ingress;
    if ingress.policy.source_of(domain).is_none() {
        let fix = format!("set `blixard.cluster.ingress.certificates.\"{domain}\".dnsProvider`");
        return ingress
            .policy
            .wants_https(domain)
            .then(|| format!("a wildcard needs a DNS challenge: {fix}"));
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
pub fn sign_in_problem(state: &ClusterState, site: Site<'_>) -> Option<String> {
    let ingress = &state.ingress;
    let tenant = site.workload.tenant();
    let answers = |auth: &Auth| {
        let workloads = auth.workload(tenant).map_or_default(|name| ingress.named(&name));
        let mut vms = workloads.into_iter().flat_map(|workload| state.vms_of_workload(workload));
        ingress.sign_in(site.workload, auth).is_some()
            && vms.any(|(id, _)| MapVm::of(state, id).is_some_and(|vm| vm.healthy && vm.admits(id, tenant)))
    };
    let guards = ingress.guards_of(site);
    let auth = guards.iter().filter_map(Guard::auth).find(|auth| !answers(auth))?;
    // The user has written this name, so it must not have the form that is redacted.
    let name = auth
        .vm
        .split_once('/')
        .map_or_else(|| auth.vm.clone(), |(tenant, name)| format!("{name} of the tenant {tenant}"));
    let is_kept =
        ingress.kept_guards(site.workload).values().flatten().any(|guard| guard.auth() == Some(auth));
    let way_out = if is_kept {
        "; a revert or rollback has kept this `auth`, so repair that VM, or deploy the flake without `auth` to open the site"
    } else {
        ""
    };
    Some(format!(
        "no user can sign in: VM {name} is not healthy, or no longer offers that port to this tenant{way_out}"
    ))
}

/// What keeps the ingress as a whole from working, each with its fix.
pub fn ingress_problems(state: &ClusterState) -> Vec<String> {
    let mut problems = Vec::new();
    for (id, proxy) in state.ingress_hosts() {
        let name = state.name_of(id);
        problems.extend(proxy.problem.as_ref().map(|problem| format!("{name}: {problem}")));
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

/// Describes a site's guards, unless they are just its `auth` and `allowClients` for the whole port.
pub fn guard_notes(state: &ClusterState, site: Site<'_>) -> Vec<String> {
    let ingress = &state.ingress;
    let plain = Guard::of(&site.route.allow_clients, site.http.auth.as_ref());
    let defined = ingress.defined_guards(site.workload, site.port);
    let kept = ingress.kept_guards(site.workload).remove(site.port).unwrap_or_default();
    let describe = |guard: &Guard| {
        if defined.contains(guard) {
            format!("has {guard}; its other paths lack this guard")
        } else if kept.contains(guard) {
            format!("keeps {guard} until its next successful deployment")
        } else {
            format!("has {guard} while another generation may serve")
        }
    };
    let guards = ingress.guards_of(site);
    let mut notes: Vec<_> = guards.iter().filter(|guard| !plain.contains(guard)).map(describe).collect();
    if guards.iter().any(|guard| guard.auth().is_some()) {
        notes.extend(
            state.vms_of_workload(site.workload).find_map(|(id, _)| sign_in_bypass(state, id, site.port)),
        );
    }
    notes
}

/// The warning for a VM's port, if it has a sign-in and the guest has other interfaces.
pub fn sign_in_bypass(state: &ClusterState, id: &VmId, port: &str) -> Option<String> {
    let spec = state.target_spec(state.vms.get(id)?)?;
    let number = spec.ports.get(port)?.port;
    let has_other_interfaces = !spec.interfaces.is_empty() || spec.is_on_lan();
    let guards = state.ingress.guards(state.workload_of(id), port);
    (has_other_interfaces && guards.iter().any(|guard| guard.auth().is_some()))
        .then(|| bypass_warning(port, number))
}
