//! `blixard vm cp`. The copy gets its name only when it is complete.

use std::path::Path;

use blixard_guest::archive::{self, Unpacking};
use blixard_proto::v1::GuestUpload;
use blixard_proto::v1::guest_open::Operation;
use blixard_proto::v1::guest_output::Output;
use blixard_types::VmId;
use tonic::Status;

use super::{Inputs, Outputs, interrupted, io_failure, open};
use crate::args::guest::{CopyArgs, Location};
use crate::connect::Channel;
use crate::error::{ErrorKind, Failure};
use crate::run::Environment;

pub(super) async fn run(
    channel: Channel,
    args: &CopyArgs,
    environment: &mut Environment<'_>,
) -> Result<(), Failure> {
    match (&args.source, &args.target) {
        (Location::Local(source), Location::Guest { vm, path }) => upload(channel, source, vm, path).await,
        (Location::Guest { vm, path }, Location::Local(target)) => {
            let (_inputs, mut outputs) = open(channel, vm, Operation::Download(path.clone())).await?;
            let unpacking = archive::unpack(target.clone(), file_name(path.as_ref()));
            let received = tokio::select! {
                biased;
                failure = interrupted(environment.interrupt.as_mut()) => Err(failure),
                received = receive(&mut outputs, &unpacking) => received.map_err(Failure::from),
            };
            if let Err(failure) = received {
                unpacking.discard().await;
                return Err(failure);
            }
            let copy = unpacking.finish().await;
            copy.map(drop).map_err(|error| io_failure(format!("cannot copy to {}", target.display()), error))
        }
        _ => Err(Failure::new(ErrorKind::Usage, "exactly one of SOURCE and TARGET must be in a guest")
            .hint("write a path in a guest as `VM:/path`")),
    }
}

/// Receives an archive until it is complete, or until unpacking fails.
async fn receive(outputs: &mut Outputs, unpacking: &Unpacking) -> Result<(), Status> {
    loop {
        match outputs.next().await? {
            Output::Data(chunk) => {
                if !unpacking.write(chunk).await {
                    return Ok(());
                }
            }
            Output::Exit(code) => return check_exit(code),
            Output::Stderr(_) | Output::Eof(_) | Output::Attached(_) => {}
        }
    }
}

async fn upload(channel: Channel, source: &Path, vm: &VmId, path: &str) -> Result<(), Failure> {
    let unreadable = |error| io_failure(format!("cannot read {}", source.display()), error);
    let resolved = source.canonicalize().map_err(unreadable)?;
    // `.` and `..` have a name only once they are resolved.
    let name = file_name(if source.file_name().is_some() { source } else { &resolved });
    let upload = GuestUpload { path: path.to_owned(), name };
    let (inputs, mut outputs) = open(channel, vm, Operation::Upload(upload)).await?;
    let finished = async {
        loop {
            if let Output::Exit(code) = outputs.next().await? {
                return check_exit(code);
            }
        }
    };
    tokio::select! {
        Err(error) = send(&resolved, &inputs) => Err(unreadable(error)),
        finished = finished => Ok(finished?),
    }
}

async fn send(source: &Path, inputs: &Inputs) -> std::io::Result<()> {
    let mut packing = archive::pack(source.to_owned());
    while let Some(chunk) = packing.next_chunk().await? {
        inputs.data(chunk).await;
    }
    inputs.eof().await;
    Ok(())
}

fn check_exit(code: u32) -> Result<(), Status> {
    match code {
        0 => Ok(()),
        code => Err(Status::aborted(format!("the copy failed in the guest with status {code}"))),
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
