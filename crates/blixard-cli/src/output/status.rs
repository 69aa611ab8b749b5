//! Text output of `status`, `node list` and `node show`.

use std::collections::BTreeMap;
use std::io::{self, Write as _};

use blixard_view::{node_status, one_line};

use super::json::{Node, NodeDetails, Status};
use super::style::Out;
use super::table::Table;
use super::{label_list, list, or_nothing, text};

/// Writes the text output of `blixard status`. The Raft figures are shown only with `-o wide`.
pub(crate) fn status(out: &mut Out<'_>, status: &Status) -> io::Result<()> {
    out.field("Nodes", counts(out, status.nodes, &status.nodes_by_state))?;
    out.field("VMs", counts(out, status.vms, &status.vms_by_status))?;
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
        let snapshot = status.snapshot_index.map(|index| format!(", snapshot {index}")).unwrap_or_default();
        out.field("Log", format!("{} applied of {}{snapshot}", status.applied_index, status.last_log_index))?;
    }
    problems(out, status)
}

fn problems(out: &mut Out<'_>, status: &Status) -> io::Result<()> {
    let Some((problems, total)) = status.problems.as_ref().zip(status.problems_total) else { return Ok(()) };
    out.field("Problems", if total == 0 { "none".to_owned() } else { total.to_string() })?;
    for problem in problems {
        writeln!(out, "  {}: {}", out.status(problem.severity), problem.text())?;
        if !problem.command.is_empty() {
            writeln!(out, "    $ {}", one_line(&problem.command))?;
        }
    }
    match total.saturating_sub(problems.len() as u64) {
        0 => Ok(()),
        more => writeln!(out, "  and {more} more; see `blixard vm list`"),
    }
}

/// Formats a total with its parts: `3 (1 failed, 2 healthy)`.
fn counts(out: &Out<'_>, total: u64, parts: &BTreeMap<&str, u64>) -> String {
    let parts: Vec<String> =
        parts.iter().map(|(name, count)| format!("{count} {}", out.status(name))).collect();
    if parts.is_empty() { total.to_string() } else { format!("{total} ({})", parts.join(", ")) }
}

/// Writes the text output of `blixard node list`.
pub(crate) fn nodes(out: &mut Out<'_>, nodes: &[Node]) -> io::Result<()> {
    let mut table = Table::new([
        "NAME",
        "STATE",
        "ROLES",
        "VMS",
        "VCPUS",
        "MEMORY",
        "DISK",
        "ID",
        "SYSTEM",
        "KVM",
        "HYPERVISORS",
        "KERNEL",
        "NIX",
        "VERSION",
        "SEEN",
        "LABELS",
    ]);
    for node in nodes {
        let facts = node.facts.as_ref();
        let [vcpus, memory, disk] = usage(node);
        table.row([
            node.node.clone(),
            node_status(node.state, node.vms).to_owned(),
            node.roles.join(","),
            node.vms.to_string(),
            vcpus,
            memory,
            disk,
            node.node_id.to_string(),
            or_nothing(facts.map(|facts| one_line(&facts.system))),
            or_nothing(facts.map(|facts| yes_no(facts.kvm))),
            or_nothing(facts.map(|facts| list(&facts.hypervisors, ","))),
            or_nothing(facts.map(|facts| one_line(&facts.kernel))),
            or_nothing(facts.and_then(|facts| facts.nix_version.as_deref()).map(one_line)),
            or_nothing(facts.map(|facts| one_line(&facts.version))),
            or_nothing(node.last_seen_ms.map(|at_ms| out.age(at_ms))),
            label_list(&node.labels()),
        ]);
    }
    if !out.wide {
        table.hide(&["ID", "SYSTEM", "KVM", "HYPERVISORS", "KERNEL", "NIX", "VERSION", "LABELS"]);
        if out.terminal.is_none() {
            table.hide(&["SEEN"]);
        }
    }
    table.write(out)
}

/// Formats a node's allocated vCPUs, memory and disk space, and its capacity for each.
fn usage(node: &Node) -> [String; 3] {
    let facts = node.facts.as_ref();
    let vcpus = facts.map(|facts| {
        u64::from(facts.cpus) * u64::from(facts.policy.as_ref().map_or(1, |policy| policy.cpu_overcommit))
    });
    [
        format!("{}/{}", node.used_vcpus, or_nothing(vcpus)),
        format!("{}/{} MiB", node.used_memory_mib, or_nothing(facts.map(|facts| facts.memory_mib))),
        format!("{}/{} MiB", node.used_disk_mib, or_nothing(facts.and_then(|facts| facts.disk_mib))),
    ]
}

const fn yes_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

/// Writes the text output of `blixard node show`.
pub(crate) fn node(out: &mut Out<'_>, details: &NodeDetails) -> io::Result<()> {
    let node = &details.node;
    out.field("Name", &node.node)?;
    out.field("ID", node.node_id)?;
    out.field("State", out.status(node_status(node.state, node.vms)))?;
    out.field("Last seen", or_nothing(node.last_seen_ms.map(|at_ms| out.time_ago(at_ms))))?;
    out.field("Roles", node.roles.join(", "))?;
    out.field("Raft role", or_nothing(node.raft_role))?;
    out.field("Address", or_nothing(node.address.as_deref().map(one_line)))?;
    out.field("Labels", label_list(&node.labels()))?;
    for (name, used) in ["vCPUs", "Memory", "Disk"].into_iter().zip(usage(node)) {
        out.field(name, used)?;
    }
    if let Some(facts) = &node.facts {
        out.field("System", one_line(&format!("{}, kernel {}", facts.system, facts.kernel)))?;
        out.field("CPUs", facts.cpus)?;
        out.field("KVM", yes_no(facts.kvm))?;
        out.field("Hypervisors", list(&facts.hypervisors, ", "))?;
        out.field("Nix", or_nothing(facts.nix_version.as_deref().map(one_line)))?;
        out.field("Version", one_line(&facts.version))?;
        if let Some(policy) = facts.policy.as_ref().filter(|policy| !policy.tenants.is_empty()) {
            out.field("Tenants", list(&policy.tenants, ", "))?;
        }
    }
    if details.placed_vms.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    text::vm_table(out, &details.placed_vms, text::has_addresses(&details.placed_vms)).write(out)
}
