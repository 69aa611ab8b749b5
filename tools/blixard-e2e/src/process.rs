//! Runs local programs and captures their output.

#![allow(clippy::disallowed_methods, reason = "this crate exists to drive external programs")]

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Write as _};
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

    /// Like [`Self::refused`], and standard error must contain `text`.
    pub fn refused_with(self, text: &str) -> anyhow::Result<()> {
        expect_text(&self.refused()?, text)
    }

    /// An error that shows the whole output.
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

/// Fails unless a command's output contains `text`.
pub(crate) fn expect_text(output: &str, text: &str) -> anyhow::Result<()> {
    anyhow::ensure!(output.contains(text), "expected {text:?} in:\n{output}");
    Ok(())
}

/// Fails unless a command's output contains all of `texts`.
pub(crate) fn expect_texts(output: &str, texts: &[&str]) -> anyhow::Result<()> {
    texts.iter().try_for_each(|text| expect_text(output, text))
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
        stdout: String::from_utf8_lossy_owned(output.stdout),
        stderr: String::from_utf8_lossy_owned(output.stderr),
    })
}

/// Like [`capture`] without input, but also passes each line of standard output to `on_line` as soon as it is written.
pub(crate) fn follow<A: AsRef<OsStr>>(
    argv: &[A],
    shown: &str,
    on_line: &mut dyn FnMut(&str),
) -> anyhow::Result<Output> {
    let mut child = command(argv)?
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start `{shown}`"))?;
    let pipe = child.stdout.take().context("the child has no standard output")?;
    let mut stdout = String::new();
    let (read, finished) = std::thread::scope(|scope| {
        // Another thread reads standard error, because a full pipe would block the child.
        let waiter = scope.spawn(move || child.wait_with_output());
        let read = BufReader::new(pipe).split(b'\n').try_for_each(|bytes| {
            let line = String::from_utf8_lossy_owned(bytes?);
            on_line(&line);
            stdout.extend([&line, "\n"]);
            io::Result::Ok(())
        });
        (read, waiter.join())
    });
    read.with_context(|| format!("cannot read the output of `{shown}`"))?;
    let finished = finished
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        .with_context(|| format!("cannot wait for `{shown}`"))?;
    Ok(Output {
        command: shown.to_owned(),
        status: finished.status,
        stdout,
        stderr: String::from_utf8_lossy_owned(finished.stderr),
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
    fn follow_passes_a_line_before_the_exit() {
        // The child runs until its first line, which is its PID, has arrived.
        let argv = ["sh", "-c", "echo $$; exec sleep 60"];
        let mut terminate = |pid: &str| drop(run(&["sh", "-c", &format!("kill {pid}")]));
        let output = follow(&argv, "sleep", &mut terminate).unwrap();
        assert_eq!(output.status.to_string(), "signal: 15 (SIGTERM)");
    }

    #[test]
    fn follow_keeps_all_output() {
        // Standard error exceeds the capacity of a pipe.
        let argv = ["sh", "-c", "echo first; head -c 200000 /dev/zero >&2; printf last; exit 3"];
        let mut lines = Vec::new();
        let output = follow(&argv, "the tool", &mut |line| lines.push(line.to_owned())).unwrap();
        assert_eq!(lines, ["first", "last"]);
        assert_eq!(output.stdout, "first\nlast\n");
        assert_eq!(output.stderr.len(), 200_000);
        assert_eq!(output.status.code(), Some(3));
    }

    #[test]
    fn refused_rejects_success_and_signals() {
        let run = |script: &str| capture(&["sh", "-c", script], script, &[]).unwrap().refused();
        assert_eq!(run("echo no >&2; exit 1").unwrap(), "no\n");
        assert!(run("exit 0").is_err());
        assert!(run("kill -KILL $$").is_err());
    }
}
