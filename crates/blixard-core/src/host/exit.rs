//! How a VM's main process ended, and how a failure is described to users.
//!
//! A host reports the exit as the beginning of the failure's reason, so that older servers store it too. Views parse
//! the status from there.

use std::fmt;

use crate::ports::UnixMillis;
use crate::scheduler::{WaitingOn, retry_policy};
use crate::state_machine::state::{ClusterState, Run, Unplaced, Vm};

/// The prefix of the failure reason of a VM whose process exited. It is stored in Raft logs and parsed, so it must not
/// change.
const EXITED: &str = "exited with status ";

/// The text between a VM's failure reason and the last lines of the guest's console.
pub const CONSOLE_TAIL: &str = "; last console output:\n";

/// Maximum length of the failure reason in the record of a run or a deployment, in characters.
const RECORDED_REASON_MAX: usize = 200;

/// The first line of a failure reason, for records that viewers may read. They may not read a console.
pub(crate) fn without_console(reason: &str) -> String {
    let cause = reason.split(CONSOLE_TAIL).next().and_then(|cause| cause.lines().next());
    cause.unwrap_or_default().chars().take(RECORDED_REASON_MAX).collect()
}
/// The text that older hosts put between a VM's failure reason and its last console lines.
const OLD_CONSOLE_TAIL: &str = "; its console said last:\n";

/// Splits a reason into its cause and the guest's last console lines, if it has any.
#[must_use]
pub fn split_console(reason: &str) -> (&str, Option<&str>) {
    let splits = [CONSOLE_TAIL, OLD_CONSOLE_TAIL].into_iter().filter_map(|tail| reason.split_once(tail));
    splits
        .min_by_key(|(cause, _)| cause.len())
        .map_or((reason, None), |(cause, console)| (cause, Some(console)))
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessExit {
    /// The process exited with this status.
    Status(i32),
    /// This signal killed the process.
    Signal(i32),
}

impl fmt::Display for ProcessExit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(out, "{EXITED}{status}"),
            Self::Signal(6) => out.write_str("killed by signal 6 (SIGABRT)"),
            Self::Signal(9) => out.write_str("killed by signal 9 (SIGKILL)"),
            Self::Signal(11) => out.write_str("killed by signal 11 (SIGSEGV)"),
            Self::Signal(15) => out.write_str("killed by signal 15 (SIGTERM)"),
            Self::Signal(signal) => write!(out, "killed by signal {signal}"),
        }
    }
}

impl Vm {
    /// The exit status of the VM's last run, if it has succeeded or failed and the status is known.
    #[must_use]
    pub fn exit_status(&self) -> Option<i32> {
        match &self.run {
            Run::Unplaced { why: Unplaced::Succeeded { .. } } => Some(0),
            Run::Unplaced { why: Unplaced::Failed { reason, .. } } => {
                reason.strip_prefix(EXITED)?.split(';').next()?.parse().ok()
            }
            _ => None,
        }
    }
}

/// Describes a failed VM: the cause, what happens next, and last the guest's console. The time until the next attempt
/// counts from `now`, or else from the failure. Returns an empty string if the VM has not failed.
#[must_use]
pub fn describe_failure(
    state: &ClusterState,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> String {
    let Run::Unplaced { why: Unplaced::Failed { reason, at, host_failed, .. } } = &vm.run else {
        return String::new();
    };
    let reason = &if *host_failed { with_node_names(state, reason) } else { reason.clone() };
    let next = match waiting {
        None => return reason.clone(),
        Some(WaitingOn::Backoff { failures, until }) => {
            let seconds = until.0.saturating_sub(now.unwrap_or(*at).0).div_ceil(1000);
            // A start that failed because of the host, such as a full disk, is retried without limit.
            if *host_failed {
                format!("attempt {failures}, next in {seconds}s")
            } else {
                format!("attempt {} of {}, next in {seconds}s", vm.failures, retry_policy(state, vm).attempts)
            }
        }
        Some(waiting) => waiting.to_string(),
    };
    let (cause, console) = reason.split_at(split_console(reason).0.len());
    format!("{cause} ({next}){console}")
}

/// Replaces the node IDs in a fetch error with names, which the reporting host does not know.
fn with_node_names(state: &ClusterState, reason: &str) -> String {
    state.nodes.iter().fold(reason.to_owned(), |text, (id, node)| {
        text.replace(&format!(" node {id}: "), &format!(" node {}: ", node.name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Cluster, failed, place, report, spec, vm};
    use crate::scheduler;

    #[test]
    fn fetch_error_names_peers() {
        let cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
        let named = with_node_names(&cluster.state, "no peer: node 2: timed out; node 12: timed out");
        assert_eq!(named, "no peer: node n2: timed out; node 12: timed out");
    }

    #[test]
    fn failure_shows_status_and_attempt_before_console() {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("web", "a", spec(100));
        let reason = format!("{}{CONSOLE_TAIL}boom", ProcessExit::Status(3));
        let mut texts = Vec::new();
        for epoch in 1..=5 {
            cluster.ok(place("web", 1, epoch));
            cluster.ok(report(1, "web", epoch, failed(1, &reason)));
            let waiting = scheduler::plan(&cluster.state, cluster.at).waiting;
            texts.push(describe_failure(&cluster.state, cluster.vm("web"), waiting.get(&vm("web")), None));
        }
        assert_eq!(
            texts[0],
            "exited with status 3 (attempt 1 of 5, next in 10s); last console output:\nboom"
        );
        assert!(texts[4].starts_with("exited with status 3 (the VM failed 5 times in a row;"), "{texts:?}");
        assert!(texts[4].ends_with("output:\nboom"), "{texts:?}");
        assert_eq!(cluster.vm("web").exit_status(), Some(3));
    }
}
