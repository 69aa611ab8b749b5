//! Controls QEMU through its machine protocol (QMP).
//!
//! A QMP socket serves one client at a time, and `microvm-shutdown` needs it too, so each call has its own connection.
//! The peer is the tenant's code: messages are bounded in size, number and time, and their text reaches only the journal.

mod migration;
mod mirror;
#[cfg(test)]
mod tests;

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::hypervisor::{Hypervisor, HypervisorError, Pause, RunningGuest};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, Shutdown};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest, Take};
use tokio::net::UnixStream;

pub use mirror::QmpMirrors;

use crate::control_socket;

/// The time for one call, including the wait for another client to disconnect.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most that is read from one connection. `query-block` needs about 1 KiB for each disk.
const RECEIVED_MAX: u64 = 256 * 1024;

/// The QEMU processes of this machine's VMs.
#[derive(Debug, Clone)]
pub struct Qmp {
    /// The directory that contains `proc` and `sys`.
    root: PathBuf,
}

impl Default for Qmp {
    fn default() -> Self {
        Self { root: "/".into() }
    }
}

/// The path in the argument `-qmp unix:PATH,…`.
fn socket_path(arguments: &[&[u8]]) -> Option<((), Vec<u8>)> {
    let option = arguments.iter().skip_while(|argument| **argument != b"-qmp").nth(1)?;
    Some(((), option.strip_prefix(b"unix:")?.split(|byte| *byte == b',').next()?.to_vec()))
}

impl Qmp {
    async fn call<T>(
        &self,
        guest: RunningGuest,
        limit: Duration,
        work: impl AsyncFnOnce(&mut QmpSession) -> io::Result<T>,
    ) -> Result<T, HypervisorError> {
        let call = async {
            let Some(((), stream)) = control_socket::connect(self.root.clone(), guest, socket_path).await?
            else {
                return Ok(None);
            };
            let mut session = QmpSession { reader: BufReader::new(stream.take(RECEIVED_MAX)), last_id: 0 };
            session.execute::<IgnoredAny>("qmp_capabilities").await?;
            work(&mut session).await.map(Some)
        };
        let result = tokio::time::timeout(limit, call).await.unwrap_or_else(|late| Err(late.into()));
        let result = result.map_err(|error| {
            error.downcast().unwrap_or_else(|other| HypervisorError::Failed { reason: other.to_string() })
        })?;
        result.ok_or(HypervisorError::NoSocket)
    }
}

#[async_trait]
impl Hypervisor for Qmp {
    async fn pause_of(&self, guest: RunningGuest) -> Result<Option<Pause>, HypervisorError> {
        self.call(guest, TIMEOUT, QmpSession::pause).await
    }

    async fn resume(&self, guest: RunningGuest) -> Result<(), HypervisorError> {
        self.call(guest, TIMEOUT, QmpSession::resume).await
    }

    async fn activate(&self, guest: RunningGuest) -> Result<bool, HypervisorError> {
        self.call(guest, TIMEOUT, QmpSession::activate).await
    }
}

struct QmpSession {
    reader: BufReader<Take<UnixStream>>,
    /// Tells a response from those to a command that has timed out, or that another process has sent.
    last_id: u64,
}

impl Drop for QmpSession {
    fn drop(&mut self) {
        self.close();
    }
}

impl QmpSession {
    fn stream(&self) -> &UnixStream {
        self.reader.get_ref().get_ref()
    }

    /// Another process may have the connection too, and QEMU accepts no client until it ends.
    fn close(&self) {
        let _ = rustix::net::shutdown(self.stream(), Shutdown::Both);
    }

    async fn pause(&mut self) -> io::Result<Option<Pause>> {
        #[derive(Deserialize)]
        struct Disk {
            #[serde(rename = "io-status")]
            status: Option<String>,
        }
        Ok(match self.status().await?.as_str() {
            "io-error" => {
                let disks: Vec<Disk> = self.execute("query-block").await?;
                let is_full = disks.iter().any(|disk| disk.status.as_deref() == Some("nospace"));
                Some(if is_full { Pause::DiskFull } else { Pause::DiskError })
            }
            "guest-panicked" | "internal-error" | "watchdog" => Some(Pause::Crashed),
            "suspended" => Some(Pause::Suspended),
            "paused" | "debug" => Some(Pause::Requested),
            // The other states belong to a start, a shutdown or a migration.
            _ => None,
        })
    }

    async fn resume(&mut self) -> io::Result<()> {
        self.execute::<IgnoredAny>("cont").await.map(drop)
    }

    async fn execute<T: DeserializeOwned>(&mut self, command: &'static str) -> io::Result<T> {
        self.request(command, json!({}), None).await
    }

    async fn order(&mut self, command: &'static str, arguments: Value) -> io::Result<()> {
        self.request::<IgnoredAny>(command, arguments, None).await.map(drop)
    }

    async fn send(&mut self, mut bytes: &[u8], file: Option<BorrowedFd<'_>>) -> io::Result<()> {
        if let Some(file) = file {
            let stream = self.stream();
            let sent = stream.async_io(Interest::WRITABLE, || {
                let (mut space, files) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [file]);
                let mut control = SendAncillaryBuffer::new(&mut space);
                control.push(SendAncillaryMessage::ScmRights(&files));
                Ok(rustix::net::sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
            });
            bytes = bytes.get(sent.await?..).unwrap_or_default();
        }
        self.reader.get_mut().get_mut().write_all(bytes).await
    }

    /// Sends a command, and returns its result. The greeting and events are skipped.
    async fn request<T: DeserializeOwned>(
        &mut self,
        command: &'static str,
        arguments: Value,
        file: Option<BorrowedFd<'_>>,
    ) -> io::Result<T> {
        #[derive(Deserialize)]
        struct Message {
            id: Option<u64>,
            #[serde(rename = "return")]
            result: Option<Value>,
            error: Option<Value>,
        }
        self.last_id += 1;
        let request = json!({ "execute": command, "arguments": arguments, "id": self.last_id });
        self.send(format!("{request}\n").as_bytes(), file).await?;
        // The parser's error would quote the peer. The end of the input is an invalid message too.
        let invalid = |_| io::Error::other(format!("the response to `{command}` is invalid or too long"));
        loop {
            let mut line = Vec::new();
            self.reader.read_until(b'\n', &mut line).await?;
            let message: Message = serde_json::from_slice(&line).map_err(invalid)?;
            if message.id.is_some_and(|id| id != self.last_id) {
                continue;
            }
            if let Some(error) = message.error {
                let reason = error.get("desc").and_then(Value::as_str).unwrap_or_default();
                // `?` escapes the text.
                tracing::info!(command, reason = ?format!("{reason:.300}"), "QEMU refused a command");
                return Err(io::Error::other(format!("QEMU refused `{command}`")));
            }
            if let Some(result) = message.result {
                return serde_json::from_value(result).map_err(invalid);
            }
        }
    }
}
