//! `blixard vm cp`. The copy gets its name only when it is complete.

use std::cell::{Cell, RefCell};
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use blixard_api::v1::GuestUpload;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_output::Output;
use blixard_api::view::one_line;
use blixard_guest::archive::{
    self, Destination, EXIT_INCOMPLETE, Holes, Note, OUTSIDE_ERROR, Part, Unpacking,
};
use blixard_model::VmId;
use clap::Args;
use tonic::Status;

use super::{Inputs, Outputs, interrupted, io_failure, open};
use crate::connect::Channel;
use crate::environment::Environment;
use crate::error::{Failure, Result};

const STANDARD_STREAM: &str = "-";

#[derive(Debug, Clone, Args)]
pub(crate) struct CopyArgs {
    /// The file or directory to copy: a local path, or `VM:/path`.
    #[arg(value_name = "SOURCE")]
    pub(crate) source: Location,
    /// The path of the copy, or an existing directory to copy into: a local path, `VM:/path`, or `-` for standard output.
    #[arg(value_name = "TARGET")]
    pub(crate) target: Location,
}

impl CopyArgs {
    pub(crate) const fn vm(&self) -> Option<&VmId> {
        match (&self.source, &self.target) {
            (Location::Guest { vm, .. }, _) | (_, Location::Guest { vm, .. }) => Some(vm),
            _ => None,
        }
    }
}

/// One side of `vm cp`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Location {
    Local(PathBuf),
    Guest { vm: VmId, path: String },
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("the path is empty".to_owned());
        }
        let guest = text.split_once(':').and_then(|(vm, path)| Some((vm.parse::<VmId>().ok()?, path)));
        match guest {
            Some((vm, path)) if path.starts_with('/') => Ok(Self::Guest { vm, path: path.to_owned() }),
            Some(_) => Err("a path in a guest must be absolute; start a local path with `./`".to_owned()),
            None => Ok(Self::Local(text.into())),
        }
    }
}

/// Prints the notes of both sides of a copy.
struct Warnings<'a> {
    to: RefCell<&'a mut dyn Write>,
    has_loss: Cell<bool>,
}

impl Warnings<'_> {
    fn print(&self, note: &Note) {
        self.has_loss.set(self.has_loss.get() || note.is_loss);
        let _ = writeln!(self.to.borrow_mut(), "warning: {}", one_line(&note.text));
    }
}

