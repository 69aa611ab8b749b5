//! `blixard node remove`.

use std::time::Duration;

use blixard_api::v1::RemoveNodeRequest;
use blixard_api::view::{count, duration};
use clap::Args;
use serde::Serialize;

use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::resources::node::{read_all, take};
use crate::resources::volume;
use crate::session::{Session, millis, request_id, waiting_call};

/// How long `node remove` waits for the removal. A leader that is removed transfers leadership first, and a Raft
/// membership change takes two steps.
const REMOVE_WAIT: Duration = Duration::from_mins(1);

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Node name or ID.
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    /// Check whether the node can be removed, without removing it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Return immediately.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: &RemoveArgs) -> Result {
    let name = &args.node;
    let wait = if args.no_wait { Duration::ZERO } else { REMOVE_WAIT };
    let request = RemoveNodeRequest { request_id: request_id()?, node: name.clone(), wait_ms: millis(wait) };
    // The removal itself explains why a node is unknown, or the cluster cannot be read.
    if let Ok(node) = read_all(session, false).await.and_then(|mut all| take(&mut all.nodes, name)) {
        warn_of_copies(session, &node.node).await;
    }
    let announcement =
        (!args.no_wait).then(|| format!("waiting up to {} for {name} to leave the cluster", duration(wait)));
    let mut client = session.cluster();
    let response =
        session.announce_wait(announcement, client.remove_node(waiting_call(request, wait))).await?;
    if response.keys_rotated {
        session.reporter.line(format_args!(
            "rotated the keys that {name} had; create a new backup, and replace the values of secrets if its disk is not safe"
        ));
    } else if response.was_server {
        session.reporter.warning(format_args!(
            "not all keys that {name} has are rotated; `blixard status` shows the command for each that is left"
        ));
    }
    let removal = Removal { node: name.clone(), gone: response.gone, waiting_on: some(response.waiting_on) };
    let state = if removal.gone { "removed" } else { "leaving" };
    session.print_line(&removal, format_args!("{name}: {state}"))?;
    if removal.gone || args.no_wait {
        return Ok(());
    }
    let reason = removal.waiting_on.unwrap_or_else(|| "the removal continues in the background".to_owned());
    Err(Failure::unfinished(format!("node {name} has not been removed yet: {reason}")))
}

/// Lists the copies that the cluster forgets with a node.
pub(super) async fn warn_of_copies(session: &mut Session<'_>, node: &str) {
    for copy in crate::resources::copies::on_node(session, node).await.unwrap_or_default() {
        session.reporter.warning(format_args!("removing {node} drops {copy}; its files stay on that disk"));
    }
}

/// Runs `node remove --dry-run`. Repeats the cluster's checks for removing a node, and fails if the real removal would.
pub(super) async fn preview(session: &mut Session<'_>, name: &str) -> Result {
    let mut others = read_all(session, false).await?.nodes;
    let node = take(&mut others, name)?;
    let name = &node.node;
    let volumes = volume::read_all(session, None, false).await?.volumes;
    let volumes =
        volumes.iter().filter(|volume| volume.node == *name && volume.status != "abandoned").count();
    let is_last = !others.iter().any(|other| other.roles.contains(&"server") && other.state != "leaving");
    let blockers = [
        (is_last, "it is the last server".to_owned()),
        (
            node.vms > 0,
            format!("it runs {}; move them with `blixard node drain {name}`", count(node.vms, "VM")),
        ),
        (volumes > 0, format!("it holds {}; see `blixard volume list`", count(volumes, "volume"))),
    ];
    let blockers: Vec<String> =
        blockers.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
    warn_of_copies(session, name).await;
    let json = serde_json::json!({ "node": name, "dryRun": true, "blockers": blockers });
    if blockers.is_empty() {
        let leader = if node.raft_role == Some("leader") { ", after transferring leadership" } else { "" };
        return session.print_line(&json, format_args!("{name}: would be removed{leader}"));
    }
    session.print(&json, |_| Ok(()))?;
    Err(Failure::refused(format!("node {name} cannot be removed\n{}", blockers.join("\n"))))
}

/// The JSON output of `blixard node remove`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Removal {
    node: String,
    gone: bool,
    /// What the node's removal is waiting for.
    waiting_on: Option<String>,
}
