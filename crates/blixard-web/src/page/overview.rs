//! The overview: problems first, then totals, and the hosts with their VMs.

use blixard_api::v1::problem::Subject;
use blixard_api::v1::{Allocation, ClusterHealth, ClusterHealthRequest, NodeOverview, Problem};
use blixard_api::view::{group_problems, mebibytes, problem_subject, size_of_mib};
use blixard_model::alike::Alike;
use maud::{Markup, html};

use super::{Context, Page, PageResult, node};
use crate::view::format::message;
use crate::view::status::{self, GOOD, badge};
use crate::view::widget::{self, node_link, vm_link, vm_name};

/// The other problems are folded.
const PROBLEMS_SHOWN: usize = 5;
/// Bounds the size of the page, which an open browser fetches every few seconds.
const ALIKE_SHOWN: usize = 200;

pub(super) async fn show(visit: Context) -> PageResult {
    let (health, listing) = (&visit.health, &visit.listing);
    // Equal problems could fill the short list that every page has.
    let listed = if health.problems_total > health.problems.len() as u64 {
        let request = ClusterHealthRequest { all_problems: true };
        visit.api().monitoring().health(request).await?.into_inner().problems
    } else {
        health.problems.clone()
    };
    let found = node::search(&visit).await?;
    let hosts = html! { .hosts { @for node in &found.nodes { (host(node)) } } };
    let content = html! {
        header.heading {
            h1 { "Overview" }
            @if health.problems_total == 0 { (badge(GOOD, "no problems")) }
            (widget::command("blixard status"))
        }
        (problems(listed, health.problems_total))
        (totals(health))
        @if health.vms == 0 {
            (widget::empty("No VMs yet", super::vm::FIRST_DEPLOYMENT))
        }
        .toolbar #nodes { h2 { "Nodes" } (listing.search_box("Search nodes, labels and VMs")) }
        (listing.results(found.total, &hosts, &node::none()))
    };
    Ok(Page::new("Overview", content))
}

fn problems(listed: Vec<Problem>, total: u64) -> Markup {
    let unlisted = total.saturating_sub(listed.len() as u64);
    let groups = group_problems(listed, false);
    let (first, others) = groups.split_at(PROBLEMS_SHOWN.min(groups.len()));
    let folded: usize = others.iter().map(|group| 1 + group.others.len()).sum();
    html! {
        @if !first.is_empty() {
            section.card #problems {
                h2 { "Needs attention" }
                ul { @for problem in first { (problem_item(problem)) } }
                @if !others.is_empty() {
                    details {
                        summary { (folded as u64 + unlisted) " more" }
                        ul {
                            @for problem in others { (problem_item(problem)) }
                            @if unlisted > 0 { li.muted { "The lists of nodes and VMs start with the other " (unlisted) "." } }
                        }
                    }
                }
            }
        }
    }
}

fn problem_item(group: &Alike<Problem>) -> Markup {
    let problem = &group.first;
    let unlisted = group.others.len().saturating_sub(ALIKE_SHOWN);
    html! {
        li {
            (status::severity(problem.severity()))
            (problem_text(problem))
            @if !problem.command.is_empty() { (widget::command(&problem.command)) }
            @if let Some(others) = group.others_text(problem_subject) {
                details.alike {
                    summary.muted { (others) }
                    @for other in group.others.iter().take(ALIKE_SHOWN) { (problem_text(other)) }
                    @if unlisted > 0 { p.muted { "The lists of nodes and VMs have the other " (unlisted) "." } }
                }
            }
        }
    }
}

fn problem_text(problem: &Problem) -> Markup {
    html! {
        p {
            @match &problem.subject {
                Some(Subject::Node(node)) => (node_link(node)),
                Some(Subject::Vm(vm)) => (vm_link(vm)),
                Some(Subject::Deployment(number)) => a.name href={ "deployments/" (number) } { "Deployment " (number) },
                // The summary names its subject, such as a domain or a repository.
                None => {},
            }
            " " (message(&problem.summary))
        }
    }
}

fn totals(health: &ClusterHealth) -> Markup {
    let allocated = |name, allocation: Option<Allocation>, unit: fn(u64) -> String| {
        let allocation = allocation.unwrap_or_default();
        total(name, &unit(allocation.allocated), &unit(allocation.capacity), &widget::bar(name, allocation))
    };
    let leader = html! { span.muted { @if health.leader.is_empty() { "no leader" } @else { (health.leader) " is the leader" } } };
    let idle = html! { span.muted { (health.vms_idle) " stopped or done" } };
    html! {
        .totals {
            (total("Nodes up", &health.nodes.saturating_sub(health.nodes_down).to_string(), &health.nodes.to_string(), &leader))
            (total("VMs healthy", &health.vms_healthy.to_string(), &health.vms.saturating_sub(health.vms_idle).to_string(), &idle))
            (allocated("Memory allocated", health.memory_mib, size_of_mib))
            (allocated("vCPUs allocated", health.vcpus, |count| count.to_string()))
        }
    }
}

fn total(name: &str, part: &str, whole: &str, footer: &Markup) -> Markup {
    html! { .card.total { span.muted { (name) } p { strong { (part) } " " span.muted { "of " (whole) } } (footer) } }
}

fn host(overview: &NodeOverview) -> Markup {
    let Some(node) = &overview.node else { return Markup::default() };
    let unlisted = overview.vms_total.saturating_sub(overview.vms.len() as u64);
    html! {
        article.card.host.down[overview.down] id={ "node-" (node.name) } {
            header { h3 { (node_link(&node.name)) } span.muted { (node::roles(node)) } (status::node(overview)) }
            .meters {
                (widget::meter("Memory", overview.memory_mib, size_of_mib))
                (widget::meter("vCPUs", overview.vcpus, |count| count.to_string()))
            }
            .tiles {
                @for vm in &overview.vms {
                    @let status = status::vm(vm.status(), vm.host_down);
                    a.tile.(status.tone) href={ "vms/" (vm.vm) } title=(vm.vm) {
                        strong { (vm_name(&vm.vm)) } " "
                        span { (status.text) " · " (mebibytes(vm.memory_mib)) }
                    }
                }
                @if unlisted > 0 { a.tile.idle href={ "nodes/" (node.name) } { strong { (unlisted) " more" } } }
                @if overview.vms.is_empty() { p.muted { "No VMs" } }
            }
        }
    }
}
