//! The assignments of a host at each point of a VM's lifecycle.

use super::*;
use crate::fixture::{
    Cluster, closure, delete, desired, failed, place, report, run_intent, running, spec, starting, vm,
};
use crate::model::{Desired, HealthStatus, VmReport};

fn run(generation: u64, runner: &str, memory_mib: u64) -> Intent {
    Intent::Run(Box::new(RunIntent { closure: closure(runner), ..run_intent(generation, spec(memory_mib)) }))
}

/// Checks the assignment of `web` and the retained generations on host 1, and that host 2 has neither.
#[track_caller]
fn check(cluster: &Cluster, granted: Option<(u64, Intent)>, retained: &[u64]) {
    let set = assignments_of(&cluster.state, NodeId(1));
    let granted = granted.map(|(epoch, intent)| (vm("web"), Assignment { epoch: Epoch(epoch), intent }));
    assert_eq!(set.assignments, granted.into_iter().collect());
    let retained = (!retained.is_empty())
        .then(|| (vm("web"), retained.iter().copied().map(GenerationNumber).collect::<BTreeSet<_>>()));
    assert_eq!(set.retained, retained.into_iter().collect());
    assert_eq!(assignments_of(&cluster.state, NodeId(2)), AssignmentSet::default());
}

#[test]
fn vm_is_assigned_until_host_reports_end() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "a", spec(100));
    check(&cluster, None, &[]);
    cluster.ok(place("web", 1, 1));
    check(&cluster, Some((1, run(1, "a", 100))), &[1]);
    for status in [starting(1), running(1, HealthStatus::Healthy)] {
        cluster.ok(report(1, "web", 1, status));
        check(&cluster, Some((1, run(1, "a", 100))), &[1]);
    }
    cluster.deploy("web", "b", spec(200));
    check(&cluster, Some((1, run(2, "b", 200))), &[1, 2]);
    cluster.ok(desired("web", Desired::Stopped));
    check(&cluster, Some((1, Intent::Stop)), &[1, 2]);
    cluster.ok(desired("web", Desired::Running));
    check(&cluster, Some((1, run(2, "b", 200))), &[1, 2]);
    cluster.ok(report(1, "web", 1, failed(2, "boom")));
    check(&cluster, None, &[1, 2]);
    // The failure has rolled the VM back.
    cluster.ok(place("web", 1, 2));
    check(&cluster, Some((2, run(1, "a", 100))), &[1, 2]);
    cluster.ok(delete("web"));
    check(&cluster, Some((2, Intent::Stop)), &[1, 2]);
    cluster.ok(report(1, "web", 2, VmReport::Stopped));
    check(&cluster, None, &[]);
}

#[test]
fn previous_host_serves_closure_until_vm_runs_elsewhere() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
    cluster.deploy_running("web", 2, spec(100));
    cluster.ok(report(2, "web", 1, VmReport::Stopped));
    let keeps = |cluster: &Cluster, host| !assignments_of(&cluster.state, NodeId(host)).retained.is_empty();

    // The VM fails to start on the first new host, so that host never becomes a source.
    for (host, epoch) in [(3, 2), (1, 3)] {
        cluster.ok(place("web", host, epoch));
        assert_eq!(cluster.assigned_run("web", host).sources, [NodeId(2)]);
        assert!(keeps(&cluster, 2) && keeps(&cluster, host));
        if host == 3 {
            cluster.ok(report(host, "web", epoch, failed(1, "no closure")));
        }
    }
    assert!(!keeps(&cluster, 3));
    cluster.ok(report(1, "web", 3, running(1, HealthStatus::Pending)));
    check(&cluster, Some((3, run(1, "a", 100))), &[1]);
}

#[test]
fn returning_vm_has_no_previous_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy("web", "a", spec(100));
    for (host, epoch) in [(1, 1), (2, 2), (1, 3)] {
        cluster.ok(place("web", host, epoch));
        if epoch < 3 {
            cluster.ok(report(host, "web", epoch, failed(1, "boom")));
        }
    }
    check(&cluster, Some((3, run(1, "a", 100))), &[1]);
}

#[test]
fn pruned_generation_is_not_retained() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for round in 1..=10 {
        cluster.deploy("web", "a", spec(round));
    }
    cluster.ok(place("web", 1, 1));
    cluster.deploy("web", "a", spec(11));
    check(&cluster, Some((1, run(11, "a", 11))), &[2, 3, 4, 5, 6, 7, 8, 9, 10, 11]);
}

#[test]
fn sources_list_builder_first_and_exclude_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
    for name in ["web", "db"] {
        cluster.deploy(name, "a", spec(100));
    }
    cluster.ok(place("db", 2, 1));
    let built = |cluster: &mut Cluster, by: Option<NodeId>| {
        let vm = cluster.state.vms.get_mut(&vm("web")).unwrap();
        vm.generations.values_mut().for_each(|generation| generation.builder = by);
        let epoch = vm.last_epoch.0 + 1;
        cluster.ok(place("web", 1, epoch));
        let run = cluster.assigned_run("web", 1);
        cluster.ok(report(1, "web", epoch, VmReport::Stopped));
        run.sources
    };
    assert_eq!(built(&mut cluster, Some(NodeId(3))), [NodeId(3), NodeId(2)]);
    assert_eq!(built(&mut cluster, Some(NodeId(1))), [NodeId(2)]);
    assert_eq!(built(&mut cluster, Some(NodeId(2))), [NodeId(2)]);
    assert_eq!(built(&mut cluster, None), [NodeId(2)]);
    cluster.state.nodes.get_mut(&NodeId(3)).unwrap().presence = Presence::Lost;
    assert_eq!(built(&mut cluster, Some(NodeId(3))), [NodeId(2), NodeId(3)], "a lost node comes last");
}

#[test]
fn index_reports_affected_hosts() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000), (3, 1000)]);
    let mut index = Index::of(&cluster.state);
    let mut touched = |cluster: &Cluster| match index.follow(&cluster.state) {
        AffectedHosts::Hosts(hosts) => hosts.into_iter().map(|host| host.0).collect::<Vec<_>>(),
        AffectedHosts::All => panic!("all"),
    };
    cluster.deploy("web", "a", spec(100));
    assert_eq!(touched(&cluster), [0; 0]);
    cluster.ok(place("web", 1, 1));
    assert_eq!(touched(&cluster), [1]);
    assert_eq!(touched(&cluster), [0; 0], "nothing has happened since");
    cluster.ok(report(1, "web", 1, VmReport::Stopped));
    cluster.ok(place("web", 2, 2));
    assert_eq!(touched(&cluster), [1, 2]);
    cluster.ok(desired("web", Desired::Stopped));
    cluster.ok(report(2, "web", 2, VmReport::Stopped));
    assert_eq!(touched(&cluster), [1, 2]);
    cluster.ok(delete("web"));
    assert_eq!(touched(&cluster), [1, 2], "the hosts that had the deleted VM are affected");
    assert_eq!(assignments_of(&cluster.state, NodeId(2)), AssignmentSet::default());
}

#[test]
fn index_rebuilds_after_events_expire() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let mut index = Index::of(&cluster.state);
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    for _ in 0..crate::model::EVENTS_KEPT {
        cluster.ok(desired("web", Desired::Stopped));
        cluster.ok(desired("web", Desired::Running));
    }
    assert_eq!(index.follow(&cluster.state), AffectedHosts::All);
    let set = index.assignments(&cluster.state, NodeId(1));
    assert_eq!(set.assignments.len(), 1);
    assert_eq!(set, assignments_of(&cluster.state, NodeId(1)));
}
