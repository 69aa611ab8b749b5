//! Describes operations, snapshots and backups.

use blixard_model::codec::console::split_console;
use blixard_model::definition::DIRECTORY_SIZE_MIB;

use super::{Label as _, age, one_line, size, utc};
use crate::v1::{
    BackupStatus, MoveMethod, Operation, OperationKind, OperationStatus, Restore, Snapshot, SnapshotReason,
};

/// The warning for a move of a VM whose repository is a directory of its host.
pub fn backups_left_behind(BackupStatus { vm, only_on, .. }: &BackupStatus) -> Option<String> {
    (!only_on.is_empty())
        .then(|| format!("The backups of {vm} are only on {only_on}, so its next host cannot reach them."))
}

/// Why the last backup has failed, or else the last check of the backups.
pub fn backup_reason(status: &BackupStatus) -> &str {
    match &status.checks {
        Some(checks) if status.reason.is_empty() => &checks.reason,
        _ => &status.reason,
    }
}

/// The prefix of a backup's ID that restic shows too.
pub fn short_backup_id(id: &str) -> &str {
    id.get(..8).unwrap_or(id)
}

/// The phase of an operation in progress, or the result of one that has ended.
pub fn operation_status(operation: &Operation) -> &'static str {
    match operation.status() {
        OperationStatus::Running => operation.phase().label(),
        status => status.label(),
    }
}

/// The bytes and the rate of the current phase, if it reports any.
pub fn operation_progress(operation: &Operation) -> Option<String> {
    let Operation { done_bytes, total_bytes, bytes_per_second, .. } = *operation;
    let has_figures = operation.ended_at_ms.is_none() && total_bytes > 0;
    has_figures
        .then(|| format!("{} of {}, {}/s", size(done_bytes), size(total_bytes), size(bytes_per_second)))
}

/// What a list says about an operation: its problem, or else its progress, or else its hosts, snapshot or backup.
pub fn operation_note(operation: &Operation) -> String {
    let problem =
        [split_console(&operation.reason).0, &operation.warning].into_iter().find(|text| !text.is_empty());
    let subject = || match operation.kind() {
        OperationKind::Move => move_route(operation),
        _ => format!("{}{}", operation.snapshot, short_backup_id(&operation.backup)),
    };
    problem.map(str::to_owned).or_else(|| operation_progress(operation)).unwrap_or_else(subject)
}

/// The hosts and the method of a move, such as "from n1 to n2, live".
pub fn move_route(operation: &Operation) -> String {
    let to = if operation.to_node.is_empty() { String::new() } else { format!(" to {}", operation.to_node) };
    let how = match operation.method() {
        MoveMethod::Live => "live",
        MoveMethod::Offline => "while stopped",
        MoveMethod::Restart | MoveMethod::Unspecified => "with a restart",
    };
    format!("from {}{to}, {how}", operation.from_node)
}

/// How long a planned move keeps its guest from running.
pub fn move_downtime(operation: &Operation) -> String {
    const GIGABIT_BYTES_PER_MS: u64 = 125_000;
    match (operation.method(), operation.total_bytes) {
        (MoveMethod::Live, _) => "a short pause".to_owned(),
        (MoveMethod::Offline, bytes @ 1..) => {
            format!(
                "the whole copy of up to {}, about {} at 1 Gbit/s",
                size(bytes),
                age((bytes / GIGABIT_BYTES_PER_MS).max(1000))
            )
        }
        (MoveMethod::Offline, _) if !operation.volumes.is_empty() => "the whole copy".to_owned(),
        _ => "a shutdown and a boot".to_owned(),
    }
}

/// The size of a snapshot's images. That of a share is unknown.
pub fn snapshot_size(snapshot: &Snapshot) -> String {
    let shares = snapshot.shares.len() as u64;
    match snapshot.size_mib.saturating_sub(shares * DIRECTORY_SIZE_MIB) {
        size if shares == 0 => super::mebibytes(size),
        0 => "unknown".to_owned(),
        size => format!("over {}", super::mebibytes(size)),
    }
}

/// Why a snapshot exists, unless a user asked for it.
pub fn snapshot_note(snapshot: &Snapshot) -> &'static str {
    match snapshot.reason() {
        _ if snapshot.deleting => "being deleted",
        SnapshotReason::Restore => "replaced by a restore",
        SnapshotReason::Update => "from before an update",
        SnapshotReason::Revert => "from an update that failed",
        SnapshotReason::Request | SnapshotReason::Unspecified => "",
    }
}

/// The snapshot, backup or other VM that a restore reads.
pub fn restore_source(operation: &Operation) -> String {
    match (&*operation.snapshot, short_backup_id(&operation.backup)) {
        ("", "") => "a copy of another VM's data".to_owned(),
        (snapshot, "") => format!("snapshot {snapshot}"),
        (_, backup) => format!("backup {backup}"),
    }
}

/// What a restore does, and then its consequences in indented lines.
pub fn restore_preview(restore: &Restore, operation: &Operation) -> Vec<String> {
    let Operation { vm, node, snapshot, backup, volumes, .. } = operation;
    let source = restore_source(operation);
    let loss = if snapshot.is_empty() && backup.is_empty() {
        "its own data is replaced".to_owned()
    } else {
        format!("the writes of the last {} are undone", age(restore.age_ms))
    };
    let mut lines = vec![format!(
        "{vm}: restore {source} from {} on {node} (volumes: {})",
        utc(restore.taken_at_ms),
        volumes.join(", ")
    )];
    lines.extend(restore.generation.map(|number| format!("  the VM returns to generation {number}")));
    if !restore.replaced_volumes.is_empty() {
        lines.push(format!("  {loss}; the replaced data is kept as a snapshot"));
    }
    if !restore.abandoned_on.is_empty() {
        lines.push(format!("  {loss}; the volumes on {} are abandoned", restore.abandoned_on));
    }
    lines.extend(operation.warning.split_terminator("; ").map(|warning| format!("  warning: {warning}")));
    if restore.restarts {
        lines.push("  the VM restarts once the data is copied".to_owned());
    } else if !restore.deployed {
        lines.push("  the VM is not deployed; it uses the data once `blixard deploy` starts it".to_owned());
    }
    lines
        .iter()
        .map(|line| {
            format!("{}{}", if line.starts_with(' ') { "  " } else { "" }, one_line(line.trim_start()))
        })
        .collect()
}
