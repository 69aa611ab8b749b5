//! Implements [`Sandbox`] with transient units, so that sandboxed programs are not children of the daemon.
//!
//! ```text
//! pipes ─▶ StartTransientUnit (oneshot, referenced) ─▶ job ends ─▶ Result ─▶ unreferenced ─▶ unloaded
//!             │ output limit exceeded, bus lost (then retried), or future dropped
//!             └─▶ the janitor stops the unit: SIGKILL to its cgroup
//! ```
//! If the daemon dies, its units lose their references and end at their time limits, unless the next daemon's janitor
//! stops them first.

mod janitor;
mod memory;
mod properties;
mod streams;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::sandbox::{
    LimitReached, ProgramEnd, Sandbox, SandboxError, SandboxOutput, SandboxedProgram, Service, Services,
    StderrSink,
};
use tokio::time::timeout;

use super::bus::{Bus, BusLink};
use super::error::CallError;
use super::manager::Systemd;
use janitor::Janitor;
use memory::MemoryController;
use streams::Streams;

/// The systemd slice for flake evaluations and builds. It is outside `blixard.slice`, whose processes are killed when
/// the host's lease expires.
const SLICE: &str = "blixardbuild.slice";

/// Prefix of sandbox unit names.
const PREFIX: &str = "blixard-confined-";

/// How long to wait for EOF on a sandboxed program's output pipes after all its processes have exited.
const DRAIN_LIMIT: Duration = Duration::from_secs(30);

/// Number of attempts to run a sandboxed program if the D-Bus connection is lost. With the connection and call
/// timeouts, this tolerates an outage of two minutes.
const ATTEMPTS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(500);

/// Why a sandboxed program's systemd unit produced no exit status.
#[derive(Debug)]
enum RunError {
    /// systemd is unreachable.
    Bus(String),
    Other(SandboxError),
}

impl From<CallError> for RunError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable { reason } => Self::Bus(reason),
            other => Self::Other(SandboxError::Start { reason: other.reason() }),
        }
    }
}

impl From<SandboxError> for RunError {
    fn from(error: SandboxError) -> Self {
        Self::Other(error)
    }
}

/// Options that apply to all sandboxed programs of a daemon.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SandboxOptions {
    /// The system user that sandboxed programs run as. If `None`, each unit gets a dynamic user.
    pub user: Option<String>,
    /// Absolute paths of the daemon's own directories, which the program cannot access. They need not exist.
    pub hidden: Vec<PathBuf>,
}

/// Runs programs in transient units of systemd.
#[derive(Debug)]
pub struct SystemdSandbox {
    bus: Arc<Bus>,
    options: SandboxOptions,
    memory: MemoryController,
    janitor: Janitor,
    started: AtomicU64,
}

impl SystemdSandbox {
    /// Creates a sandbox that shares the D-Bus connection of `systemd`. Units left by a previous daemon are stopped in
    /// the background.
    pub fn new(systemd: &Systemd, options: SandboxOptions) -> Self {
        let bus = systemd.bus();
        let janitor = Janitor::start(Arc::clone(&bus));
        Self { bus, options, memory: MemoryController::detect(), janitor, started: AtomicU64::new(0) }
    }

