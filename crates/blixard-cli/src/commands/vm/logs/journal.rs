//! `blixard vm logs --journal`: the guest's journal.

use std::io::Write as _;

use blixard_api::hint::hint_of;
use blixard_api::reason::{Reason, has_reason};
use blixard_api::v1::{GuestJournalEntry, JournalQuery};
use blixard_api::view::{one_line, sanitize};
use blixard_model::VmId;
use serde::Serialize;
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::resume::{self, Lines};
use super::{LogsArgs, OfReplica, write_prefix};
use crate::error::Result;
use crate::output::{Format, json};
use crate::resources::log::journal_prefix;
use crate::session::Session;
use crate::terminal::has_colour;

/// The syslog levels, by their number.
const PRIORITIES: [&str; 8] = ["emerg", "alert", "crit", "err", "warning", "notice", "info", "debug"];

pub(super) const NO_PRIORITY: &str = "the entries of an older guest agent have no priority, and are all shown; update the flake's input `blixard`, and deploy";

/// One line of the JSON output of `vm logs --journal`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonEntry {
    at_ms: u64,
    unit: String,
    identifier: String,
    text: String,
    generation: u64,
    priority: Option<u32>,
}

pub(super) fn parse_priority(text: &str) -> Result<u32, String> {
    let level = (0_u32..).zip(PRIORITIES).find(|(number, name)| text == *name || text == number.to_string());
    level
        .map(|(number, _)| number)
        .ok_or_else(|| format!("expected 0 to 7, or one of {}", PRIORITIES.join(", ")))
}

/// Whether `--priority` could not be applied to an entry.
pub(super) fn lacks_priority(args: &LogsArgs, entry: &GuestJournalEntry) -> bool {
    args.priority.is_some() && entry.priority.is_none()
}

pub(super) async fn open(
    session: &Session<'_>,
    request: JournalQuery,
) -> Result<Lines<GuestJournalEntry>, Status> {
    let is_followed = request.follow;
    let mut client = session.guests();
    let open = async move |resumed_ms: Option<u64>| {
        let again =
            resumed_ms.map(|at_ms| JournalQuery { since_ms: Some(at_ms), tail: None, ..request.clone() });
        client.query_journal(again.unwrap_or(request)).await
    };
    resume::lines(session, is_followed, |entry: &GuestJournalEntry| entry.at_ms, open).await
}

pub(super) fn query(session: &Session<'_>, args: &LogsArgs, vm: &VmId) -> JournalQuery {
    JournalQuery {
        vm: vm.to_string(),
        units: args.unit.clone(),
        max_priority: args.priority,
        tail: args.lines,
        follow: args.follow,
        since_ms: args.since.map(|since| since.at_ms((session.out.now_ms)())),
        generation: None,
    }
}

pub(super) async fn run(session: &mut Session<'_>, args: &LogsArgs, vm: &VmId) -> Result {
    let query = query(session, args, vm);
    if args.follow && !args.unit.is_empty() {
        // The unit may still start, so a name that the journal lacks is only worth a warning.
        let probe = JournalQuery { follow: false, tail: Some(0), ..query.clone() };
        if let Err(status) = open(session, probe).await
            && has_reason(&status, Reason::NoJournalEntry)
        {
            let hint = hint_of(&status).unwrap_or_default();
            session.reporter.warning(one_line(&format!("{} yet; {hint}", status.message())));
        }
    }
    let (mut entries, mut has_warned) = (open(session, query).await?, false);
    while let Some(entry) = entries.try_next().await? {
        if lacks_priority(args, &entry) && !std::mem::replace(&mut has_warned, true) {
            session.reporter.warning(NO_PRIORITY);
        }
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
            priority: entry.priority,
        };
        return json::write_line(session.out, &OfReplica { vm: replica, line: entry });
    }
    write_prefix(session, args, replica, entry.at_ms)?;
    // Continuation lines are indented, so that they cannot be mistaken for other entries.
    Ok(writeln!(session.out, "{}{}", journal_prefix(entry), lines.join("\n  "))?)
}
