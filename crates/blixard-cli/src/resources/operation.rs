//! A long operation in JSON output, and its progress and result as text.

use blixard_api::v1::{self, OperationKind, OperationPhase, OperationStatus};
use blixard_api::view::{
    Label as _, move_route, one_line, operation_progress, restore_source, short_backup_id, size,
};
use serde::Serialize;

use crate::output::json::some;
use crate::terminal::progress::{Reporter, bar};

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Operation {
    id: u64,
    vm: String,
    /// `snapshot`, `export`, `backup`, `restore`, `rehearsal`, `verification` or `move`.
    kind: &'static str,
    /// `running`, `succeeded`, `failed` or `cancelled`.
    status: &'static str,
    phase: &'static str,
    committed: bool,
    node: Option<String>,
    by: Option<String>,
    started_at_ms: u64,
    ended_at_ms: Option<u64>,
    done_bytes: u64,
    total_bytes: u64,
    bytes_per_second: u64,
    reason: Option<String>,
    warning: Option<String>,
    volumes: Vec<String>,
    snapshot: Option<String>,
    repository: Option<String>,
    backup: Option<String>,
    added_bytes: Option<u64>,
    kept_snapshot: Option<String>,
    temporary_vm: Option<String>,
    from_node: Option<String>,
    to_node: Option<String>,
    /// For a move: `live`, `restart` or `offline`.
    method: Option<&'static str>,
    hypervisor_downtime_ms: Option<u64>,
}

impl From<v1::Operation> for Operation {
    fn from(operation: v1::Operation) -> Self {
        Self {
            kind: operation.kind().label(),
            status: operation.status().label(),
            phase: operation.phase().label(),
            method: (operation.kind() == OperationKind::Move).then(|| operation.method().label()),
            hypervisor_downtime_ms: operation.hypervisor_downtime_ms,
            from_node: some(operation.from_node),
            to_node: some(operation.to_node),
            id: operation.id,
            vm: operation.vm,
            committed: operation.committed,
            node: some(operation.node),
            by: some(operation.by),
            started_at_ms: operation.started_at_ms,
            ended_at_ms: operation.ended_at_ms,
            done_bytes: operation.done_bytes,
            total_bytes: operation.total_bytes,
            bytes_per_second: operation.bytes_per_second,
            reason: some(operation.reason),
            warning: some(operation.warning),
            volumes: operation.volumes,
            snapshot: some(operation.snapshot),
            repository: some(operation.repository),
            backup: some(operation.backup),
            added_bytes: operation.added_bytes,
            kept_snapshot: some(operation.kept_snapshot),
            temporary_vm: some(operation.temporary_vm),
        }
    }
}

/// Shows the progress of operations: a bar on a terminal, and otherwise one line for each phase.
#[derive(Debug, Default)]
pub(crate) struct OperationProgress {
    /// Whether a log gets no line for each phase.
    pub(crate) hides_phases: bool,
    phase: Option<(u64, OperationPhase)>,
    reason: String,
}

impl OperationProgress {
    pub(crate) fn show(&mut self, reporter: &mut Reporter<'_>, operation: &v1::Operation) {
        if operation.ended_at_ms.is_some() {
            reporter.status_line("");
            if !operation.warning.is_empty() {
                reporter.warning(format_args!("{}: {}", operation.vm, one_line(&operation.warning)));
            }
            return;
        }
        let (phase, head) =
            (operation.phase(), format!("{}: {} {}", operation.vm, operation.kind().label(), operation.id));
        let is_new = self.phase.replace((operation.id, phase)) != Some((operation.id, phase));
        if is_new && !self.hides_phases && !reporter.is_terminal() {
            reporter.line(format_args!("{head}: {}", phase.label()));
        }
        if operation.ended_at_ms.is_none() && !operation.reason.is_empty() && operation.reason != self.reason
        {
            self.reason.clone_from(&operation.reason);
            let verb = if phase == OperationPhase::Installing { " is being repeated" } else { "" };
            reporter.warning(format_args!("{head}{verb}: {}", one_line(&operation.reason)));
        }
        let figures = operation_progress(operation)
            .map(|text| format!(" [{}] {text}", bar(operation.done_bytes, operation.total_bytes)));
        reporter.status_line(&format!("{}: {}{}", operation.vm, phase.label(), figures.unwrap_or_default()));
    }
}

/// One line about an operation that has ended. A reason may continue with the guest's console.
pub(crate) fn outcome(operation: &v1::Operation) -> String {
    let v1::Operation { id, vm, snapshot, repository, reason, kept_snapshot, .. } = operation;
    let (kind, backup) = (operation.kind().label(), short_backup_id(&operation.backup));
    let done = match (operation.status(), operation.kind()) {
        (OperationStatus::Cancelled, _) => return format!("{kind} {id} of {vm} was cancelled: {reason}"),
        (OperationStatus::Failed, _) => return format!("{kind} {id} of {vm} has failed: {reason}"),
        (_, OperationKind::Snapshot) => format!("created snapshot {snapshot}"),
        (_, OperationKind::Move) => format!("moved {}", move_route(operation)),
        (_, OperationKind::Backup) => {
            format!(
                "created backup {backup} in {repository}, which grew by {}",
                size(operation.added_bytes.unwrap_or_default())
            )
        }
        (_, OperationKind::Restore) => {
            let source = restore_source(operation);
            let kept = if kept_snapshot.is_empty() {
                String::new()
            } else {
                format!("; the replaced data is in snapshot {kept_snapshot}")
            };
            format!("restored {source}{kept}")
        }
        (_, OperationKind::Rehearsal) if operation.volumes.is_empty() => {
            "the new generation is healthy; the VM has no data yet".to_owned()
        }
        (_, OperationKind::Rehearsal) => "the new generation is healthy on a copy of the data".to_owned(),
        (_, OperationKind::Verification) if operation.temporary_vm.is_empty() => {
            format!("backup {backup} can be restored")
        }
        (_, OperationKind::Verification) => {
            format!("backup {backup} can be restored, and the VM is healthy on it")
        }
        _ => format!("{kind} {id} has succeeded"),
    };
    one_line(&format!("{vm}: {done}"))
}
