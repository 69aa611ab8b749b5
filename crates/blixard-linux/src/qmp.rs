//! Controls QEMU through its machine protocol (QMP).
//!
//! A QMP socket serves one client at a time, and `microvm-shutdown` needs it too, so each call has its own connection.
//! The peer is the tenant's code: messages are bounded in size, number and time, and their text is never passed on.

mod socket;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::hypervisor::{Hypervisor, HypervisorError, Pause, RunningGuest};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Take};
use tokio::net::UnixStream;

/// The time for one call, including the wait for another client to disconnect.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most that is read from one connection. `query-block` needs about 1 KiB for each disk.
const RECEIVED_MAX: u64 = 256 * 1024;

/// The QEMU processes of this machine's VMs.
#[derive(Debug)]
pub struct Qmp {
    /// The directory that contains `proc` and `sys`.
    root: PathBuf,
}

impl Default for Qmp {
    fn default() -> Self {
        Self { root: "/".into() }
    }
}

impl Qmp {
    async fn call<T>(
        &self,
        guest: RunningGuest,
        work: impl AsyncFnOnce(&mut Session) -> io::Result<T>,
    ) -> Result<T, HypervisorError> {
        let call = async {
            let Some(stream) = socket::connect(self.root.clone(), guest).await? else { return Ok(None) };
            let mut session = Session(BufReader::new(stream.take(RECEIVED_MAX)));
            session.execute::<IgnoredAny>("qmp_capabilities").await?;
            work(&mut session).await.map(Some)
        };
        let result = tokio::time::timeout(TIMEOUT, call).await.unwrap_or_else(|late| Err(late.into()));
        let result = result.map_err(|error| HypervisorError::Failed { reason: error.to_string() })?;
        result.ok_or(HypervisorError::NoSocket)
    }
}

impl Hypervisor for Qmp {
    fn pause_of(&self, guest: RunningGuest) -> BoxFuture<'_, Result<Option<Pause>, HypervisorError>> {
        Box::pin(self.call(guest, Session::pause))
    }

    fn resume(&self, guest: RunningGuest) -> BoxFuture<'_, Result<(), HypervisorError>> {
        Box::pin(self.call(guest, Session::resume))
    }
}

struct Session(BufReader<Take<UnixStream>>);

impl Session {
    async fn pause(&mut self) -> io::Result<Option<Pause>> {
        #[derive(Deserialize)]
        struct Status {
            status: String,
        }
        #[derive(Deserialize)]
        struct Disk {
            #[serde(rename = "io-status")]
            status: Option<String>,
        }
        Ok(match self.execute::<Status>("query-status").await?.status.as_str() {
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

    /// Sends a command without arguments, and returns its result. The greeting and events are skipped.
    async fn execute<T: DeserializeOwned>(&mut self, command: &'static str) -> io::Result<T> {
        #[derive(Deserialize)]
        struct Message<T> {
            #[serde(rename = "return")]
            result: Option<T>,
            error: Option<IgnoredAny>,
        }
        let request = format!("{{\"execute\":\"{command}\"}}\n");
        self.0.get_mut().get_mut().write_all(request.as_bytes()).await?;
        loop {
            let mut line = Vec::new();
            self.0.read_until(b'\n', &mut line).await?;
            // The parser's error would quote the peer. The end of the input is an invalid message too.
            let message: Message<T> = serde_json::from_slice(&line).map_err(|_| {
                io::Error::other(format!("the response to `{command}` is invalid or too long"))
            })?;
            if message.error.is_some() {
                return Err(io::Error::other(format!("QEMU refused `{command}`")));
            }
            if let Some(result) = message.result {
                return Ok(result);
            }
        }
    }
}
