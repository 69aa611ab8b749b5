//! The interactive `blixard vm console`. It attaches again whenever the session ends, until the VM has stopped.

use std::io::{self, Read, Write};
use std::pin::pin;
use std::time::Duration;

use blixard_api::reason::{Reason, has_reason};
use blixard_api::v1::guest_open::Operation;
use blixard_api::v1::guest_output::Output;
use blixard_api::v1::{ConsoleAttached, Desired, GetVmRequest, GuestConsole};
use blixard_api::view::{one_line, sanitize};
use blixard_model::VmId;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{Inputs, Outputs, interrupted, io_failure, open, streams};
use crate::args::GlobalArgs;
use crate::connect::{Channel, Target, connect_once, reconnect};
use crate::environment::Environment;
use crate::error::{ErrorKind, Failure, Result};
use crate::output::Format;
use crate::resources::group::choose_replica;
use crate::terminal::keys::TerminalMode;

/// Ctrl-]
const DETACH_KEY: u8 = 0x1d;
/// A terminal returns at most 4 KiB per read, so this is at most 1 MiB.
const CHUNKS_QUEUED: usize = 256;
const ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
const REATTACH_DELAY: Duration = Duration::from_millis(250);
/// The additional delay after a failed SSH login, because sshd penalizes clients that retry quickly.
const LOGIN_DELAY: Duration = Duration::from_secs(2);
/// How long a detach waits for earlier input to reach the VM's host.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs an interactive session. Returns false if the caller must follow the console read-only instead.
pub(crate) async fn run(
    global: &GlobalArgs,
    target: &Target,
    opened: Option<Channel>,
    vm: &VmId,
    environment: &mut Environment<'_>,
) -> Result<bool> {
    if !environment.input_is_terminal || environment.out_terminal.is_none() || global.format() == Format::Json
    {
        return Ok(false);
    }
    let channel = connect_once(target, opened).await?;
    let mut vm = vm.clone();
    if let Some(line) = choose_replica(channel.vms(), &mut vm).await {
        let _ = writeln!(environment.err, "{line}");
    }
    let vm = &vm;
    let link = ConsoleLink {
        target: target.without_prompts(),
        channel: target.is_remote().then(|| channel.clone()),
    };
    let attachment = match timeout(ATTACH_TIMEOUT, attach(channel, vm)).await {
        Ok(Ok(attachment)) => attachment,
        // The read-only form reports these errors.
        Ok(Err(status)) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => {
            return Ok(false);
        }
        failed => {
            let status = failed.ok().and_then(Result::err);
            let reason = status.as_ref().map_or("the VM's host does not respond", Status::message);
            let _ = writeln!(environment.err, "note: cannot attach: {}", one_line(reason));
            return Ok(false);
        }
    };
    let _raw_mode = TerminalMode::raw_with_newline_translation()
        .map_err(|error| io_failure("cannot set up the terminal".to_owned(), error))?;
    let _ = writeln!(environment.err, "console of {vm}; press Ctrl-] to detach");

    let input = environment.take_input();
    let (sender, keys) = mpsc::channel(CHUNKS_QUEUED);
    let mut display = Display { out: &mut *environment.out, err: &mut *environment.err, shown: None };
    let ending = {
        let mut sessions = pin!(stay_attached(link, vm, attachment, keys, &mut display));
        tokio::select! {
            biased;
            failure = interrupted(environment.interrupt.as_mut()) => Err(failure),
            read = read_keys(input, sender) => {
                let _ = timeout(FLUSH_TIMEOUT, &mut sessions).await;
                read.map(|()| Ending::Detached)
                    .map_err(|error| io_failure("cannot read standard input".to_owned(), error))
            }
            ending = &mut sessions => ending,
        }
    };
    // The guest may have left a colour on, or the cursor hidden.
    let _ = display.write(b"\x1b[0m\x1b[?25h");
    display.notice(&match ending? {
        Ending::Detached => format!("detached from {vm}"),
        Ending::Stopped => format!("{vm} has stopped"),
        Ending::Deleted => format!("{vm} has been deleted"),
    });
    Ok(true)
}

