//! The commands `files` and `cp` of snapshots and backups.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use blixard_api::v1::files_part::{End, Part};
use blixard_api::v1::{FileEntry, FilesPart, ReadFilesRequest};
use blixard_api::view::{one_line, short_backup_id, size, utc};
use blixard_guest::archive::{self, Destination};
use serde_json::json;
use tonic::Streaming;

use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::some;
use crate::output::table::Table;
use crate::output::{Out, or_nothing};
use crate::session::Session;

pub(crate) fn guest_path(text: &str) -> Result<String, &'static str> {
    (text.starts_with('/') || text.contains(":/"))
        .then(|| text.to_owned())
        .ok_or("expected an absolute path in the guest, or `VOLUME:/path`")
}

async fn next(parts: &mut Streaming<FilesPart>) -> Result<Part> {
    let part = parts.message().await?.and_then(|message| message.part);
    part.ok_or_else(|| {
        Failure::unfinished("the daemon has sent an incomplete result").hint("run the command again")
    })
}

fn origin(request: &ReadFilesRequest, End { backup, taken_at_ms }: &End) -> String {
    let kind = if backup.is_empty() { "snapshot" } else { "backup" };
    format!("{kind} {}{} of {}", request.snapshot, short_backup_id(backup), utc(*taken_at_ms))
}

const fn kind(entry: &FileEntry) -> &'static str {
    match entry.mode >> 12 {
        0o04 => "directory",
        0o10 => "file",
        0o12 => "link",
        _ => "special",
    }
}

pub(crate) async fn list(session: &mut Session<'_>, request: ReadFilesRequest) -> Result {
    let (mut parts, mut entries) =
        (session.volume_files().read(request.clone()).await?.into_inner(), Vec::new());
    let end = loop {
        match next(&mut parts).await? {
            Part::Entry(entry) => entries.push(entry),
            Part::End(end) => break end,
            Part::Archive(_) => {}
        }
    };
    session.reporter.line(one_line(&format!("{} in {}", request.path, origin(&request, &end))));
    let files = entries.iter().map(|entry| {
        json!({
            "name": entry.name, "kind": kind(entry), "mode": entry.mode & 0o7777, "uid": entry.uid, "gid": entry.gid,
            "sizeBytes": entry.size_bytes, "modifiedAtMs": entry.modified_at_ms, "link": some(&entry.link),
        })
    });
    let json = json!({ "backup": some(end.backup), "takenAtMs": end.taken_at_ms, "files": files.collect::<Vec<_>>() });
    let names = entries.iter().map(|entry| one_line(&entry.name));
    session.print_list(&json, names, "the directory is empty", |out| write_table(out, &entries))
}

fn write_table(out: &mut Out<'_>, entries: &[FileEntry]) -> io::Result<()> {
    let mut table = Table::new(["KIND", "MODE", "OWNER", "SIZE", "MODIFIED", "NAME"]);
    for entry in entries {
        let fact = |text: String| or_nothing((!entry.name.starts_with('/')).then_some(text));
        let arrow = if entry.link.is_empty() { "" } else { " -> " };
        table.row([
            kind(entry).to_owned(),
            fact(format!("{:04o}", entry.mode & 0o7777)),
            fact(format!("{}:{}", entry.uid, entry.gid)),
            or_nothing((kind(entry) == "file").then(|| size(entry.size_bytes))),
            fact(utc(entry.modified_at_ms)),
            one_line(&format!("{}{arrow}{}", entry.name, entry.link)),
        ]);
    }
    table.write(out)
}

/// Old data replaces nothing unless `replaces` is set.
fn destination(session: &Session<'_>, path: &str, target: &Path, replaces: bool) -> Result<Destination> {
    if target == Path::new("-") {
        if session.out.terminal.is_some() {
            return Err(Failure::usage("standard output is a terminal").hint("redirect it, or name a file"));
        }
        // The main thread holds the lock of `io::stdout()`, and another thread unpacks.
        return Ok(Destination::Stream(Box::new(std::fs::File::from(
            io::stdout().as_fd().try_clone_to_owned()?,
        ))));
    }
    let name =
        Path::new(path).file_name().unwrap_or_default().to_string_lossy().trim_end_matches(':').to_owned();
    let copy = if target.is_dir() { target.join(&name) } else { target.to_owned() };
    if copy.is_dir() || copy.is_file() && !replaces {
        return Err(Failure::refused(format!("{} exists", copy.display()))
            .hint("choose another target; `--replace` replaces a file, but no directory"));
    }
    Ok(Destination::Path { target: target.to_owned(), name })
}

pub(crate) async fn copy(
    session: &mut Session<'_>,
    request: ReadFilesRequest,
    target: &Path,
    replaces: bool,
) -> Result {
    let destination = destination(session, &request.path, target, replaces)?;
    let extraction = ReadFilesRequest { extract: true, ..request.clone() };
    let mut parts = session.volume_files().read(extraction).await?.into_inner();
    let (unpacking, mut interrupt, mut bytes) = (archive::unpack(destination), session.take_interrupt(), 0);
    let receive = async {
        loop {
            match next(&mut parts).await? {
                Part::Archive(chunk) => {
                    bytes += chunk.len() as u64;
                    session.reporter.status_line(&format!("copied {}", size(bytes >> 20 << 20)));
                    // `finish` returns the cause.
                    if !unpacking.write(chunk).await {
                        return Ok(End::default());
                    }
                }
                Part::End(end) => return Ok(end),
                Part::Entry(_) => {}
            }
        }
    };
    let is_piped = target == Path::new("-");
    let received = tokio::select! {
        received = receive => received,
        // A pipe may block forever, so the signal keeps its default action.
        () = interrupt.as_mut(), if !is_piped => Err(Failure::new(ErrorKind::Interrupted, "the copy was cancelled")),
    };
    session.reporter.status_line("");
    let end = match received {
        Ok(end) => end,
        Err(failure) => {
            unpacking.discard().await;
            return Err(failure);
        }
    };
    let shown = target.display().to_string();
    let failed = |error| Failure::refused(error).context(format!("cannot copy to {shown}"));
    for note in unpacking.finish().await.map_err(failed)? {
        session.reporter.warning(one_line(&note.text));
    }
    if is_piped {
        return Ok(());
    }
    let line = one_line(&format!("copied {} from {} to {shown}", request.path, origin(&request, &end)));
    session.print_line(&json!({ "path": request.path, "target": shown, "backup": some(end.backup), "takenAtMs": end.taken_at_ms }), line)
}
