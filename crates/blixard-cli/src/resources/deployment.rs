//! The summary of a deployment's record.

use blixard_api::v1::DeploymentRecord;
use blixard_api::view::{Label as _, one_line};
use serde_json::{Value, json};

use crate::output::json::some;
use crate::session::Session;

pub(crate) const fn on_failure(record: &DeploymentRecord) -> &'static str {
    if record.revert_all { "revert-all" } else { "revert-vm" }
}

/// An entry of `deployment list`.
pub(crate) fn summary_json(record: &DeploymentRecord) -> Value {
    json!({
        "number": record.number,
        "kind": record.kind().label(),
        "status": record.status().label(),
        "source": record.source,
        "flakeName": some(&record.flake_name),
        "commit": some(&record.commit),
        "by": some(&record.by),
        "tenants": record.tenants,
        "startedAtMs": record.started_at_ms,
        "endedAtMs": record.ended_at_ms,
        "reason": some(&record.reason),
        "onFailure": on_failure(record),
        "undoesFrom": record.undoes_from,
        "restores": record.restores,
        "vmCount": record.vms,
        "vmsDone": record.vms_done,
    })
}

/// Prints what a deployment means for data.
pub(crate) fn report_notes(session: &mut Session<'_>, record: &DeploymentRecord) {
    for line in record.notes.iter().flat_map(|notes| &notes.lines) {
        match line.strip_prefix("warning: ") {
            Some(warning) => session.reporter.warning(one_line(warning)),
            None => session.reporter.line(one_line(line)),
        }
    }
}
