//! The problems of a cluster without a quorum, and of the servers that a recovery has replaced.

use std::collections::BTreeSet;

use blixard_model::VmId;

use super::{ClusterView, Kind, Measurements, Problem, Problems, Severity};
use crate::model::{Phase, Run};

pub(super) fn find(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    found.open.extend(quorum(view));
    for vm in stopped_vms(view, measured) {
        let host = view.state.vms.get(vm).and_then(|vm| vm.run.host());
        let host = host.map_or_default(|host| view.state.name_of(host));
        let summary = format!("has stopped on {host}, and cannot start until the cluster has a quorum");
        let problem = Problem::of_vm(Kind::Vm, vm, summary, "");
        found.add(Problem { command: String::new(), ..problem.with(Severity::Critical) });
    }
    for (name, is_replaced) in
        view.observed.old_servers.iter().filter(|(name, _)| view.state.is_former_node(name))
    {
        let summary = if *is_replaced {
            "is up with the cluster from before the recovery, and runs no VM until it rejoins; create a token, and follow \
             `blixard status` on that machine"
        } else {
            "is up with another history of the cluster, and may run the same VMs; create a token, and run \
             `systemctl stop blixardd && blixardd rejoin TOKEN && systemctl start blixardd` on that machine at once"
        };
        let command = format!("cluster token create --node {name}");
        found.add(Problem::of_node(Kind::Node, name, summary, &command).with(Severity::Critical));
    }
}

fn quorum(view: &ClusterView<'_>) -> Option<Problem> {
    let state = view.state;
    let observed = view.observed;
    let reason = observed.stale.as_ref()?;
    let problem = Problem::of_cluster(Kind::Quorum, reason, "cluster status").with(Severity::Critical);
    let missing: Vec<_> = observed.voters.iter().filter(|voter| observed.silent.contains(voter)).collect();
    if missing.len() * 2 < observed.voters.len() || missing.is_empty() {
        return Some(problem);
    }
    let names: Vec<_> = missing.into_iter().map(|voter| state.name_of(*voter)).collect();
    let summary = format!(
        "{reason}; start {} to end the outage. If that is impossible, make sure that each node after `--node-off` is off, \
         and recover the cluster on this server",
        names.join(" or ")
    );
    let flags: String =
        observed.silent.iter().flat_map(|node| [" --node-off ".to_owned(), state.name_of(*node)]).collect();
    Some(Problem {
        summary,
        command: format!("systemctl stop blixardd && blixardd recover{flags}"),
        ..problem
    })
}

/// The VMs that the state still shows as running, because their hosts cannot report without a quorum.
pub fn stopped_vms<'a>(view: &ClusterView<'a>, measured: &Measurements) -> BTreeSet<&'a VmId> {
    if view.observed.stale.is_none() {
        return BTreeSet::new();
    }
    let state = view.state;
    let is_stopped = |id: &VmId, run: &Run| {
        let Run::Placed { node, phase: Phase::Running { .. }, .. } = run else { return false };
        let running = measured.get(node).and_then(|host| host.running.as_ref());
        running.is_some_and(|running| !running.contains(&state.instance_name(id).for_host()))
    };
    let stopped = state.vms.iter().filter(|(id, vm)| view.is_visible(id.tenant()) && is_stopped(id, &vm.run));
    stopped.map(|(id, _)| id).collect()
}
