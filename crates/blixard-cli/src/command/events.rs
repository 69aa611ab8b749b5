//! `blixard events` and `blixard watch`.

use blixard_proto::v1::watch_response::Answer;
use blixard_proto::v1::{Compacted, WatchRequest};

use super::Session;
use crate::args::cluster::{About, After, EventsArgs, WatchArgs};
use crate::error::{ErrorKind, Failure};
use crate::output::cluster::{self, Event, Told};
use crate::output::{Format, json};

/// What is known, and then the end.
pub(super) async fn known(session: &mut Session<'_>, args: &EventsArgs) -> Result<(), Failure> {
    let request = |after| WatchRequest { known_only: true, ..request(Some(after)) };
    let all = After { incarnation: 0, revision: 0 };
    match follow(session, request(args.after.unwrap_or(all)), &args.about).await? {
        // Without a wish, everything that is known begins where the forgotten ends.
        Some(oldest) if args.after.is_none() => {
            forgotten(None, follow(session, request(oldest), &args.about).await?)
        }
        ended => forgotten(args.after, ended),
    }
}

fn request(after: Option<After>) -> WatchRequest {
    let (incarnation, after_revision) = after.map(|after| (after.incarnation, after.revision)).unzip();
    WatchRequest { after_revision, known_only: false, incarnation: incarnation.unwrap_or_default() }
}

/// What comes, until interrupted.
pub(super) async fn watch(session: &mut Session<'_>, args: &WatchArgs) -> Result<(), Failure> {
    forgotten(args.after, follow(session, request(args.after), &args.about).await?)
}

/// Whether an event is about what is asked for.
fn is_wanted(event: &Event, About { vm, node }: &About) -> bool {
    let of_node = |node: &String| {
        event.node.as_ref() == Some(node) || event.node_id.is_some_and(|id| id.to_string() == *node)
    };
    vm.as_ref().is_none_or(|vm| event.vm.as_ref() == Some(&vm.to_string()))
        && node.as_ref().is_none_or(of_node)
}

/// Prints what comes; gives the oldest revision there is when what was asked for is forgotten.
async fn follow(
    session: &mut Session<'_>,
    request: WatchRequest,
    about: &About,
) -> Result<Option<After>, Failure> {
    let mut answers = session.cluster().watch(request).await?.into_inner();
    // A revision is printed once it is whole: who goes on after the last line would miss the rest of it.
    let mut begun: Vec<Told> = Vec::new();
    while let Some(answer) = answers.message().await? {
        let incarnation = answer.incarnation;
        match answer.answer {
            Some(Answer::Event(event)) => {
                let event = Event::from(event);
                if begun.last().is_some_and(|last| last.event.revision != event.revision) {
                    print(session, &mut begun)?;
                }
                if is_wanted(&event, about) {
                    let after = After { incarnation, revision: event.revision }.to_string();
                    begun.push(Told { after, incarnation, event });
                }
            }
            // Whoever reads along sees what there is.
            Some(Answer::CaughtUp(_)) => {
                print(session, &mut begun)?;
                session.out.flush()?;
            }
            Some(Answer::Compacted(Compacted { oldest })) => {
                print(session, &mut begun)?;
                return Ok(Some(After { incarnation, revision: oldest }));
            }
            None => {}
        }
    }
    Ok(None)
}

fn print(session: &mut Session<'_>, events: &mut Vec<Told>) -> Result<(), Failure> {
    for told in events.drain(..) {
        match session.format {
            Format::Json => json::write_line(session.out, &told)?,
            Format::Table => cluster::event(session.out, &told.after, &told.event)?,
        }
    }
    Ok(())
}

fn forgotten(after: Option<After>, oldest: Option<After>) -> Result<(), Failure> {
    let Some(oldest) = oldest else { return Ok(()) };
    let reason = match after {
        Some(after) if after.revision > 0 && after.incarnation < oldest.incarnation => {
            format!("the cluster has been recovered since revision {after}: what followed it may be lost")
        }
        Some(after) if after.revision > oldest.revision => {
            format!("there is no revision {after}: it is yet to come, or was lost with a recovery")
        }
        _ => format!("events up to revision {oldest} are forgotten"),
    };
    let hint = format!("list what there is with `vm list`, then go on with `--after {oldest}`");
    Err(Failure::new(ErrorKind::Refused, std::io::Error::other(reason)).hint(&hint))
}
