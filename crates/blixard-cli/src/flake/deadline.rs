//! Runs a local program, and kills it at a deadline.

use std::io::{self, Read};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{self, Receiver};

use tokio::time::Instant;

/// Like [`Command::output`], but fails with `TimedOut` if the program's output has not ended at the deadline.
pub(super) fn output(mut command: Command, deadline: Option<Instant>) -> io::Result<Output> {
    let Some(deadline) = deadline else { return command.output() };
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (stdout, stderr) = (read(child.stdout.take()), read(child.stderr.take()));
    let receive = |pipe: &Receiver<io::Result<Vec<u8>>>| {
        let received = pipe.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        received.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    };
    match receive(&stdout).and_then(|stdout| Ok((stdout, receive(&stderr)?))) {
        Ok((stdout, stderr)) => Ok(Output { status: child.wait()?, stdout, stderr }),
        Err(error) => {
            let _ = child.kill().and_then(|()| child.wait());
            Err(error)
        }
    }
}

/// Reads a pipe to its end. The thread is not joined, because a child of a killed program may keep the pipe open.
fn read(pipe: Option<impl Read + Send + 'static>) -> Receiver<io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        let result = pipe.map_or(Ok(0), |mut pipe| pipe.read_to_end(&mut bytes));
        let _ = sender.send(result.map(|_| bytes));
    });
    receiver
}
