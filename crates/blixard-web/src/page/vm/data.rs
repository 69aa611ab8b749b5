//! A VM's volumes, snapshots and backups.

use blixard_api::v1::{BackupStatus, Snapshot};
use blixard_api::view::{short_backup_id, size, snapshot_note, snapshot_size, utc};
use maud::{Markup, html};

use super::VmPage;
use crate::action::backups_of;
use crate::page::data::{backup_table, operation_table};
use crate::page::{PageResult, Visit, volume};
use crate::view::format::{message, time};
use crate::view::widget::{self, cells, optional};

const OPERATIONS_SHOWN: usize = 5;

pub(crate) async fn show(page: VmPage) -> PageResult {
    let (api, vm) = (page.visit.api(), &page.vm.vm);
    let volumes = api.read_volumes().await?;
    let volumes: Vec<_> =
        volumes.iter().filter(|volume| volume.volume.split(':').next() == Some(vm)).collect();
    let snapshots = api.read_snapshots(vm.clone()).await?;
    let operations = api.read_operations(vm.clone()).await?;
    let statuses = api.read_backup_statuses().await?.vms;
    let volumes = volume::table(&page.visit, &volumes).await;
    let snapshot_rows = snapshots.iter().rev().map(|snapshot| snapshot_row(&page.visit, snapshot));
    let content = html! {
        h2 { "Volumes" } (volumes)
        @if !operations.is_empty() {
            h2 { "Operations" } (operation_table(&operations.iter().take(OPERATIONS_SHOWN).collect::<Vec<_>>()))
        }
        (backups_heading(&page))
        @if let Some(status) = statuses.iter().find(|status| status.vm == *vm) {
            (backup_table(&[status]))
        } @else {
            (widget::empty("No scheduled backups", "Set `blixard.vm.backup.to` in your flake."))
        }
        (heading("Snapshots", &page.visit.action("Take a snapshot", "snapshot", vm), &page.vm.snapshot_obstacle))
        @if snapshots.is_empty() {
            (widget::empty("No snapshots", "A snapshot is a copy of all volumes on their host."))
        } @else {
            (widget::table(["Snapshot", "Taken", "Node", "Size", "Note", "Action"], snapshot_rows))
        }
    };
    Ok(page.tab("Data", "blixard snapshot list", &content))
}

/// The heading of a section with its action, or with the reason why that would fail.
fn heading(title: &str, action: &Markup, obstacle: &str) -> Markup {
    html! {
        header.heading { h2 { (title) } .actions { @if obstacle.is_empty() { (action) } } }
        @if !obstacle.is_empty() { p.muted { "Not possible now: " (message(obstacle)) } }
    }
}

fn backups_heading(page: &VmPage) -> Markup {
    heading("Backups", &page.visit.action("Back up", "backup", &page.vm.vm), &page.vm.backup_obstacle)
}

fn snapshot_row(visit: &Visit, snapshot: &Snapshot) -> [Markup; 6] {
    let subject = format!("{}/{}", snapshot.vm, snapshot.name);
    let restore = (!snapshot.deleting).then(|| visit.action("Restore", "restore-snapshot", &subject));
    cells![
        snapshot.name,
        time(snapshot.taken_at_ms),
        widget::node_link(&snapshot.node),
        snapshot_size(snapshot),
        snapshot_note(snapshot),
        optional(restore)
    ]
}

pub(crate) async fn backups(page: VmPage) -> PageResult {
    let vm = &page.vm.vm;
    let statuses = page.visit.api().read_backup_statuses().await.unwrap_or_default().vms;
    let status = statuses.iter().find(|status| status.vm == *vm);
    // Listing opens the repository, so an update keeps the list.
    let list = if page.visit.is_update { Markup::default() } else { backup_list(&page, status).await };
    let content = html! {
        (backups_heading(&page))
        @if let Some(status) = status { (backup_table(&[status])) }
        #backups.kept data-keep { (list) p.muted { "The list is from when this page was opened. Reload the page to read the repository again." } }
    };
    Ok(page.tab("Backups", "blixard backup list", &content))
}

async fn backup_list(page: &VmPage, status: Option<&BackupStatus>) -> Markup {
    let (vm, listing) = (&page.vm.vm, &page.visit.listing);
    let empty = match status.filter(|status| status.last_at_ms.is_some()) {
        Some(_) => widget::empty(
            "No backups found",
            "The VM's host finds none of the earlier backups in the repository.",
        ),
        None => widget::empty("No backups yet", "The first backup creates the repository."),
    };
    let mut backups = match page.visit.api().volume_backups().list(backups_of(vm)).await {
        Ok(listed) => listed.into_inner().backups,
        Err(status) => return widget::error(&status),
    };
    backups.reverse();
    let (shown, total) = listing.select(&backups, |backup| backup.id.clone());
    let rows = shown.iter().map(|backup| {
        let notes =
            [backup.pinned.then_some("pinned"), (!backup.of_this_cluster).then_some("of another cluster")];
        let subject = format!("{vm}/{}", backup.id);
        cells![
            short_backup_id(&backup.id),
            utc(backup.taken_at_ms),
            size(backup.added_bytes),
            backup.data.join(", "),
            optional(backup.verified_at_ms.map(time)),
            notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
            html! {
                (page.visit.action("Verify", "verify", &subject)) " "
                (page.visit.action("Restore", "restore-backup", &subject))
            }
        ]
    });
    let table = widget::table(["Backup", "Taken", "Added", "Data", "Verified", "Note", "Action"], rows);
    listing.results(total, &table, &empty)
}
