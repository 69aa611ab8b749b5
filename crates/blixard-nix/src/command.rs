//! Runs Nix processes, as a child or in a sandbox, with bounded output. All Nix processes start here.
//!
//! Dropping the future kills the process.

mod sandbox;

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use blixard_core::ports::nix::NixCommandError;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::Child;

use crate::internal_json::Interpreter;

pub(crate) use sandbox::SandboxProfile;

/// Maximum bytes read from a Nix command's standard output. Listing a closure of 100,000 paths takes 30 MB.
pub(crate) const STDOUT_MAX: usize = 64 * 1024 * 1024;

/// Where Nix's daemon listens, unless Nix was built for another state directory.
const DAEMON_SOCKET: &str = "/nix/var/nix/daemon-socket/socket";

/// Read size in bytes: the default capacity of a pipe.
const CHUNK: usize = 64 * 1024;

/// One call of `nix` or `nix-store`.
#[derive(Debug, Clone)]
pub(crate) struct NixCommand {
    program: PathBuf,
    arguments: Vec<String>,
    label: String,
    stdout_max: usize,
    by_daemon: bool,
}

/// The exit status and standard output of a process.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) status: ExitStatus,
    pub(crate) stdout: Vec<u8>,
}

impl NixCommand {
    /// Creates a Nix command. Error messages refer to it by the program's name followed by `verb`.
    pub(crate) fn new(program: &Path, verb: &str) -> Self {
        let name =
            program.file_name().map_or_else(|| program.to_string_lossy(), |name| name.to_string_lossy());
        let label = format!("{name} {verb}");
        Self {
            program: program.to_owned(),
            arguments: Vec::new(),
            label,
            stdout_max: STDOUT_MAX,
            by_daemon: false,
        }
    }

    pub(crate) fn args<T: AsRef<str>>(mut self, arguments: impl IntoIterator<Item = T>) -> Self {
        self.arguments.extend(arguments.into_iter().map(|argument| argument.as_ref().to_owned()));
        self
    }

    /// Enables flakes, and the log format that [`Interpreter`] reads.
    pub(crate) fn with_flakes_and_json_log(self) -> Self {
        self.args(["--extra-experimental-features", "nix-command flakes", "--log-format", "internal-json"])
    }

    /// Runs the command through nix-daemon, if it is listening. A garbage collector run by this sandboxed service could
    /// not see home directories, and would remove the GC roots that point there.
    pub(crate) fn by_daemon(mut self) -> Self {
        self.by_daemon = UnixStream::connect(DAEMON_SOCKET).is_ok();
        self
    }

    /// Runs the process to completion and passes each line of standard error to `on_line`. Fails if the process cannot
    /// be started or read, or prints too much. The exit status is not checked.
    pub(crate) async fn run(
        &self,
        mut on_line: impl FnMut(&[u8]) + Send,
    ) -> Result<Finished, NixCommandError> {
        tracing::debug!(command = self.label, "starting");
        let mut child = self.start()?;
        let mut stdout = Vec::new();
        let collect = |bytes: &[u8]| {
            if stdout.len() + bytes.len() > self.stdout_max {
                return Err(self.unexpected(format!("more than {} bytes", self.stdout_max)));
            }
            stdout.extend_from_slice(bytes);
            Ok(())
        };
        let mut splitter = LineSplitter::default();
        let split = |bytes: &[u8]| {
            splitter.push(bytes, &mut on_line);
            Ok(())
        };
        tokio::try_join!(self.read(child.stdout.take(), collect), self.read(child.stderr.take(), split))?;
        splitter.finish(&mut on_line);
        let status = child.wait().await.map_err(|cause| self.io(cause))?;
        tracing::debug!(command = self.label, %status, "ended");
        Ok(Finished { status, stdout })
    }

    /// Runs the process and returns its standard output. A non-zero exit status is an error.
    pub(crate) async fn run_checked(&self) -> Result<Vec<u8>, NixCommandError> {
        let mut nix_log = Interpreter::default();
        let finished = self.run(|line| drop(nix_log.line(line))).await?;
        if !finished.status.success() {
            return Err(self.failed(format!("{}: {}", finished.status, nix_log.stderr_tail())));
        }
        Ok(finished.stdout)
    }

    #[allow(clippy::disallowed_methods, reason = "this is the adapter's one wrapper around processes")]
    fn start(&self) -> Result<Child, NixCommandError> {
        let mut command = tokio::process::Command::new(&self.program);
        if self.by_daemon {
            command.env("NIX_REMOTE", "daemon");
        }
        command
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|cause| NixCommandError::Start { program: self.program_name(), cause })
    }

    /// Passes the stream to `on_chunk` until it ends.
    async fn read(
        &self,
        stream: Option<impl AsyncRead + Unpin>,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), NixCommandError>,
    ) -> Result<(), NixCommandError> {
        let Some(mut stream) = stream else { return Ok(()) };
        let mut chunk = vec![0; CHUNK];
        loop {
            match stream.read(&mut chunk).await.map_err(|cause| self.io(cause))? {
                0 => return Ok(()),
                count => on_chunk(chunk.split_at(count).0)?,
            }
        }
    }

    fn program_name(&self) -> String {
        self.program.to_string_lossy().into_owned()
    }

    fn io(&self, cause: std::io::Error) -> NixCommandError {
        NixCommandError::Io { program: self.program_name(), cause }
    }

    pub(crate) fn unexpected(&self, reason: String) -> NixCommandError {
        NixCommandError::Unexpected { command: self.label.clone(), reason }
    }

    pub(crate) fn failed(&self, message: String) -> NixCommandError {
        NixCommandError::Failed { command: self.label.clone(), message }
    }
}

/// Maximum length in bytes of a line of Nix's output. Longer lines are truncated. A NixOS module error with its full
/// trace has several hundred kilobytes.
pub(crate) const LINE_MAX: usize = 1024 * 1024;

/// Splits a byte stream into lines, buffering the current incomplete line.
#[derive(Debug, Default)]
pub(crate) struct LineSplitter {
    kept: Vec<u8>,
}

impl LineSplitter {
    /// Appends bytes and emits the lines that they complete, without their terminators.
    pub(crate) fn push(&mut self, bytes: &[u8], on_line: &mut impl FnMut(&[u8])) {
        let mut parts = bytes.split(|byte| *byte == b'\n').peekable();
        while let Some(part) = parts.next() {
            self.keep(part);
            if parts.peek().is_some() {
                self.end_line(on_line);
            }
        }
    }

    /// Emits a final unterminated line.
    pub(crate) fn finish(&mut self, on_line: &mut impl FnMut(&[u8])) {
        if !self.kept.is_empty() {
            self.end_line(on_line);
        }
    }

    fn keep(&mut self, part: &[u8]) {
        let room = LINE_MAX - self.kept.len();
        self.kept.extend_from_slice(part.get(..room).unwrap_or(part));
    }

    fn end_line(&mut self, on_line: &mut impl FnMut(&[u8])) {
        on_line(&self.kept);
        self.kept.clear();
    }
}

#[cfg(test)]
mod tests;
