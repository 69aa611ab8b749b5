//! Text and JSON output for the cluster, its servers and events.

#![expect(clippy::struct_field_names, reason = "field names are JSON keys")]

use std::io::{self, Write as _};

use blixard_proto::v1;
use blixard_view::{Label as _, mebibytes, one_line, utc};
use data_encoding::HEXLOWER;
use serde::Serialize;

use super::json::some;
use super::or_nothing;
use super::style::Out;
use super::table::Table;

/// The JSON output of `blixard cluster init`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Initialized {
    /// The SHA-256 fingerprint of the cluster's CA certificate, as 64 hex digits.
    pub(crate) authority: String,
    /// The address at which other nodes reach this node.
    pub(crate) address: String,
}

/// The JSON output of `blixard node remove`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Removal {
    pub(crate) node: String,
    pub(crate) gone: bool,
    /// What the node's removal is waiting for.
    pub(crate) waiting_on: Option<String>,
}

/// The JSON output of `blixard cluster status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cluster {
    pub(crate) cluster_id: String,
    /// Fingerprint of the cluster's CA certificate; null before `cluster init`.
    pub(crate) authority: Option<String>,
    pub(crate) answered_by: String,
    /// Why this status may be out of date; null if a quorum confirmed it.
    pub(crate) stale: Option<String>,
    pub(crate) term: u64,
    /// Name of the Raft leader; null while there is no leader.
    pub(crate) leader: Option<String>,
    pub(crate) leader_id: Option<u64>,
    pub(crate) members: Vec<Member>,
}

/// One server in the output of `cluster status`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Member {
    pub(crate) node: String,
    pub(crate) node_id: u64,
    pub(crate) address: String,
    /// The server's Raft role: `leader`, `voter` or `learner`.
    pub(crate) role: &'static str,
    /// Why the server is unreachable; null if it responded.
    pub(crate) unreachable: Option<String>,
    pub(crate) version: Option<String>,
    pub(crate) term: Option<u64>,
    pub(crate) last_log_index: Option<u64>,
    pub(crate) applied_index: Option<u64>,
    /// Number of applied Raft log entries by which this server is behind the most advanced server.
    pub(crate) lag: Option<u64>,
    pub(crate) snapshot_index: Option<u64>,
    pub(crate) log_bytes: Option<u64>,
    pub(crate) checkpoint_bytes: Option<u64>,
    pub(crate) free_bytes: Option<u64>,
    /// SHA-256 of the server's copy of the cluster state at `appliedIndex`, 64 hex digits, with `--digest`.
    pub(crate) digest: Option<String>,
}

