//! Prints the console of one run of a task.
//!
//! A task may end before its console is opened, and each attempt may run on another host. The console is therefore
//! always read from the last printed line on, and is read once more after the run has ended.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::{LogLine, LogLineKind, LogsRequest, TaskRun};
use blixard_api::view::{one_line, sanitize};
use tokio::time::sleep;
use tonic::{Status, Streaming};

use crate::connect::Channel;
use crate::error::Result;
use crate::output::{Format, json};
use crate::resources::log;
use crate::session::Session;
use crate::terminal::has_colour;

/// How long to wait for the last lines after a run has ended. journald delivers lines up to 250 ms late.
const DRAIN_TIME: Duration = Duration::from_millis(500);

/// The position of the last printed line.
#[derive(Debug, Default)]
struct Cursor {
    at_ms: u64,
    /// Number of printed lines with the time `at_ms`.
    printed: usize,
    /// Number of lines with the time `at_ms` that the current stream has returned.
    read: usize,
}

impl Cursor {
    /// Advances over a line of the current stream. Returns whether it has not been printed yet.
    fn advance(&mut self, at_ms: u64) -> bool {
        if at_ms > self.at_ms {
            *self = Self { at_ms, printed: 0, read: 0 };
        }
        // An older line is a repetition only at the start of a stream. Later, it means that the clock was set back.
        if at_ms < self.at_ms {
            return self.read > 0 && self.read == self.printed;
        }
        self.read += 1;
        let is_new = self.read > self.printed;
        self.printed = self.printed.max(self.read);
        is_new
    }
}

pub(super) struct Console {
    vms: VmServiceClient<Channel>,
    vm: String,
    retry_delay: Duration,
    cursor: Cursor,
    stream: Option<Streaming<LogLine>>,
}

impl Console {
    pub(super) fn new(session: &Session<'_>, run: &TaskRun) -> Self {
        let cursor = Cursor { at_ms: run.started_at_ms, ..Cursor::default() };
        Self {
            vms: session.vms(),
            vm: run.vm.clone(),
            retry_delay: session.poll_interval,
            cursor,
            stream: None,
        }
    }

    /// Prints lines until `work` completes.
    pub(super) async fn print_during<T>(
        &mut self,
        session: &mut Session<'_>,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                line = self.next_line() => self.print(session, &line),
            }
        }
    }

    /// Prints the remaining lines. A failure is only a warning, because the exit code must show the task's result.
    pub(super) async fn finish(mut self, session: &mut Session<'_>) {
        self.print_during(session, sleep(DRAIN_TIME)).await;
        if let Err(status) = self.print_stored(session, None).await {
            session
                .reporter
                .warning(format_args!("the output may be incomplete: {}", one_line(status.message())));
        }
    }

    /// Prints the lines that the hosts already have, up to the time `until_ms`.
    pub(super) async fn print_stored(
        &mut self,
        session: &mut Session<'_>,
        until_ms: Option<u64>,
    ) -> Result<(), Status> {
        let mut stream = self.open(false).await?;
        while let Some(line) =
            stream.message().await?.filter(|line| until_ms.is_none_or(|until| line.at_ms < until))
        {
            self.print(session, &line);
        }
        Ok(())
    }

    async fn open(&mut self, follow: bool) -> Result<Streaming<LogLine>, Status> {
        self.stream = None;
        self.cursor.read = 0;
        let since_ms = Some(self.cursor.at_ms);
        let request = LogsRequest { vm: self.vm.clone(), tail: None, follow, since_ms, earlier_hosts: true };
        Ok(self.vms.logs(request).await?.into_inner())
    }

    /// Returns the next line. The console is unavailable before the first placement and while a host is down, so
    /// errors are retried.
    async fn next_line(&mut self) -> LogLine {
        loop {
            if self.stream.is_none() {
                self.stream = self.open(true).await.ok();
            }
            if let Some(stream) = &mut self.stream
                && let Ok(Some(line)) = stream.message().await
                // After a notice, the server continues on another host and may omit that host's first lines.
                && line.kind() != LogLineKind::Notice
            {
                return line;
            }
            self.stream = None;
            sleep(self.retry_delay).await;
        }
    }

    fn print(&mut self, session: &mut Session<'_>, line: &LogLine) {
        if line.kind() == LogLineKind::Warning {
            session.reporter.warning(one_line(&line.text));
        } else if self.cursor.advance(line.at_ms) {
            // A closed pipe must not end the command before the task has a result.
            let _ = write(session, line);
        }
    }
}

fn write(session: &mut Session<'_>, line: &LogLine) -> Result {
    if session.format == Format::Json {
        json::write_line(session.out, &log::LogLine::from(line))?;
    } else {
        let text = sanitize::line(&line.text, has_colour(session.out.terminal));
        writeln!(session.out, "{text}")?;
    }
    Ok(session.out.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reopened_stream_repeats_no_line() {
        let mut cursor = Cursor { at_ms: 5, ..Cursor::default() };
        assert_eq!([4, 5, 7, 7].map(|at_ms| cursor.advance(at_ms)), [false, true, true, true]);
        cursor.read = 0;
        assert_eq!([5, 7, 7, 7, 8].map(|at_ms| cursor.advance(at_ms)), [false, false, false, true, true]);
    }
}
