//! `blixard events` and `blixard watch`.

use std::io::{self, Write as _};

use blixard_api::restart::is_disconnection;
use blixard_api::v1::watch_response::Answer;
use blixard_api::v1::{Compacted, WatchRequest};
use blixard_api::view::{one_line, utc};
use blixard_model::VmId;
use clap::Args;
use serde::Serialize;

use crate::args::time::{Since, parse_since};
use crate::error::{Failure, Result};
use crate::output::{Format, Out, json};
use crate::resources::event::{After, Event, write_details};
use crate::resources::group::Group;
use crate::resources::node;
use crate::session::Session;

/// The position in the event stream before the cluster's first event, whether or not the cluster has been recovered
/// since.
const BEGINNING: After = After { incarnation: 0, revision: 0 };

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(crate) filter: EventFilter,
    /// Keep printing new events until interrupted.
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventFilter {
    /// Show events after this revision (the first column, or `after` in JSON).
    #[arg(long, value_name = "REVISION", value_parser = after, conflicts_with = "since")]
    after: Option<After>,
    /// Show events newer than a duration (1h) or a UTC time (2026-01-31T12:00:00Z). A bare number is a revision.
    #[arg(long, value_name = "TIME", value_parser = start)]
    since: Option<Start>,
    /// Only show events of this VM.
    #[arg(long, value_name = "VM")]
    pub(crate) vm: Option<VmId>,
    /// Only show events of this node (name or ID).
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
}

impl EventFilter {
    pub(crate) fn start(&self) -> Option<Start> {
        self.after.map(Start::Revision).or(self.since)
    }
}

/// The point in the cluster's event history from which events are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Revision(After),
    Time(Since),
}

fn start(text: &str) -> Result<Start, String> {
    after(text).map(Start::Revision).or_else(|_| parse_since(text).map(Start::Time))
}

fn after(text: &str) -> Result<After, String> {
    let (incarnation, revision) = text.split_once('/').unwrap_or(("1", text));
    let wrong = |_| "expected a revision from the first column of `events`, such as 120 or 2/120".to_owned();
    let number = |text: &str| text.parse::<u64>().map_err(wrong);
    Ok(After { incarnation: number(incarnation)?, revision: number(revision)? })
}

/// Runs `blixard events`, which by default lists events from the oldest stored one.
pub(super) async fn list(session: &mut Session<'_>, args: &EventsArgs) -> Result {
    Printer::new(session, &args.filter, args.follow).run(session, Some(BEGINNING)).await
}

/// Runs `blixard watch`, which by default prints only new events.
pub(super) async fn watch(session: &mut Session<'_>, filter: &EventFilter) -> Result {
    Printer::new(session, filter, true).run(session, filter.start().map(|_| BEGINNING)).await
}

struct Printer<'a> {
    filter: &'a EventFilter,
    follow: bool,
    since_ms: u64,
    /// Whether any event has named the node that the user filters events by.
    has_seen_node: bool,
    /// Whether `--vm` names a group. Looked up at the first event of a VM that is named like a replica.
    is_group: Option<bool>,
}

impl<'a> Printer<'a> {
    fn new(session: &Session<'_>, filter: &'a EventFilter, follow: bool) -> Self {
        let since_ms = match filter.start() {
            Some(Start::Time(since)) => since.at_ms((session.out.now_ms)()),
            _ => 0,
        };
        Self { filter, follow, since_ms, has_seen_node: false, is_group: None }
    }

    async fn run(mut self, session: &mut Session<'_>, default: Option<After>) -> Result {
        if let Some(Start::Revision(after)) = self.filter.start() {
            return check_compacted(Some(after), self.stream(session, Some(after)).await?);
        }
        check_compacted(None, self.stream(session, default).await?)
    }

    fn matches(&mut self, event: &Event) -> bool {
        let is_of_node = self.filter.node.as_ref().is_none_or(|node| {
            event.node.as_ref() == Some(node) || event.node_id.is_some_and(|id| id.to_string() == *node)
        });
        self.has_seen_node |= is_of_node;
        let is_of_vm = self.filter.vm.as_ref().is_none_or(|vm| {
            event.vm.as_ref() == Some(&vm.to_string())
                || self.is_group == Some(true) && is_replica_name(event, vm)
        });
        is_of_node && is_of_vm && event.at_ms >= self.since_ms
    }

