//! Child processes that a benchmark controls through their standard streams.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, ensure};

/// A child process that answers each line on its standard input with one line. It is killed when dropped.
pub(crate) struct Helper {
    name: &'static str,
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Helper {
    pub(crate) fn start(name: &'static str, command: &mut Command) -> anyhow::Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.with_context(|| format!("cannot start {name}"))?;
        let output = BufReader::new(child.stdout.take().context("the process has no standard output")?);
        Ok(Self { name, child, output })
    }

    pub(crate) fn line(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "the process of {} has exited", self.name);
        Ok(line.trim_end().to_owned())
    }

    pub(crate) fn request(&mut self) -> anyhow::Result<String> {
        writeln!(self.child.stdin.as_mut().context("the process has no standard input")?)?;
        self.line()
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
