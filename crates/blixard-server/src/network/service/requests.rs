//! Merges a domain's requests from the access logs of the ingress hosts.

use std::time::Duration;

use blixard_api::LOGGED_REQUESTS_MAX;
use blixard_api::v1::{ListRequestsRequest, ListRequestsResponse, ReadRequestsRequest, ReadRequestsResponse};
use blixard_core::access::state::TenantRole;
use blixard_core::model::first_name;
use blixard_model::NodeId;
use futures_util::future::join_all;
use tonic::Status;

use super::NetworkApi;
use crate::Caller;
use crate::service::parse;

const HOST_TIMEOUT: Duration = Duration::from_secs(8);

impl NetworkApi {
    /// Uses the local state, because the proxies also serve without a quorum.
    pub(super) async fn requests(
        &self,
        request: ListRequestsRequest,
        caller: &Caller,
    ) -> Result<ListRequestsResponse, Status> {
        let ListRequestsRequest { domain, limit, positions } = request;
        let tenant = self.workload_of(&parse(&domain)?, caller, TenantRole::Operator)?.tenant().to_string();
        if limit > LOGGED_REQUESTS_MAX {
            return Err(Status::invalid_argument(format!("limit: at most {LOGGED_REQUESTS_MAX} requests")));
        }
        let hosts: Vec<_> = self
            .server
            .state
            .read(|state| state.ingress_hosts().map(|(id, _)| (id, state.name_of(id))).collect());
        // A host that has not answered before starts where the others are.
        let others = positions.values().min().unwrap_or(&0);
        let answers = join_all(hosts.iter().map(|(node, name)| {
            let since_ms = *positions.get(name).unwrap_or(others);
            let request =
                ReadRequestsRequest { tenant: tenant.clone(), domain: domain.clone(), limit, since_ms };
            self.read_host(*node, request)
        }))
        .await;
        let mut all = ListRequestsResponse { positions, ..Default::default() };
        for ((_, name), answer) in hosts.into_iter().zip(answers) {
            all.positions.extend(answer.iter().map(|response| (name.clone(), response.until_ms)));
            let (requests, warning) = answer
                .map_or_else(|reason| (Vec::new(), reason), |response| (response.requests, response.warning));
            all.warnings.extend((!warning.is_empty()).then(|| format!("{name}: {warning}")));
            for mut entry in requests.into_iter().rev() {
                let vm = format!("{tenant}/{}", entry.replica).parse().ok().as_ref().and_then(first_name);
                (entry.node, entry.replica) =
                    (name.clone(), vm.map_or(entry.replica, |vm| vm.name().to_string()));
                all.requests.push(entry);
            }
        }
        if all.positions.is_empty() {
            let reason = all.warnings.first().map_or("no host has the ingress enabled", String::as_str);
            return Err(Status::failed_precondition(format!("cannot read the requests: {reason}")));
        }
        all.requests.sort_by_key(|entry| entry.at_ms);
        all.requests.drain(..all.requests.len().saturating_sub(limit as usize));
        Ok(all)
    }

    async fn read_host(
        &self,
        node: NodeId,
        request: ReadRequestsRequest,
    ) -> Result<ReadRequestsResponse, String> {
        let call = async { self.hosts.network_of(node).await?.read_requests(request).await };
        match tokio::time::timeout(HOST_TIMEOUT, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("it does not respond".to_owned()),
        }
    }
}
