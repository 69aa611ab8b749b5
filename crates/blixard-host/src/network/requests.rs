//! Reads one domain's requests from this host's access log.

use std::time::Duration;

use blixard_api::LOGGED_REQUESTS_MAX;
use blixard_api::v1::{IngressRequest, ReadRequestsRequest, ReadRequestsResponse};
use blixard_core::network::haproxy::log::{LoggedRequest, owner};
use blixard_core::ports::ingress::Proxy;
use blixard_core::ports::journal::JournalError;
use blixard_core::time::UnixMillis;
use futures_util::StreamExt as _;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Each search is a process that may read the whole journal.
static SEARCHES: Semaphore = Semaphore::const_new(8);

pub(super) async fn read(
    proxy: Option<&dyn Proxy>,
    request: ReadRequestsRequest,
) -> Result<ReadRequestsResponse, Status> {
    let off = || {
        Status::failed_precondition("it keeps no access log: set `services.blixard.ingress.accessLog = true`")
    };
    let log = proxy.and_then(Proxy::access_log).ok_or_else(off)?;
    let (Ok(tenant), Ok(domain)) = (request.tenant.parse(), request.domain.parse()) else {
        return Err(Status::invalid_argument("expected a tenant and a domain"));
    };
    let (owner, failed) =
        (owner(&tenant, &domain), |error: JournalError| Status::internal(error.to_string()));
    let _slot = SEARCHES.acquire().await;
    let (mut lines, until) = log.read(&owner, UnixMillis(request.since_ms)).await.map_err(failed)?;
    let (mut requests, mut warning, deadline) = (Vec::new(), "", Instant::now() + SEARCH_TIMEOUT);
    while requests.len() < request.limit.min(LOGGED_REQUESTS_MAX) as usize {
        let Ok(next) = timeout_at(deadline, lines.next()).await else {
            warning = "the search for older requests took too long";
            break;
        };
        let Some(line) = next.transpose().map_err(failed)? else { break };
        if !line.text.starts_with(&owner) {
            warning = "journald has dropped some requests, because of its rate limit";
        }
        requests.extend(LoggedRequest::parse(&owner, line.at, &line.text).map(view));
    }
    Ok(ReadRequestsResponse { requests, until_ms: until.0, warning: warning.to_owned() })
}

fn view(request: LoggedRequest) -> IngressRequest {
    let LoggedRequest { at, status, duration_ms, bytes, cause, replica, client, method, host, path } =
        request;
    let (replica, cause) = (replica.unwrap_or_default(), cause.unwrap_or_default().to_owned());
    IngressRequest {
        at_ms: at.0,
        node: String::new(),
        client,
        method,
        host,
        path,
        status: status.into(),
        bytes,
        duration_ms,
        replica,
        cause,
    }
}
