//! Lists the domains, renews a certificate on request, and sends certificates to the ingress hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_api::v1::fetch_certificates_response::Bundle;
use blixard_api::v1::{ListDomainsResponse, RenewCertificateRequest, RenewCertificateResponse};
use blixard_convert::domain_view;
use blixard_core::access::state::TenantRole;
use blixard_core::ingress::state::Origin;
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, IngressCommand};
use blixard_core::model::rejection::IngressRejection;
use blixard_core::status::ingress::ingress_problems;
use blixard_model::{Domain, NodeId, VmId};
use tonic::Status;

use super::NetworkApi;
use crate::service::parse;
use crate::status::{self, internal};
use crate::{Caller, Server};

/// How long a call waits for the order that it has asked for.
const RENEWAL_WAIT: Duration = Duration::from_secs(45);
const NAMES_MAX: usize = 100;

fn unknown_domain(domain: &Domain) -> Status {
    status::refused(IngressRejection::UnknownDomain { domain: domain.clone() })
}

impl NetworkApi {
    pub(super) fn domains(&self, caller: &Caller) -> ListDomainsResponse {
        let server = &self.server;
        let now = self.server.clock.wall();
        server.state.read(|state| {
            let sites = state.ingress.sites().filter(|site| caller.has_role_in(site.workload.tenant()));
            let mut domains: Vec<_> = sites.map(|site| domain_view(state, site, now)).collect();
            domains.sort_by(|first, other| (&first.domain, &first.url).cmp(&(&other.domain, &other.url)));
            let mut problems = ingress_problems(state);
            if state.ingress.policy.acme.is_some()
                && let Some(client) = &self.acme
                && let Err(problem) = client.check()
            {
                problems.push(format!("{}: {problem}", state.name_of(server.node)));
            }
            let mut hosts: Vec<_> = state.ingress_hosts().map(|(id, _)| state.name_of(id)).collect();
            hosts.sort();
            ListDomainsResponse { domains, hosts, problems }
        })
    }

    /// The workload that serves a domain. Fails unless the caller has `role` in its tenant.
    pub(super) fn workload_of(
        &self,
        domain: &Domain,
        caller: &Caller,
        role: TenantRole,
    ) -> Result<VmId, Status> {
        let workload = self
            .server
            .state
            .read(|state| Some(state.ingress.sites().find(|site| site.domain == domain)?.workload.clone()));
        let workload = workload.filter(|workload| caller.has_role_in(workload.tenant()));
        let workload = workload.ok_or_else(|| unknown_domain(domain))?;
        caller.require(workload.tenant(), role)?;
        Ok(workload)
    }

    pub(super) async fn renew(
        &self,
        request: RenewCertificateRequest,
        caller: &Caller,
    ) -> Result<RenewCertificateResponse, Status> {
        let server = &self.server;
        let id = server.request_id(&request.request_id)?;
        let domain = parse::<Domain>(&request.domain)?;
        caller.audit_object(&domain);
        server.linearize().await?;
        let workload = self.workload_of(&domain, caller, TenantRole::Deployer)?;
        let ends = |state: &ClusterState| {
            state.ingress.certificate_of(&domain).map_or(0, |(_, record)| record.ended)
        };
        let before = server.state.read(ends);
        let command = Command::Ingress(IngressCommand::Renew { domain: domain.clone() });
        server.ask_for(id, caller.principal(), command).await?;
        let wait = server.state.until(|state| ends(state) != before);
        let ended = tokio::time::timeout(RENEWAL_WAIT, wait).await.is_ok();
        let view = |state: &ClusterState| {
            let site =
                state.ingress.sites().find(|site| *site.domain == domain && *site.workload == workload)?;
            Some(domain_view(state, site, server.clock.wall()))
        };
        Ok(RenewCertificateResponse {
            ended,
            domain: Some(server.state.read(view).ok_or_else(|| unknown_domain(&domain))?),
        })
    }
}

/// The chains and keys for an ingress host.
pub(crate) async fn certificates_for(
    server: &Server,
    node: NodeId,
    names: &[String],
) -> Result<BTreeMap<String, Bundle>, Status> {
    if !server.state.read(|state| state.may_terminate_tls(node)) {
        return Err(Status::permission_denied("this node is not in `blixard.cluster.ingress.nodes`"));
    }
    if names.len() > NAMES_MAX {
        return Err(Status::invalid_argument(format!("names: the limit is {NAMES_MAX}")));
    }
    let mut bundles = BTreeMap::new();
    for text in names {
        let name: Domain = parse(text)?;
        let Some(issued) = server.state.read(|state| state.ingress.certificates.get(&name)?.issued.clone())
        else {
            continue;
        };
        let pem = match issued.origin {
            Origin::Acme { chain, key, nonce, .. } => {
                chain + &server.key(key).await?.certificate_key(&name, nonce).map_err(internal)?.to_pem()
            }
            Origin::Secret { id, .. } => match server.supplied_certificate(&name, &id).await {
                Ok((certificate, _)) if certificate.id() == issued.id => certificate.bundle(),
                _ => continue,
            },
        };
        bundles.insert(text.clone(), Bundle { id: issued.id.0.to_vec().into(), pem });
    }
    Ok(bundles)
}
