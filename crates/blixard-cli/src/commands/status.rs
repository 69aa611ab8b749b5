//! `blixard status`.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use blixard_api::v1::{self, StatusRequest};
use blixard_api::view::{group_problems, node_status, one_line, problem_subject};
use blixard_model::alike::Alike;
use blixard_model::text::count;
use serde::Serialize;

use crate::error::{Failure, Result};
use crate::output::json::some;
use crate::output::{Format, Out};
use crate::resources::failover::Failover;
use crate::resources::problem::Problem;
use crate::resources::status::{health, read_status};
use crate::resources::{node, vm};
use crate::session::Session;

pub(super) async fn run(session: &mut Session<'_>) -> Result {
    let mut status = Status::from(read_status(session, StatusRequest::default()).await?);
    let health = health(session, true).await;
    let silent_nodes = health.as_ref().map_or(&[][..], |health| &health.silent_nodes);
    // Read the node list from the server's local state, which works without a quorum. If it fails anyway, the cluster's
    // totals are still worth showing.
    for node in node::read_all(session, true).await.iter().flat_map(|list| &list.nodes) {
        let state = match session.format {
            _ if silent_nodes.contains(&node.node) => "unreachable",
            Format::Json => node.state,
            Format::Table => node_status(node.state, node.vms),
        };
        *status.nodes_by_state.entry(state).or_default() += 1;
    }
    let mut vms = vm::read_all(session, None, true).await.map_or_default(|list| list.vms);
    if let Ok(health) = &health
        && !health.stale.is_empty()
    {
        vm::correct_stale(&mut vms, health);
        status.vms_healthy = health.vms_healthy;
    }
    for vm in &vms {
        *status.vms_by_status.entry(vm.status).or_default() += 1;
    }
    // A server that is too old does not list that as a problem.
    if let Err(error) = session.require_supported_cluster().await
        && error.code() == tonic::Code::FailedPrecondition
    {
        session.reporter.warning(format_args!("{}; {}", error.message(), blixard_model::UPGRADE_STEPS));
    }
    let mut groups = Vec::new();
    match health {
        Ok(health) => {
            groups = group_problems(health.problems.clone(), session.out.wide);
            status.problems = Some(health.problems.into_iter().map(Problem::from).collect());
            status.vms_without_copy = Some(health.vms_without_copy);
            status.problems_total = Some(health.problems_total);
        }
        Err(error) => {
            let reason = one_line(&Failure::from(error).message());
            session.reporter.warning(format_args!("cannot list the problems: {reason}"));
        }
    }
    session.print(&status, |out| {
        write_text(out, &status)?;
        write_problems(out, &status, groups)
    })
}

/// The JSON output of `blixard status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
struct Status {
    /// The cluster's ID, as 32 hex digits.
    cluster_id: String,
    incarnation: u64,
    /// The name of the node that answered the status request.
    node: String,
    node_id: u64,
    /// Why this status may be out of date; null if a quorum confirmed it.
    stale: Option<String>,
    /// Whether the node that responded has been removed from the cluster.
    removed: bool,
    /// Version of the daemon.
    version: String,
    term: u64,
    /// Name of the Raft leader; null while there is no leader.
    leader: Option<String>,
    leader_id: Option<u64>,
    voters: Vec<String>,
    voter_ids: Vec<u64>,
    last_log_index: u64,
    applied_index: u64,
    snapshot_index: Option<u64>,
    nodes: u64,
    vms: u64,
    vms_healthy: u64,
    nodes_by_state: BTreeMap<&'static str, u64>,
    vms_by_status: BTreeMap<&'static str, u64>,
    /// Whether failover is on or paused; null if the server's version cannot pause failover.
    failover: Option<Failover>,
    /// The most severe first; null if they could not be read.
    problems: Option<Vec<Problem>>,
    problems_total: Option<u64>,
    /// The VMs whose local volumes have no backup; null if that could not be read.
    vms_without_copy: Option<u64>,
}

impl From<v1::StatusResponse> for Status {
    fn from(status: v1::StatusResponse) -> Self {
        Self {
            cluster_id: status.cluster_id,
            incarnation: status.incarnation,
            node: status.node_name,
            node_id: status.node,
            stale: some(status.stale),
            removed: status.removed,
            version: status.version,
            term: status.term,
            leader: some(status.leader_name),
            leader_id: status.leader,
            voters: status.voter_names,
            voter_ids: status.voters,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            snapshot_index: status.snapshot_index,
            nodes: status.nodes,
            vms: status.vms,
            vms_healthy: status.vms_healthy,
            nodes_by_state: BTreeMap::new(),
            vms_by_status: BTreeMap::new(),
            failover: status.failover.map(Into::into),
            problems: None,
            problems_total: None,
            vms_without_copy: None,
        }
    }
}

/// Writes the text output of `blixard status`. The Raft figures are shown only with `-o wide`.
fn write_text(out: &mut Out<'_>, status: &Status) -> io::Result<()> {
    out.field("Nodes", counts(out, status.nodes, &status.nodes_by_state))?;
    out.field("VMs", counts(out, status.vms, &status.vms_by_status))?;
    if let Some(number @ 1..) = status.vms_without_copy {
        let vms = count(number, "VM");
        let advice = "set `blixard.vm.backup`, or see `blixard backup list`";
        out.field("No backup", format!("the data of {vms} is on one disk only; {advice}"))?;
    }
    out.field("Leader", status.leader.as_deref().unwrap_or("none"))?;
    out.field("Voters", status.voters.join(", "))?;
    if let Some(failover) = &status.failover {
        let parts: Vec<String> = std::iter::once(failover.summary()).chain(failover.exceptions()).collect();
        out.field("Failover", parts.join("; "))?;
    }
    out.field("Cluster", &status.cluster_id)?;
    out.field("Answered by", &status.node)?;
    out.field("Version", one_line(&status.version))?;
    if out.wide {
        out.field("Incarnation", status.incarnation)?;
        out.field("Term", status.term)?;
        let snapshot = status.snapshot_index.map_or_default(|index| format!(", snapshot {index}"));
        out.field("Log", format!("{} applied of {}{snapshot}", status.applied_index, status.last_log_index))?;
    }
    Ok(())
}

fn write_problems(out: &mut Out<'_>, status: &Status, groups: Vec<Alike<v1::Problem>>) -> io::Result<()> {
    let Some((problems, total)) = status.problems.as_ref().zip(status.problems_total) else { return Ok(()) };
    out.field("Problems", if total == 0 { "none".to_owned() } else { total.to_string() })?;
    let is_grouped = groups.len() < problems.len();
    for group in groups {
        let others = group.others_text(problem_subject);
        let problem = Problem::from(group.first);
        writeln!(out, "  {}: {}", out.status(problem.severity), problem.text())?;
        if let Some(others) = others {
            writeln!(out, "    {}", one_line(&others))?;
        }
        if !problem.command.is_empty() {
            writeln!(out, "    $ {}", one_line(&problem.command))?;
        }
    }
    if is_grouped {
        writeln!(out, "  `blixard status -o wide` lists each problem")?;
    }
    Ok(())
}

/// Formats a total with its parts: `3 (1 failed, 2 healthy)`.
fn counts(out: &Out<'_>, total: u64, parts: &BTreeMap<&str, u64>) -> String {
    let parts: Vec<String> =
        parts.iter().map(|(name, count)| format!("{count} {}", out.status(name))).collect();
    if parts.is_empty() { total.to_string() } else { format!("{total} ({})", parts.join(", ")) }
}
