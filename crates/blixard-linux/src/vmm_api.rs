//! Pauses the guests of cloud-hypervisor and Firecracker through their HTTP APIs.
//!
//! The peer is the tenant's code, so its responses are bounded in size and time, and no error quotes them.

#[cfg(test)]
mod tests;

use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::mirror::InPause;
use blixard_core::ports::pause::Pauses;
use blixard_core::ports::sandbox::{Input, Sandbox};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::control_socket;
use crate::pause_guard::{PAUSE_MAX, PauseTasks, await_start, guard, too_long};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// cloud-hypervisor describes the whole VM with its state.
const RESPONSE_MAX: u64 = 1 << 20;

/// Sends its argument through standard input, when the daemon no longer reads its output or after about 10 s. It exits at
/// the response, or once the daemon has ended the connection.
const GUARD_SCRIPT: &str = r#"trap '' PIPE; exec 3<&0
(n=0; while [ $n -lt 200 ] && printf . >&2; do sleep 0.05; n=$((n + 1)); done; printf %s "$1" >&3) &
read -r line; kill $! 2>/dev/null; exit 0"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Api {
    CloudHypervisor,
    Firecracker,
}

#[derive(Debug, Clone, Copy)]
enum Call {
    State,
    Pause,
    Resume,
}

impl Api {
    /// The path in `--api-socket [path=]PATH` or `--api-sock PATH`.
    fn of(arguments: &[&[u8]]) -> Option<(Self, Vec<u8>)> {
        arguments.windows(2).find_map(|pair| match *pair {
            [b"--api-socket", path] => Some((Self::CloudHypervisor, path.trim_prefix(b"path=").to_vec())),
            [b"--api-sock", path] => Some((Self::Firecracker, path.to_vec())),
            _ => None,
        })
    }

    fn request(self, call: Call) -> String {
        let (target, body) = match (self, call) {
            (Self::CloudHypervisor, Call::State) => ("GET /api/v1/vm.info", ""),
            (Self::CloudHypervisor, Call::Pause) => ("PUT /api/v1/vm.pause", ""),
            (Self::CloudHypervisor, Call::Resume) => ("PUT /api/v1/vm.resume", ""),
            (Self::Firecracker, Call::State) => ("GET /", ""),
            (Self::Firecracker, Call::Pause) => ("PATCH /vm", r#"{"state":"Paused"}"#),
            (Self::Firecracker, Call::Resume) => ("PATCH /vm", r#"{"state":"Resumed"}"#),
        };
        format!("{target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
    }
}

/// The cloud-hypervisor and Firecracker processes of this machine's VMs.
#[derive(Debug)]
pub struct ApiPauses {
    /// The directory that contains `proc` and `sys`.
    root: PathBuf,
    sandbox: Arc<dyn Sandbox>,
    pauses: PauseTasks,
}

struct Guest {
    root: PathBuf,
    guest: RunningGuest,
}

impl ApiPauses {
    /// `sandbox` runs the program that resumes a guest if the daemon dies.
    pub fn new(sandbox: Arc<dyn Sandbox>) -> Self {
        Self { root: "/".into(), sandbox, pauses: PauseTasks::default() }
    }
}

#[async_trait]
impl Pauses for ApiPauses {
    async fn controls(&self, guest: RunningGuest) -> bool {
        // A socket that cannot be used fails the pause, with its cause.
        !matches!(control_socket::connect(self.root.clone(), guest, Api::of).await, Ok(None))
    }

    async fn while_paused(&self, guest: RunningGuest, work: InPause) -> Result<(), HypervisorError> {
        let guest = Guest { root: self.root.clone(), guest };
        let sandbox = Arc::clone(&self.sandbox);
        let pause = async move {
            let result = guest.pause_for(work, &*sandbox).await;
            result.map_err(|error| HypervisorError::Failed { reason: error.to_string() })
        };
        self.pauses.run(pause).await
    }
}

/// Returns the body of a successful response.
async fn read_response(stream: UnixStream) -> io::Result<Vec<u8>> {
    let mut reader = BufReader::new(stream.take(RESPONSE_MAX));
    let mut line = String::new();
    reader.read_line(&mut line).await?;
    let status =
        line.split_whitespace().nth(1).and_then(|status| status.parse::<u16>().ok()).unwrap_or_default();
    if !(200..300).contains(&status) {
        return Err(io::Error::other(format!("the hypervisor has responded with status {status}")));
    }
    let mut length = 0;
    while !line.trim().is_empty() {
        line.clear();
        reader.read_line(&mut line).await?;
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap_or_default();
        }
    }
    let mut body = Vec::new();
    reader.take(length).read_to_end(&mut body).await.map(|_| body)
}

impl Guest {
    async fn connect(&self) -> io::Result<(Api, UnixStream)> {
        let found = control_socket::connect(self.root.clone(), self.guest.clone(), Api::of).await?;
        found.ok_or_else(|| io::Error::other("the hypervisor has exited"))
    }

    async fn call(&self, call: Call) -> io::Result<Vec<u8>> {
        let exchange = async {
            let (api, mut stream) = self.connect().await?;
            stream.write_all(api.request(call).as_bytes()).await?;
            read_response(stream).await
        };
        timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(|_| io::Error::other("the hypervisor does not respond"))?
    }

    async fn is_paused(&self) -> io::Result<bool> {
        #[derive(Deserialize)]
        struct Description {
            state: String,
        }
        let description = serde_json::from_slice::<Description>(&self.call(Call::State).await?);
        Ok(description.map_err(|_| io::Error::other("the hypervisor has not reported its state"))?.state
            == "Paused")
    }

    async fn run_paused(&self, work: InPause) -> io::Result<()> {
        work.await?;
        if self.is_paused().await? {
            Ok(())
        } else {
            Err(io::Error::other("the guest has resumed too early"))
        }
    }

    async fn pause_for(&self, work: InPause, sandbox: &dyn Sandbox) -> io::Result<()> {
        if self.is_paused().await? {
            return self.run_paused(work).await;
        }
        let (api, connection) = self.connect().await?;
        let connection = connection.into_std()?;
        connection.set_nonblocking(false)?;
        let input = Input(Arc::new(OwnedFd::from(connection.try_clone()?)));
        let started = Notify::new();
        let mut output = |_: &[u8]| started.notify_one();
        let mut guard = sandbox.run(guard(GUARD_SCRIPT, &api.request(Call::Resume), input), &mut output);
        await_start(&mut guard, &started).await?;
        let paused = async {
            self.call(Call::Pause).await?;
            self.run_paused(work).await
        };
        let result = timeout(PAUSE_MAX, paused).await.unwrap_or_else(|_| Err(too_long()));
        if let Err(error) = self.call(Call::Resume).await {
            drop(guard.await);
            return result.and(Err(error));
        }
        // Otherwise the guard would be killed, which systemd logs as a failure.
        drop(connection.shutdown(Shutdown::Both));
        drop(timeout(Duration::from_secs(1), guard).await);
        result
    }
}
