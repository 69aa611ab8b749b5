//! The list of VMs, and the heading and tabs that the pages of one VM share.

pub(super) mod access;
pub(super) mod data;
pub(super) mod generations;
pub(super) mod placement;
pub(super) mod summary;

use std::sync::Arc;

use axum::RequestPartsExt as _;
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use blixard_api::v1::{Desired, SearchVmsRequest, Vm, VmStatus, VmSummary};
use blixard_api::view::mebibytes;
use maud::{Markup, html};
use serde_json::Value;
use tonic::Status;

use super::{Context, Page, PageResult, Visit, no_such_page, node, preview};
use crate::action::Action;
use crate::error::PageError;
use crate::view::format::message;
use crate::view::listing::PAGE_SIZE;
use crate::view::status;
use crate::view::widget::{self, cells, node_link, vm_link, vm_name};

pub(super) const FIRST_DEPLOYMENT: &str =
    "Define a VM under `microvms` in your flake, and run `nix run .#deploy`.";

pub(super) async fn list(visit: Context) -> PageResult {
    let table = table(&visit, "", &widget::empty("No VMs yet", FIRST_DEPLOYMENT)).await?;
    let search = visit.listing.search_box("Name, status, label, port or domain");
    Ok(Page::new("VMs", html! { (widget::heading("VMs", "blixard vm list")) (search) (table) }))
}

/// The VMs on a node, or all VMs if `node` is empty.
pub(super) async fn table(visit: &Visit, node: &str, empty: &Markup) -> Result<Markup, Status> {
    let (search, offset) = (visit.listing.search.clone(), visit.listing.offset());
    let request = SearchVmsRequest { search, node: node.to_owned(), offset, limit: PAGE_SIZE };
    let found = visit.api().monitoring().search_vms(request).await?.into_inner();
    Ok(visit.listing.results(found.total, &summaries(visit, &found.vms), empty))
}

pub(super) fn summaries<'a>(visit: &Visit, vms: impl IntoIterator<Item = &'a VmSummary>) -> Markup {
    let rows = vms.into_iter().map(|vm| {
        let size = format!("{} vCPU · {}", vm.vcpus, mebibytes(vm.memory_mib));
        let status = visit.vm_badge(&vm.vm, vm.status(), vm.host_down);
        let detail = message(&vm.reason);
        cells![vm_link(&vm.vm), status, node_link(&vm.node), vm.generation, size, vm.address, detail]
    });
    widget::table(["VM", "Status", "Node", "Generation", "Size", "Address", "Detail"], rows)
}

impl Visit {
    /// Without a quorum, the state does not know of the VMs that their hosts have stopped.
    fn vm_badge(&self, vm: &str, recorded: VmStatus, is_host_down: bool) -> status::Badge {
        let is_stopped = self.health.stopped_vms.iter().any(|stopped| stopped == vm);
        status::vm(if is_stopped { VmStatus::Stopped } else { recorded }, is_host_down)
    }
}

/// The VM that a request's path names.
pub(crate) struct VmPage {
    pub(super) visit: Arc<Visit>,
    pub(super) vm: Vm,
    /// Untyped, so that the known parts of a newer daemon's spec are still shown.
    spec: Value,
    is_host_down: bool,
    /// Whether the server would move the VM now.
    can_move: bool,
}

impl FromRequestParts<()> for VmPage {
    type Rejection = PageError;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> Result<Self, PageError> {
        let (visit, Path((tenant, name))): (Context, Path<(String, String)>) =
            parts.extract().await.map_err(|_| no_such_page())?;
        let vm = visit.api().read_vm(format!("{tenant}/{name}")).await?;
        let may_be_down = visit.health.nodes_down > 0 && vm.running_generation.is_some();
        let is_host_down = may_be_down && node::find(&visit, &vm.node).await.is_ok_and(|host| host.down);
        let can_move = match vm.vm.parse().map(Action::Move) {
            Ok(action) if visit.health.nodes > 1 && visit.may_run(&action) => {
                preview::of(&visit, &action).await.is_ok()
            }
            _ => false,
        };
        let spec = serde_json::from_str(&vm.spec).unwrap_or_default();
        Ok(Self { visit: visit.0, vm, spec, is_host_down, can_move })
    }
}

impl VmPage {
    fn spec(&self, pointer: &str) -> &Value {
        self.spec.pointer(pointer).unwrap_or(&Value::Null)
    }

    fn has_agent(&self) -> bool {
        !self.spec("/agent").is_null()
    }

    fn is_task(&self) -> bool {
        self.spec("/kind") == "task"
    }

    fn actions(&self) -> Markup {
        let vm = &self.vm;
        let visit = &self.visit;
        html! {
            @if vm.desired() == Desired::Stopped {
                (visit.action("Start", "start", &vm.vm))
            } @else {
                @if !self.is_task() { (visit.action("Restart", "restart", &vm.vm)) }
                @else if vm.finished || vm.status() == VmStatus::Stopped { (visit.action("Run", "run", &vm.vm)) }
                @else { (visit.action("Cancel run", "cancel", &vm.vm)) }
                (visit.action("Stop", "stop", &vm.vm))
            }
            @if self.can_move { (visit.action("Move", "move", &vm.vm)) }
        }
    }

    /// Puts the content of a tab below the VM's heading. `command` is the equivalent one, without the VM's name.
    pub(super) fn tab(&self, current: &str, command: &str, content: &Markup) -> Page {
        let (vm, name) = (&self.vm, vm_name(&self.vm.vm));
        let status = self.visit.vm_badge(&vm.vm, vm.status(), self.is_host_down);
        let others = ["Runs", "Logs", "Terminal", "Data", "Backups", "Generations", "Placement"].into_iter();
        let others = others.filter(|&tab| match tab {
            "Runs" => self.is_task(),
            "Logs" => self.visit.may_read_logs(&vm.vm),
            "Terminal" => self.visit.may_open_terminal(&vm.vm),
            "Data" | "Backups" => tab == current || !self.spec("/volumes/0").is_null(),
            _ => true,
        });
        let mut tabs = vec![("Summary", format!("vms/{}", vm.vm))];
        tabs.extend(others.map(|tab| (tab, format!("vms/{}/{}", vm.vm, tab.to_lowercase()))));
        let content = html! {
            header.heading { a.parent href="vms" { "VMs" } h1 { (name) } (status) .actions { (self.actions()) } }
            @if !vm.reason.is_empty() { .notice.(status.tone) { (message(&vm.reason)) } }
            (widget::tabs("Pages of this VM", &tabs, current, &format!("{command} {name}")))
            (content)
        };
        Page::new(format!("{name} · {current}"), content)
    }
}
