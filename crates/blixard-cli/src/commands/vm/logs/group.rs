//! `blixard vm logs` for a group: the lines of every replica, each prefixed with the replica's name.

use std::io::Write as _;
use std::pin::Pin;

use blixard_core::model::Feature;
use blixard_proto::v1::{GuestJournalEntry, LogLine, LogLineKind};
use blixard_types::VmId;
use blixard_view::one_line;
use tokio_stream::{Stream, StreamExt as _, StreamMap};
use tonic::Status;

use super::{LogsArgs, journal, request, write};
use crate::compatibility::Requires as _;
use crate::error::{Failure, Result};
use crate::resources::group::Group;
use crate::session::Session;

/// Maximum number of replicas that are followed. Each holds an HTTP/2 stream.
const FOLLOWED_MAX: usize = 32;

enum Line {
    Console(LogLine),
    Journal(GuestJournalEntry),
}

type Lines = Pin<Box<dyn Stream<Item = Result<Line, Status>>>>;

/// Prints one replica after the other, or all as their lines arrive with `--follow`. A replica whose lines cannot be
/// read gets a warning. The command fails if that happens to all.
pub(crate) async fn run(session: &mut Session<'_>, args: &LogsArgs, group: &Group) -> Result {
    let total = group.replicas.len();
    if args.follow && total > FOLLOWED_MAX {
        let text = format!("{} has {total} replicas, but at most {FOLLOWED_MAX} can be followed", group.name);
        return Err(Failure::refused(text).hint(format!("follow one, such as {}-0", group.name)));
    }
    let mut failed = Vec::new();
    for batch in group.replicas.chunks(if args.follow { FOLLOWED_MAX } else { 1 }) {
        let mut streams = StreamMap::new();
        for (id, _) in batch {
            let lines = open(session, args, id).await;
            streams.insert(id, lines.unwrap_or_else(|status| Box::pin(tokio_stream::once(Err(status)))));
        }
        while let Some((id, line)) = streams.next().await {
            match line {
                Ok(Line::Console(line)) if line.kind() == LogLineKind::Warning => {
                    warn(session, id, &line.text)?;
                }
                Ok(Line::Console(line)) => write(session, args, Some(id), &line)?,
                Ok(Line::Journal(entry)) => journal::write(session, args, Some(id), &entry)?,
                Err(status) => {
                    streams.remove(&id);
                    if failed.len() + 1 == total {
                        return Err(status.into());
                    }
                    warn(session, id, status.message())?;
                    failed.push(id);
                }
            }
            if args.follow {
                session.out.flush()?;
            }
        }
    }
    Ok(())
}

fn warn(session: &mut Session<'_>, replica: &VmId, text: &str) -> Result {
    session.out.flush()?;
    session.reporter.warning(format_args!("{replica}: {}", one_line(text)));
    Ok(())
}

async fn open(session: &Session<'_>, args: &LogsArgs, replica: &VmId) -> Result<Lines, Status> {
    if args.unit.is_some() {
        let entries = session.guests().journal(journal::request(session, args, replica)).await;
        let entries = entries.requires(Feature::GuestAccess)?;
        return Ok(Box::pin(entries.map(|entry| entry.map(Line::Journal))));
    }
    let lines = session.vms().logs(request(session, args, replica)).await?.into_inner();
    Ok(Box::pin(lines.map(|line| line.map(Line::Console))))
}
