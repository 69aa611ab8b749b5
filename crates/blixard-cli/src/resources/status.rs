//! Reads the cluster's status and health.

use std::time::Duration;

use blixard_api::v1::{ClusterHealth, ClusterHealthRequest, StatusRequest, StatusResponse};
use blixard_api::view::one_line;

use crate::connect::{Channel, Target, connect, connect_once};
use crate::error::{ErrorKind, Failure, Result};
use crate::session::{Session, call};

/// Timeout for querying the daemon in commands that also work without one. The daemon may take 2 s to detect a missing
/// quorum, and 2 s more for an unresponsive server.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn health(
    session: &Session<'_>,
    all_problems: bool,
) -> Result<ClusterHealth, tonic::Status> {
    Ok(session.monitoring().health(call(ClusterHealthRequest { all_problems })).await?.into_inner())
}

/// Reads the cluster's status. Warns if it is a server's local state, which may be out of date.
pub(crate) async fn read_status(session: &mut Session<'_>, request: StatusRequest) -> Result<StatusResponse> {
    let status = session.cluster().status(call(request)).await?.into_inner();
    if !status.stale.is_empty() {
        let reason = one_line(&status.stale);
        session
            .reporter
            .warning(format_args!("showing the last state known to {}: {reason}", status.node_name));
    }
    Ok(status)
}

/// Connects to the daemon and reads the cluster's status, for a command that continues if this fails.
pub(crate) async fn try_read(target: &Target, request: StatusRequest) -> Result<StatusResponse> {
    Ok(try_connect(target, request).await?.1)
}

/// Like [`try_read`], and also returns the connection.
pub(crate) async fn try_connect(
    target: &Target,
    request: StatusRequest,
) -> Result<(Channel, StatusResponse)> {
    // The timeout excludes an SSH login, which may wait for a password.
    let logged_in = if target.is_remote() { Some(connect(target).await?) } else { None };
    let read = async {
        let channel = connect_once(target, logged_in).await?;
        let status = channel.cluster().status(request).await?.into_inner();
        Ok((channel, status))
    };
    let timed_out = |_| Err(Failure::new(ErrorKind::Unreachable, "blixardd did not respond in time"));
    tokio::time::timeout(OPTIONAL_TIMEOUT, read).await.unwrap_or_else(timed_out)
}
