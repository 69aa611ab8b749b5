//! `blixard cluster …` and `blixard node remove`.

use std::time::Duration;

use blixard_proto::v1::{InitRequest, RemoveNodeRequest, StatusRequest};
use blixard_view::duration;

use super::status::read_status;
use super::{Session, call, millis, request_id, waiting_call};
use crate::args::node::RemoveArgs;
use crate::error::{ErrorKind, Failure};
use crate::output::cluster::{self, Cluster, Initialized, Removal};

/// How long `node remove` waits for the removal. A leader that is removed transfers leadership first, and a Raft
/// membership change takes two steps.
const REMOVE_WAIT: Duration = Duration::from_mins(1);

pub(super) async fn init(session: &mut Session<'_>) -> Result<(), Failure> {
    let response = session.cluster().init(call(InitRequest {})).await?.into_inner();
    let initialized = Initialized::from(response);
    session.print(&initialized, |out| cluster::initialized(out, &initialized))
}

pub(super) async fn status(session: &mut Session<'_>, digest: bool) -> Result<(), Failure> {
    let request = StatusRequest { members: true, digest, stale: false };
    let status = Cluster::from(read_status(session, request).await?);
    session.print(&status, |out| cluster::status(out, &status))
}

pub(super) async fn remove(session: &mut Session<'_>, args: &RemoveArgs) -> Result<(), Failure> {
    let wait = if args.no_wait { Duration::ZERO } else { REMOVE_WAIT };
    let request =
        RemoveNodeRequest { request_id: request_id()?, node: args.node.clone(), wait_ms: millis(wait) };
    if !args.no_wait {
        session.reporter.line(format_args!(
            "waiting up to {} for {} to leave the cluster",
            duration(wait),
            args.node
        ));
    }
    let response = session.cluster().remove_node(waiting_call(request, wait)).await?.into_inner();
    if response.was_server {
        session.reporter.warning(format_args!(
            "{} still has the cluster's keys; after the removal, run `blixard cluster rotate-ca` as root on \
             a server, and then `rotate-key` and `rotate-api-key`",
            args.node
        ));
    }
    let removal = Removal::of(&args.node, response);
    let state = if removal.gone { "removed" } else { "leaving" };
    session.print_line(&removal, format_args!("{}: {state}", removal.node))?;
    if removal.gone || args.no_wait {
        return Ok(());
    }
    let reason = removal.waiting_on.unwrap_or_else(|| "the removal continues in the background".to_owned());
    Err(Failure::new(ErrorKind::Unfinished, format!("node {} has not been removed yet: {reason}", args.node)))
}
