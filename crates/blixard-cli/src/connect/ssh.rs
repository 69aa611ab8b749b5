//! Reaches a remote daemon by running `blixard proxy` on its node through the user's `ssh`.
//!
//! ```text
//! blixard ⇄ socket pair ⇄ ssh ⇄ sshd ⇄ blixard proxy ⇄ blixardd.sock
//! ```
//! The proxy prints [`PROXY_GREETING`] once it is connected. Earlier output comes from the account's shell startup
//! files, and is skipped. `ssh` prompts on `/dev/tty`, so its standard error can be captured to explain a failure.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll};
use std::time::Duration;

use blixard_api::view::lines;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::ssh_failure::diagnose;
use crate::context::{ContextName, SshUrl, TOKEN_VARIABLE};
use crate::error::{ErrorKind, Failure, Result};

/// Clients and proxies of different versions rely on this line.
pub(crate) const PROXY_GREETING: &[u8] = b"blixard-proxy 1\n";

/// Appended to the server's `PATH`, which is short in a non-interactive SSH session.
const SEARCH_PATH: &str =
    "/run/current-system/sw/bin:/usr/local/bin:$HOME/.nix-profile/bin:/nix/var/nix/profiles/default/bin";
/// No terminal, and no forwarding or command from the user's configuration. A dead connection is detected in 45 s.
const OPTIONS: [&str; 7] = [
    "-T",
    "-oForwardAgent=no",
    "-oForwardX11=no",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
    "-oConnectTimeout=15",
    "-oServerAliveInterval=15",
];
/// Includes the time to type a password. It is longer than sshd's default `LoginGraceTime` of 2 minutes.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(150);
/// After this time, the messages of `ssh` are shown on a terminal, because they may ask the user to act.
const SLOW_LOGIN: Duration = Duration::from_secs(3);
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of bytes that are skipped before the greeting, and that are kept of standard error.
const OUTPUT_MAX: usize = 64 << 10;

/// A daemon that is reached over SSH.
#[derive(Debug, Clone)]
pub(crate) struct Remote {
    pub(crate) name: ContextName,
    pub(crate) url: SshUrl,
    pub(crate) program: PathBuf,
    pub(crate) leading_arguments: Vec<OsString>,
    /// Whether standard error is a terminal.
    pub(crate) on_terminal: bool,
    /// Whether `ssh` may ask for a password or for the confirmation of a host key.
    pub(crate) may_prompt: bool,
}

impl Remote {
    pub(super) async fn open(&self) -> Result<Tunnel> {
        let (mut stream, mut ssh) = self.spawn().map_err(|error| {
            let failure = Failure::new(ErrorKind::Unreachable, error).context("cannot run ssh".to_owned());
            self.failed(failure.hint("install the OpenSSH client"))
        })?;
        let mut messages = Messages { pipe: ssh.stderr.take(), text: Vec::new() };
        let is_ready = tokio::select! {
            greeted = timeout(LOGIN_TIMEOUT, skip_to_greeting(&mut stream)) => greeted.unwrap_or(false),
            () = messages.follow(self.on_terminal && self.may_prompt) => false,
        };
        if is_ready {
            let mut drain = JoinSet::new();
            // `ssh` would block if the pipe filled up.
            drain.spawn(async move { while messages.read().await {} });
            return Ok(Tunnel { stream, _ssh: ssh, _drain: drain });
        }
        let status = timeout(EXIT_TIMEOUT, ssh.wait()).await.ok().and_then(Result::ok);
        let _ = ssh.kill().await;
        // A `ControlPersist` master or a `ProxyCommand` may keep the pipe open.
        let _ = timeout(EXIT_TIMEOUT, async { while messages.read().await {} }).await;
        let code = status.and_then(|status| status.code());
        Err(self.failed(diagnose(&self.url, code, &String::from_utf8_lossy(&messages.text))))
    }

    pub(super) fn failed(&self, cause: Failure) -> Failure {
        cause.context(format!("cannot connect to context {} ({})", self.name, self.url))
    }

    #[expect(clippy::disallowed_methods, reason = "the CLI is the adapter for its own subprocesses")]
    fn spawn(&self) -> io::Result<(UnixStream, Child)> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let ssh = Command::new(&self.program)
            .args(&self.leading_arguments)
            .args(self.arguments())
            .env_remove(TOKEN_VARIABLE)
            .stdin(OwnedFd::from(theirs.try_clone()?))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok((UnixStream::from_std(ours)?, ssh))
    }

    fn arguments(&self) -> Vec<String> {
        let SshUrl { user, host, port, socket } = &self.url;
        let mut words = Vec::from(OPTIONS.map(str::to_owned));
        words.extend((!self.may_prompt).then(|| "-oBatchMode=yes".to_owned()));
        words.extend(user.iter().map(|user| format!("-l{user}")));
        words.extend(port.map(|port| format!("-p{port}")));
        let socket = socket.as_ref().map_or_default(|path| format!(" --socket={path}"));
        // The login shell may be fish or csh, so `sh` sets the variable.
        let command = format!("sh -c 'PATH=\"$PATH:{SEARCH_PATH}\"; exec blixard proxy{socket}'");
        words.extend(["--".to_owned(), host.clone(), command]);
        words
    }
}

/// Reads up to the end of the greeting, and no further. Returns false if there is none.
async fn skip_to_greeting(stream: &mut UnixStream) -> bool {
    let mut seen = Vec::new();
    while !seen.ends_with(PROXY_GREETING) {
        match stream.read_u8().await {
            Ok(byte) if seen.len() < OUTPUT_MAX => seen.push(byte),
            _ => return false,
        }
    }
    true
}

/// The standard error of `ssh`, which includes that of the remote command.
struct Messages {
    pipe: Option<ChildStderr>,
    text: Vec<u8>,
}

impl Messages {
    /// Appends the next chunk to `text`. Returns false at the end.
    async fn read(&mut self) -> bool {
        let Some(pipe) = &mut self.pipe else { return false };
        self.text.drain(..self.text.len().saturating_sub(OUTPUT_MAX));
        self.text.reserve(1024);
        matches!(pipe.read_buf(&mut self.text).await, Ok(1..))
    }

    /// Collects messages, and never completes. If `show` is set, it prints those of a slow login.
    async fn follow(&mut self, show: bool) {
        if show {
            sleep(SLOW_LOGIN).await;
        }
        let mut shown = 0;
        while self.read().await {
            let new = self.text.get(shown..).filter(|new| show && new.ends_with(b"\n"));
            if let Some(new) = new {
                for line in lines(&String::from_utf8_lossy(new)) {
                    let _ = writeln!(io::stderr(), "{line}");
                }
                shown = self.text.len();
            }
        }
        std::future::pending::<()>().await;
    }
}

/// A byte stream to the daemon. Dropping it kills `ssh`. If this process is killed instead, the proxy reads the end of
/// its input and exits, which also ends `ssh`.
pub(crate) struct Tunnel {
    stream: UnixStream,
    _ssh: Child,
    _drain: JoinSet<()>,
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
