//! Records a failed evaluation or build: a line in the state, and the log on this builder's disk.

use std::collections::VecDeque;
use std::time::Duration;

use blixard_core::model::command::{AutomationCommand, Command, Outcome};
use blixard_core::model::{ClusterState, EventKind, FailedBuild};
use blixard_core::ports::nix::{EvaluateError, NixProgress};
use blixard_model::text::one_line;
use blixard_model::{DeploymentId, chain};
use parking_lot::Mutex;

use super::{DeployError, DeployProgress, Resolved};

const LOG_MAX_BYTES: usize = 1 << 20;
const LINE_MAX_CHARS: usize = 4096;
const REASON_MAX_CHARS: usize = 400;
/// The caller waits for its error meanwhile.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// The end of a deployment's output.
#[derive(Default)]
pub(super) struct Log(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    kept: VecDeque<String>,
    bytes: usize,
    dropped: u64,
}

impl Log {
    pub(super) fn add(&self, progress: &NixProgress) {
        match progress {
            NixProgress::BuildStarted { drv } => self.push(&format!("building {drv}")),
            NixProgress::BuildLog { drv, line } => self.push(&format!("{drv}> {line}")),
            NixProgress::Message { text } => self.push(text),
            NixProgress::Builds { .. } | NixProgress::Fetching { .. } | NixProgress::Evaluated { .. } => {}
        }
    }

    fn push(&self, text: &str) {
        let mut lines = self.0.lock();
        for line in text.lines() {
            let line: String = line.chars().take(LINE_MAX_CHARS).chain(['\n']).collect();
            lines.bytes += line.len();
            lines.kept.push_back(line);
            while lines.bytes > LOG_MAX_BYTES {
                lines.bytes -= lines.kept.pop_front().map_or(0, |line| line.len());
                lines.dropped += 1;
            }
        }
    }

    fn text(&self) -> String {
        let lines = self.0.lock();
        let note = (lines.dropped > 0).then(|| format!("({} earlier lines are not kept)\n", lines.dropped));
        note.iter().chain(&lines.kept).map(String::as_str).collect()
    }
}

/// An error as one line that is short enough for the state.
pub(crate) fn summary(text: &str) -> String {
    let line = one_line(&text.split_whitespace().collect::<Vec<_>>().join(" "));
    match line.char_indices().nth(REASON_MAX_CHARS) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}

impl Resolved {
    fn is_recorded(&self, error: &DeployError) -> bool {
        match error {
            // The CLI uploads the input, and tries again.
            DeployError::Evaluate(EvaluateError::MissingInput { .. }) => self.order.gitops.is_some(),
            DeployError::Evaluate(_)
            | DeployError::Lock(_)
            | DeployError::NoVms
            | DeployError::Invalid(_)
            | DeployError::Schedule(..)
            | DeployError::Build(_)
            | DeployError::Runner { .. } => true,
            _ => false,
        }
    }

    /// A failure to record does not replace the deployment's own error.
    pub(super) async fn record_failure(&self, error: &DeployError) {
        let Self { server, order, .. } = self;
        if !self.is_recorded(error) {
            return;
        }
        let mut reason = chain(error);
        if let DeployError::Evaluate(EvaluateError::Failed { trace, position, .. }) = error {
            self.log.push(trace);
            reason.extend(position.as_ref().map(|at| format!(" (at {}:{})", at.file, at.line)));
        }
        self.log.push(&format!("error: {reason}"));
        // The caller chooses the request's ID, and could replace another log with it.
        let log = DeploymentId(server.entropy.id());
        if let Err(error) = self.builder.logs.write(log, self.log.text()).await {
            tracing::warn!(%error, "cannot keep the log of a failed build");
        }
        let build = FailedBuild {
            source: order.location.clone(),
            commit: order.commit().map(|rev| summary(&rev)),
            by: order.by,
            at: server.clock.wall(),
            builder: server.node,
            log,
            reason: summary(&reason),
        };
        let proposer = server.proposer().by(order.by);
        let proposal = proposer.submit(Command::Automation(AutomationCommand::BuildFailed(build)));
        let Ok(Ok(Outcome::Changed { revision })) = tokio::time::timeout(RECORD_TIMEOUT, proposal).await
        else {
            return tracing::warn!("cannot record a failed build");
        };
        if let Some(build) = server.state.read(|state| failed_build_at(state, revision)) {
            let has_more = matches!(error, DeployError::Build(_));
            self.observer.progress(DeployProgress::Failed { build, has_more }).await;
        }
    }
}

/// The number of the failed build that a revision has recorded.
fn failed_build_at(state: &ClusterState, revision: blixard_model::Revision) -> Option<u64> {
    state.history().rev().find_map(|event| match event.kind {
        EventKind::BuildFailed { number, .. } if event.revision == revision => Some(number),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_keeps_its_last_mebibyte() {
        let log = Log::default();
        for number in 0..3000 {
            log.add(&NixProgress::BuildLog { drv: "web".to_owned(), line: format!("{number:1018}") });
        }
        let text = log.text();
        assert!(text.starts_with("(1976 earlier lines are not kept)\nweb> "), "{text:.60}");
        assert!(text.ends_with(" 2999\n"));
    }

    #[test]
    fn summary_is_one_short_line() {
        assert_eq!(summary("a\n  b\u{1b}[31m"), r"a b\u{1b}[31m");
        assert_eq!(summary(&"é".repeat(5000)).chars().count(), REASON_MAX_CHARS + 1);
    }
}
