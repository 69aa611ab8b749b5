//! Connects the standard streams of this process to a session.

use std::io::{self, Read, Write};
use std::time::Duration;

use blixard_api::v1::guest_output::Output;
use bytes::Bytes;
use tokio::sync::mpsc;

use super::{CHUNK_MAX, Inputs, Outputs, io_failure};
use crate::environment::SUCCESS;
use crate::error::{Failure, Result};
use crate::terminal::screen::Screen;

/// Pause before another read, if the parent process has made standard input non-blocking.
const READ_RETRY: Duration = Duration::from_millis(10);

/// Sends `input` and then its end. Completes only if reading fails.
pub(super) async fn send(input: Box<dyn Read + Send>, inputs: &Inputs) -> Failure {
    let failure = |error| io_failure("cannot read standard input".to_owned(), error);
    let mut chunks = match read_in_background(input) {
        Ok(chunks) => chunks,
        Err(error) => return failure(error),
    };
    while let Some(chunk) = chunks.recv().await {
        match chunk {
            Ok(chunk) => inputs.data(chunk).await,
            Err(error) => return failure(error),
        }
    }
    inputs.eof().await;
    std::future::pending().await
}

pub(super) fn read_in_background(
    input: Box<dyn Read + Send>,
) -> io::Result<mpsc::Receiver<io::Result<Bytes>>> {
    let (sender, chunks) = mpsc::channel(1);
    // The thread is detached: a blocked read cannot be cancelled, and the runtime would wait for a blocking task.
    std::thread::Builder::new().spawn(move || read_chunks(input, &sender))?;
    Ok(chunks)
}

fn read_chunks(mut input: impl Read, chunks: &mpsc::Sender<io::Result<Bytes>>) {
    let mut buffer = vec![0; CHUNK_MAX];
    while !chunks.is_closed() {
        match input.read(&mut buffer) {
            Ok(0) => return,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(READ_RETRY),
            read => {
                let chunk = read.map(|length| Bytes::copy_from_slice(buffer.split_at(length).0));
                let _ = chunks.blocking_send(chunk);
            }
        }
    }
}

/// Wraps a stream so that control sequences are removed, if `sanitize` is set.
pub(super) fn filtered<'a>(to: &'a mut dyn Write, sanitize: bool) -> Box<dyn Write + 'a> {
    if sanitize { Box::new(Screen::new(to)) } else { Box::new(to) }
}

/// Writes the guest's output until the operation ends, and returns its exit code.
pub(super) async fn receive(outputs: &mut Outputs, out: &mut dyn Write, err: &mut dyn Write) -> Result<u8> {
    loop {
        match outputs.next().await? {
            Output::Data(bytes) => out.write_all(&bytes).and_then(|()| out.flush())?,
            // A broken standard error does not end the command.
            Output::Stderr(bytes) => drop(err.write_all(&bytes).and_then(|()| err.flush())),
            // A port has closed. Only the exit of this process passes that on to the reader of standard output.
            Output::Eof(_) => return Ok(SUCCESS),
            Output::Exit(code) => return Ok(u8::try_from(code).unwrap_or(u8::MAX)),
            Output::Attached(_) => {}
        }
    }
}
