//! `blixard events` and `blixard watch`.

use std::io::Write as _;

use blixard_proto::v1::watch_response::Answer;
use blixard_proto::v1::{Compacted, WatchRequest};
use blixard_types::VmId;

use super::group::Group;
use super::{Session, node};
use crate::args::events::{After, EventFilter, EventsArgs, Start};
use crate::error::{ErrorKind, Failure};
use crate::output::cluster::{self, Event, EventLine};
use crate::output::{Format, json};

/// The position in the event stream before the cluster's first event, whether or not the cluster has been recovered
/// since.
const BEGINNING: After = After { incarnation: 0, revision: 0 };

/// Runs `blixard events`, which by default lists events from the oldest stored one.
pub(super) async fn list(session: &mut Session<'_>, args: &EventsArgs) -> Result<(), Failure> {
    Printer::new(session, &args.filter, args.follow).run(session, Some(BEGINNING)).await
}

/// Runs `blixard watch`, which by default prints only new events.
pub(super) async fn watch(session: &mut Session<'_>, filter: &EventFilter) -> Result<(), Failure> {
    Printer::new(session, filter, true).run(session, filter.start().map(|_| BEGINNING)).await
}

fn request(after: Option<After>, follow: bool) -> WatchRequest {
    let (incarnation, after_revision) = after.map(|after| (after.incarnation, after.revision)).unzip();
    WatchRequest { after_revision, known_only: !follow, incarnation: incarnation.unwrap_or_default() }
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

    async fn run(mut self, session: &mut Session<'_>, default: Option<After>) -> Result<(), Failure> {
        if let Some(Start::Revision(after)) = self.filter.start() {
            return check_compacted(Some(after), self.stream(session, Some(after)).await?);
        }
        match self.stream(session, default).await? {
            // The user requested no start position, so start at the oldest event that the cluster still stores.
            Some(oldest) if default.is_some() => {
                check_compacted(None, self.stream(session, Some(oldest)).await?)
            }
            oldest => check_compacted(None, oldest),
        }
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
    async fn stream(
        &mut self,
        session: &mut Session<'_>,
        after: Option<After>,
    ) -> Result<Option<After>, Failure> {
        let mut responses = session.cluster().watch(request(after, self.follow)).await?.into_inner();
        // Buffer events until all events of the same revision have arrived. Otherwise a client that resumes after the
        // last printed line would miss the rest of that revision.
        let mut pending: Vec<EventLine> = Vec::new();
        while let Some(response) = responses.message().await? {
            let incarnation = response.incarnation;
            match response.answer {
                Some(Answer::Event(event)) => {
                    let event = Event::from(event);
                    if pending.last().is_some_and(|last| last.event.revision != event.revision) {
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
                Some(Answer::CaughtUp(_)) => {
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
        Ok(None)
    }

    /// Fails if the node that the user filters events by does not exist. A removed node still counts while it has
    /// events.
    async fn check_node(&mut self, session: &Session<'_>) -> Result<(), Failure> {
        if let Some(name) = self.filter.node.as_ref().filter(|_| !self.has_seen_node) {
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

fn print(session: &mut Session<'_>, events: &mut Vec<EventLine>) -> Result<(), Failure> {
    for line in events.drain(..) {
        match session.format {
            Format::Json => json::write_line(session.out, &line)?,
            Format::Table => cluster::event(session.out, &line.after, &line.event)?,
        }
    }
    Ok(())
}

fn check_compacted(after: Option<After>, oldest: Option<After>) -> Result<(), Failure> {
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
    Err(Failure::new(ErrorKind::Refused, reason).hint(&hint))
}
