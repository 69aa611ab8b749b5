//! The console relay: the parent of a VM's runner, and the main process of the VM's unit.
//!
//! ```text
//! clients of console.sock ─▶ raw terminal ─▶ standard input of the runner
//! standard output and error of the runner ─▶ one pipe ─▶ the journal, and the clients
//! ```
//!
//! The relay belongs to the VM's unit, so the console does not depend on the daemon. It forwards signals to the runner
//! and ends as the runner did, so systemd reports the runner's result. If a task's guest reports an exit status, the
//! relay ends with that status instead. It kills a runner whose guest reports a second boot. See
//! docs/design/guest-agent.md.

mod client;
mod guest_reports;
mod history;

use std::ffi::CString;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;

use nix::spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawn};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionbio, ioctl_fionread};
use rustix::process::{DumpableBehavior, WaitOptions, WaitStatus, set_dumpable_behavior, waitpid};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};

use client::Client;
use guest_reports::GuestReports;
use history::History;

/// The variable that names the VM's runtime directory.
pub(crate) const ENV_RUNTIME_DIR: &str = "BLIXARD_RUNTIME_DIR";
const SOCKET: &str = "console.sock";
const CLIENTS_MAX: usize = 8;
/// Maximum size in bytes of one read.
const CHUNK: usize = 4096;
const FORWARDED: [Signal; 6] =
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1, Signal::SIGUSR2];

pub(crate) struct Relay {
    listener: UnixListener,
    signals: SignalFd,
    output: PipeReader,
    /// The master side of the runner's terminal.
    terminal: File,
    /// The runner's ends stay open here, so that `poll` reports no hangup if the runner closes them.
    runner_input: OwnedFd,
    runner_output: PipeWriter,
    history: History,
    clients: Vec<Client>,
    /// Input that the terminal has not accepted yet. No client is read until it is empty.
    input: Vec<u8>,
    reports: GuestReports,
}

impl Relay {
    /// Creates the terminal, the pipe and the socket in `directory`, for the runner `program`.
    pub(crate) fn new(directory: &Path, program: &Path) -> io::Result<Self> {
        // The terminal does not control a session, so no input can become a signal.
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let terminal = File::from(openpt(flags)?);
        unlockpt(&terminal)?;
        let runner_input = ioctl_tiocgptpeer(&terminal, flags)?;
        let mut mode = tcgetattr(&runner_input)?;
        mode.make_raw();
        tcsetattr(&runner_input, OptionalActions::Now, &mode)?;
        ioctl_fionbio(&terminal, true)?;
        let (output, runner_output) = io::pipe()?;
        ioctl_fionbio(&output, true)?;
        Ok(Self {
            signals: SignalFd::with_flags(
                &handled_signals(),
                SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC,
            )?,
            listener: listen(directory)?,
            output,
            terminal,
            runner_input,
            runner_output,
            history: History::new(),
            clients: Vec::new(),
            input: Vec::new(),
            reports: GuestReports::of_runner(program),
        })
    }

    /// Starts the runner. Unlike `Command`, `posix_spawn` can restore the signal mask without unsafe code.
    pub(crate) fn spawn(
        &self,
        path: &CString,
        arguments: &[CString],
        environment: &[CString],
    ) -> nix::Result<Pid> {
        let mut files = PosixSpawnFileActions::init()?;
        files.add_dup2(self.runner_input.as_raw_fd(), 0)?;
        // Both streams share the pipe, which keeps their lines in order.
        files.add_dup2(self.runner_output.as_raw_fd(), 1)?;
        files.add_dup2(self.runner_output.as_raw_fd(), 2)?;
        let mut attributes = PosixSpawnAttr::init()?;
        attributes.set_sigmask(&handled_signals().thread_swap_mask(SigmaskHow::SIG_BLOCK)?)?;
        attributes.set_flags(PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK)?;
        let variable = self.reports.has_exit_status.then(|| guest_reports::ENVIRONMENT.to_owned());
        let environment: Vec<CString> = environment.iter().cloned().chain(variable).collect();
        posix_spawn(path.as_c_str(), &files, &attributes, arguments, &environment)
    }

