//! The status of backups, the recent operations, and the snapshots.

use blixard_api::v1::{BackupStatus, Operation, OperationStatus, Snapshot};
use blixard_api::view::{
    Label as _, backup_reason, operation_note, operation_status, snapshot_note, snapshot_size,
};
use maud::{Markup, html};

use super::{Context, Page, PageResult};
use crate::view::format::{message, time};
use crate::view::status::{self, BUSY, badge};
use crate::view::widget::{self, cells, node_link, optional, vm_link};

/// How many of the newest operations are listed.
const OPERATIONS_SHOWN: usize = 20;

pub(super) async fn show(visit: Context) -> PageResult {
    let api = visit.api();
    let backups = api.read_backup_statuses().await?;
    let operations = api.read_operations(String::new()).await?;
    let snapshots = api.read_snapshots(String::new()).await?;
    let backups: Vec<_> = backups.cluster.into_iter().chain(backups.vms).collect();

    let listing = &visit.listing;
    let (backups, backup_count) =
        listing.select(&backups, |backup| format!("{} {}", backup.vm, backup.health().label()));
    let (snapshots, snapshot_count) =
        listing.select(&snapshots, |snapshot| format!("{} {}", snapshot.vm, snapshot.name));
    let (operations, operation_count) =
        listing.select(&operations, |operation| format!("{} {}", operation.vm, operation_status(operation)));
    let tables = html! {
        @if !backups.is_empty() { h2 { "Backups" } (backup_table(&backups)) }
        @if !operations.is_empty() { h2 { "Operations" } (operation_table(&operations)) }
        @if !snapshots.is_empty() { h2 { "Snapshots" } (snapshot_table(&snapshots)) }
    };
    let total = backup_count.max(snapshot_count).max(operation_count.min(OPERATIONS_SHOWN as u64));
    let empty = widget::empty(
        "No backups or snapshots",
        "Set `blixard.vm.backup` in your flake, or run `blixard snapshot create`.",
    );
    let content = html! {
        (widget::heading("Backups and snapshots", "blixard backup list"))
        (listing.search_box("Search by VM, snapshot or status"))
        (listing.results(total, &tables, &empty))
    };
    Ok(Page::new("Backups and snapshots", content))
}

pub(super) fn backup_table(backups: &[&BackupStatus]) -> Markup {
    let rows = backups.iter().map(|backup| {
        let name = if backup.vm.is_empty() {
            html! { "The cluster" }
        } else {
            html! { a.name href={ "vms/" (backup.vm) "/backups" } { (widget::vm_name(&backup.vm)) } }
        };
        let (last, next) = (optional(backup.last_at_ms.map(time)), optional(backup.next_at_ms.map(time)));
        let verified = optional(backup.checks.as_ref().and_then(|checks| checks.verified_at_ms).map(time));
        let reason = message(backup_reason(backup));
        cells![name, status::of(backup.health()), backup.repository, last, next, verified, reason]
    });
    widget::table(["VM", "Status", "Repository", "Last", "Next", "Verified", "Reason"], rows)
}

pub(super) fn operation_table(operations: &[&Operation]) -> Markup {
    let rows = operations.iter().take(OPERATIONS_SHOWN).map(|operation| {
        let status = match operation.status() {
            OperationStatus::Running => badge(BUSY, operation_status(operation)),
            ended => status::of(ended),
        };
        let kind = format!("{} {}", operation.kind().label(), operation.id);
        let note = message(&operation_note(operation));
        cells![vm_link(&operation.vm), status, kind, time(operation.started_at_ms), note]
    });
    widget::table(["VM", "Status", "Operation", "Started", "Note"], rows)
}

fn snapshot_table(snapshots: &[&Snapshot]) -> Markup {
    let rows = snapshots.iter().map(|snapshot| {
        let vm = vm_link(&snapshot.vm);
        let size = snapshot_size(snapshot);
        let taken = time(snapshot.taken_at_ms);
        let node = node_link(&snapshot.node);
        cells![vm, snapshot.name, taken, optional(snapshot.generation), size, node, snapshot_note(snapshot)]
    });
    widget::table(["VM", "Snapshot", "Taken", "Generation", "Size", "Node", "Note"], rows)
}
