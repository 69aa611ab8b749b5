//! Implements [`Journal`] with one `journalctl` child process per open log.

mod entry;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use blixard_core::network::haproxy::UNIT;
use blixard_core::ports::ingress::AccessLog;
use blixard_core::ports::journal::{Journal, JournalError, LogLine, LogLines, LogQuery};
use blixard_core::time::UnixMillis;
use blixard_model::unit::{FilesUnitName, RunUnitName};
use futures_util::stream;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

/// Maximum length of a journal entry in bytes. Longer entries are dropped. journald splits output lines at 48 KiB, and
/// each byte takes at most five characters in JSON.
const ENTRY_MAX: usize = 1 << 20;

/// Maximum bytes of `journalctl`'s standard error to quote in an error.
const STDERR_MAX: u64 = 1024;

/// The `journalctl` filter for journald's reports that it dropped messages (`SD_MESSAGE_JOURNAL_DROPPED`).
const DROPPED_MATCH: &str = "MESSAGE_ID=a596d6fe7bfa4994828e72309e95d61e";

/// Reads the journal with `journalctl`.
#[derive(Debug, Clone)]
pub struct Journalctl {
    program: PathBuf,
}

impl Journalctl {
    /// Creates a journal reader. `program` is the `journalctl` to run: a path, or a name to look up in `PATH`.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into() }
    }
}

#[async_trait]
impl Journal for Journalctl {
    async fn lines(&self, unit: RunUnitName, query: LogQuery) -> Result<LogLines, JournalError> {
        Reading::start(&self.program, arguments(&unit, query))
    }
}

/// The `journalctl` arguments that select the VM's console and the output of its virtiofsd, which only logs problems.
/// Matching on trusted journald fields excludes systemd's own messages and forged entries.
fn arguments(unit: &RunUnitName, query: LogQuery) -> Vec<String> {
    let lines = query.tail.map_or_else(|| "all".to_owned(), |count| count.to_string());
    let mut arguments = vec![
        "--output=json".to_owned(),
        "--output-fields=MESSAGE,_SYSTEMD_UNIT,_SYSTEMD_INVOCATION_ID,N_DROPPED".to_owned(),
        // Without `--all`, journalctl shows a field above 4 KiB as null.
        "--all".to_owned(),
        "--no-pager".to_owned(),
        "--quiet".to_owned(),
        format!("--lines={lines}"),
    ];
    if let Some(since) = query.since {
        arguments.push(format!("--since=@{}.{:03}", since.0 / 1000, since.0 % 1000));
    }
    if query.follow {
        arguments.push("--follow".to_owned());
    }
    // journalctl combines several matches on the same field with OR.
    arguments.push(format!("_SYSTEMD_UNIT={unit}"));
    arguments.extend(FilesUnitName::beside(unit).map(|files| format!("_SYSTEMD_UNIT={files}")));
    arguments.push("_TRANSPORT=stdout".to_owned());
    // `+` is the OR operator of `journalctl`. It adds journald's own reports of lines that exceeded its rate limit.
    arguments.extend(["+", "_TRANSPORT=driver", DROPPED_MATCH].map(str::to_owned));
    arguments.push(format!("OBJECT_SYSTEMD_UNIT={unit}"));
    arguments
}

/// A running `journalctl`.
struct Reading {
    child: Child,
    output: BufReader<ChildStdout>,
    errors: ChildStderr,
}

/// The next journal entry in the output of `journalctl`.
enum Next {
    Line(LogLine),
    /// The journal entry is too long, or is not a line of the VM's output.
    Skipped,
    End,
}

