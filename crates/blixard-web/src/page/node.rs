//! The list of nodes, and the page of one node.

use axum::extract::Path;
use blixard_api::v1::{Node, NodeOverview, NodeState, OverviewRequest, OverviewResponse, Role, UsageRequest};
use blixard_api::view::{Label as _, size, size_of_mib};
use blixard_model::{HostSettings, codec};
use maud::{Markup, html};
use tonic::Status;

use super::{Context, PART_TIMEOUT, Page, PageResult, Visit, activity, vm};
use crate::error::within;
use crate::view::listing::PAGE_SIZE;
use crate::view::status;
use crate::view::widget::{self, cells, meter, node_link, optional};

pub(super) async fn search(visit: &Visit) -> Result<OverviewResponse, Status> {
    let request = OverviewRequest {
        search: visit.listing.search.clone(),
        offset: visit.listing.offset(),
        limit: PAGE_SIZE,
    };
    Ok(visit.api().monitoring().overview(request).await?.into_inner())
}

/// Finds a node by its exact name, which may also be part of many other names.
pub(super) async fn find(visit: &Visit, name: &str) -> Result<NodeOverview, Status> {
    let mut request = OverviewRequest { search: name.to_owned(), offset: 0, limit: 200 };
    loop {
        let OverviewResponse { nodes, total } =
            visit.api().monitoring().overview(request.clone()).await?.into_inner();
        if let Some(found) =
            nodes.into_iter().find(|overview| overview.node.as_ref().is_some_and(|node| node.name == name))
        {
            return Ok(found);
        }
        request.offset += u64::from(request.limit);
        if request.offset >= total {
            return Err(Status::not_found(format!("node {name} does not exist")));
        }
    }
}

pub(super) fn none() -> Markup {
    widget::empty("No nodes", "This server has not received the cluster's state yet.")
}

pub(super) fn roles(node: &Node) -> String {
    let name = |role: Role| match role {
        Role::Server if node.leads => "leader",
        _ => role.label(),
    };
    node.roles().map(name).collect::<Vec<_>>().join(", ")
}

fn actions(visit: &Visit, node: &Node) -> Markup {
    let state = node.state();
    html! {
        @if node.roles().any(|role| role == Role::Host) && state != NodeState::Leaving {
            .actions {
                @if matches!(state, NodeState::Cordoned | NodeState::Draining) {
                    (visit.action("Uncordon", "uncordon", &node.name))
                } @else {
                    (visit.action("Cordon", "cordon", &node.name))
                }
                @if state != NodeState::Draining { (visit.action("Drain", "drain", &node.name)) }
                (visit.action("Drain with volumes", "move-volumes", &node.name))
            }
        }
    }
}

pub(super) async fn list(visit: Context) -> PageResult {
    let found = search(&visit).await?;
    let rows = found.nodes.iter().filter_map(|overview| {
        let node = overview.node.as_ref()?;
        Some(cells![
            node_link(&node.name),
            status::node(overview),
            roles(node),
            node.vms,
            meter("Memory", overview.memory_mib, size_of_mib),
            meter("vCPUs", overview.vcpus, |count| count.to_string()),
            optional(node.facts.as_ref().map(|facts| &facts.version)),
            actions(&visit, node),
        ])
    });
    let table =
        widget::table(["Node", "Status", "Roles", "VMs", "Memory", "vCPUs", "Version", "Actions"], rows);
    let content = html! {
        (widget::heading("Nodes", "blixard node list"))
        (visit.listing.search_box("Search nodes, labels and VMs"))
        (visit.listing.results(found.total, &table, &none()))
    };
    Ok(Page::new("Nodes", content))
}

pub(super) async fn show(visit: Context, Path(name): Path<String>) -> PageResult {
    let overview = find(&visit, &name).await?;
    let node = overview.node.clone().unwrap_or_default();
    let facts = node.facts.clone().unwrap_or_default();
    let request = UsageRequest { nodes: vec![name.clone()], ..UsageRequest::default() };
    let usage = if overview.down {
        None
    } else {
        within(PART_TIMEOUT, visit.api().monitoring().usage(request)).await.ok()
    };
    let usage = usage.and_then(|usage| usage.into_inner().nodes.pop()?.sample).unwrap_or_default();
    let vms =
        vm::table(&visit, &name, &widget::empty("No VMs", "No VM of your tenants is on this node.")).await?;
    let events = activity::recent(&visit, "", &name).await?;
    let staying = match node.state() {
        NodeState::Draining => {
            within(PART_TIMEOUT, super::preview::staying(&visit, &name)).await.unwrap_or_default()
        }
        _ => Vec::new(),
    };
    let labels = facts.terms.as_ref().map_or_default(|terms| terms.labels.clone());
    let settings = blixard_api::view::host_settings(&HostSettings::decode(&labels));
    let content = html! {
        header.heading { a.parent href="nodes" { "Nodes" } h1 { (name) } (status::node(&overview)) (actions(&visit, &node)) }
        @if !staying.is_empty() { .notice.warning { strong { "These VMs cannot restart on another host" } @for line in &staying { p { (line) } } } }
        .card.meters {
            (meter("Memory allocated", overview.memory_mib, size_of_mib))
            (meter("vCPUs allocated", overview.vcpus, |count| count.to_string()))
            (meter("Disk allocated", overview.disk_mib, size_of_mib))
        }
        (widget::facts_and_settings(&[
            ("Roles", &roles(&node)),
            ("Address", &node.address),
            ("CPU in use", &optional(usage.cpu_cores.map(|cores| format!("{cores:.2} of {} cores", facts.cpus)))),
            ("Memory in use", &optional(usage.memory_bytes.map(size))),
            ("System", &facts.system),
            ("Kernel", &facts.kernel),
            ("Blixard", &facts.version),
            ("Nix", &facts.nix_version),
            ("Labels", &widget::labels(&labels, codec::host::is_reserved)),
        ], &settings))
        .toolbar #vms { h2 { "VMs" } (visit.listing.search_box("Search VMs")) }
        (vms)
        (events)
    };
    Ok(Page::new(name, content))
}
