//! A [`Sandbox`] that runs plain child processes: it enforces the limits but provides no isolation.
//!
//! Programs run as the calling user, without namespaces or cgroups, so they must be trusted.

pub mod contract;

use std::io;
use std::mem::DropGuard;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::sandbox::{
    LimitReached, Limits, ProgramEnd, Sandbox, SandboxError, SandboxOutput, SandboxedProgram, StderrSink,
};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};

const CHUNK: usize = 64 * 1024;

/// Runs the program with a limit on its private memory, in KiB.
const WITH_LIMIT: &str = r#"ulimit -d "$1"; shift; exec "$@""#;

/// Runs programs as child processes.
#[derive(Debug, Clone, Copy, Default)]
pub struct ChildProcesses;

#[async_trait]
impl Sandbox for ChildProcesses {
    async fn run(
        &self,
        program: SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError> {
        let limit = program.limits.time_ms;
        let running = run(&program, stderr);
        tokio::time::timeout(Duration::from_millis(limit), running)
            .await
            .unwrap_or(Err(SandboxError::Limit(LimitReached::Time(limit))))
    }
}

async fn run(program: &SandboxedProgram, stderr: StderrSink<'_>) -> Result<SandboxOutput, SandboxError> {
    let mut child = start(program)?;
    let leader = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    // Killing only the shell would leave its children running.
    let group = DropGuard::new(leader, |leader| {
        if let Some(leader) = leader {
            // Fails if the processes have already exited.
            let _ = kill_process_group(leader, Signal::KILL);
        }
    });
    let (Some(out), Some(err)) = (child.stdout.take(), child.stderr.take()) else {
        return Err(SandboxError::Lost { reason: "the child has no stdout or stderr pipe".to_owned() });
    };
    let Limits { stdout_max, stderr_max, .. } = program.limits;
    let mut stdout = Vec::new();
    let mut keep = |bytes: &[u8]| stdout.extend_from_slice(bytes);
    tokio::try_join!(read(out, stdout_max, &mut keep), read(err, stderr_max, stderr))?;
    let status = child.wait().await.map_err(|cause| lost(&cause))?;
    // The PID may now be reused.
    DropGuard::dismiss(group);
    Ok(SandboxOutput { end: end(status), stdout })
}

#[allow(clippy::disallowed_methods, reason = "the fake runs programs as child processes")]
fn start(program: &SandboxedProgram) -> Result<Child, SandboxError> {
    let name = program.argv.first().map_or("", String::as_str);
    if !std::path::Path::new(name).is_file() {
        return Err(SandboxError::Start { reason: format!("{name} cannot be executed") });
    }
    let input = program.access.input.as_ref().map(|input| input.0.try_clone()).transpose();
    let input = input.map_err(|cause| SandboxError::Start { reason: cause.to_string() })?;
    Command::new("/bin/sh")
        .args(["-c", WITH_LIMIT, "sh", &(program.limits.memory_max >> 10).to_string()])
        .args(&program.argv)
        .env_clear()
        .envs(&program.environment)
        .envs(&program.files)
        .stdin(input.map_or_else(Stdio::null, Stdio::from))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|cause| SandboxError::Start { reason: cause.to_string() })
}

fn end(status: ExitStatus) -> ProgramEnd {
    match (status.code(), status.signal()) {
        (Some(code), _) => ProgramEnd::Exited(code),
        (None, signal) => ProgramEnd::Killed(signal.unwrap_or_default()),
    }
}

async fn read(
    mut stream: impl AsyncRead + Unpin,
    max: u64,
    sink: &mut (dyn FnMut(&[u8]) + Send),
) -> Result<(), SandboxError> {
    let mut chunk = vec![0; CHUNK];
    let mut seen = 0;
    loop {
        let count = stream.read(&mut chunk).await.map_err(|cause| lost(&cause))?;
        let Some(bytes) = chunk.get(..count).filter(|bytes| !bytes.is_empty()) else {
            return Ok(());
        };
        seen += count as u64;
        if seen > max {
            return Err(SandboxError::Limit(LimitReached::Output(max)));
        }
        sink(bytes);
    }
}

fn lost(cause: &io::Error) -> SandboxError {
    SandboxError::Lost { reason: cause.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_satisfies_sandbox_contract() {
        contract::sandbox_contract(&ChildProcesses).await.unwrap();
    }
}
