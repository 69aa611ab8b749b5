//! The commands that use the guest agent, and the interactive console. Each operation is one `Session` call.
//!
//! ```text
//! open → data … eof        (to the guest)
//!        data … exit       (from the guest)
//! ```

pub(crate) mod console;
pub(crate) mod copy;
mod exec;
mod forward;
mod ssh;
mod streams;

use std::io;
use std::pin::Pin;

use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_output::Output;
use blixard_api::v1::{GuestEof, GuestInput, GuestOpen, GuestOutput};
use blixard_model::VmId;
use bytes::Bytes;
use clap::Subcommand;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::args::GlobalArgs;
use crate::connect::{Channel, Target, connect_once};
use crate::environment::{Environment, SUCCESS};
use crate::error::{ErrorKind, Failure, Result};
use crate::resources::group::choose_replica;
use crate::resources::vm;
use copy::{CopyArgs, Location};
use exec::ExecArgs;
use forward::ForwardArgs;
use ssh::SshArgs;

/// Maximum size in bytes of the `data` of one message, as `guest.proto` defines it.
const CHUNK_MAX: usize = 64 << 10;
const INPUTS_QUEUED: usize = 4;

// The commands that need the guest agent. A doc comment here would replace the help text of `vm`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum GuestCommand {
    /// Run a command or a shell in a guest, as root.
    ///
    /// The exit code is that of the command. Without a command, the shell gets a terminal if standard input and output
    /// are terminals. Otherwise, escape sequences other than colours are removed from output that goes to a terminal.
    #[command(
        after_help = "Examples:\n  blixard vm exec web\n  blixard vm exec web -- systemctl status nginx"
    )]
    Exec(ExecArgs),
    /// Copy a file or a directory to or from a guest.
    ///
    /// Exactly one of SOURCE and TARGET is in a guest.
    #[command(
        after_help = "Examples:\n  blixard vm cp site web:/srv\n  blixard vm cp shop/db:/var/backup/dump.sql ."
    )]
    Cp(CopyArgs),
    /// Forward a local TCP port to a port in a guest, until interrupted.
    ///
    /// Listens on 127.0.0.1 and prints the address. Every user of this machine can connect to it.
    #[command(after_help = "Example:\n  blixard vm forward web 8080:80")]
    Forward(ForwardArgs),
    /// Connect to a guest's SSH server through its agent.
    ///
    /// Runs `ssh`, as root unless SSH_ARGS name another user. The guest needs an SSH server, but no network.
    #[command(after_help = "Examples:\n  blixard vm ssh web\n  blixard vm ssh web -- -l alice uptime")]
    Ssh(SshArgs),
}

impl GuestCommand {
    pub(crate) const fn vm(&self) -> Option<&VmId> {
        match self {
            Self::Exec(ExecArgs { vm, .. })
            | Self::Forward(ForwardArgs { vm, .. })
            | Self::Ssh(SshArgs { vm, .. }) => Some(&vm.vm),
            Self::Cp(args) => args.vm(),
        }
    }

    pub(crate) const fn vm_mut(&mut self) -> Option<&mut VmId> {
        match self {
            Self::Exec(ExecArgs { vm, .. })
            | Self::Forward(ForwardArgs { vm, .. })
            | Self::Ssh(SshArgs { vm, .. }) => Some(&mut vm.vm),
            Self::Cp(
                CopyArgs { source: Location::Guest { vm, .. }, .. }
                | CopyArgs { target: Location::Guest { vm, .. }, .. },
            ) => Some(vm),
            Self::Cp(_) => None,
        }
    }
}

/// Runs the command and returns its exit code.
pub(crate) async fn run(
    global: &GlobalArgs,
    target: &Target,
    opened: Option<Channel>,
    command: &GuestCommand,
    environment: &mut Environment<'_>,
) -> Result<u8> {
    // The `ProxyCommand` logs in to the node itself, so a connection here would prompt for a password twice.
    if let (GuestCommand::Ssh(args), Target::Ssh(_)) = (command, target) {
        return Err(ssh::exec(target, args));
    }
    let channel = connect_once(target, opened).await?;
    let vms = channel.vms();
    let mut command = command.clone();
    if let Some(name) = command.vm_mut()
        && let Some(line) = choose_replica(vms.clone(), name).await
        && !global.quiet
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
            forward::listen(channel, global, target, args, environment).await.map(|()| SUCCESS)
        }
        GuestCommand::Ssh(args) => Err(ssh::exec(target, args)),
    };
    match (result, command.vm()) {
        (Err(failure), Some(vm)) => Err(vm::with_similar_names(vms, vm, failure).await),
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
    Ok((inputs, Outputs(response?.into_inner())))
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
        while let Some(message) = self.0.message().await? {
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

#[cfg(test)]
mod tests {
    use super::forward::Ports;
    use super::*;

    #[test]
    fn location_is_in_guest_only_after_vm_name() {
        let guest = Location::Guest { vm: "shop/web".parse().unwrap(), path: "/etc/a:b".to_owned() };
        assert_eq!("shop/web:/etc/a:b".parse(), Ok(guest));
        for local in ["web", "./web:/etc", "/tmp/web:/etc", "a/b/c:/d"] {
            assert_eq!(local.parse(), Ok(Location::Local(local.into())));
        }
        for invalid in ["", "web:", "web:etc"] {
            assert!(invalid.parse::<Location>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn only_local_port_may_be_zero() {
        let ports = |text: &str| text.parse::<Ports>().ok().map(|ports| (ports.local, ports.guest.get()));
        assert_eq!(ports("80"), Some((80, 80)));
        assert_eq!(ports("0:80"), Some((0, 80)));
        for invalid in ["0", "80:0", "65536", ":80", "1:2:3"] {
            assert_eq!(ports(invalid), None, "{invalid}");
        }
    }
}