enum Ending {
    Detached,
    Stopped,
    Deleted,
}

/// The way back to the daemon after a session has ended.
struct ConsoleLink {
    target: Target,
    /// The last SSH connection, which outlives a restart of the VM.
    channel: Option<Channel>,
}

struct Attachment {
    inputs: Inputs,
    outputs: Outputs,
    start: ConsoleAttached,
}

async fn attach(channel: Channel, vm: &VmId) -> Result<Attachment, Status> {
    let (inputs, mut outputs) = open(channel, vm, Operation::Console(GuestConsole {})).await?;
    match outputs.next().await? {
        Output::Attached(start) => Ok(Attachment { inputs, outputs, start }),
        _ => Err(Status::internal("the console session began with an unexpected message")),
    }
}

/// Passes on input until the detach key or the end of input.
async fn read_keys(input: Box<dyn Read + Send>, keys: mpsc::Sender<Bytes>) -> io::Result<()> {
    let mut chunks = streams::read_in_background(input)?;
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk?;
        let detach_at = chunk.iter().position(|&byte| byte == DETACH_KEY);
        // Input is dropped if the queue is full, so that the detach key works even if the guest reads nothing.
        let _ = keys.try_send(chunk.slice(..detach_at.unwrap_or(chunk.len())));
        if detach_at.is_some() {
            break;
        }
    }
    Ok(())
}

async fn stay_attached(
    mut link: ConsoleLink,
    vm: &VmId,
    mut attachment: Attachment,
    mut keys: mpsc::Receiver<Bytes>,
    display: &mut Display<'_>,
) -> Result<Ending> {
    loop {
        display.show_backlog(&attachment.start)?;
        relay(attachment, &mut keys, display).await?;
        if keys.is_closed() {
            return Ok(Ending::Detached);
        }
        display.notice("disconnected; waiting for the console (Ctrl-] to detach)");
        attachment = loop {
            sleep(REATTACH_DELAY).await;
            match timeout(ATTACH_TIMEOUT, reattach(&mut link, vm)).await {
                Ok(Reattach::Attached(attachment)) => break *attachment,
                Ok(Reattach::Ended(ending)) => return Ok(ending),
                Ok(Reattach::LoginDenied(failure)) => return Err(failure),
                Ok(Reattach::NotYet) | Err(_) => {}
            }
        };
        // Keys that were typed blind must not reach a guest that may have restarted.
        while keys.try_recv().is_ok() {}
        let is_same_run = display.shown.is_some_and(|shown| shown.run == attachment.start.run);
        display.notice(if is_same_run { "reattached" } else { "reattached; the VM has restarted" });
    }
}

/// Copies in both directions until the session ends. Fails only if the terminal does.
async fn relay(
    Attachment { inputs, mut outputs, .. }: Attachment,
    keys: &mut mpsc::Receiver<Bytes>,
    display: &mut Display<'_>,
) -> io::Result<()> {
    let send = async {
        while let Some(bytes) = keys.recv().await {
            inputs.data(bytes).await;
        }
        inputs.eof().await;
        std::future::pending().await
    };
    let receive = async {
        loop {
            match outputs.next().await {
                Ok(Output::Data(bytes)) => display.show(&bytes)?,
                // Other errors are normal when the VM or a daemon restarts.
                Err(status) if has_reason(&status, Reason::TokenUnchecked) => {
                    display.notice(&one_line(status.message()));
                    return Ok(());
                }
                _ => return Ok(()),
            }
        }
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

enum Reattach {
    Attached(Box<Attachment>),
    Ended(Ending),
    LoginDenied(Failure),
    NotYet,
}

async fn reattach(link: &mut ConsoleLink, vm: &VmId) -> Reattach {
    let channel = match reconnect(&link.target, link.channel.take()).await {
        Ok(channel) => channel,
        Err(_) if !link.target.is_remote() => return Reattach::NotYet,
        Err(failure) if failure.kind == ErrorKind::Permission => return Reattach::LoginDenied(failure),
        Err(_) => {
            sleep(LOGIN_DELAY).await;
            return Reattach::NotYet;
        }
    };
    link.channel = link.target.is_remote().then(|| channel.clone());
    match attach(channel.clone(), vm).await {
        Ok(attachment) => return Reattach::Attached(Box::new(attachment)),
        Err(status) if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) => {
            return Reattach::LoginDenied(status.into());
        }
        Err(_) => {}
    }
    let request = GetVmRequest { vm: vm.to_string(), stale: false };
    match channel.vms().get(request).await.map(tonic::Response::into_inner) {
        Ok(vm) if vm.finished || vm.desired() == Desired::Stopped => Reattach::Ended(Ending::Stopped),
        Err(status) if status.code() == Code::NotFound => Reattach::Ended(Ending::Deleted),
        _ => Reattach::NotYet,
    }
}

/// How much of a run's output has been shown.
#[derive(Clone, Copy)]
struct Shown {
    run: u64,
    position: u64,
}

/// The user's terminal.
struct Display<'a> {
    out: &'a mut dyn Write,
    err: &'a mut dyn Write,
    shown: Option<Shown>,
}