pub(super) async fn run(channel: Channel, args: &CopyArgs, environment: &mut Environment<'_>) -> Result {
    let warnings = Warnings { to: RefCell::new(&mut *environment.err), has_loss: Cell::new(false) };
    match (&args.source, &args.target) {
        (Location::Local(source), Location::Guest { vm, .. }) if source == Path::new(STANDARD_STREAM) => {
            return Err(Failure::usage("`vm cp` does not read standard input").hint(format!(
                "run `blixard vm exec {vm} -- sh -c 'cat > FILE'`, or write `./-` for a file named `-`"
            )));
        }
        (Location::Local(source), Location::Guest { vm, path }) => {
            let resolved = source.canonicalize().map_err(|error| unreadable(source, error))?;
            // `.` and `..` have a name only once they are resolved.
            let name = file_name(if source.file_name().is_some() { source } else { &resolved });
            let operation = Operation::Upload(GuestUpload { path: path.clone(), name });
            let attempt = async |holes| {
                let (inputs, mut outputs) = open(channel.clone(), vm, operation.clone()).await?;
                tokio::select! {
                    Err(error) = send(source, holes, &inputs, &warnings) => Err(unreadable(source, error)),
                    finished = receive(&mut outputs, None, &warnings) => finished.map_err(Failure::from),
                }
            };
            match attempt(Holes::Kept).await {
                // An older agent rejects an archive with a sparse file.
                Err(failure) if failure.message().contains(OUTSIDE_ERROR) => attempt(Holes::Filled).await?,
                result => result?,
            }
        }
        (Location::Guest { vm, path }, Location::Local(target)) => {
            let destination = if !is_standard_output(target) {
                Destination::Path { target: target.clone(), name: file_name(path.as_ref()) }
            } else if environment.out_terminal.is_none() {
                // The main thread holds the lock of `io::stdout()`, and another thread unpacks.
                Destination::Stream(Box::new(std::fs::File::from(io::stdout().as_fd().try_clone_to_owned()?)))
            } else {
                return Err(Failure::usage("`vm cp` does not write a guest's file to a terminal")
                    .hint(format!("redirect the output, or run `blixard vm exec {vm} -- cat FILE`")));
            };
            let (_inputs, mut outputs) = open(channel, vm, Operation::Download(path.clone())).await?;
            let is_staged = target.metadata().map_or(true, |found| found.is_file() || found.is_dir());
            let unpacking = archive::unpack(destination);
            let received = tokio::select! {
                biased;
                // Only a staged copy needs cleaning up. A pipe may block forever, so signals keep their default action.
                failure = interrupted(environment.interrupt.as_mut()), if is_staged && !is_standard_output(target) => Err(failure),
                received = receive(&mut outputs, Some(&unpacking), &warnings) => received.map_err(Failure::from),
            };
            if let Err(failure) = received {
                unpacking.discard().await;
                return Err(failure);
            }
            let failed = |error| io_failure(format!("cannot copy to {}", target.display()), error);
            unpacking.finish().await.map_err(failed)?.iter().for_each(|note| warnings.print(note));
        }
        _ => {
            return Err(Failure::usage("exactly one of SOURCE and TARGET must be in a guest")
                .hint("write a path in a guest as `VM:/path`"));
        }
    }
    if warnings.has_loss.get() {
        return Err(Failure::unfinished("the copy is incomplete: it lacks the data of the files above")
            .hint("copy those files again, or stop the program that changes them"));
    }
    Ok(())
}

/// Whether the target is `-`, or a link such as `/dev/stdout`. Replacing the file behind that link would break `>>`.
fn is_standard_output(target: &Path) -> bool {
    let file = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    target == Path::new(STANDARD_STREAM)
        || target.is_symlink()
            && file(target).is_some_and(|found| Some(found) == file("/dev/stdout".as_ref()))
}

/// Follows the guest's side of a copy until it ends, or until unpacking fails.
async fn receive(
    outputs: &mut Outputs,
    unpacking: Option<&Unpacking>,
    warnings: &Warnings<'_>,
) -> Result<(), Status> {
    loop {
        match (outputs.next().await?, unpacking) {
            (Output::Data(chunk), Some(unpacking)) => {
                if !unpacking.write(chunk).await {
                    return Ok(());
                }
            }
            (Output::Stderr(text), _) => {
                warnings.print(&Note {
                    text: String::from_utf8_lossy(&text).trim_end().to_owned(),
                    is_loss: false,
                });
            }
            (Output::Exit(0), _) => return Ok(()),
            (Output::Exit(code), _) if code == u32::from(EXIT_INCOMPLETE) => {
                warnings.has_loss.set(true);
                return Ok(());
            }
            (Output::Exit(code), _) => {
                return Err(Status::aborted(format!("the copy failed in the guest with status {code}")));
            }
            (Output::Data(_) | Output::Eof(_) | Output::Attached(_), _) => {}
        }
    }
}

async fn send(source: &Path, holes: Holes, inputs: &Inputs, warnings: &Warnings<'_>) -> io::Result<()> {
    let mut packing = archive::pack(source.to_owned(), holes);
    while let Some(part) = packing.next_part().await? {
        match part {
            Part::Chunk(chunk) => inputs.data(chunk).await,
            Part::Note(note) => warnings.print(&note),
        }
    }
    inputs.eof().await;
    Ok(())
}

fn unreadable(source: &Path, error: io::Error) -> Failure {
    io_failure(format!("cannot read {}", source.display()), error)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
