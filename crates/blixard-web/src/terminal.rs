//! Relays a browser's terminal to a guest's shell or serial console, over a WebSocket.
//!
//! Binary messages carry the terminal's bytes. The browser's text messages are [`Control`] as JSON. The server's only
//! text message is the reason why the terminal has ended.

use std::time::Duration;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{Path, Query};
use axum::response::Response;
use blixard_api::hint::hint_of;
use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_output::Output;
use blixard_api::v1::{GuestConsole, GuestExec, GuestInput, GuestOpen, TerminalSize};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::Api;
use crate::page::Context;

/// terminal.js splits longer input.
const MESSAGE_MAX: usize = 16 << 10;
const INPUTS_QUEUED: usize = 256;
/// The number of messages that the browser may have left to draw. It keeps Ctrl-C working during endless output.
const UNDRAWN_MAX: u32 = 16;
/// Reverse proxies close silent connections, typically after a minute.
const PING_INTERVAL: Duration = Duration::from_secs(20);
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
pub(crate) struct Options {
    rows: u32,
    columns: u32,
    #[serde(default)]
    console: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase", tag = "type")]
enum Control {
    Drawn,
    Resize { rows: u32, columns: u32 },
}

pub(crate) async fn connect(
    visit: Context,
    Path((tenant, name)): Path<(String, String)>,
    Query(Options { rows, columns, console }): Query<Options>,
    upgrade: WebSocketUpgrade,
) -> Response {
    let terminal = Some(TerminalSize { rows, columns });
    let shell = GuestExec { argv: Vec::new(), terminal, term: "xterm-256color".to_owned() };
    let operation = if console { Operation::Console(GuestConsole {}) } else { Operation::Exec(shell) };
    let open = GuestOpen { vm: format!("{tenant}/{name}"), operation: Some(operation), sparse: false };
    let session = visit.session.clone();
    upgrade.max_message_size(MESSAGE_MAX).max_frame_size(MESSAGE_MAX).on_upgrade(async move |mut socket| {
        let reason = tokio::select! {
            ended = relay(&session.api, open, &mut socket) => ended.unwrap_or_else(|status| {
                let hint = hint_of(&status).map(|hint| format!(" ({hint})"));
                format!("{}{}", status.message(), hint.unwrap_or_default())
            }),
            () = session.clone().ended() => "you are signed out".to_owned(),
        };
        let _ = tokio::time::timeout(FAREWELL_TIMEOUT, async {
            let _ = socket.send(Message::text(reason)).await;
            let _ = socket.send(Message::Close(None)).await;
            // Closing with unread input would reset the connection, and could discard the reason.
            while let Some(Ok(_)) = socket.recv().await {}
        })
        .await;
    })
}

async fn relay(api: &Api, open: GuestOpen, socket: &mut WebSocket) -> Result<String, Status> {
    let lost = || Status::unavailable("the connection was lost");
    let (inputs, queue) = mpsc::channel(INPUTS_QUEUED);
    let send = |input| match inputs.try_send(GuestInput { input: Some(input) }) {
        Err(mpsc::error::TrySendError::Full(_)) => {
            Err(Status::resource_exhausted("the guest does not read its input"))
        }
        // If the call has ended, its output has the reason.
        _ => Ok(()),
    };
    send(Input::Open(open))?;
    let mut outputs = api.guests().session(ReceiverStream::new(queue)).await?.into_inner();
    let (mut undrawn, mut ping) = (0, tokio::time::interval(PING_INTERVAL));
    loop {
        tokio::select! {
            output = outputs.message(), if undrawn < UNDRAWN_MAX => {
                let bytes = match output?.ok_or_else(lost)?.output {
                    Some(Output::Data(bytes) | Output::Stderr(bytes)) => bytes,
                    Some(Output::Attached(attached)) => attached.backlog,
                    Some(Output::Exit(code)) => return Ok(format!("exited with status {code}")),
                    Some(Output::Eof(_)) | None => continue,
                };
                undrawn += 1;
                socket.send(Message::Binary(bytes)).await.map_err(|_| lost())?;
            }
            message = socket.recv() => match message.and_then(Result::ok).ok_or_else(lost)? {
                Message::Binary(bytes) => send(Input::Data(bytes))?,
                Message::Text(text) => match serde_json::from_str(&text) {
                    Ok(Control::Drawn) => undrawn = undrawn.saturating_sub(1),
                    Ok(Control::Resize { rows, columns }) => send(Input::Resize(TerminalSize { rows, columns }))?,
                    Err(_) => return Err(Status::invalid_argument("unknown message; reload the page")),
                },
                Message::Close(_) | Message::Ping(_) | Message::Pong(_) => {}
            },
            _ = ping.tick() => socket.send(Message::Ping(Vec::new().into())).await.map_err(|_| lost())?,
        }
    }
}
