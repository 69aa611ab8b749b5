//! Describes a failed VM to users.

use crate::model::{ClusterState, Run, Unplaced, Vm};
use crate::time::UnixMillis;
use crate::vm::rules::retry::retry_policy;
use crate::vm::state::exit::split_console;
use crate::vm::state::pending::WaitingOn;

/// Describes a failed VM: the cause, what happens next, and last the guest's console. The time until the next attempt
/// counts from `now`, or else from the failure. Returns an empty string if the VM has not failed.
pub fn describe_failure(
    state: &ClusterState,
    vm: &Vm,
    waiting: Option<&WaitingOn>,
    now: Option<UnixMillis>,
) -> String {
    let Run::Unplaced { why: Unplaced::Failed { reason, at, host_failed, .. } } = &vm.run else {
        return String::new();
    };
    let reason = &if *host_failed { with_node_names(state, reason) } else { reason.to_string() };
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
    use crate::vm::state::exit::{CONSOLE_TAIL, ProcessExit};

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
