//! The guest's journal: `blixard vm logs --unit`, and the excerpts under a failed deployment.

use std::io::Write as _;
use std::time::Duration;

use blixard_core::model::Feature;
use blixard_proto::hint::hint_of;
use blixard_proto::v1::{GuestJournalEntry, GuestJournalRequest};
use blixard_types::VmId;
use blixard_types::spec::failed_units;
use blixard_view::{indent_below, one_line, sanitize};
use serde::Serialize;
use tonic::{Code, Status};

use super::Session;
use super::logs::{OfReplica, write_prefix};
use crate::args::vm::LogsArgs;
use crate::compatibility::{Requires as _, name_missing_feature};
use crate::error::Failure;
use crate::output::Format;
use crate::output::json::{self, DeployedVm};
use crate::output::style::has_colour;

/// Entries of each failed unit that `deploy` prints.
const EXCERPT_ENTRIES: u32 = 10;
/// Timeout for all excerpts of a deployment together.
const EXCERPT_TIMEOUT: Duration = Duration::from_secs(5);

/// One line of the JSON output of `vm logs --unit`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonEntry {
    at_ms: u64,
    unit: String,
    identifier: String,
    text: String,
    generation: u64,
}

pub(super) fn request(session: &Session<'_>, args: &LogsArgs, vm: &VmId) -> GuestJournalRequest {
    GuestJournalRequest {
        vm: vm.to_string(),
        unit: args.unit.clone().unwrap_or_default(),
        tail: args.lines,
        follow: args.follow,
        since_ms: args.since.map(|since| since.at_ms((session.out.now_ms)())),
        generation: None,
    }
}

pub(super) async fn run(session: &mut Session<'_>, args: &LogsArgs) -> Result<(), Failure> {
    let request = request(session, args, &args.vm.vm);
    if args.follow {
        // The unit may still start, so a name that the journal lacks is only worth a warning.
        let probe = GuestJournalRequest { follow: false, tail: Some(0), ..request.clone() };
        // For an unknown VM, the next call fails too, and the warning would repeat its error.
        let unknown =
            session.guests().journal(probe).await.err().filter(|status| status.code() == Code::NotFound);
        if let Some(status) = unknown.filter(|status| status.message().contains("journal")) {
            let hint = hint_of(&status).unwrap_or_default();
            session.reporter.warning(one_line(&format!("{} yet; {hint}", status.message())));
        }
    }
    let mut entries = session.guests().journal(request).await.requires(Feature::GuestAccess)?;
    while let Some(entry) =
        entries.message().await.map_err(|status| name_missing_feature(status, Feature::GuestAccess))?
    {
        write(session, args, None, &entry)?;
        if args.follow {
            session.out.flush()?;
        }
    }
    Ok(())
}

/// Writes a journal entry. `replica` is its VM, if the command prints a group.
pub(super) fn write(
    session: &mut Session<'_>,
    args: &LogsArgs,
    replica: Option<&VmId>,
    entry: &GuestJournalEntry,
) -> Result<(), Failure> {
    let is_json = session.format == Format::Json;
    let colour = !is_json && has_colour(session.out.terminal);
    let clean = |line: &str| if args.raw { line.to_owned() } else { sanitize::line(line, colour) };
    let lines: Vec<String> = entry.text.lines().map(clean).collect();
    if is_json {
        let entry = JsonEntry {
            at_ms: entry.at_ms,
            unit: one_line(&entry.unit),
            identifier: one_line(&entry.identifier),
            text: lines.join("\n"),
            generation: entry.generation,
        };
        return json::write_line(session.out, &OfReplica { vm: replica, line: entry });
    }
    write_prefix(session, args, replica, entry.at_ms)?;
    // Continuation lines are indented, so that they cannot be mistaken for other entries.
    Ok(writeln!(session.out, "{}{}", prefix(entry), lines.join("\n  "))?)
}

fn prefix(entry: &GuestJournalEntry) -> String {
    let identifier = one_line(&entry.identifier);
    if identifier.is_empty() { identifier } else { identifier + ": " }
}

/// Appends the last entries of each failed unit to the report of its VM. Errors are ignored, because the failure of the
/// deployment matters more.
pub(super) async fn append_excerpts(session: &Session<'_>, vms: &[DeployedVm], reports: &mut [String]) {
    let append = async {
        for vm in vms {
            let start = format!("{}: ", vm.vm);
            let Some(report) = reports.iter_mut().find(|report| report.starts_with(&start)) else { continue };
            for unit in failed_units::named_in(vm.detail.as_deref().unwrap_or_default()) {
                let lines = excerpt(session, vm, &unit).await.unwrap_or_default();
                if !lines.is_empty() {
                    report.push_str(&format!("\n    journal of {unit}:{lines}"));
                }
            }
        }
    };
    let _ = tokio::time::timeout(EXCERPT_TIMEOUT, append).await;
}

async fn excerpt(session: &Session<'_>, vm: &DeployedVm, unit: &str) -> Result<String, Status> {
    let request = GuestJournalRequest {
        vm: vm.vm.clone(),
        unit: unit.to_owned(),
        tail: Some(EXCERPT_ENTRIES),
        generation: Some(vm.generation),
        ..GuestJournalRequest::default()
    };
    let mut entries = session.guests().journal(request).await?.into_inner();
    let mut lines = String::new();
    while let Some(entry) = entries.message().await? {
        lines.push_str(&format!("\n      {}{}", prefix(&entry), indent_below(&entry.text, 8)));
    }
    Ok(lines)
}