    async fn run_unit(
        &self,
        program: &SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, RunError> {
        let link = self.bus.link_soon().await.map_err(|error| RunError::Bus(error.to_string()))?;
        let name = self.unit_name(program.purpose);
        let (streams, ends) = streams::pipes(&program.access)
            .map_err(|cause| SandboxError::Start { reason: format!("cannot create a pipe: {cause}") })?;
        // Ensures that the sandbox unit does not outlive this call.
        let guard = self.janitor.guard(&name);
        let mut ticket = link.expect_job(&name);
        // `settings` owns this process's copies of the pipes' write ends. Once it is dropped, only the unit holds them.
        let settings = properties::properties(&name, program, &self.options, self.memory, ends);
        let job = link.start_transient(&name, &settings, &[]).await?;
        drop(settings);
        let ended = async {
            link.job_end(&mut ticket, &job).await?;
            outcome(&link, &name).await
        };
        let (outcome, stdout) = follow(ended, streams, program, stderr, || link.unreference(&name)).await?;
        let end = outcome.end(program)?;
        // The sandbox unit need not be stopped, because systemd has unloaded it or is about to.
        guard.done();
        Ok(SandboxOutput { end, stdout })
    }

    fn unit_name(&self, purpose: &str) -> String {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        format!("{PREFIX}{purpose}-{}-{number}.service", std::process::id())
    }
}

#[async_trait]
impl Sandbox for SystemdSandbox {
    /// Retries in a new unit if the D-Bus connection is lost, because the first unit's result is then unavailable.
    async fn run(
        &self,
        program: SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError> {
        let mut attempt = 1;
        loop {
            match self.run_unit(&program, stderr).await {
                Err(RunError::Bus(reason)) if attempt < ATTEMPTS => {
                    tracing::warn!(purpose = program.purpose, reason, "systemd is unreachable; retrying");
                    attempt += 1;
                    // Pause before retrying, because the loss of the D-Bus connection may not have been detected yet.
                    tokio::time::sleep(PAUSE).await;
                }
                Err(RunError::Bus(reason)) => {
                    return Err(SandboxError::Lost { reason: format!("systemd is unreachable: {reason}") });
                }
                Err(RunError::Other(error)) => return Err(error),
                Ok(output) => return Ok(output),
            }
        }
    }
}

#[async_trait]
impl Services for SystemdSandbox {
    async fn replace(&self, service: Service) -> Result<(), SandboxError> {
        let failed = |reason: String| SandboxError::Start { reason };
        let link = self.bus.link_soon().await.map_err(|error| failed(error.to_string()))?;
        super::stop::stop(&link, &service.unit).await.map_err(|error| failed(error.to_string()))?;
        let stdin = service.program.access.input.as_ref().map(|input| input.0.try_clone()).transpose();
        let stdin = stdin.map_err(|error| failed(error.to_string()))?;
        let settings = properties::service_properties(&service, &self.options, self.memory, stdin);
        let result = super::start::run_job(&link, &service.unit, &settings, &[]).await;
        match result.map_err(|error| failed(error.reason()))?.as_str() {
            super::start::DONE => Ok(()),
            other => Err(failed(format!("the job to start {} ended with `{other}`", service.unit))),
        }
    }
}

/// Reads the sandboxed program's stdout and stderr until its unit has ended and both are closed.
async fn follow<F: Future<Output = Result<(), CallError>>>(
    ended: impl Future<Output = Result<Outcome, CallError>>,
    streams: Streams,
    program: &SandboxedProgram,
    stderr: StderrSink<'_>,
    unreference: impl FnOnce() -> F,
) -> Result<(Outcome, Vec<u8>), RunError> {
    let reading = streams.read(program.limits, stderr);
    tokio::pin!(ended, reading);
    let mut stdout = None;
    let outcome = loop {
        tokio::select! {
            read = &mut reading, if stdout.is_none() => stdout = Some(read?),
            outcome = &mut ended => break outcome?,
        }
    };
    // Release the daemon's reference to the unit, because systemd may hold the write ends of the output pipes open
    // until then.
    unreference().await?;
    let stdout = match stdout {
        Some(stdout) => stdout,
        None => timeout(DRAIN_LIMIT, reading).await.map_err(|_| SandboxError::Lost {
            reason: "the output pipes stayed open after the program exited".to_owned(),
        })??,
    };
    Ok((outcome, stdout))
}

/// The `Result` and `ExecMainStatus` of an ended unit.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    result: String,
    status: i32,
}

async fn outcome(link: &BusLink, name: &str) -> Result<Outcome, CallError> {
    let result = link.service_property(name, "Result").await?;
    let status = link.service_property(name, "ExecMainStatus").await?;
    Ok(Outcome { result, status })
}

/// Exit statuses from 200 mean that systemd could not execute the program (systemd.exec(5)).
const FIRST_OF_SYSTEMD: i32 = 200;

impl Outcome {
    /// Converts the unit's result into the program's exit or an error.
    fn end(&self, program: &SandboxedProgram) -> Result<ProgramEnd, SandboxError> {
        let limits = &program.limits;
        let name = program.argv.first().map_or("", String::as_str);
        match (self.result.as_str(), self.status) {
            ("success", _) => Ok(ProgramEnd::Exited(0)),
            ("exit-code", 203) => Err(SandboxError::Start { reason: format!("{name} cannot be executed") }),
            ("exit-code", status) if status >= FIRST_OF_SYSTEMD => Err(SandboxError::Start {
                reason: format!(
                    "systemd could not prepare {name}: exit status {status}, see systemd.exec(5)"
                ),
            }),
            ("exit-code", status) => Ok(ProgramEnd::Exited(status)),
            ("signal" | "core-dump", signal) => Ok(ProgramEnd::Killed(signal)),
            ("timeout", _) => Err(SandboxError::Limit(LimitReached::Time(limits.time_ms))),
            ("oom-kill", _) => Err(SandboxError::Limit(LimitReached::Memory(limits.memory_max))),
            (other, _) => Err(SandboxError::Start { reason: format!("its unit ended with `{other}`") }),
        }
    }
}

#[cfg(test)]
mod tests;