impl Display<'_> {
    /// Shows the part of the backlog that has not been shown yet.
    fn show_backlog(&mut self, start: &ConsoleAttached) -> io::Result<()> {
        let end = start.position.saturating_add(start.backlog.len() as u64);
        let earlier = self.shown.replace(Shown { run: start.run, position: end });
        let missed = earlier
            .filter(|shown| shown.run == start.run)
            .and_then(|shown| usize::try_from(shown.position.checked_sub(start.position)?).ok())
            .and_then(|seen| start.backlog.get(seen..));
        match missed {
            Some(missed) => self.write(missed),
            None => self.write(replayable(&start.backlog).as_bytes()),
        }
    }

    fn show(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(shown) = &mut self.shown {
            shown.position = shown.position.saturating_add(bytes.len() as u64);
        }
        self.write(bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes).and_then(|()| self.out.flush())
    }

    fn notice(&mut self, text: &str) {
        let _ = writeln!(self.err, "\n-- {text} --");
    }
}

/// Removes control sequences from old output. A replayed query would make the terminal type its reply into the guest,
/// and a replayed reset would erase the line that names the detach key.
fn replayable(backlog: &[u8]) -> String {
    sanitize::text(&String::from_utf8_lossy(backlog), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn input_ends_at_the_detach_key() {
        let (sender, mut keys) = mpsc::channel(4);
        read_keys(Box::new(b"ls\x03\r\x1dmore".chain(io::repeat(b'x'))), sender).await.unwrap();
        assert_eq!(keys.recv().await.unwrap(), &b"ls\x03\r"[..]);
        assert_eq!(keys.recv().await, None);
    }

    #[tokio::test]
    async fn detach_key_works_when_the_guest_reads_nothing() {
        let (sender, _keys) = mpsc::channel(1);
        let input = io::repeat(b'x').take(1 << 20).chain(&[DETACH_KEY][..]).chain(io::repeat(b'x'));
        read_keys(Box::new(input), sender).await.unwrap();
    }

    #[test]
    fn reattaching_shows_only_missed_output() {
        let start =
            |run, backlog: &'static str| ConsoleAttached { run, position: 7, backlog: backlog.into() };
        let mut out = Vec::new();
        let mut display = Display { out: &mut out, err: &mut io::sink(), shown: None };
        display.show_backlog(&start(1, "a")).unwrap();
        display.show(b"b").unwrap();
        display.show_backlog(&start(1, "abc")).unwrap();
        display.show_backlog(&start(3, "next run")).unwrap();
        assert_eq!(out, b"abcnext run");
    }

    #[test]
    fn backlog_cannot_query_or_reset_the_terminal() {
        assert_eq!(replayable(b"\x1bcbooted\x1b[6n\r\nlogin: "), "booted\nlogin: ");
    }
}
