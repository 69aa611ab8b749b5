//! The summary of a deployment's record.

use blixard_proto::v1::DeploymentRecord;
use blixard_view::Label as _;
use serde_json::{Value, json};

use crate::output::json::some;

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
        "flakeName": some(record.flake_name.clone()),
        "commit": some(record.commit.clone()),
        "by": some(record.by.clone()),
        "tenants": record.tenants,
        "startedAtMs": record.started_at_ms,
        "endedAtMs": record.ended_at_ms,
        "reason": some(record.reason.clone()),
        "onFailure": on_failure(record),
        "undoesFrom": record.undoes_from,
        "restores": record.restores,
        "vmCount": record.vms,
        "vmsDone": record.vms_done,
    })
}