    /// Relays until the runner has exited, and then ends as the runner did.
    pub(crate) fn run(mut self, runner: Pid) -> ExitCode {
        loop {
            let ready = self.wait();
            let is_ready = |index: usize| ready.get(index).is_some_and(|events| !events.is_empty());
            if is_ready(0)
                && let Some(status) = self.handle_signals(runner)
            {
                self.drain();
                let reported = self.reports.result(status.exit_status());
                return reported.map_or_else(|| end_like(status), ExitCode::from);
            }
            if is_ready(1) {
                self.copy_output();
                if self.reports.has_rebooted() {
                    let _ = kill(runner, Signal::SIGKILL);
                }
            }
            if is_ready(2) {
                self.copy_echo();
            }
            let mut events = ready.iter().skip(4).copied();
            self.clients.retain_mut(|client| {
                client.receive(events.next().unwrap_or(PollFlags::empty()), &mut self.input)
                    && client.send(&self.history)
            });
            if !self.input.is_empty()
                && let Ok(written) = self.terminal.write(&self.input)
            {
                self.input.drain(..written);
            }
            if is_ready(3) {
                self.accept();
            }
        }
    }

    /// Blocks until there is work. Returns the events of the signals, the pipe, the terminal, the listener and then
    /// each client.
    fn wait(&self) -> Vec<PollFlags> {
        let has_input = !self.input.is_empty();
        let mut files = vec![
            PollFd::new(&self.signals, PollFlags::IN),
            PollFd::new(&self.output, PollFlags::IN),
            PollFd::new(
                &self.terminal,
                if has_input { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN },
            ),
            PollFd::new(&self.listener, PollFlags::IN),
        ];
        files.extend(self.clients.iter().map(|client| client.poll_fd(&self.history, !has_input)));
        // After an interruption no event is set, and the caller polls again.
        let _ = poll(&mut files, None);
        files.iter().map(PollFd::revents).collect()
    }

    /// Forwards pending signals. Returns the runner's status if it has exited.
    fn handle_signals(&self, runner: Pid) -> Option<WaitStatus> {
        while let Ok(Some(received)) = self.signals.read_signal() {
            if let Ok(signal) = Signal::try_from(received.ssi_signo.cast_signed())
                && signal != Signal::SIGCHLD
            {
                let _ = kill(runner, signal);
            }
        }
        let runner = rustix::process::Pid::from_raw(runner.as_raw());
        waitpid(runner, WaitOptions::NOHANG).ok().flatten().map(|(_, status)| status)
    }

    /// Copies one chunk from the pipe, and returns its length.
    fn copy_output(&mut self) -> usize {
        let mut buffer = [0; CHUNK];
        let length = self.output.read(&mut buffer).unwrap_or(0);
        self.publish(buffer.split_at(length).0);
        length
    }

    /// Copies output that the runner has written to its terminal, where it would otherwise block the runner.
    fn copy_echo(&mut self) {
        let mut buffer = [0; CHUNK];
        let length = self.terminal.read(&mut buffer).unwrap_or(0);
        self.publish(buffer.split_at(length).0);
    }

    fn publish(&mut self, bytes: &[u8]) {
        // A VM keeps running if the journal is gone.
        let mut journal = io::stdout().lock();
        let _ = journal.write_all(bytes).and_then(|()| journal.flush());
        self.history.push(bytes);
        self.reports.read(bytes);
    }

    /// Copies only the bytes that are in the pipe now, because a child of the runner may keep writing.
    fn drain(&mut self) {
        let mut remaining = ioctl_fionread(&self.output).unwrap_or(0);
        while remaining > 0 {
            let length = self.copy_output();
            remaining = if length == 0 { 0 } else { remaining.saturating_sub(length as u64) };
            self.clients.retain_mut(|client| client.send(&self.history));
        }
    }

    fn accept(&mut self) {
        let Ok((socket, _)) = self.listener.accept() else { return };
        if self.clients.len() < CLIENTS_MAX {
            self.clients.extend(Client::greet(socket, &self.history).ok());
        } else {
            client::refuse(socket);
        }
    }
}

fn handled_signals() -> SigSet {
    FORWARDED.into_iter().chain([Signal::SIGCHLD]).collect()
}

fn listen(directory: &Path) -> io::Result<UnixListener> {
    // With long tenant and VM names, the real path exceeds the 108 bytes of a socket address.
    let directory = File::open(directory)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd());
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Raises the signal that killed the runner, or returns its exit status. `SIGPIPE`, which this process ignores, and
/// real-time signals become 128 plus their number.
fn end_like(status: WaitStatus) -> ExitCode {
    if let Some(signal) = status.terminating_signal().and_then(|number| Signal::try_from(number).ok()) {
        // A core dump of the relay would hide that of the hypervisor.
        let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
        let _ = SigSet::from(signal).thread_unblock();
        // Rust's stack overflow handler catches the first `SIGSEGV` or `SIGBUS`, and restores the default action.
        let _ = raise(signal).and_then(|()| raise(signal));
    }
    let code = status.exit_status().or(status.terminating_signal().map(|number| 128 + number));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}
