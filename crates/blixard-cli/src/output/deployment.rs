//! Tables and JSON for the records of deployments.

use std::io::{self, Write as _};

use blixard_proto::v1::{DeploymentRecord, DeploymentStep, RollbackPreview};
use blixard_view::{Label as _, age, cell, flake_of, one_line, short_commit};
use serde_json::{Value, json};

use super::json::some;
use super::style::Out;
use super::table::Table;
use super::{list, or_nothing};

const fn on_failure(record: &DeploymentRecord) -> &'static str {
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

/// The summary, and each VM.
pub(crate) fn record_json(record: &DeploymentRecord) -> Value {
    let step = |step: &DeploymentStep| {
        json!({
            "vm": step.vm,
            "generationBefore": step.generation_before,
            "generation": step.generation,
            "status": step.status().label(),
            "reason": some(step.reason.clone()),
        })
    };
    let mut value = summary_json(record);
    if let Some(object) = value.as_object_mut() {
        object.insert("vms".to_owned(), record.steps.iter().map(step).collect());
        object.insert("removed".to_owned(), json!(record.removed));
    }
    value
}

pub(crate) fn records(out: &mut Out<'_>, records: &[DeploymentRecord]) -> io::Result<()> {
    let mut table = Table::new([
        "NUMBER", "KIND", "STATUS", "VMS", "STARTED", "DURATION", "BY", "COMMIT", "SOURCE", "REASON",
    ]);
    for record in records {
        table.row([
            record.number.to_string(),
            record.kind().label().to_owned(),
            record.status().label().to_owned(),
            format!("{}/{}", record.vms_done, record.vms),
            out.time(record.started_at_ms),
            or_nothing(duration(record)),
            or_nothing(some(cell(&record.by))),
            or_nothing(some(cell(&short_commit(&record.commit)))),
            cell(&record.source),
            cell(&record.reason),
        ]);
    }
    if !out.wide {
        table.hide(&["DURATION", "REASON"]);
    }
    table.write(out)
}

fn duration(record: &DeploymentRecord) -> Option<String> {
    record.ended_at_ms.map(|end| age(end.saturating_sub(record.started_at_ms)))
}

pub(crate) fn record(out: &mut Out<'_>, record: &DeploymentRecord) -> io::Result<()> {
    let kind = match (record.restores, record.undoes_from) {
        (Some(to), _) => format!("rollback to deployment {to}"),
        (None, Some(from)) => format!("rollback of deployment {from}"),
        (None, None) => record.kind().label().to_owned(),
    };
    let fields = [
        ("Number", record.number.to_string()),
        ("Kind", kind),
        ("Status", out.status(record.status().label())),
        ("Reason", one_line(&record.reason)),
        ("Source", one_line(&record.source)),
        ("Flake", one_line(&record.flake_name)),
        ("Commit", one_line(&record.commit)),
        ("By", one_line(&record.by)),
        ("Started", out.time_ago(record.started_at_ms)),
        ("Duration", duration(record).unwrap_or_default()),
        ("On failure", on_failure(record).to_owned()),
    ];
    for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
        out.field(name, value)?;
    }
    if !record.removed.is_empty() {
        out.field("Removed", list(&record.removed, ", "))?;
    }
    if record.steps.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    let mut table = Table::new(["NAME", "GENERATION", "STATUS", "REASON"]);
    for step in &record.steps {
        let generation = match step.generation_before {
            Some(before) => format!("{before} -> {}", step.generation),
            None => format!("{} (new)", step.generation),
        };
        table.row([step.vm.clone(), generation, step.status().label().to_owned(), cell(&step.reason)]);
    }
    table.write(out)
}

/// Names the deployments that a rollback undoes. `verb` is `undoing` or `would undo`.
pub(crate) fn undone(out: &Out<'_>, verb: &str, preview: &RollbackPreview) -> String {
    let Some(record) = &preview.deployment else { return format!("{verb} the latest deployment") };
    let flake = flake_of(record);
    let facts = [("commit", short_commit(&record.commit)), ("by", record.by.clone())];
    let facts =
        facts.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("{name} {value}, "));
    let number = record.number;
    let facts = facts.collect::<String>();
    let age = out.age(record.started_at_ms);
    let named = format!("deployment {number} of {flake} ({facts}{age} ago)");
    if preview.undone.contains(&number) {
        return one_line(&format!("{verb} {named}"));
    }
    let numbers: Vec<String> = preview.undone.iter().map(u64::to_string).collect();
    let plural = if numbers.len() == 1 { "" } else { "s" };
    one_line(&format!("{verb} deployment{plural} {}, to return to {named}", numbers.join(", ")))
}

/// The text output of `blixard rollback --dry-run`.
pub(crate) fn preview_lines(out: &Out<'_>, preview: &RollbackPreview) -> Vec<String> {
    let steps = preview.steps.iter().map(|step| {
        format!(
            "{}: generation {} -> {}",
            one_line(&step.vm),
            or_nothing(step.generation_before),
            step.generation
        )
    });
    let left = preview.not_restored.iter().map(|change| format!("not restored: {}", one_line(change)));
    std::iter::once(undone(out, "would undo", preview)).chain(steps).chain(left).collect()
}

pub(crate) fn preview_json(preview: &RollbackPreview) -> Value {
    let step = |step: &DeploymentStep| json!({ "vm": step.vm, "generationBefore": step.generation_before, "generation": step.generation });
    json!({
        "dryRun": true,
        "deployment": preview.deployment.as_ref().map(summary_json),
        "undone": preview.undone,
        "vms": preview.steps.iter().map(step).collect::<Vec<_>>(),
        "notRestored": preview.not_restored,
    })
}
