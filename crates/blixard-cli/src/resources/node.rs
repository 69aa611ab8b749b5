//! A node in JSON output, and the calls that read nodes.

use std::collections::BTreeMap;

use blixard_api::v1::{self, ListNodesRequest};
use blixard_api::view::{Label as _, node_status, truncate};
use serde::Serialize;

use super::event::ReadAt;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::{self, some};
use crate::session::{Session, call};

/// The JSON output of `blixard node list`.
#[derive(Debug, Serialize)]
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    #[serde(flatten)]
    pub(crate) read: ReadAt,
}

/// One node in the JSON output of `node list`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Node {
    pub(crate) node: String,
    pub(crate) node_id: u64,
    /// The node's roles: server, host, builder.
    pub(crate) roles: Vec<&'static str>,
    /// The node's state: joining, ready, cordoned, draining, lost or leaving.
    pub(crate) state: &'static str,
    /// Whether the node is draining, and has no VM left.
    pub(crate) drained: bool,
    /// Number of VMs placed on the node.
    pub(crate) vms: u64,
    pub(crate) used_vcpus: u64,
    pub(crate) used_memory_mib: u64,
    /// Disk space in MiB taken by the node's volumes, each counted at its full size.
    pub(crate) used_disk_mib: u64,
    /// The node's hardware and software; null until the node's daemon has reported.
    pub(crate) facts: Option<NodeFacts>,
    /// The address at which other nodes reach this node; null if it does not listen.
    pub(crate) address: Option<String>,
    /// `leader`, `voter` or `learner`; null if the node is not a Raft member.
    pub(crate) raft_role: Option<&'static str>,
    /// Time of the last heartbeat, in milliseconds since the Unix epoch. Only hosts send heartbeats.
    pub(crate) last_seen_ms: Option<u64>,
    /// Changes when the machine reboots. Only hosts report it.
    pub(crate) boot_id: Option<String>,
}

impl Node {
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let policy = self.facts.as_ref().and_then(|facts| facts.policy.as_ref());
        policy.map_or_default(|policy| policy.labels.clone())
    }
}

impl From<v1::Node> for Node {
    fn from(node: v1::Node) -> Self {
        let raft_role = match node.member() {
            _ if node.leads => Some("leader"),
            v1::MemberRole::Unspecified => None,
            role => Some(role.label()),
        };
        Self {
            drained: node_status(node.state().label(), node.vms) == "drained",
            node: node.name,
            node_id: node.id,
            roles: node.roles.into_iter().map(v1::Role::label_of).collect(),
            state: v1::NodeState::label_of(node.state),
            vms: node.vms,
            used_vcpus: node.used_vcpus,
            used_memory_mib: node.used_memory_mib,
            used_disk_mib: node.used_disk_mib,
            facts: node.facts.map(NodeFacts::from),
            address: some(node.address),
            raft_role,
            last_seen_ms: node.last_seen_ms,
            boot_id: some(node.boot_id),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeFacts {
    pub(crate) cpus: u32,
    pub(crate) memory_mib: u64,
    /// The node's disk space for volumes, in MiB; null if unknown.
    pub(crate) disk_mib: Option<u64>,
    /// The node's Nix system type, such as `x86_64-linux`.
    pub(crate) system: String,
    pub(crate) kvm: bool,
    /// The hypervisors installed on the node. VMs do not depend on them, because each VM's Nix package includes its
    /// own.
    pub(crate) hypervisors: Vec<String>,
    pub(crate) kernel: String,
    /// The node's Nix version; null if Nix is not installed.
    pub(crate) nix_version: Option<String>,
    /// Version of the daemon.
    pub(crate) version: String,
    /// Which VMs the host accepts.
    pub(crate) policy: Option<HostPolicy>,
}

/// Which VMs a host accepts.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HostPolicy {
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) cpu_overcommit: u32,
    /// The tenants whose VMs may run on the host; all tenants if empty.
    pub(crate) tenants: Vec<String>,
    /// The hypervisors that VMs on the host may use; all hypervisors if empty.
    pub(crate) hypervisors: Vec<String>,
    /// The host directories that may be shared with guests, each with whether guests may write to it. The Nix store is
    /// always allowed.
    pub(crate) shared_directories: BTreeMap<String, bool>,
    /// Whether the host can serve directories with virtiofs.
    pub(crate) virtiofs: bool,
    /// PCI devices that VMs may use.
    pub(crate) devices: Vec<String>,
}

impl From<v1::NodeFacts> for NodeFacts {
    fn from(facts: v1::NodeFacts) -> Self {
        let policy = facts.terms.map(|terms| HostPolicy {
            labels: terms.labels,
            cpu_overcommit: terms.cpu_overcommit,
            tenants: terms.tenants,
            hypervisors: terms.hypervisors,
            shared_directories: terms.shared_directories.into_iter().collect(),
            virtiofs: terms.virtiofs,
            devices: terms.devices,
        });
        Self {
            cpus: facts.cpus,
            memory_mib: facts.memory_mib,
            disk_mib: facts.disk_mib,
            system: facts.system,
            kvm: facts.kvm,
            hypervisors: facts.hypervisors,
            kernel: facts.kernel,
            nix_version: json::some(facts.nix_version),
            version: facts.version,
            policy,
        }
    }
}

pub(crate) async fn read_all(session: &Session<'_>, stale: bool) -> Result<Nodes> {
    let response = session.cluster().list_nodes(call(ListNodesRequest { stale })).await?.into_inner();
    let read = ReadAt::new(response.incarnation, response.revision);
    Ok(Nodes { nodes: response.nodes.into_iter().map(Node::from).collect(), read })
}

/// Finds a node by its name or ID.
pub(crate) async fn find(session: &Session<'_>, name: &str, stale: bool) -> Result<Node> {
    take(&mut read_all(session, stale).await?.nodes, name)
}

/// Removes the node with the given name or ID from `nodes`, and returns it.
pub(crate) fn take(nodes: &mut Vec<Node>, name: &str) -> Result<Node> {
    let (index, _) = position(nodes, name)?;
    Ok(nodes.remove(index))
}

/// Names are matched before IDs, because a name may be a number.
pub(crate) fn position<'a>(nodes: &'a [Node], name: &str) -> Result<(usize, &'a Node)> {
    let by_name = nodes.iter().enumerate().find(|(_, node)| node.node == name);
    by_name
        .or_else(|| nodes.iter().enumerate().find(|(_, node)| node.node_id.to_string() == name))
        .ok_or_else(|| {
            let message = format!("node {} not found", truncate(name, 64));
            Failure::new(ErrorKind::NotFound, message).hint("list the nodes with `blixard node list`")
        })
}
