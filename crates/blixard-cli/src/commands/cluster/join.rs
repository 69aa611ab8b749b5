//! `blixard cluster join`: hands a token to the daemon, and waits until it has restarted as a member.

use std::io::Read;
use std::time::Duration;

use blixard_api::v1::{JoinClusterRequest, StatusRequest};
use blixard_api::view::duration;

use crate::connect::Target;
use crate::error::{Failure, Result};
use crate::resources::status;
use crate::session::{Session, waiting_call};

const TOKEN_BYTES_MAX: u64 = 1 << 20;
/// How long to wait for a cluster to admit this node. The daemon tries each server in the join token for up to 20 s.
const ADMISSION_WAIT: Duration = Duration::from_mins(3);
/// How long `cluster join` waits for the daemon to restart and catch up with the Raft log.
const RESTART_WAIT: Duration = Duration::from_mins(2);

/// Returns the join token: the argument, or standard input if the argument is `-`. Standard input keeps the secret out
/// of the process list.
fn read_token(argument: String, input: &mut dyn Read) -> Result<String> {
    if argument != "-" {
        return Ok(argument);
    }
    let invalid = |problem: &str| {
        Failure::usage(format!("cannot read the token from standard input: {problem}"))
            .hint("pass the output of `blixard cluster token create`")
    };
    let mut bytes = Vec::new();
    input.take(TOKEN_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| invalid(&error.to_string()))?;
    if bytes.len() as u64 > TOKEN_BYTES_MAX {
        return Err(invalid("it is larger than 1 MiB"));
    }
    let text = String::from_utf8(bytes).map_err(|_| invalid("it is not UTF-8"))?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

pub(super) async fn run(session: &mut Session<'_>, argument: String, no_wait: bool) -> Result {
    let token = read_token(argument, &mut session.input)?;
    session.reporter.line("waiting for the cluster to admit this node");
    let request = waiting_call(JoinClusterRequest { token }, ADMISSION_WAIT);
    let joined = session.local().join_cluster(request).await?.into_inner();
    let name = &joined.node_name;
    let cluster = &joined.cluster_id;
    if !no_wait {
        session
            .reporter
            .line(format_args!("waiting up to {} for blixardd to restart as {name}", duration(RESTART_WAIT)));
        let restarted = await_membership(session.target, cluster, session.poll_interval);
        tokio::time::timeout(RESTART_WAIT, restarted).await.map_err(|_| {
            Failure::unfinished(format!("{name} was admitted, but its daemon is not a member yet"))
                .hint("check `journalctl -u blixardd`, and that the servers can reach this node's address")
        })?;
    }
    let json = serde_json::json!({ "clusterId": cluster, "node": name, "nodeId": joined.node });
    session.print_line(&json, format_args!("{name}: joined cluster {cluster}"))
}

/// Reconnects until the daemon reports the new cluster. Errors are expected while it restarts.
async fn await_membership(target: &Target, cluster_id: &str, poll_interval: Duration) {
    let request = || StatusRequest { stale: true, ..StatusRequest::default() };
    while !status::try_read(target, request()).await.is_ok_and(|status| status.cluster_id == cluster_id) {
        tokio::time::sleep(poll_interval).await;
    }
}
