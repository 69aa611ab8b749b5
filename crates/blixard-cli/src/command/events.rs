//! `blixard events` and `blixard watch`.

use blixard_proto::v1::watch_response::Answer;
use blixard_proto::v1::{Compacted, WatchRequest};

use super::Session;
use crate::args::cluster::{After, EventFilter, EventsArgs, WatchArgs};
use crate::error::{ErrorKind, Failure};
use crate::output::cluster::{self, Event, EventLine};
use crate::output::{Format, json};

/// Prints the stored events.
pub(super) async fn known(session: &mut Session<'_>, args: &EventsArgs) -> Result<(), Failure> {
    let request = |after| WatchRequest { known_only: true, ..request(Some(after)) };
    let all = After { incarnation: 0, revision: 0 };
    match follow(session, request(args.after.unwrap_or(all)), &args.about).await? {
        // Without `--after`, start at the oldest event that has not been compacted.
        Some(oldest) if args.after.is_none() => {
            check_compacted(None, follow(session, request(oldest), &args.about).await?)
        }
        ended => check_compacted(args.after, ended),
    }
}

fn request(after: Option<After>) -> WatchRequest {
    let (incarnation, after_revision) = after.map(|after| (after.incarnation, after.revision)).unzip();
    WatchRequest { after_revision, known_only: false, incarnation: incarnation.unwrap_or_default() }
}

/// Prints new events until interrupted.
pub(super) async fn watch(session: &mut Session<'_>, args: &WatchArgs) -> Result<(), Failure> {
    check_compacted(args.after, follow(session, request(args.after), &args.about).await?)
}

fn is_wanted(event: &Event, EventFilter { vm, node }: &EventFilter) -> bool {
    let of_node = |node: &String| {
        event.node.as_ref() == Some(node) || event.node_id.is_some_and(|id| id.to_string() == *node)
    };
    vm.as_ref().is_none_or(|vm| event.vm.as_ref() == Some(&vm.to_string()))
        && node.as_ref().is_none_or(of_node)
}

/// Prints events. Returns the oldest available revision if the requested one has been compacted.
async fn follow(
    session: &mut Session<'_>,
    request: WatchRequest,
    about: &EventFilter,
) -> Result<Option<After>, Failure> {
    let mut answers = session.cluster().watch(request).await?.into_inner();
    // A revision is printed only when it is complete. Otherwise a client that resumes after the last line would miss
    // the rest of it.
    let mut pending: Vec<EventLine> = Vec::new();
    while let Some(answer) = answers.message().await? {
        let incarnation = answer.incarnation;
        match answer.answer {
            Some(Answer::Event(event)) => {
                let event = Event::from(event);
                if pending.last().is_some_and(|last| last.event.revision != event.revision) {
                    print(session, &mut pending)?;
                }
                if is_wanted(&event, about) {
                    let after = After { incarnation, revision: event.revision }.to_string();
                    pending.push(EventLine { after, incarnation, event });
                }
            }
            // Flush, so that a reader of the pipe is up to date.
            Some(Answer::CaughtUp(_)) => {
                print(session, &mut pending)?;
                session.out.flush()?;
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

fn print(session: &mut Session<'_>, events: &mut Vec<EventLine>) -> Result<(), Failure> {
    for event_line in events.drain(..) {
        match session.format {
            Format::Json => json::write_line(session.out, &event_line)?,
            Format::Table => cluster::event(session.out, &event_line.after, &event_line.event)?,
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
    Err(Failure::new(ErrorKind::Refused, std::io::Error::other(reason)).hint(&hint))
}
