//! `blixard cluster status`.

use std::io::{self, Write as _};

use blixard_api::v1::{self, StatusRequest};
use blixard_api::view::{Label as _, mebibytes, one_line};
use data_encoding::HEXLOWER;
use serde::Serialize;

use crate::error::Result;
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::resources::status::read_status;
use crate::session::Session;

pub(super) async fn run(session: &mut Session<'_>, digest: bool) -> Result {
    let request = StatusRequest { members: true, digest, stale: false };
    let status = Cluster::from(read_status(session, request).await?);
    session.print(&status, |out| write_text(out, &status))?;
    if status.stale.is_some() {
        session.reporter.line("`blixard status` says how to end the outage");
    }
    Ok(())
}

/// The JSON output of `blixard cluster status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
struct Cluster {
    cluster_id: String,
    /// Fingerprint of the cluster's CA certificate; null before `cluster init`.
    authority: Option<String>,
    answered_by: String,
    /// Why this status may be out of date; null if a quorum confirmed it.
    stale: Option<String>,
    term: u64,
    /// Name of the Raft leader; null while there is no leader.
    leader: Option<String>,
    leader_id: Option<u64>,
    members: Vec<Member>,
}

/// One server in the output of `cluster status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    node: String,
    node_id: u64,
    address: String,
    /// The server's Raft role: `leader`, `voter` or `learner`.
    role: &'static str,
    /// Why the server is unreachable; null if it responded.
    unreachable: Option<String>,
    version: Option<String>,
    term: Option<u64>,
    last_log_index: Option<u64>,
    applied_index: Option<u64>,
    /// Number of applied Raft log entries by which this server is behind the most advanced server.
    lag: Option<u64>,
    snapshot_index: Option<u64>,
    log_bytes: Option<u64>,
    checkpoint_bytes: Option<u64>,
    free_bytes: Option<u64>,
    /// SHA-256 of the server's copy of the cluster state at `appliedIndex`, 64 hex digits, with `--digest`.
    digest: Option<String>,
}

fn hex(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| HEXLOWER.encode(bytes))
}

impl From<v1::StatusResponse> for Cluster {
    fn from(status: v1::StatusResponse) -> Self {
        let applied = |member: &v1::MemberStatus| member.report.as_ref().map(|report| report.applied_index);
        let most = status.members.iter().filter_map(applied).max().unwrap_or_default();
        let leader = status.leader;
        let mut members: Vec<_> =
            status.members.into_iter().map(|server| member(server, leader, most)).collect();
        // Fill in the responding node's own name. The Raft membership has no name for the cluster's first node until a
        // second server joins.
        for local_member in
            members.iter_mut().filter(|member| member.node_id == status.node && member.node.is_empty())
        {
            local_member.node.clone_from(&status.node_name);
        }
        Self {
            cluster_id: status.cluster_id,
            authority: hex(&status.authority),
            answered_by: status.node_name,
            stale: some(status.stale),
            term: status.term,
            leader: some(status.leader_name),
            leader_id: leader,
            members,
        }
    }
}

fn member(status: v1::MemberStatus, leader: Option<u64>, most: u64) -> Member {
    let role = match status.role() {
        v1::MemberRole::Voter if leader == Some(status.node) => "leader",
        role => role.label(),
    };
    let report = status.report.unwrap_or_default();
    let answers = status.unreachable.is_empty();
    let number = |number: u64| answers.then_some(number);
    let storage = report.storage.unwrap_or_default();
    Member {
        node: status.name,
        node_id: status.node,
        address: status.address,
        role,
        unreachable: some(status.unreachable),
        version: some(report.version),
        term: number(report.term),
        last_log_index: number(report.last_log_index),
        applied_index: number(report.applied_index),
        lag: number(most.saturating_sub(report.applied_index)),
        snapshot_index: report.snapshot_index,
        log_bytes: number(storage.log_bytes),
        checkpoint_bytes: number(storage.checkpoint_bytes),
        free_bytes: number(storage.free_bytes),
        digest: hex(&report.digest),
    }
}

fn write_text(out: &mut Out<'_>, cluster: &Cluster) -> io::Result<()> {
    let leader = cluster.leader.as_deref().unwrap_or("none");
    writeln!(out, "Cluster {}, term {}, leader: {leader}", cluster.cluster_id, cluster.term)?;
    if let Some(authority) = &cluster.authority {
        writeln!(out, "CA fingerprint {authority}")?;
    }
    writeln!(out)?;
    let mut table =
        Table::new(["NAME", "ROLE", "ADDRESS", "APPLIED", "LAG", "SNAPSHOT", "LOG", "FREE", "STATE"]);
    let mib = |bytes: Option<u64>| or_nothing(bytes.map(|bytes| mebibytes(bytes.div_ceil(1 << 20))));
    for member in &cluster.members {
        let digest = member.digest.as_deref().and_then(|digest| digest.get(..12));
        let state = match (&member.unreachable, digest) {
            (Some(reason), _) => format!("unreachable: {}", one_line(reason)),
            (None, Some(digest)) => format!("ok {digest}"),
            (None, None) => "ok".to_owned(),
        };
        table.row([
            member.node.clone(),
            member.role.to_owned(),
            or_nothing(some(&member.address)),
            or_nothing(member.applied_index),
            or_nothing(member.lag),
            or_nothing(member.snapshot_index),
            mib(member.log_bytes),
            mib(member.free_bytes),
            state,
        ]);
    }
    table.write(out)
}