/// The JSON output of `blixard events`, `watch`.
#[derive(Debug, Serialize)]
pub(crate) struct EventLine {
    /// The value to pass to `--after` to resume the event stream after this event.
    pub(crate) after: String,
    /// The cluster incarnation that the revision belongs to. It increases with each disaster recovery.
    pub(crate) incarnation: u64,
    #[serde(flatten)]
    pub(crate) event: Event,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Event {
    pub(crate) revision: u64,
    pub(crate) at_ms: u64,
    pub(crate) event: String,
    pub(crate) vm: Option<String>,
    /// The node that the event concerns; null if its name is no longer known.
    pub(crate) node: Option<String>,
    pub(crate) node_id: Option<u64>,
    pub(crate) epoch: Option<u64>,
    pub(crate) generation: Option<u64>,
    pub(crate) detail: Option<String>,
    /// The user or node whose request caused the event.
    pub(crate) by: Option<String>,
}

fn hex(bytes: &[u8]) -> Option<String> {
    (!bytes.is_empty()).then(|| HEXLOWER.encode(bytes))
}

impl From<v1::InitResponse> for Initialized {
    fn from(response: v1::InitResponse) -> Self {
        Self { authority: HEXLOWER.encode(&response.authority), address: response.address }
    }
}

impl Removal {
    pub(crate) fn of(node: &str, response: v1::RemoveNodeResponse) -> Self {
        Self { node: node.to_owned(), gone: response.gone, waiting_on: some(response.waiting_on) }
    }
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
        for own in members.iter_mut().filter(|member| member.node_id == status.node && member.node.is_empty())
        {
            own.node.clone_from(&status.node_name);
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

impl From<v1::Event> for Event {
    fn from(event: v1::Event) -> Self {
        Self {
            revision: event.revision,
            at_ms: event.at_ms,
            event: event.kind,
            vm: some(event.vm),
            node: some(event.node_name),
            node_id: event.node,
            epoch: event.epoch,
            generation: event.generation,
            detail: some(event.detail),
            by: some(event.by),
        }
    }
}

pub(crate) fn initialized(out: &mut Out<'_>, initialized: &Initialized) -> io::Result<()> {
    writeln!(out, "Other nodes can join at {}.", initialized.address)?;
    writeln!(out, "CA fingerprint: {}", initialized.authority)?;
    writeln!(out, "Create a join token with `blixard cluster token create`.")
}

pub(crate) fn status(out: &mut Out<'_>, cluster: &Cluster) -> io::Result<()> {
    let leader = cluster.leader.as_deref().unwrap_or("none");
    writeln!(out, "Cluster {}, term {}, leader: {leader}", cluster.cluster_id, cluster.term)?;
    if let Some(authority) = &cluster.authority {
        writeln!(out, "CA fingerprint {authority}")?;
    }
    writeln!(out)?;
    let digests = cluster.members.iter().any(|member| member.digest.is_some());
    let mut table =
        Table::new(["NAME", "ROLE", "ADDRESS", "APPLIED", "LAG", "SNAPSHOT", "LOG", "FREE", "STATE"]);
    let mib = |bytes: Option<u64>| or_nothing(bytes.map(|bytes| mebibytes(bytes.div_ceil(1 << 20))));
    for member in &cluster.members {
        let digest = member.digest.as_deref().and_then(|digest| digest.get(..12));
        let state = match (&member.unreachable, digest) {
            (Some(reason), _) => format!("unreachable: {}", one_line(reason)),
            (None, Some(digest)) if digests => format!("ok {digest}"),
            (None, _) => "ok".to_owned(),
        };
        table.row([
            member.node.clone(),
            member.role.to_owned(),
            or_nothing(some(member.address.clone())),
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

/// Writes an event as one line, which starts with the value for `--after`.
pub(crate) fn event(out: &mut Out<'_>, after: &str, event: &Event) -> io::Result<()> {
    write!(out, "{after} {} {}", utc(event.at_ms), event.event)?;
    if let Some(vm) = &event.vm {
        write!(out, " {vm}")?;
    }
    details(out, event)?;
    if let Some(by) = &event.by {
        write!(out, " (by {})", one_line(by))?;
    }
    writeln!(out)
}

/// Writes an event without the name of its VM, for output that has already named the VM.
pub(crate) fn event_of_vm(out: &mut Out<'_>, event: &Event) -> io::Result<()> {
    write!(out, "{}", event.event)?;
    details(out, event)?;
    if let Some(by) = &event.by {
        write!(out, ", by {}", one_line(by))?;
    }
    writeln!(out, ", at {} (revision {})", utc(event.at_ms), event.revision)
}

fn details(out: &mut Out<'_>, event: &Event) -> io::Result<()> {
    if let Some(id) = event.node_id {
        let name = event.node.clone().unwrap_or_else(|| format!("#{id}"));
        write!(out, " node {name}")?;
    }
    let numbers = [("epoch", event.epoch), ("generation", event.generation)];
    for (name, number) in numbers.into_iter().filter_map(|(name, number)| Some((name, number?))) {
        write!(out, " {name} {number}")?;
    }
    // Omit the event's detail if it only repeats the node's name, as it does for a node registration.
    if let Some(detail) = event.detail.as_ref().filter(|detail| event.node.as_ref() != Some(*detail)) {
        write!(out, ": {}", one_line(detail))?;
    }
    Ok(())
}
