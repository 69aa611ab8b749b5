//! Lists, pins, unpins and deletes the backups of one VM.

use blixard_api::v1::{ChangeBackupRequest, ListVolumeBackupsResponse, VolumeBackup};
use blixard_api::view::{one_line, short_backup_id, size, utc};
use blixard_model::VmId;
use serde_json::{Value, json};

use super::{NamedBackup, Place, REPOSITORY_WAIT};
use crate::error::Result;
use crate::output::json::some;
use crate::output::or_nothing;
use crate::output::table::Table;
use crate::session::{Session, waiting_call};

fn json_of(backup: &VolumeBackup) -> Value {
    json!({
        "id": backup.id, "takenAtMs": backup.taken_at_ms, "addedBytes": backup.added_bytes, "vm": backup.vm,
        "data": backup.data, "cluster": some(&backup.cluster), "ofThisCluster": backup.of_this_cluster,
        "pinned": backup.pinned, "verifiedAtMs": backup.verified_at_ms,
    })
}

async fn read(session: &Session<'_>, vm: &VmId, place: &Place) -> Result<ListVolumeBackupsResponse> {
    Ok(session.volume_backups().list(waiting_call(place.of(vm), REPOSITORY_WAIT)).await?.into_inner())
}

fn cluster_of(backup: &VolumeBackup) -> String {
    if backup.of_this_cluster { "this".to_owned() } else { or_nothing(backup.cluster.get(..8).map(one_line)) }
}

pub(super) async fn list(session: &mut Session<'_>, vm: &VmId, place: &Place) -> Result {
    let ListVolumeBackupsResponse { backups, repository, node } = read(session, vm, place).await?;
    let all: Vec<Value> = backups.iter().map(json_of).collect();
    let json = json!({ "vm": vm, "repository": repository, "node": node, "backups": all });
    let none = format!("{node} finds no backups of {vm} in the repository {repository}");
    session.print_list(&json, backups.iter().map(|backup| &backup.id), &none, |out| {
        let mut table = Table::new(["ID", "TAKEN", "AGE", "ADDED", "DATA", "CLUSTER", "VERIFIED", "NOTE"]);
        for backup in &backups {
            let id = if out.wide { &backup.id } else { short_backup_id(&backup.id) };
            let notes = [
                backup.pinned.then(|| "pinned".to_owned()),
                (backup.vm != vm.to_string()).then(|| format!("as {}", backup.vm)),
            ];
            table.row([
                id.to_owned(),
                utc(backup.taken_at_ms),
                out.age(backup.taken_at_ms),
                size(backup.added_bytes),
                or_nothing(some(one_line(&backup.data.join(",")))),
                cluster_of(backup),
                or_nothing(backup.verified_at_ms.map(|at| out.time(at))),
                one_line(&notes.into_iter().flatten().collect::<Vec<_>>().join(", ")),
            ]);
        }
        table.write(out)
    })
}

fn request(
    NamedBackup { vm, id, place }: &NamedBackup,
    dry_run: bool,
) -> tonic::Request<ChangeBackupRequest> {
    waiting_call(ChangeBackupRequest { source: Some(place.of(vm)), id: id.clone(), dry_run }, REPOSITORY_WAIT)
}

/// Pins or unpins a backup. The JSON describes the backup as it was.
pub(super) async fn set_pinned(session: &mut Session<'_>, backup: &NamedBackup, pins: bool) -> Result {
    session.survive_restarts();
    let mut client = session.volume_backups();
    let request = request(backup, false);
    let details = if pins { client.pin(request).await } else { client.unpin(request).await }?.into_inner();
    let new_id = some(details.new_id.as_str());
    let id_hint = match new_id {
        Some(id) => format!("its new ID is {}", short_backup_id(id)),
        None => format!("`blixard backup list {}` shows its new ID", backup.vm),
    };
    let result = match (details.pinned, pins) {
        (true, true) => "was already pinned".to_owned(),
        (false, false) => "was not pinned".to_owned(),
        (false, true) => format!("is pinned; {id_hint}"),
        (true, false) => format!("is no longer pinned; {id_hint}"),
    };
    let mut json = json_of(&details.backup.unwrap_or_default());
    if let Some(keys) = json.as_object_mut() {
        keys.insert("newId".to_owned(), new_id.into());
    }
    session.print_line(&json, format_args!("{}: backup {} {result}", backup.vm, short_backup_id(&backup.id)))
}

pub(super) async fn delete(session: &mut Session<'_>, backup: &NamedBackup, dry_run: bool) -> Result {
    session.announce_target();
    let details = session.volume_backups().delete(request(backup, dry_run)).await?.into_inner();
    let facts = [
        (details.pinned, ", pinned"),
        (!details.of_this_cluster, ", made by another cluster"),
        (details.last_copy, ", the only backup of its data"),
    ];
    let facts: String = facts.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
    let taken = utc(details.backup.as_ref().map_or(0, |backup| backup.taken_at_ms));
    let verb = if dry_run { "would delete" } else { "deleted" };
    session.print_line(
        &json!({ "backup": json_of(&details.backup.unwrap_or_default()), "dryRun": dry_run }),
        format_args!("{}: {verb} backup {} from {taken}{facts}", backup.vm, short_backup_id(&backup.id)),
    )
}
