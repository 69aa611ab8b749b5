//! The program that resumes a paused guest if the daemon dies.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::ports::hypervisor::HypervisorError;
use blixard_core::ports::sandbox::{
    Access, Input, Limits, Network, SandboxError, SandboxOutput, SandboxedProgram,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

/// Shorter than the time after which a guard resumes the guest.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(8);

pub(crate) fn too_long() -> std::io::Error {
    std::io::Error::other(format!("it would be paused for more than {} s", PAUSE_MAX.as_secs()))
}

/// A shell script with one argument, whose standard input is a connection to the hypervisor.
pub(crate) fn guard(script: &str, argument: &str, connection: Input) -> SandboxedProgram {
    SandboxedProgram {
        purpose: "pause",
        argv: ["/bin/sh", "-c", script, "sh", argument].map(str::to_owned).into(),
        environment: std::env::var("PATH").map(|path| ("PATH".to_owned(), path)).into_iter().collect(),
        files: BTreeMap::new(),
        groups: Vec::new(),
        network: Network::None,
        limits: Limits {
            time_ms: 60_000,
            memory_max: 64 << 20,
            tasks_max: 8,
            stdout_max: 4096,
            stderr_max: 4096,
        },
        access: Access { input: Some(connection), ..Access::default() },
    }
}

/// Tasks that continue when their caller is cancelled, because they must resume a guest. They end with this value.
#[derive(Debug, Default)]
pub(crate) struct PauseTasks(Mutex<JoinSet<()>>);

impl PauseTasks {
    pub(crate) async fn run(
        &self,
        pause: impl Future<Output = Result<(), HypervisorError>> + Send + 'static,
    ) -> Result<(), HypervisorError> {
        let (sender, result) = oneshot::channel();
        {
            let mut tasks = self.0.lock();
            while tasks.try_join_next().is_some() {}
            tasks.spawn(async move { drop(sender.send(pause.await)) });
        }
        result.await.unwrap_or_else(|lost| Err(HypervisorError::Failed { reason: lost.to_string() }))
    }
}

/// Waits until a guard has printed something, which its caller signals through `started`.
pub(crate) async fn await_start(
    guard: impl Future<Output = Result<SandboxOutput, SandboxError>>,
    started: &Notify,
) -> std::io::Result<()> {
    let reason = tokio::select! {
        ended = guard => ended.map_or_else(|error| error.to_string(), |_| "it has exited".to_owned()),
        () = started.notified() => return Ok(()),
    };
    Err(std::io::Error::other(format!("cannot start the program that guards the pause: {reason}")))
}
