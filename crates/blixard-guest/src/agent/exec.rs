//! Runs a command for `blixard vm exec`, with pipes or with a terminal.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use blixard_guest::stream::{Receiver, Sender};
use blixard_guest::wire::{CHUNK_MAX, Control, Frame, Terminal};
use bytes::{Bytes, BytesMut};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use super::descriptor::Descriptor;
use super::{command, context, terminal};

const HOME: &str = "/root";
/// How long a cancelled command has to clean up.
const GRACE: Duration = Duration::from_secs(10);
/// Maximum output that is read after the command has exited: the largest size of a pipe.
const REST_MAX: usize = 1 << 20;

/// Runs the command, and returns its exit code. If the host cancels, the command's process group is ended.
pub(super) async fn run(
    mut argv: Vec<String>,
    terminal: Option<Terminal>,
    input: &mut Receiver,
    output: &mut Sender,
) -> io::Result<u8> {
    if argv.is_empty() {
        argv = vec![login_shell(), "-l".to_owned()];
    }
    match terminal {
        Some(terminal) => with_terminal(&argv, terminal, input, output).await,
        None => with_pipes(&argv, input, output).await,
    }
}

/// The exit code of a command that cannot be started, as in a shell.
pub(crate) fn start_failure_code(error: &io::Error) -> u8 {
    if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }
}

async fn with_pipes(argv: &[String], input: &mut Receiver, output: &mut Sender) -> io::Result<u8> {
    let (program, arguments) = argv.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = as_root(program);
    command
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            output
                .send(Frame::Stderr(format!("blixard-guest: cannot run {program}: {error}\n").into()))
                .await?;
            return Ok(start_failure_code(&error));
        }
    };
    let stdout = child.stdout.take().map(|pipe| Descriptor::new(pipe.into_owned_fd()?)).transpose()?;
    let stderr = child.stderr.take().map(|pipe| Descriptor::new(pipe.into_owned_fd()?)).transpose()?;
    let stdin = child.stdin.take();
    let running = Running { child: Some(child), stdout, stderr, signal: Signal::TERM };
    tokio::select! {
        code = running.forward_output(output) => code,
        error = forward_input(input, stdin, None) => Err(error),
    }
}

async fn with_terminal(
    argv: &[String],
    wanted: Terminal,
    input: &mut Receiver,
    output: &mut Sender,
) -> io::Result<u8> {
    let (controller, user) = terminal::open(wanted.size).map_err(context("cannot open a terminal"))?;
    let mut command = as_root("/proc/self/exe");
    command.arg(terminal::SESSION_FLAG).args(argv).env("TERM", wanted.term);
    let child = command.stdin(user.try_clone()?).stdout(user.try_clone()?).stderr(user).spawn()?;
    // The terminal closes only once the agent has closed its copies of the command's side.
    drop(command);
    let (reader, writer) =
        (Descriptor::new(controller.try_clone()?)?, Descriptor::new(controller.try_clone()?)?);
    // An interactive shell ignores `SIGTERM`.
    let running = Running { child: Some(child), stdout: Some(reader), stderr: None, signal: Signal::HUP };
    tokio::select! {
        code = running.forward_output(output) => code,
        error = forward_input(input, Some(writer), Some(&controller)) => Err(error),
    }
}

fn as_root(program: &str) -> Command {
    let mut command = command(program);
    let has_home = std::fs::read_dir(HOME).is_ok();
    command.envs([("HOME", HOME), ("USER", "root"), ("LOGNAME", "root")]).env("SHELL", login_shell());
    command.current_dir(if has_home { HOME } else { "/" });
    command
}

fn login_shell() -> String {
    let users = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let shell = users.lines().find(|line| line.starts_with("root:")).and_then(|line| line.rsplit(':').next());
    shell.filter(|shell| Path::new(shell).exists()).unwrap_or("/bin/sh").to_owned()
}

