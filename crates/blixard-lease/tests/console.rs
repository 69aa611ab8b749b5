//! `blixard-lease run` as the console relay of shell scripts.
#![cfg(test)]

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

#[expect(clippy::disallowed_methods, reason = "the test runs the program")]
fn relay(directory: &Path, runner: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_blixard-lease"));
    command.args(["run", "kept", "/nonexistent/mark", "1"]).args(runner);
    command.env("BLIXARD_RUNTIME_DIR", directory);
    command
}

fn output_of(script: &str) -> Output {
    relay(tempfile::tempdir().unwrap().path(), &["/bin/sh", "-c", script]).output().unwrap()
}

/// A running script that has printed `ready`.
struct Vm {
    directory: TempDir,
    relay: Child,
    journal: BufReader<ChildStdout>,
}

impl Vm {
    fn start(script: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut command = relay(directory.path(), &["/bin/sh", "-c", script]);
        let mut relay = command.stdout(Stdio::piped()).spawn().unwrap();
        let journal = BufReader::new(relay.stdout.take().unwrap());
        let mut vm = Self { directory, relay, journal };
        assert_eq!(vm.journal_line(), "ready\n");
        vm
    }

    fn journal_line(&mut self) -> String {
        let mut line = String::new();
        self.journal.read_line(&mut line).unwrap();
        line
    }

    /// Returns the socket and the numbers of its header.
    fn attach(&self) -> (UnixStream, [u64; 3]) {
        let mut socket = UnixStream::connect(self.directory.path().join("console.sock")).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let header = [(); 3].map(|()| {
            let mut number = [0; 8];
            socket.read_exact(&mut number).unwrap();
            u64::from_be_bytes(number)
        });
        (socket, header)
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.relay), Signal::TERM).unwrap();
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        if self.relay.try_wait().unwrap().is_none() {
            self.terminate();
            // After a failed assertion, the relay may be blocked on a full journal.
            std::io::copy(&mut self.journal, &mut std::io::sink()).unwrap();
            self.relay.wait().unwrap();
        }
    }
}

#[test]
fn output_and_exit_status_pass_unchanged() {
    let output = output_of(r"test -t 0 || exit; echo a; echo b >&2; printf 'c\r\n\377'; exit 42");
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(42), &b"a\nb\nc\r\n\xff"[..]));
}

#[test]
fn fatal_signal_is_raised_again() {
    for signal in [6, 9, 11, 15] {
        assert_eq!(output_of(&format!("ulimit -c 0; kill -{signal} $$")).status.signal(), Some(signal));
    }
}

#[test]
fn missing_runner_exits_with_75() {
    let output = relay(tempfile::tempdir().unwrap().path(), &["/nonexistent"]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(error, "blixard-lease: cannot execute /nonexistent: ENOENT: No such file or directory\n");
    assert_eq!(output.status.code(), Some(75));
}

#[test]
fn runner_starts_without_a_console() {
    let output = relay(Path::new("/nonexistent"), &["/bin/sh", "-c", "echo up"]).output().unwrap();
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(0), &b"up\n"[..]));
}

#[test]
fn child_of_the_runner_does_not_delay_the_exit() {
    let output = output_of("(while echo more; do :; done) & exit 3");
    assert_eq!(output.status.code(), Some(3));
}

#[test]
fn termination_signal_reaches_the_runner() {
    let mut vm = Vm::start("trap 'echo down; exit 7' TERM; echo ready; while :; do sleep 0.05; done");
    vm.terminate();
    assert_eq!(vm.journal_line(), "down\n");
    assert_eq!(vm.relay.wait().unwrap().code(), Some(7));
}

#[test]
fn client_gets_the_backlog_and_types() {
    let vm = Vm::start(r#"echo ready; read -r line; echo "got $line""#);
    let (mut socket, [_, position, backlog]) = vm.attach();
    assert_eq!((position, backlog), (0, 6));
    socket.write_all(b"a\x03\rb\n").unwrap();
    let mut screen = String::new();
    socket.read_to_string(&mut screen).unwrap();
    assert_eq!(screen, "ready\ngot a\x03\rb\n");
}

#[test]
fn client_that_never_reads_is_dropped() {
    let mut vm = Vm::start("echo ready; read -r _; head -c 4000000 /dev/zero; echo; read -r _");
    let (mut socket, _) = vm.attach();
    socket.write_all(b"\n").unwrap();
    assert_eq!(vm.journal_line().len(), 4_000_001);
    assert!(socket.read_to_end(&mut Vec::new()).unwrap() < 4_000_000);
}

#[test]
fn unread_input_blocks_only_its_sender() {
    let vm = Vm::start("echo ready; exec sleep 600");
    let (mut socket, _) = vm.attach();
    socket.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    assert_eq!(socket.write_all(&vec![b'x'; 4 << 20]).unwrap_err().kind(), ErrorKind::WouldBlock);
    drop(socket);
    // The blocked client has left, so all eight places are free.
    let mut clients: Vec<_> = (0..9).map(|_| vm.attach()).collect();
    assert_eq!(clients.pop().unwrap().1, [0; 3]);
    assert!(clients.iter().all(|(_, [run, ..])| *run != 0));
}
