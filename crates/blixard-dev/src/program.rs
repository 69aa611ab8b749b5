//! Starts other programs, and notices the signals that end this one.

use std::ffi::OsStr;
use std::io;
use std::process::{ExitStatus, Stdio};

use tokio::process::Command;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{Error, Result};

/// A command whose process ends when it is dropped, and also when this program is killed.
#[expect(clippy::disallowed_methods, reason = "the one place that starts processes")]
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    #[cfg(test)]
    if let Some(fake) = crate::fake::command(program.as_ref()) {
        return fake;
    }
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Returns the standard output, or the standard error of a program that has failed.
pub(crate) async fn output(command: &mut Command) -> std::result::Result<Vec<u8>, String> {
    let output = command.output().await.map_err(|cause| cause.to_string())?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(if stderr.is_empty() { output.status.to_string() } else { stderr })
}

pub(crate) fn failed<E: ToString>(program: &str) -> impl FnOnce(E) -> Error + use<E> {
    let program = program.to_owned();
    move |reason| Error::Program { program, reason: reason.to_string() }
}

/// The status as a shell reports it.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt as _;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Ctrl-C, a closed terminal, or `kill`.
pub(crate) struct Interrupts([Signal; 3]);

impl Interrupts {
    pub(crate) fn catch() -> Result<Self> {
        let catch = || -> io::Result<Self> {
            Ok(Self([
                signal(SignalKind::interrupt())?,
                signal(SignalKind::hangup())?,
                signal(SignalKind::terminate())?,
            ]))
        };
        catch().map_err(failed("sigaction"))
    }

    pub(crate) async fn next(&mut self) {
        let [interrupt, hangup, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn signal_becomes_the_exit_code_of_a_shell() {
        assert_eq!(exit_code(ExitStatus::from_raw(9)), 137);
        assert_eq!(exit_code(ExitStatus::from_raw(3 << 8)), 3);
    }
}
