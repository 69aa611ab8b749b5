//! Runs local programs and captures their output.

#![allow(clippy::disallowed_methods, reason = "this crate exists to drive external programs")]

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::Context as _;

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    /// The command, for messages.
    pub command: String,
    pub status: ExitStatus,
    /// Standard output, with invalid UTF-8 replaced.
    pub stdout: String,
    /// Standard error, with invalid UTF-8 replaced.
    pub stderr: String,
}

impl Output {
    /// Returns standard output, or an error with all output if the command failed.
    pub fn ok(self) -> anyhow::Result<String> {
        if self.status.success() { Ok(self.stdout) } else { Err(self.unexpected("failed")) }
    }

    /// Returns standard error of a command that exited with an error code. Success, a signal or a timeout is an error.
    pub fn refused(self) -> anyhow::Result<String> {
        match self.status.code() {
            Some(1..=123) => Ok(self.stderr),
            _ => Err(self.unexpected("should have exited with an error code")),
        }
    }

    /// An error that shows the whole output.
    #[must_use]
    pub fn unexpected(&self, what: &str) -> anyhow::Error {
        anyhow::anyhow!(
            "`{}` {what} ({})\n--- stdout\n{}\n--- stderr\n{}",
            self.command,
            self.status,
            self.stdout.trim_end(),
            self.stderr.trim_end()
        )
    }
}

/// Has the kernel kill this process, and thus its test clusters, when the thread that started it exits.
pub fn die_with_parent() -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
        .context("cannot set the parent death signal")
}

/// Runs a command to completion with `input` as its standard input.
pub(crate) fn capture<A: AsRef<OsStr>>(argv: &[A], shown: &str, input: &[u8]) -> anyhow::Result<Output> {
    let mut child = command(argv)?
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start `{shown}`"))?;
    let mut stdin = child.stdin.take().context("the child has no standard input")?;
    let output = std::thread::scope(|scope| {
        // The child may not read all of its input. Its exit code reports any problem.
        scope.spawn(move || drop(stdin.write_all(input)));
        child.wait_with_output()
    })
    .with_context(|| format!("cannot wait for `{shown}`"))?;
    Ok(Output {
        command: shown.to_owned(),
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Runs a local program and returns its standard output.
pub(crate) fn run(argv: &[&str]) -> anyhow::Result<String> {
    capture(argv, &argv.join(" "), &[])?.ok()
}

/// Runs a command on the caller's own terminal.
pub(crate) fn attach<A: AsRef<OsStr>>(argv: &[A], shown: &str) -> anyhow::Result<ExitStatus> {
    command(argv)?.status().with_context(|| format!("cannot start `{shown}`"))
}

pub(crate) fn command<A: AsRef<OsStr>>(argv: &[A]) -> anyhow::Result<Command> {
    let (program, arguments) = argv.split_first().context("empty command")?;
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_includes_all_output() {
        let argv = ["sh", "-c", "cat; echo why >&2; exit 3"];
        let error = capture(&argv, "the tool", b"what").unwrap().ok().unwrap_err();
        assert_eq!(
            error.to_string(),
            "`the tool` failed (exit status: 3)\n--- stdout\nwhat\n--- stderr\nwhy"
        );
    }

    #[test]
    fn refused_rejects_success_and_signals() {
        let run = |script: &str| capture(&["sh", "-c", script], script, &[]).unwrap().refused();
        assert_eq!(run("echo no >&2; exit 1").unwrap(), "no\n");
        assert!(run("exit 0").is_err());
        assert!(run("kill -KILL $$").is_err());
    }
}
