//! `blixard vm logs --unit`: the guest's journal.

use std::io::Write as _;

use blixard_core::model::Feature;
use blixard_proto::hint::hint_of;
use blixard_proto::v1::{GuestJournalEntry, GuestJournalRequest};
use blixard_types::VmId;
use blixard_view::{one_line, sanitize};
use serde::Serialize;
use tonic::Code;

use super::{LogsArgs, OfReplica, write_prefix};
use crate::compatibility::{Requires as _, name_missing_feature};
use crate::error::Result;
use crate::output::{Format, json};
use crate::resources::log::journal_prefix;
use crate::session::Session;
use crate::terminal::has_colour;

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

pub(crate) async fn run(session: &mut Session<'_>, args: &LogsArgs) -> Result {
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
) -> Result {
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
    Ok(writeln!(session.out, "{}{}", journal_prefix(entry), lines.join("\n  "))?)
}
