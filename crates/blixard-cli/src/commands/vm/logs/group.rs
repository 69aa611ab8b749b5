//! `blixard vm logs` for a group or a selector: the lines of several VMs, each prefixed with its VM's name.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{GuestJournalEntry, LogLine, LogLineKind};
use blixard_api::view::one_line;
use blixard_model::VmId;
use tokio_stream::{StreamExt as _, StreamMap};
use tonic::Status;

use super::resume::Lines;
use super::{LogsArgs, journal, open_console, suggest_journal, write};
use crate::error::{Failure, Result};
use crate::session::Session;

/// Maximum number of VMs that are followed. Each holds an HTTP/2 stream.
const FOLLOWED_MAX: usize = 32;
/// How long followed journals are collected before the first entry is printed, so that the stored ones can be merged.
const STORED_WAIT: Duration = Duration::from_secs(1);
/// Memory limit for the journal entries that wait to be merged.
const MERGED_BYTES_MAX: usize = 256 << 20;

enum Line {
    Console(LogLine),
    Journal(GuestJournalEntry),
}

/// Journal entries that wait to be printed in the order of their times.
#[derive(Default)]
struct Merge<'a> {
    entries: Vec<(u64, &'a VmId, GuestJournalEntry)>,
    /// The latest time of each VM. A guest's entries keep their order if its clock is set back.
    latest_ms: BTreeMap<&'a VmId, u64>,
    bytes: usize,
}

impl<'a> Merge<'a> {
    fn push(&mut self, vm: &'a VmId, entry: GuestJournalEntry) -> Result {
        self.bytes += size_of_val(&entry) + entry.text.len() + entry.unit.len() + entry.identifier.len();
        if self.bytes > MERGED_BYTES_MAX {
            let failure =
                Failure::refused(format!("the journals have more than {} MiB", MERGED_BYTES_MAX >> 20));
            return Err(
                failure.hint("select fewer entries with `--since`, `--lines`, `--unit` or `--priority`")
            );
        }
        let latest_ms = self.latest_ms.entry(vm).or_default();
        *latest_ms = entry.at_ms.max(*latest_ms);
        self.entries.push((*latest_ms, vm, entry));
        Ok(())
    }

    fn print(&mut self, session: &mut Session<'_>, args: &LogsArgs) -> Result {
        let mut entries = std::mem::take(self).entries;
        entries.sort_by_key(|(at_ms, ..)| *at_ms);
        entries.iter().try_for_each(|(_, vm, entry)| journal::write(session, args, Some(vm), entry))
    }
}

/// Merges journals by time. Consoles are printed one after the other. With `--follow`, new lines are printed as they
/// arrive. A VM whose lines cannot be read gets a warning, and the command fails if that happens to all.
pub(crate) async fn run(session: &mut Session<'_>, args: &LogsArgs, vms: &[VmId]) -> Result {
    let Some(first) = vms.first() else { return Ok(()) };
    if args.follow && vms.len() > FOLLOWED_MAX {
        let text = format!("{} VMs are selected, but at most {FOLLOWED_MAX} can be followed", vms.len());
        return Err(Failure::refused(text).hint(format!("follow one, such as {first}")));
    }
    suggest_journal(session, args, first).await;
    let (mut failed, mut merge, mut warned) = (0, Merge::default(), BTreeSet::new());
    for batch in vms.chunks(if args.follow { FOLLOWED_MAX } else { 1 }) {
        let mut streams = StreamMap::new();
        for id in batch {
            let lines = open(session, args, id).await;
            streams.insert(id, lines.unwrap_or_else(|status| Box::pin(tokio_stream::once(Err(status)))));
        }
        let (mut stored, mut is_live) = (std::pin::pin!(tokio::time::sleep(STORED_WAIT)), false);
        loop {
            let next = tokio::select! {
                biased;
                () = &mut stored, if args.follow && !is_live => None,
                next = streams.next() => if next.is_some() { next } else { break },
            };
            match next {
                None => is_live = true,
                Some((id, Ok(Line::Console(line)))) if line.kind() == LogLineKind::Warning => {
                    warn(session, id, &line.text)?;
                }
                Some((id, Ok(Line::Console(line)))) => write(session, args, Some(id), &line)?,
                Some((id, Ok(Line::Journal(entry)))) => {
                    if journal::lacks_priority(args, &entry) && warned.insert(id) {
                        warn(session, id, journal::NO_PRIORITY)?;
                    }
                    merge.push(id, entry)?;
                }
                Some((id, Err(status))) => {
                    streams.remove(&id);
                    failed += 1;
                    if failed == vms.len() {
                        return merge.print(session, args).and(Err(status.into()));
                    }
                    warn(session, id, status.message())?;
                }
            }
            if is_live {
                merge.print(session, args)?;
            }
            if args.follow {
                session.out.flush()?;
            }
        }
    }
    merge.print(session, args)
}

fn warn(session: &mut Session<'_>, replica: &VmId, text: &str) -> Result {
    session.out.flush()?;
    session.reporter.warning(format_args!("{replica}: {}", one_line(text)));
    Ok(())
}

async fn open(session: &Session<'_>, args: &LogsArgs, replica: &VmId) -> Result<Lines<Line>, Status> {
    if args.reads_journal() {
        let entries = journal::open(session, journal::query(session, args, replica)).await?;
        return Ok(Box::pin(entries.map(|entry| entry.map(Line::Journal))));
    }
    let lines = open_console(session, args, replica).await?;
    Ok(Box::pin(lines.map(|line| line.map(Line::Console))))
}
