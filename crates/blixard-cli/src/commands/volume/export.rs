//! `blixard volume export`: writes the extents that the daemon streams to a sparse file, or with their holes to a pipe.

mod pipe;

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use blixard_api::v1::export_volume_response::{Extent, Part};
use blixard_api::v1::{self, ExportVolumeRequest, ExportVolumeResponse};
use blixard_types::{SnapshotName, VolumeId};
use blixard_view::{one_line, size};
use clap::Args;
use serde_json::json;
use tokio::time::Instant;
use tonic::Streaming;

use crate::error::{ErrorKind, Failure, Result};
use crate::resources::operation::OperationProgress;
use crate::session::{Session, call, millis, request_id};
use pipe::Pipe;

#[derive(Debug, Args)]
pub(crate) struct ExportVolumeArgs {
    /// Volume name: `vm:volume` or `tenant/vm:volume`.
    #[arg(value_name = "VM:VOLUME")]
    pub(crate) volume: VolumeId,
    /// The raw image to write, or `-` for standard output.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Export the volume from this snapshot, instead of its current data.
    #[arg(long, value_name = "NAME")]
    pub(crate) snapshot: Option<SnapshotName>,
    /// Replace FILE if it exists.
    #[arg(long)]
    pub(crate) replace: bool,
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::refused(error).context(format!("cannot write {}", path.display()))
}

/// The file gets its name only once it is complete.
fn create(args: &ExportVolumeArgs) -> Result<AtomicWriteFile> {
    let shown = args.file.display();
    match args.file.symlink_metadata() {
        Ok(found) if !found.is_file() => Err(Failure::refused(format!("{shown} is not a regular file"))
            .hint("to write to a device or a pipe, pass `-` and redirect the output")),
        Ok(_) if !args.replace => {
            Err(Failure::refused(format!("{shown} exists")).hint("choose another file, or pass `--replace`"))
        }
        _ => {
            use std::os::unix::fs::OpenOptionsExt as _;
            AtomicWriteFile::options()
                .preserve_mode(false)
                .preserve_owner(false)
                .mode(0o600)
                .open(&args.file)
                .map_err(unwritable(&args.file))
        }
    }
}

pub(super) async fn run(session: &mut Session<'_>, args: &ExportVolumeArgs) -> Result {
    let is_piped = args.file.as_os_str() == "-";
    if is_piped && session.out.terminal.is_some() {
        return Err(Failure::usage("standard output is a terminal").hint("redirect it, or name a file"));
    }
    crate::flake::check_outside_flakes(
        if is_piped { session.out_file } else { Some(&args.file) },
        "a volume",
    )?;
    let file = (!is_piped).then(|| create(args)).transpose()?;
    let mut interrupt = session.take_interrupt();
    let (size_bytes, data_bytes) = tokio::select! {
        received = download(session, args, file.as_ref()) => received?,
        () = interrupt.as_mut() => return Err(Failure::new(ErrorKind::Interrupted, "the export was cancelled")),
    };
    session.reporter.status_line("");
    let line = format!("{}: exported {} ({} of data)", args.volume, size(size_bytes), size(data_bytes));
    let Some(file) = file else {
        session.reporter.line(line);
        return Ok(());
    };
    file.set_len(size_bytes).and_then(|()| file.commit()).map_err(unwritable(&args.file))?;
    let path = args.file.display().to_string();
    let json = json!({ "volume": args.volume.to_string(), "snapshot": args.snapshot, "file": path, "sizeBytes": size_bytes, "dataBytes": data_bytes });
    session.print_line(&json, format_args!("{line} to {}", one_line(&path)))
}

/// Where the extents go.
enum Output<'a> {
    File(&'a AtomicWriteFile, &'a Path),
    Pipe(Pipe),
}

async fn download(
    session: &mut Session<'_>,
    args: &ExportVolumeArgs,
    file: Option<&AtomicWriteFile>,
) -> Result<(u64, u64)> {
    let snapshot = args.snapshot.as_ref().map_or_default(ToString::to_string);
    let request = ExportVolumeRequest { volume: args.volume.to_string(), snapshot };
    let mut output =
        file.map_or_else(|| Output::Pipe(Pipe::default()), |file| Output::File(file, &args.file));
    let mut shown = v1::Operation::default();
    let attempt = async |session: &mut Session<'_>| {
        if shown.id > 0 {
            end_interrupted(session, std::mem::take(&mut shown).id).await?;
        }
        match &mut output {
            Output::File(file, path) => file.set_len(0).map_err(unwritable(path))?,
            Output::Pipe(pipe) => pipe.rewind(),
        }
        let parts = session.volumes().export(request.clone()).await?.into_inner();
        receive(session, parts, &mut output, &mut shown).await
    };
    session.repeat_after_restart(attempt).await
}

/// A restart of the daemon leaves the export open, and a VM has only one operation at a time.
async fn end_interrupted(session: &Session<'_>, id: u64) -> Result {
    let cancel = v1::CancelOperationRequest { request_id: request_id()?, id };
    // It fails if the export has ended.
    drop(session.operations().cancel(call(cancel)).await);
    crate::operation::next(&session.channel, id, session.poll_interval).await?;
    Ok(())
}

/// Returns the size of the image, and how much of it is data.
async fn receive(
    session: &mut Session<'_>,
    mut parts: Streaming<ExportVolumeResponse>,
    output: &mut Output<'_>,
    shown: &mut v1::Operation,
) -> Result<(u64, u64)> {
    let mut progress = OperationProgress::default();
    let mut began = Instant::now();
    let (mut size_bytes, mut position, mut data_bytes) = (0, 0, 0);
    let incomplete =
        || Failure::unfinished("the daemon has sent an incomplete image").hint("export it again");
    loop {
        match parts.message().await?.ok_or_else(incomplete)?.part {
            Some(Part::Operation(operation)) => *shown = operation,
            Some(Part::Header(header)) => (size_bytes, began) = (header.size_bytes, Instant::now()),
            Some(Part::Extent(Extent { offset, data })) => {
                let end = offset
                    .checked_add(data.len() as u64)
                    .filter(|end| offset >= position && *end <= size_bytes)
                    .ok_or_else(incomplete)?;
                match output {
                    Output::File(file, path) => file.write_all_at(&data, offset).map_err(unwritable(path))?,
                    Output::Pipe(pipe) => pipe.write_at(session.out, offset, &data)?,
                }
                (position, data_bytes) = (end, data_bytes + data.len() as u64);
                // Whole mebibytes keep the line from changing with every extent.
                let rate = data_bytes.saturating_mul(1000) / millis(began.elapsed()).max(1);
                (shown.done_bytes, shown.total_bytes, shown.bytes_per_second) =
                    (position >> 20 << 20, size_bytes, rate >> 20 << 20);
            }
            Some(Part::End(_)) => break,
            None => {}
        }
        progress.show(&mut session.reporter, shown);
    }
    if let Output::Pipe(pipe) = output {
        pipe.finish(session.out, size_bytes)?;
    }
    Ok((size_bytes, data_bytes))
}
