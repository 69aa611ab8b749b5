//! The list of replica groups, and the page of one: its health, addresses, replicas and rollout.

pub(super) mod logs;

use std::collections::BTreeMap;

use axum::extract::Path;
use blixard_api::v1::{GroupSummary, SearchGroupsRequest, Vm};
use blixard_api::view::short_commit;
use blixard_model::VmId;
use blixard_model::legacy::labels::is_reserved;
use maud::{Markup, html};
use serde_json::Value;
use tonic::Status;

use super::{Context, Page, PageResult, Visit, deployment, no_such_page, vm};
use crate::view::listing::PAGE_SIZE;
use crate::view::status::{self, Badge};
use crate::view::widget::{self, cells, optional, url_link, vm_name};

pub(super) async fn list(visit: Context) -> PageResult {
    let (search, offset) = (visit.listing.search.clone(), visit.listing.offset());
    let request = SearchGroupsRequest { search, offset, limit: PAGE_SIZE, ..Default::default() };
    let found = visit.api().monitoring().search_groups(request).await?.into_inner();
    let rows = found.groups.iter().map(|group| {
        let (name, number) = (&group.group, group.deployment);
        cells![
            html! { a.name href={ "groups/" (name) } title=(name) { (vm_name(name)) } },
            health(&visit, group),
            urls(group),
            optional((number > 0).then(|| html! { a href={ "deployments/" (number) } { "#" (number) } })),
        ]
    });
    let table = widget::table(["Group", "Replicas", "URL", "Latest deployment"], rows);
    let empty = widget::empty("No groups", "Set `blixard.vm.replicas` to run several copies of a VM.");
    let content = html! {
        (widget::heading("Groups", "blixard vm list"))
        (visit.listing.search_box("Name, label, port or domain"))
        (visit.listing.results(found.total, &table, &empty))
    };
    Ok(Page::new("Groups", content))
}

fn health(visit: &Visit, group: &GroupSummary) -> Badge {
    if !visit.health.stale.is_empty() {
        return status::badge(status::IDLE, format!("{} replicas; unknown without a quorum", group.replicas));
    }
    let tone = if group.stopped == group.replicas {
        status::IDLE
    } else {
        status::of_share(group.healthy, group.replicas)
    };
    status::badge(tone, format!("{} of {} healthy", group.healthy, group.replicas))
}

fn urls(group: &GroupSummary) -> Markup {
    html! { @for url in &group.urls { div { (url_link(url)) } } }
}

/// Finds a group with its replicas.
pub(super) async fn find(visit: &Visit, name: &VmId) -> Result<GroupSummary, Status> {
    let request = SearchGroupsRequest { group: name.to_string(), ..Default::default() };
    let found = visit.api().monitoring().search_groups(request).await?.into_inner().groups.pop();
    found.ok_or_else(|| Status::not_found(format!("group {name} does not exist in your tenants")))
}

/// The group that a request's path names.
struct GroupPage {
    id: VmId,
    group: GroupSummary,
    /// The replica with the most recent spec: a rollout starts with the first.
    first: Vm,
    spec: Value,
    may_read_logs: bool,
    health: Badge,
}

impl GroupPage {
    async fn load(visit: &Visit, (tenant, name): (String, String)) -> Result<Self, Status> {
        let id = format!("{tenant}/{name}").parse().map_err(|_| no_such_page())?;
        let group = find(visit, &id).await?;
        let first = match group.vms.first() {
            Some(vm) => visit.api().read_vm(vm.vm.clone()).await?,
            None => Vm::default(),
        };
        let may_read_logs = visit.may_read_logs(&group.group);
        let spec = serde_json::from_str(&first.spec).unwrap_or_default();
        Ok(Self { id, health: health(visit, &group), group, spec, first, may_read_logs })
    }

    /// Puts the content of a tab below the group's heading. `command` is the equivalent one, without the group's name.
    fn tab(&self, current: &str, command: &str, content: &Markup) -> Page {
        let (id, name) = (self.id.to_string(), vm_name(&self.group.group));
        let mut tabs = vec![("Summary", format!("groups/{id}"))];
        if self.may_read_logs {
            tabs.push(("Logs", format!("groups/{id}/logs")));
        }
        let content = html! {
            header.heading { a.parent href="groups" { "Groups" } h1 { (name) } (self.health) }
            (widget::tabs("Pages of this group", &tabs, current, &format!("{command} {}", vm_name(&id))))
            (content)
        };
        Page::new(format!("{name} · {current}"), content)
    }

    fn facts(&self) -> Markup {
        let (id, vm) = (&self.id, &self.first);
        let labels = self.spec.get("labels").cloned().unwrap_or_default();
        let labels: BTreeMap<String, String> = serde_json::from_value(labels).unwrap_or_default();
        let dns_name = (!vm.dns_name.is_empty()).then(|| format!("{}.{}.internal", id.name(), id.tenant()));
        widget::facts(&[
            ("URL", &urls(&self.group)),
            ("DNS name", &optional(dns_name)),
            ("Ports", &widget::ports(&vm.ports)),
            ("Flake", if vm.flake_name.is_empty() { &vm.source } else { &vm.flake_name }),
            ("Commit", &short_commit(&vm.flake_commit)),
            ("Labels", &widget::labels(&labels, is_reserved)),
        ])
    }
}

pub(super) async fn show(visit: Context, Path(path): Path<(String, String)>) -> PageResult {
    let page = GroupPage::load(&visit, path).await?;
    let group = &page.group;
    let (shown, total) = visit.listing.select(&group.vms, |vm| {
        format!("{} {} {}", vm.vm, vm.node, status::vm(vm.status(), vm.host_down).text)
    });
    let rollout = match group.deployment {
        0 => Markup::default(),
        number => deployment::rollout(&visit, number, &shown).await?,
    };
    let content = html! {
        @if !group.vms.is_empty() { (page.facts()) }
        .toolbar #replicas { h2 { "Replicas" } (visit.listing.search_box("Search by name, node or status")) }
        (visit.listing.results(total, &vm::summaries(&visit, shown), &widget::empty("No replicas", "The group is scaled to 0.")))
        (rollout)
    };
    Ok(page.tab("Summary", "blixard vm show", &content))
}