impl Reading {
    fn start(program: &Path, arguments: Vec<String>) -> Result<LogLines, JournalError> {
        #[expect(clippy::disallowed_methods, reason = "the adapter's one wrapper of journalctl")]
        let mut command = Command::new(program);
        let mut child = command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| broken(format!("{}: {error}", program.display())))?;
        let (Some(output), Some(errors)) = (child.stdout.take(), child.stderr.take()) else {
            return Err(broken("journalctl has no output".to_owned()));
        };
        let reading = Self { child, output: BufReader::new(output), errors };
        Ok(Box::pin(stream::unfold(Some(reading), Self::step)))
    }

    /// Returns the next console line from `journalctl`. An error ends the stream.
    async fn step(reading: Option<Self>) -> Option<(Result<LogLine, JournalError>, Option<Self>)> {
        let mut reading = reading?;
        loop {
            match reading.next().await {
                Ok(Next::Line(line)) => return Some((Ok(line), Some(reading))),
                Ok(Next::Skipped) => {}
                Ok(Next::End) => return reading.check_exit().await.err().map(|error| (Err(error), None)),
                Err(error) => return Some((Err(broken(error.to_string())), None)),
            }
        }
    }

    async fn next(&mut self) -> std::io::Result<Next> {
        let mut bytes = Vec::new();
        let limit = u64::try_from(ENTRY_MAX).unwrap_or(u64::MAX);
        (&mut self.output).take(limit).read_until(b'\n', &mut bytes).await?;
        if bytes.is_empty() {
            return Ok(Next::End);
        }
        if bytes.len() == ENTRY_MAX && bytes.last() != Some(&b'\n') {
            tracing::warn!(limit, "skipping an oversized journal entry");
            self.skip_line().await?;
            return Ok(Next::Skipped);
        }
        Ok(entry::parse(&bytes).map_or(Next::Skipped, Next::Line))
    }

    async fn skip_line(&mut self) -> std::io::Result<()> {
        loop {
            let buffer = self.output.fill_buf().await?;
            let end = buffer.iter().position(|&byte| byte == b'\n');
            let (length, has_ended) = (buffer.len(), buffer.is_empty() || end.is_some());
            self.output.consume(end.map_or(length, |at| at + 1));
            if has_ended {
                return Ok(());
            }
        }
    }

    /// Waits for the `journalctl` process to exit and checks its exit status.
    async fn check_exit(&mut self) -> Result<(), JournalError> {
        let mut message = Vec::new();
        let mut errors = (&mut self.errors).take(STDERR_MAX);
        let read = errors.read_to_end(&mut message).await;
        let status = self.child.wait().await.map_err(|error| broken(error.to_string()))?;
        read.map_err(|error| broken(error.to_string()))?;
        // A search without a result ends like `grep`.
        if status.success() || status.code() == Some(1) && message.is_empty() {
            return Ok(());
        }
        let message = String::from_utf8_lossy(&message);
        Err(broken(format!("{status}: {}", message.trim())))
    }
}

fn broken(reason: String) -> JournalError {
    JournalError { reason }
}

/// How long journald may take to store a line that it has stamped.
const WRITE_DELAY: Duration = Duration::from_millis(200);

#[async_trait]
impl AccessLog for Journalctl {
    async fn read(&self, owner: &str, since: UnixMillis) -> Result<(LogLines, UnixMillis), JournalError> {
        let now = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or_default();
        tokio::time::sleep(WRITE_DELAY).await;
        let [first, last] = [since.0.min(now), now].map(|at| format!("@{}.{:03}", at / 1000, at % 1000));
        let arguments = format!(
            "--output=json --output-fields=MESSAGE,N_DROPPED --no-pager --quiet --reverse --since={first} --until={last}999 \
             --grep=^(\\Q{owner}\\E|Suppressed)\\s _SYSTEMD_UNIT={UNIT} _TRANSPORT=stdout \
             + _TRANSPORT=driver {DROPPED_MATCH} OBJECT_SYSTEMD_UNIT={UNIT}"
        );
        let lines = Reading::start(&self.program, arguments.split(' ').map(str::to_owned).collect())?;
        Ok((lines, UnixMillis(now + 1)))
    }
}

#[cfg(test)]
mod tests;
