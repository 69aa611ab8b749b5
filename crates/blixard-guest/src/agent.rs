//! Serves the operations that the host requests on one connection.

pub(crate) mod channel;
mod crashes;
mod descriptor;
pub(crate) mod exec;
mod health;
mod journal;
mod listeners;
mod root_usage;
mod systemd;
pub(crate) mod terminal;
mod transfer;
mod unkept;
mod usage;

use std::io;
use std::sync::Arc;

use blixard_guest::handshake;
use blixard_guest::stream::{Receiver, Sender};
use blixard_guest::wire::{Control, Frame, Request};
use systemd::Systemd;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;

/// Returns when the host disconnects, which ends all operations.
async fn serve_connection(
    channel: impl AsyncRead + AsyncWrite + Unpin,
    systemd: &Arc<Systemd>,
) -> io::Result<()> {
    let mut connection = handshake::accept(channel).await?;
    let mut operations = JoinSet::new();
    while let Some(accepted) = connection.accept().await {
        while operations.try_join_next().is_some() {}
        let (request, mut respond) = accepted.map_err(io::Error::other)?;
        let Ok(stream) = respond.send_response(http::Response::new(()), false) else { continue };
        let (mut output, mut input) = (Sender(stream), Receiver::new(request.into_body()));
        let systemd = Arc::clone(systemd);
        operations.spawn(async move {
            let result = perform(&mut input, &mut output, &systemd).await;
            // A failure to send means that the host has cancelled the operation.
            let _ = output.send(result.unwrap_or_else(|error| Control::Error(error.to_string()))).await;
            let _ = output.0.send_data(bytes::Bytes::new(), true);
        });
    }
    Ok(())
}

/// Performs one operation, and returns its last message.
async fn perform(input: &mut Receiver, output: &mut Sender, systemd: &Systemd) -> io::Result<Control> {
    let Frame::Control(Control::Request(request)) = input.receive().await? else {
        return Err(io::Error::other("the first message is not a request"));
    };
    match request {
        Request::Exec { argv, terminal } => {
            return exec::run(argv, terminal, input, output).await.map(Control::Exit);
        }
        Request::Health(query) => return health::check(&query, systemd).await.map(Control::Health),
        Request::Usage {} => {
            return tokio::task::spawn_blocking(|| usage::measure("/".as_ref())).await?.map(Control::Usage);
        }
        Request::Dial { port } => transfer::dial(port, input, output).await?,
        Request::Download { path, sparse } => return transfer::download(&path, sparse, output).await,
        Request::Upload { path, name } => return transfer::upload(&path, name, input, output).await,
        Request::Journal { after } if systemd.is_present() => journal::follow(after, output).await?,
        Request::Journal { .. } => return Err(output.cancelled().await),
    }
    Ok(Control::Exit(0))
}

/// Prefixes an error with the operation that failed.
fn context(operation: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{operation}: {error}"))
}

#[expect(clippy::disallowed_methods, reason = "running commands is the agent's job")]
fn command(program: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(program);
    command.stdin(std::process::Stdio::null()).kill_on_drop(true);
    command
}
