//! `blixard node …`.

use blixard_proto::v1::{
    Admission, DeclareLostRequest, ListNodesRequest, RenameNodeRequest, SetAdmissionRequest,
};
use blixard_types::NodeName;
use blixard_view::{count, truncate};

use super::status::warn_of_nodes;
use super::{Session, call, request_id, unconfirmed, vm, volume, write_names};
use crate::args::node::{LostArgs, NodeArg};
use crate::args::selector::Selector;
use crate::error::{ErrorKind, Failure};
use crate::output::json::{self, Node, NodeDetails, Nodes, ReadAt};
use crate::output::node::{Eligibility, Lost, eligibility, lost as lost_text};
use crate::output::{Format, status};

pub(super) async fn read_all(session: &Session<'_>, stale: bool) -> Result<Nodes, Failure> {
    let response = session.cluster().list_nodes(call(ListNodesRequest { stale })).await?.into_inner();
    let read = ReadAt::new(response.incarnation, response.revision);
    Ok(Nodes { nodes: response.nodes.into_iter().map(Node::from).collect(), read })
}

/// Finds a node by its name or ID.
pub(super) async fn find(session: &Session<'_>, name: &str, stale: bool) -> Result<Node, Failure> {
    take(&mut read_all(session, stale).await?.nodes, name)
}

/// Removes the node with the given name or ID from `nodes`, and returns it. Names are matched before IDs, because a
/// name may be a number.
fn take(nodes: &mut Vec<Node>, name: &str) -> Result<Node, Failure> {
    let by_name = nodes.iter().position(|node| node.node == name);
    let index = by_name.or_else(|| nodes.iter().position(|node| node.node_id.to_string() == name));
    index.map(|index| nodes.remove(index)).ok_or_else(|| {
        let message = format!("node {} not found", truncate(name, 64));
        Failure::new(ErrorKind::NotFound, message).hint("list the nodes with `blixard node list`")
    })
}

pub(super) async fn list(
    session: &mut Session<'_>,
    selector: &[Selector],
    stale: bool,
) -> Result<(), Failure> {
    let mut list = read_all(session, stale).await?;
    list.nodes.retain(|node| Selector::all_match(selector, &node.labels()));
    match session.format {
        Format::Json => json::write(session.out, &list),
        Format::Table if session.quiet => write_names(session.out, list.nodes.iter().map(|node| &node.node)),
        Format::Table => {
            warn_of_nodes(session, &list.nodes).await;
            Ok(status::nodes(session.out, &list.nodes)?)
        }
    }
}

pub(super) async fn show(session: &mut Session<'_>, name: &str, stale: bool) -> Result<(), Failure> {
    let node = find(session, name, stale).await?;
    let mut placed_vms = vm::read_all(session, None, stale).await?.vms;
    placed_vms.retain(|vm| vm.occupies(&node.node));
    let details = NodeDetails { node, placed_vms };
    match session.format {
        Format::Json => json::write(session.out, &details),
        Format::Table => {
            warn_of_nodes(session, std::slice::from_ref(&details.node)).await;
            Ok(status::node(session.out, &details)?)
        }
    }
}

pub(super) async fn cordon(session: &mut Session<'_>, args: NodeArg) -> Result<(), Failure> {
    set_eligibility(session, request(args.node, Admission::Cordoned)?).await
}

pub(super) async fn uncordon(session: &mut Session<'_>, args: NodeArg) -> Result<(), Failure> {
    set_eligibility(session, request(args.node, Admission::Open)?).await
}

/// Runs `node remove --dry-run`. Repeats the cluster's checks for removing a node, and fails if the real removal would.
pub(super) async fn preview_removal(session: &mut Session<'_>, name: &str) -> Result<(), Failure> {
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
    let json = serde_json::json!({ "node": name, "dryRun": true, "blockers": blockers });
    if blockers.is_empty() {
        let leader = if node.raft_role == Some("leader") { ", after transferring leadership" } else { "" };
        return session.print_line(&json, format_args!("{name}: would be removed{leader}"));
    }
    session.print(&json, |_| Ok(()))?;
    Err(Failure::new(ErrorKind::Refused, format!("node {name} cannot be removed\n{}", blockers.join("\n"))))
}

pub(super) async fn lost(session: &mut Session<'_>, args: LostArgs) -> Result<(), Failure> {
    let request = DeclareLostRequest {
        request_id: request_id()?,
        node: args.node.node,
        force: args.force,
        dry_run: !args.confirm,
    };
    let response = Lost::of(session.cluster().declare_lost(call(request)).await?.into_inner(), args.confirm);
    session.print(&response, |out| lost_text(out, &response))?;
    if args.confirm { Ok(()) } else { Err(unconfirmed()) }
}

pub(super) async fn rename(session: &mut Session<'_>, node: String, name: &NodeName) -> Result<(), Failure> {
    let request_id = request_id()?;
    let request = RenameNodeRequest { request_id, node: node.clone(), name: name.to_string() };
    let renamed = session.cluster().rename_node(call(request)).await?.into_inner();
    let json = serde_json::json!({ "node": renamed.name, "nodeId": renamed.node_id });
    session.print_line(&json, format_args!("{node}: renamed to {name}"))
}

pub(super) fn request(node: String, admission: Admission) -> Result<SetAdmissionRequest, Failure> {
    let request_id = request_id()?;
    Ok(SetAdmissionRequest {
        request_id,
        node,
        admission: admission.into(),
        ..SetAdmissionRequest::default()
    })
}

async fn set_eligibility(session: &mut Session<'_>, request: SetAdmissionRequest) -> Result<(), Failure> {
    let response = session.cluster().set_admission(call(request)).await?.into_inner();
    write_eligibility(session, &response.into())
}

pub(super) fn write_eligibility(session: &mut Session<'_>, result: &Eligibility) -> Result<(), Failure> {
    session.print(result, |out| eligibility(out, result))
}