/// Passes input to the command until the host cancels. Input that the command no longer reads is discarded.
async fn forward_input(
    input: &mut Receiver,
    mut stdin: Option<impl AsyncWrite + Unpin>,
    controller: Option<&OwnedFd>,
) -> io::Error {
    loop {
        match (input.receive().await, &mut stdin, controller) {
            (Err(error), ..) => return error,
            (Ok(Frame::Data(bytes)), Some(open), _) => drop(open.write_all(&bytes).await),
            // A terminal cannot be closed in one direction, so send Ctrl-D.
            (Ok(Frame::Control(Control::Eof)), Some(open), Some(_)) => drop(open.write_all(b"\x04").await),
            (Ok(Frame::Control(Control::Eof)), ..) => stdin = None,
            (Ok(Frame::Control(Control::Resize(size))), _, Some(controller)) => {
                drop(terminal::resize(controller, size));
            }
            (Ok(_), ..) => {}
        }
    }
}

/// A command with its output. If this is dropped before the command has exited, the command's process group is ended.
struct Running {
    child: Option<Child>,
    stdout: Option<Descriptor>,
    stderr: Option<Descriptor>,
    /// The signal that precedes `SIGKILL`.
    signal: Signal,
}

impl Running {
    /// Sends the output until the command exits. Its background processes may keep the output open for longer.
    async fn forward_output(mut self, output: &mut Sender) -> io::Result<u8> {
        let child = self.child.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let status = loop {
            let frame = tokio::select! {
                status = child.wait() => break status?,
                bytes = read_chunk(&mut self.stdout), if self.stdout.is_some() => bytes.map(Frame::Data),
                bytes = read_chunk(&mut self.stderr), if self.stderr.is_some() => bytes.map(Frame::Stderr),
                error = output.cancelled() => return Err(error),
            };
            if let Some(frame) = frame {
                output.send(frame).await?;
            }
        };
        self.child = None;
        send_rest(self.stdout.as_ref(), Frame::Data, output).await?;
        send_rest(self.stderr.as_ref(), Frame::Stderr, output).await?;
        let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
        Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
    }
}

impl Drop for Running {
    #[expect(
        clippy::disallowed_methods,
        reason = "these tasks must outlive the operation and its connection"
    )]
    fn drop(&mut self) {
        // A process that still writes would otherwise block, or die of `SIGPIPE`.
        for mut source in [self.stdout.take(), self.stderr.take()].into_iter().flatten() {
            tokio::spawn(async move { tokio::io::copy(&mut source, &mut tokio::io::sink()).await });
        }
        let Some(child) = self.child.take() else { return };
        let group = ProcessGroup::of(&child);
        group.signal(self.signal);
        group.signal(Signal::CONT);
        tokio::spawn(async move {
            tokio::time::sleep(GRACE).await;
            // The leader is reaped last, so that its ID cannot belong to another process yet.
            drop(group);
            drop(child);
        });
    }
}

/// Sends the output that a command wrote before it exited.
async fn send_rest(
    source: Option<&Descriptor>,
    frame: fn(Bytes) -> Frame,
    output: &mut Sender,
) -> io::Result<()> {
    let (mut buffer, mut sent) = (vec![0; CHUNK_MAX], 0);
    while let Some(Ok(length @ 1..)) =
        source.filter(|_| sent < REST_MAX).map(|source| source.read_now(&mut buffer))
    {
        output.send(frame(Bytes::copy_from_slice(buffer.split_at(length).0))).await?;
        sent += length;
    }
    Ok(())
}

/// Reads once, and closes the source at its end. A terminal reports its end as an error.
async fn read_chunk(source: &mut Option<Descriptor>) -> Option<Bytes> {
    let mut buffer = BytesMut::with_capacity(CHUNK_MAX / 2);
    if matches!(source.as_mut()?.read_buf(&mut buffer).await, Ok(0) | Err(_)) {
        *source = None;
        return None;
    }
    Some(buffer.freeze())
}

/// Kills a process group when dropped, unless it is emptied first.
pub(super) struct ProcessGroup(pub(super) Option<Pid>);

impl ProcessGroup {
    pub(super) fn of(leader: &Child) -> Self {
        Self(leader.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)))
    }

    fn signal(&self, signal: Signal) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}