    /// Prints cluster events. If the events at the requested revision have been discarded, returns the oldest available
    /// revision instead.
    async fn stream(&mut self, session: &mut Session<'_>, after: Option<After>) -> Result<Option<After>> {
        let request = WatchRequest {
            after_revision: after.map(|after| after.revision),
            incarnation: after.map_or(0, |after| after.incarnation),
            known_only: !self.follow,
            // A user who resumes at a revision must learn of a gap.
            with_history: after.is_some() && !matches!(self.filter.start(), Some(Start::Revision(_))),
        };
        let mut responses = session.cluster().watch(request).await?.into_inner();
        // Every event up to here has been printed.
        let mut printed = None;
        // Buffer events until all events of the same revision have arrived. Otherwise a client that resumes after the
        // last printed line would miss the rest of that revision.
        let mut pending: Vec<EventLine> = Vec::new();
        loop {
            let response = match (responses.message().await, printed) {
                (Err(status), Some(After { incarnation, revision }))
                    if self.follow && is_disconnection(&status) =>
                {
                    session.survive_restarts();
                    pending.clear();
                    let request = WatchRequest {
                        after_revision: Some(revision),
                        incarnation,
                        ..WatchRequest::default()
                    };
                    responses = session.cluster().watch(request).await?.into_inner();
                    continue;
                }
                (message, _) => message?,
            };
            let Some(response) = response else { return Ok(None) };
            let incarnation = response.incarnation;
            match response.answer {
                Some(Answer::Event(event)) => {
                    let event = Event::from(event);
                    if let Some(last) = pending.last().filter(|last| last.event.revision != event.revision) {
                        printed = Some(After { incarnation, revision: last.event.revision });
                        print(session, &mut pending)?;
                    }
                    if let Some(vm) = &self.filter.vm
                        && self.is_group.is_none()
                        && is_replica_name(&event, vm)
                    {
                        self.is_group = Some(Group::find(session.vms(), vm).await.is_some());
                    }
                    if self.matches(&event) {
                        let after = After { incarnation, revision: event.revision }.to_string();
                        pending.push(EventLine { after, incarnation, event });
                    }
                }
                Some(Answer::CaughtUp(revision)) => {
                    printed = Some(After { incarnation, revision });
                    print(session, &mut pending)?;
                    session.out.flush()?;
                    self.check_node(session).await?;
                }
                Some(Answer::Compacted(Compacted { oldest })) => {
                    print(session, &mut pending)?;
                    return Ok(Some(After { incarnation, revision: oldest }));
                }
                None => {}
            }
        }
    }

    /// Fails if the node that the user filters events by does not exist. A removed node still counts while it has
    /// events.
    async fn check_node(&mut self, session: &Session<'_>) -> Result {
        if !self.has_seen_node
            && let Some(name) = &self.filter.node
        {
            node::find(session, name, true).await?;
            self.has_seen_node = true;
        }
        Ok(())
    }
}

/// Whether the event's VM is named `GROUP-INDEX`.
fn is_replica_name(event: &Event, group: &VmId) -> bool {
    let parts = event.vm.as_ref().and_then(|vm| vm.rsplit_once('-'));
    parts.is_some_and(|(name, index)| name == group.to_string() && index.parse::<u32>().is_ok())
}

fn print(session: &mut Session<'_>, events: &mut Vec<EventLine>) -> Result {
    for line in events.drain(..) {
        match session.format {
            Format::Json => json::write_line(session.out, &line)?,
            Format::Table => write_event(session.out, &line.after, &line.event)?,
        }
    }
    Ok(())
}

fn check_compacted(after: Option<After>, oldest: Option<After>) -> Result {
    let Some(oldest) = oldest else { return Ok(()) };
    let reason = match after {
        Some(after) if after.revision > 0 && after.incarnation < oldest.incarnation => {
            format!("the cluster was recovered after revision {after}, so later events may be lost")
        }
        Some(after) if after.revision > oldest.revision => {
            format!("revision {after} does not exist: it is in the future, or was lost in a recovery")
        }
        _ => format!("events up to revision {oldest} have been compacted"),
    };
    let hint = format!("get the current state with `blixard vm list`, then continue with `--after {oldest}`");
    Err(Failure::refused(reason).hint(&hint))
}

/// The JSON output of `blixard events`, `watch`.
#[derive(Debug, Serialize)]
struct EventLine {
    /// The value to pass to `--after` to resume the event stream after this event.
    after: String,
    /// The cluster incarnation that the revision belongs to. It increases with each disaster recovery.
    incarnation: u64,
    #[serde(flatten)]
    event: Event,
}

/// Writes an event as one line, which starts with the value for `--after`.
fn write_event(out: &mut Out<'_>, after: &str, event: &Event) -> io::Result<()> {
    write!(out, "{after} {} {}", utc(event.at_ms), event.event)?;
    if let Some(vm) = &event.vm {
        write!(out, " {vm}")?;
    }
    write_details(out, event)?;
    if let Some(by) = &event.by {
        write!(out, " (by {})", one_line(by))?;
    }
    writeln!(out)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn revision_round_trips_through_its_display() {
        for (text, incarnation, revision) in [("0", 1, 0), ("120", 1, 120), ("3123456/120", 3_123_456, 120)] {
            let read = After { incarnation, revision };
            assert_eq!(after(text), Ok(read));
            assert_eq!(read.to_string(), text);
        }
        for wrong in ["", "/", "2/", "/120", "-1", "1/2/3", "now"] {
            assert!(after(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn since_takes_bare_number_as_revision() {
        assert_eq!(start("120"), Ok(Start::Revision(After { incarnation: 1, revision: 120 })));
        assert_eq!(start("120s"), Ok(Start::Time(Since::Ago(Duration::from_mins(2)))));
        assert_eq!(start("1970-01-01T00:01:00Z"), Ok(Start::Time(Since::At(Duration::from_mins(1)))));
        assert!(start("yesterday").is_err());
    }
}
