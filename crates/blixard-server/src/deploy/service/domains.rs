//! Tells the caller of a deployment whether its domains work.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_core::model::command::DeployedVm;
use blixard_core::model::{ClusterState, Feature};
use blixard_core::status::ingress::{certificate_problem, ingress_problems, sign_in_problem};
use blixard_model::Domain;

use super::events::{Events, emit_messages};
use crate::Server;

/// Most orders take a few seconds, so the URL usually works when it is printed.
const ORDER_WAIT: Duration = Duration::from_secs(20);
/// The most domains that get a warning of their own.
const WARNINGS_MAX: usize = 10;

/// Waits for the first order of each new certificate, and then warns of every problem. None of them fails the deployment.
pub(super) async fn report(server: &Server, vms: &[DeployedVm], events: &Events) {
    let domains: BTreeSet<Domain> = server.state.read(|state| {
        let workloads: BTreeSet<_> = vms.iter().map(|deployed| state.workload_of(&deployed.vm)).collect();
        let sites = state.ingress.sites().filter(|site| workloads.contains(site.workload));
        sites.map(|site| site.domain.clone()).collect()
    });
    if domains.is_empty() {
        return;
    }
    let is_pending = |state: &ClusterState, domain: &Domain| {
        let ingress = &state.ingress;
        ingress.policy.source_of(domain).is_some()
            && ingress.certificate_of(domain).is_none_or(|(_, certificate)| certificate.ended == 0)
    };
    let are_ordered = |state: &ClusterState| !domains.iter().any(|domain| is_pending(state, domain));
    if !server.state.read(are_ordered) {
        emit_messages(events, vec!["waiting for certificates".to_owned()]).await;
        let _ = tokio::time::timeout(ORDER_WAIT, server.state.until(are_ordered)).await;
    }
    let warnings = server.state.read(|state| {
        let problem = |domain| {
            let pending = || "its certificate is still being ordered; see `blixard ingress list`".to_owned();
            let problem = certificate_problem(state, domain, server.clock.wall());
            let problem = problem.or_else(|| is_pending(state, domain).then(pending))?;
            let is_closed = state.has(Feature::PlainHttp) && state.ingress.served(domain).is_none();
            let effect = if is_closed { "; the domain is not served until it has a certificate" } else { "" };
            Some(format!("{domain}: {problem}{effect}"))
        };
        let sites = state.ingress.sites().filter(|site| domains.contains(site.domain));
        let closed =
            sites.filter_map(|site| Some(format!("{}: {}", site.location(), sign_in_problem(state, site)?)));
        let all = ingress_problems(state)
            .into_iter()
            .chain(domains.iter().filter_map(problem).chain(closed).take(WARNINGS_MAX));
        all.map(|problem| format!("warning: {problem}")).collect()
    });
    emit_messages(events, warnings).await;
}
