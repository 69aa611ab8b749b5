//! `blixard volume export`: writes the extents that the daemon streams to a sparse file, or with their holes to a pipe.

use std::io::{self, BufReader, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use atomic_write_file::AtomicWriteFile;
use blixard_api::v1::export_volume_response::{End, Extent, Part};
use blixard_api::v1::{self, ExportVolumeRequest};
use blixard_api::view::{one_line, size};
use blixard_model::{SnapshotName, VolumeId};
use clap::Args;
use serde_json::json;
use tokio::time::Instant;

use crate::error::{ErrorKind, Failure, Result};
use crate::output::create_private;
use crate::resources::operation::OperationProgress;
use crate::session::{Session, millis};

const ZEROS_PER_WRITE: usize = 64 << 10;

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
        _ => create_private(&args.file).map_err(unwritable(&args.file)),
    }
}

pub(super) async fn run(session: &mut Session<'_>, args: &ExportVolumeArgs) -> Result {
    let is_piped = args.file.as_os_str() == "-";
    if is_piped && session.out.terminal.is_some() {
        return Err(Failure::usage("standard output is a terminal").hint("redirect it, or name a file"));
    }
    let path = if is_piped { session.out_file } else { Some(args.file.as_path()) };
    crate::flake::check_outside_flakes(path, "a volume")?;
    let file = (!is_piped).then(|| create(args)).transpose()?;
    let mut interrupt = session.take_interrupt();
    let mut download = Download::new(args, file.as_ref());
    tokio::select! {
        received = download.run(session) => received?,
        () = interrupt.as_mut() => return Err(Failure::new(ErrorKind::Interrupted, "the export was cancelled")),
    }
    let Download { size_bytes, data_bytes, .. } = download;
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

fn incomplete() -> Failure {
    Failure::unfinished("the daemon has sent an incomplete image").hint("export it again")
}

struct Download<'a> {
    /// `None` for a pipe.
    file: Option<&'a AtomicWriteFile>,
    path: &'a Path,
    /// The call that continues after the bytes that are written.
    request: ExportVolumeRequest,
    size_bytes: u64,
    /// The part of the image that is not a hole.
    data_bytes: u64,
}

impl<'a> Download<'a> {
    fn new(args: &'a ExportVolumeArgs, file: Option<&'a AtomicWriteFile>) -> Self {
        let request = ExportVolumeRequest {
            volume: args.volume.to_string(),
            snapshot: args.snapshot.as_ref().map_or_default(ToString::to_string),
            keep_open: true,
            ..ExportVolumeRequest::default()
        };
        Self { file, path: &args.file, request, size_bytes: 0, data_bytes: 0 }
    }

    async fn run(&mut self, session: &mut Session<'_>) -> Result {
        let end = session.repeat_after_restart(async |session| self.receive(session).await).await?;
        self.write_at(session, self.size_bytes, &[])?;
        if end.is_kept_open {
            self.request.keep_open = false;
            // The image is complete. If this fails, the host ends the export after its timeout.
            drop(session.repeat_after_restart(async |session| self.receive(session).await).await);
        }
        Ok(())
    }

    async fn receive(&mut self, session: &mut Session<'_>) -> Result<End> {
        let mut parts = session.volumes().export(self.request.clone()).await?.into_inner();
        let mut progress = OperationProgress::default();
        let mut shown = v1::Operation::default();
        let mut began = Instant::now();
        let mut received_bytes = 0_u64;
        loop {
            match parts.message().await?.ok_or_else(incomplete)?.part {
                // A server that cannot continue an export begins another one, with other bytes.
                Some(Part::Operation(operation))
                    if self.request.offset > 0 && operation.id != self.request.operation =>
                {
                    return Err(incomplete());
                }
                Some(Part::Operation(operation)) => {
                    self.request.operation = operation.id;
                    shown = operation;
                }
                Some(Part::Header(header)) => {
                    self.size_bytes = header.size_bytes;
                    began = Instant::now();
                    received_bytes = 0;
                }
                Some(Part::Extent(Extent { offset, data })) => {
                    self.write_at(session, offset, &data)?;
                    received_bytes += data.len() as u64;
                    let rate = received_bytes.saturating_mul(1000) / millis(began.elapsed()).max(1);
                    // Whole mebibytes keep the line from changing with every extent.
                    shown.done_bytes = self.request.offset >> 20 << 20;
                    shown.bytes_per_second = rate >> 20 << 20;
                    shown.total_bytes = self.size_bytes;
                }
                Some(Part::End(end)) => return Ok(end),
                None => {}
            }
            progress.show(&mut session.reporter, &shown);
        }
    }

    /// Writes an extent. A pipe first gets zeros for the hole before it.
    fn write_at(&mut self, session: &mut Session<'_>, offset: u64, data: &[u8]) -> Result {
        let hole = offset.checked_sub(self.request.offset).ok_or_else(incomplete)?;
        let end = offset
            .checked_add(data.len() as u64)
            .filter(|end| *end <= self.size_bytes)
            .ok_or_else(incomplete)?;
        if let Some(file) = self.file {
            file.write_all_at(data, offset).map_err(unwritable(self.path))?;
        } else {
            io::copy(&mut BufReader::with_capacity(ZEROS_PER_WRITE, io::repeat(0).take(hole)), session.out)?;
            session.out.write_all(data)?;
        }
        self.request.offset = end;
        self.data_bytes += data.len() as u64;
        Ok(())
    }
}
