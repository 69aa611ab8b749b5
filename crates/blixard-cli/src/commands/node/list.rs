//! `blixard node list` and `node show`.

use std::io::{self, Write as _};

use blixard_api::v1::problem::Subject;
use blixard_api::view::{group_problems, node_status, one_line, problem_subject};
use blixard_model::{HostSettings, codec};
use serde::Serialize;

use crate::args::selector::{Selector, label_list};
use crate::error::Result;
use crate::output::table::Table;
use crate::output::{Format, Out, json, list, or_nothing};
use crate::resources::node::{Node, find, read_all};
use crate::resources::problem::Problem;
use crate::resources::status::health;
use crate::resources::vm::{self, Vm};
use crate::resources::vm_table;
use crate::session::{Session, write_names};

pub(super) async fn run(session: &mut Session<'_>, selector: &[Selector], stale: bool) -> Result {
    let mut list = read_all(session, stale).await?;
    list.nodes.retain(|node| Selector::all_match(selector, &node.labels()));
    match session.format {
        Format::Json => json::write(session.out, &list),
        Format::Table if session.quiet => write_names(session.out, list.nodes.iter().map(|node| &node.node)),
        Format::Table => {
            warn_of_nodes(session, &list.nodes).await;
            Ok(write_table(session.out, &list.nodes)?)
        }
    }
}

pub(super) async fn show(session: &mut Session<'_>, name: &str, stale: bool) -> Result {
    let node = find(session, name, stale).await?;
    let mut placed_vms = vm::read_all(session, None, stale).await?.vms;
    placed_vms.retain(|vm| vm.occupies(&node.node));
    let details = NodeDetails { node, placed_vms };
    match session.format {
        Format::Json => json::write(session.out, &details),
        Format::Table => {
            warn_of_nodes(session, std::slice::from_ref(&details.node)).await;
            Ok(write_details(session.out, &details)?)
        }
    }
}

/// Warns of the problems that a node's state does not show, such as a host that is down but not yet lost.
async fn warn_of_nodes(session: &mut Session<'_>, nodes: &[Node]) {
    let mut problems = health(session, true).await.map_or_default(|health| health.problems);
    problems.retain(|problem| {
        let Some(Subject::Node(name)) = &problem.subject else { return false };
        nodes.iter().any(|node| node.node == *name && node.state != "lost")
    });
    for group in group_problems(problems, session.out.wide) {
        let others = group.others_text(problem_subject).map(|others| format!(" ({})", one_line(&others)));
        session.reporter.warning(Problem::from(group.first).text() + &others.unwrap_or_default());
    }
}

/// The JSON output of `blixard node show`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeDetails {
    #[serde(flatten)]
    node: Node,
    placed_vms: Vec<Vm>,
}

/// Writes the text output of `blixard node list`.
fn write_table(out: &mut Out<'_>, nodes: &[Node]) -> io::Result<()> {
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
            label_list(&node.labels(), codec::host::is_reserved),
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
fn write_details(out: &mut Out<'_>, details: &NodeDetails) -> io::Result<()> {
    let node = &details.node;
    out.field("Name", &node.node)?;
    out.field("ID", node.node_id)?;
    out.field("State", out.status(node_status(node.state, node.vms)))?;
    out.field("Last seen", or_nothing(node.last_seen_ms.map(|at_ms| out.time_ago(at_ms))))?;
    out.field("Roles", node.roles.join(", "))?;
    out.field("Raft role", or_nothing(node.raft_role))?;
    out.field("Address", or_nothing(node.address.as_deref().map(one_line)))?;
    out.field("Labels", label_list(&node.labels(), codec::host::is_reserved))?;
    for (name, value) in blixard_api::view::host_settings(&HostSettings::decode(&node.labels())) {
        out.field(name, value)?;
    }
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
    vm_table::write(out, &details.placed_vms)
}
