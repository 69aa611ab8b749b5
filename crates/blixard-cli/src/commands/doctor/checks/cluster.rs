//! The checks of `blixard doctor` that concern the local daemon and the other nodes.

use blixard_api::v1::{ListDomainsResponse, StatusResponse};
use blixard_api::view::{count, one_line};

use super::{Check, Status};
use crate::error::{ErrorKind, Failure};
use crate::resources::problem::Problem;

pub(crate) fn check(status: Result<&StatusResponse, &Failure>, own_version: &str) -> [Check; 2] {
    match status {
        Ok(status) => [daemon(status, own_version), peers(status)],
        Err(failure) => {
            let detail =
                std::iter::once(failure.message()).chain(failure.causes()).collect::<Vec<_>>().join(": ");
            let fix = match (failure.kind, failure.first_hint()) {
                (ErrorKind::Permission, _) => "run as root or as a member of the group `blixard`",
                (ErrorKind::Refused, Some(hint)) => hint,
                _ => "run `systemctl start blixardd`; if that fails, see `journalctl -u blixardd`",
            };
            let skipped = Check { status: Status::Skipped, ..Check::ok("peers", "requires the daemon") };
            [Check::failed("daemon", &detail, fix), skipped]
        }
    }
}

fn daemon(status: &StatusResponse, own_version: &str) -> Check {
    let detail = format!("blixardd {} on {}", status.version, status.node_name);
    if status.version == own_version {
        return Check::ok("daemon", &detail);
    }
    let fix = "install the same version of both, and run `systemctl restart blixardd`";
    Check::warning("daemon", &format!("{detail}, but blixard is {own_version}"), fix)
}

/// The check for a host's network problem, whose text has its fix.
pub(crate) fn network(problem: &Problem) -> Check {
    let fix = format!("follow that advice; `{}` shows more", one_line(&problem.command));
    Check::failed("network", &problem.text(), &fix)
}

/// One check for each problem. A cluster that does not use the ingress gets none.
pub(crate) fn ingress(listed: &ListDomainsResponse) -> Vec<Check> {
    // Each problem ends with its fix.
    let failed = |problem: &String| {
        let (detail, fix) = problem.rsplit_once(": ").unwrap_or((problem, "run `blixard ingress list`"));
        Check::failed("ingress", detail, &one_line(fix))
    };
    let mut checks: Vec<_> = listed.problems.iter().map(failed).collect();
    if checks.is_empty() && !listed.hosts.is_empty() {
        let detail =
            format!("{} on {}", count(listed.domains.len(), "domain"), count(listed.hosts.len(), "host"));
        checks.push(Check::ok("ingress", &detail));
    }
    checks
}

fn peers(status: &StatusResponse) -> Check {
    let unreachable = status.members.iter().filter(|member| !member.unreachable.is_empty());
    let unreachable: Vec<String> = unreachable
        .map(|member| format!("{} at {} is unreachable: {}", member.name, member.address, member.unreachable))
        .collect();
    let fix =
        "check that blixardd runs on each server, and that the firewall allows the port of `cluster.listen`";
    if status.removed {
        let fix =
            "use a member of the cluster; to reuse this machine, reset its daemon's state and join again";
        Check::failed("peers", "this node has been removed from the cluster", fix)
    } else if !status.stale.is_empty() {
        let problems: Vec<String> = std::iter::once(status.stale.clone()).chain(unreachable).collect();
        let fix = format!("{fix}; `blixard status` says how to end the outage");
        Check::failed("peers", &problems.join("; "), &fix)
    } else if unreachable.is_empty() {
        let servers = count(status.members.len(), "server");
        Check::ok("peers", &format!("{servers} reachable, leader {}", status.leader_name))
    } else {
        Check::failed("peers", &unreachable.join("; "), fix)
    }
}
