//! `blixard vm forward`.

use std::io;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

use blixard_api::v1::GetVmRequest;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_output::Output;
use blixard_model::VmId;
use bytes::Bytes;
use clap::Args;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::Status;

use super::{CHUNK_MAX, Inputs, Outputs, io_failure, open, streams};
use crate::args::{GlobalArgs, VmArg};
use crate::connect::{Channel, Target, reconnect};
use crate::environment::{Environment, report};
use crate::error::{Failure, Result};
use crate::output::{Format, json};
use crate::session::call;

/// Maximum number of SSH connections that are kept for reuse.
const IDLE_MAX: usize = 8;

#[derive(Debug, Clone, Args)]
pub(crate) struct ForwardArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// The local port and the guest's port. LOCAL defaults to PORT, and 0 picks a free port.
    #[arg(value_name = "[LOCAL:]PORT")]
    pub(crate) ports: Ports,
    /// Connect standard input and output to the guest's port, instead of listening.
    #[arg(long)]
    pub(crate) stdio: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ports {
    pub(crate) local: u16,
    pub(crate) guest: NonZeroU16,
}

impl FromStr for Ports {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, guest) = text.split_once(':').unwrap_or((text, text));
        Ok(Self {
            guest: guest.parse().map_err(|_| "PORT must be a number from 1 to 65535")?,
            local: local.parse().map_err(|_| "LOCAL must be a number from 0 to 65535")?,
        })
    }
}

fn dial(args: &ForwardArgs) -> Operation {
    Operation::Dial(args.ports.guest.get().into())
}

/// Connects the standard streams to the port, until the guest closes it.
pub(super) async fn stdio(channel: Channel, args: &ForwardArgs, environment: &mut Environment<'_>) -> Result {
    let (inputs, mut outputs) = open(channel, &args.vm.vm, dial(args)).await?;
    let input = environment.take_input();
    let mut out = streams::filtered(&mut *environment.out, environment.out_terminal.is_some());
    let mut err = io::sink();
    tokio::select! {
        failure = streams::send(input, &inputs) => Err(failure),
        code = streams::receive(&mut outputs, &mut out, &mut err) => code.map(drop),
    }
}

/// Forwards connections until the process is killed. A failed connection is reported, and does not affect the others.
pub(super) async fn listen(
    channel: Channel,
    global: &GlobalArgs,
    target: &Target,
    args: &ForwardArgs,
    environment: &mut Environment<'_>,
) -> Result {
    let vm = &args.vm.vm;
    let port = args.ports.local;
    let format = global.format();
    // Report an unknown VM now instead of at the first connection.
    channel.vms().get(call(GetVmRequest { vm: vm.to_string(), stale: false })).await?;
    let cannot_listen = |error| {
        io_failure(format!("cannot listen on 127.0.0.1:{port}"), error)
            .hint(format!("let the system pick a local port: `0:{}`", args.ports.guest))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    match format {
        Format::Json => {
            json::write_line(environment.out, &serde_json::json!({ "address": address.to_string() }))?;
        }
        Format::Table => writeln!(environment.out, "{address}")?,
    }
    environment.out.flush()?;
    if !global.quiet {
        let _ = writeln!(
            environment.err,
            "forwarding to port {} of {vm}; press Ctrl-C to exit",
            args.ports.guest
        );
    }
    let idle_max = if target.is_remote() { IDLE_MAX } else { 0 };
    let mut idle = vec![channel];
    let mut connections = JoinSet::new();
    loop {
        idle.truncate(idle_max);
        let failure = tokio::select! {
            accepted = listener.accept() => match accepted {
                // Each connection has its own channel, so that forwarding survives a restart of the daemon.
                Ok((stream, _)) => reconnect(target, idle.pop()).await.map(|channel| {
                    let relayed = relay(channel.clone(), vm.clone(), dial(args), stream);
                    connections.spawn(async { (relayed.await, channel) });
                }).err(),
                Err(error) => {
                    // The usual cause is a lack of file descriptors, which an immediate retry does not fix.
                    tokio::time::sleep(environment.poll_interval).await;
                    Some(io_failure("cannot accept a connection".to_owned(), error))
                }
            },
            Some(ended) = connections.join_next() => ended.ok().and_then(|(result, channel)| {
                idle.push(channel);
                result.err().map(Failure::from)
            }),
        };
        if let Some(failure) = failure {
            report(&failure, format, environment);
        }
    }
}

/// Relays one connection. An error of the local socket ends it silently, because its client has gone.
async fn relay(channel: Channel, vm: VmId, dial: Operation, mut stream: TcpStream) -> Result<(), Status> {
    let _ = stream.set_nodelay(true);
    let (inputs, mut outputs) = open(channel, &vm, dial).await?;
    let (reader, writer) = stream.split();
    tokio::select! {
        Err(_) = send(reader, &inputs) => Ok(()),
        received = receive(&mut outputs, writer) => received,
    }
}

async fn send(mut reader: ReadHalf<'_>, inputs: &Inputs) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_MAX];
    while let length @ 1.. = reader.read(&mut buffer).await? {
        inputs.data(Bytes::copy_from_slice(buffer.split_at(length).0)).await;
    }
    inputs.eof().await;
    Ok(())
}

async fn receive(outputs: &mut Outputs, mut writer: WriteHalf<'_>) -> Result<(), Status> {
    loop {
        let written = match outputs.next().await? {
            Output::Data(bytes) => writer.write_all(&bytes).await,
            Output::Eof(_) => writer.shutdown().await,
            Output::Stderr(_) | Output::Attached(_) => Ok(()),
            Output::Exit(_) => return Ok(()),
        };
        if written.is_err() {
            return Ok(());
        }
    }
}
