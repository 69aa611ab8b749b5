//! The commands that use the guest agent, and the interactive console. Each operation is one `Session` call.
//!
//! ```text
//! open → data … eof        (to the guest)
//!        data … exit       (from the guest)
//! ```

pub(super) mod console;
mod copy;
mod exec;
mod forward;
mod ssh;
mod streams;

use std::io;
use std::pin::Pin;

use blixard_core::model::Feature;
use blixard_proto::v1::guest_input::Input;
use blixard_proto::v1::guest_open::Operation;
use blixard_proto::v1::guest_output::Output;
use blixard_proto::v1::{GuestEof, GuestInput, GuestOpen, GuestOutput};
use blixard_types::VmId;
use bytes::Bytes;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::group::choose_replica;
use crate::args::Cli;
use crate::args::vm::GuestCommand;
use crate::compatibility::{Requires as _, name_missing_feature};
use crate::connect::{Channel, Target, connect};
use crate::error::{ErrorKind, Failure};
use crate::run::{Environment, SUCCESS};

/// Maximum size in bytes of the `data` of one message, as `guest.proto` defines it.
const CHUNK_MAX: usize = 64 << 10;
const INPUTS_QUEUED: usize = 4;

/// Runs the command and returns its exit code.
pub(super) async fn run(
    cli: &Cli,
    target: &Target,
    command: &GuestCommand,
    environment: &mut Environment<'_>,
) -> Result<u8, Failure> {
    // The `ProxyCommand` logs in to the node itself, so a connection here would prompt for a password twice.
    if let (GuestCommand::Ssh(args), Target::Ssh(_)) = (command, target) {
        return Err(ssh::exec(target, args));
    }
    let channel = connect(target).await?;
    let vms = channel.vms();
    let mut command = command.clone();
    if let Some(name) = command.vm_mut()
        && let Some(line) = choose_replica(vms.clone(), name).await.filter(|_| !cli.quiet)
    {
        let _ = writeln!(environment.err, "{line}");
    }
    let result = match &command {
        GuestCommand::Exec(args) => exec::run(channel, args, environment).await,
        GuestCommand::Cp(args) => copy::run(channel, args, environment).await.map(|()| SUCCESS),
        GuestCommand::Forward(args) if args.stdio => {
            forward::stdio(channel, args, environment).await.map(|()| SUCCESS)
        }
        GuestCommand::Forward(args) => {
            forward::listen(channel, cli, target, args, environment).await.map(|()| SUCCESS)
        }
        GuestCommand::Ssh(args) => Err(ssh::exec(target, args)),
    };
    match (result, command.vm()) {
        (Err(failure), Some(vm)) => Err(super::vm::with_similar_names(vms, vm, failure).await),
        (result, _) => result,
    }
}

/// Starts an operation in a guest. Dropping both halves cancels it.
async fn open(channel: Channel, vm: &VmId, operation: Operation) -> Result<(Inputs, Outputs), Status> {
    let (sender, queue) = mpsc::channel(INPUTS_QUEUED);
    let inputs = Inputs(sender);
    inputs
        .send(Input::Open(GuestOpen { vm: vm.to_string(), operation: Some(operation), sparse: true }))
        .await;
    let response = channel.guests().session(ReceiverStream::new(queue)).await;
    Ok((inputs, Outputs(response.requires(Feature::GuestAccess)?)))
}

/// The sending half of a session.
struct Inputs(mpsc::Sender<GuestInput>);

impl Inputs {
    /// Sends a message. If the call has ended, this never completes, and [`Outputs::next`] returns the reason.
    async fn send(&self, input: Input) {
        if self.0.send(GuestInput { input: Some(input) }).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn data(&self, bytes: Bytes) {
        self.send(Input::Data(bytes)).await;
    }

    async fn eof(&self) {
        self.send(Input::Eof(GuestEof {})).await;
    }
}

/// The receiving half of a session.
struct Outputs(Streaming<GuestOutput>);

impl Outputs {
    /// The next message. The last one is `Exit`, so the end of the stream is an error.
    async fn next(&mut self) -> Result<Output, Status> {
        while let Some(message) =
            self.0.message().await.map_err(|status| name_missing_feature(status, Feature::GuestAccess))?
        {
            if let Some(output) = message.output {
                return Ok(output);
            }
        }
        Err(Status::unavailable("lost the connection to the guest before the operation finished"))
    }
}

/// Completes on Ctrl-C, `SIGTERM` or `SIGHUP`, so that the caller can clean up before the process exits.
async fn interrupted(interrupt: Pin<&mut dyn Future<Output = ()>>) -> Failure {
    let received = async |kind| match signal(kind) {
        Ok(mut signals) => signals.recv().await.unwrap_or_default(),
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = interrupt => {}
        () = received(SignalKind::terminate()) => {}
        () = received(SignalKind::hangup()) => {}
    }
    Failure::new(ErrorKind::Interrupted, "interrupted")
}

/// A failed operation on this machine.
fn io_failure(message: String, error: io::Error) -> Failure {
    let kind = match error.kind() {
        io::ErrorKind::PermissionDenied => ErrorKind::Permission,
        _ => ErrorKind::Refused,
    };
    Failure::new(kind, error).context(message)
}
