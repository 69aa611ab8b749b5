//! The daemon's end of the pipe to the importer: starts the process, writes frames and reads response lines.
//!
//! Dropping [`Import`] closes the pipe, which ends the importer.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;

use blixard_model::{ClosureRef, Manifest};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::root::closure_line;
use super::{Answer, ImporterOrder, frame, record};

/// Capacity in bytes of the pipe to the importer process: the default maximum for unprivileged processes.
const PIPE_BYTES: usize = 1 << 20;
/// Frames are written to the importer process in batches of about this many bytes.
const RUN: usize = 256 << 10;
/// Number of queued responses before the importer blocks.
const ANSWERS_QUEUED: usize = 64;

/// The importer's program and arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImporterCommand(pub Vec<OsString>);

/// A running importer: the privileged process that writes to the Nix store.
#[derive(Debug)]
pub(crate) struct Import {
    pub(crate) pipe: Pipe,
    pub(crate) answers: mpsc::Receiver<Answer>,
}

/// The importer's standard input, shared by all streams.
#[derive(Debug, Clone)]
pub(crate) struct Pipe(Arc<Mutex<ChildStdin>>);

/// Buffers the frames of one peer stream, and writes them to the importer process whole and in order.
#[derive(Debug)]
pub(crate) struct FrameWriter {
    pipe: Pipe,
    stream_id: u8,
    waiting: Vec<u8>,
}

impl Import {
    /// Starts an importer and sends it the manifest. Its first response lists the missing paths.
    pub(crate) async fn begin(
        command: &ImporterCommand,
        closure: ClosureRef,
        manifest: Arc<Manifest>,
    ) -> io::Result<Self> {
        let (stdin, stdout, child) = start(command)?;
        let (sender, answers) = mpsc::channel(ANSWERS_QUEUED);
        // The thread that reads the importer's responses ends when the importer exits.
        let reader = std::thread::Builder::new().name("importer".to_owned());
        drop(reader.spawn(move || read(stdout, child, &sender))?);
        let pipe = Pipe(Arc::new(Mutex::new(stdin)));
        let to = pipe.clone();
        let sent = tokio::task::spawn_blocking(move || send_manifest(&to, &closure, &manifest)).await;
        let mut import = Self { pipe, answers };
        match sent.map_err(io::Error::other)? {
            Ok(()) => Ok(import),
            // The importer closed the pipe, and may have reported the cause.
            Err(error) => Err(match import.answers.recv().await {
                Some(Answer::Failed { reason }) => io::Error::other(reason),
                _ => error,
            }),
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "this module is the importer's adapter")]
fn start(command: &ImporterCommand) -> io::Result<(ChildStdin, ChildStdout, Child)> {
    let (program, arguments) = command.0.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child =
        Command::new(program).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let (stdin, stdout) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    // Ignore a failure to enlarge the pipe: a smaller one is only slower.
    let _ = rustix::pipe::fcntl_setpipe_size(&stdin, PIPE_BYTES);
    Ok((stdin, stdout, child))
}

fn read(stdout: ChildStdout, mut child: Child, answers: &mpsc::Sender<Answer>) {
    for line in BufReader::new(stdout).lines() {
        let Ok(line) = line else { break };
        let answer = Answer::parse(&line).unwrap_or_else(|| Answer::Failed {
            reason: format!("invalid response from the importer: {line:?}"),
        });
        // If the receiver of the responses is gone, the importer is about to exit too.
        let _ = answers.blocking_send(answer);
    }
    let status = child.wait();
    tracing::debug!(?status, "importer exited");
}

fn send_manifest(pipe: &Pipe, closure: &ClosureRef, manifest: &Manifest) -> io::Result<()> {
    let mut writer = FrameWriter::new(pipe.clone(), 0);
    writer.put(ImporterOrder::Closure(closure_line(closure).as_bytes()))?;
    for path in manifest.records() {
        writer.put(ImporterOrder::Record(record::to_line(path).as_bytes()))?;
    }
    writer.put(ImporterOrder::Check)?;
    writer.flush()
}

impl FrameWriter {
    pub(crate) fn new(pipe: Pipe, stream_id: u8) -> Self {
        Self { pipe, stream_id, waiting: Vec::with_capacity(RUN) }
    }

    /// Buffers a command, and writes the buffer when it is full. Blocks if the importer is behind.
    pub(crate) fn put(&mut self, order: ImporterOrder<'_>) -> io::Result<()> {
        frame::put(&mut self.waiting, self.stream_id, order);
        // A copy is a short frame, but much work for the importer.
        if self.waiting.len() >= RUN || matches!(order, ImporterOrder::Copy(_)) {
            self.flush()
        } else {
            Ok(())
        }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let mut stdin = self.pipe.0.lock();
        stdin.write_all(&self.waiting)?;
        self.waiting.clear();
        Ok(())
    }
}
